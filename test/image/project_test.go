//go:build image && linux

package image

import (
	"maps"
	"slices"
	"testing"

	"lictor/test/harness"
)

// project is a Compose file with its network, volumes and containers. It belongs to the goroutine of its test.
type project struct {
	t          *testing.T
	image      *image // of the containers that are made next
	dir        string // where "./" of the Compose file points
	services   map[string]*service
	network    *network
	containers []*container
	lastHost   int // the last host number that was given to a container
}

func newProject(t *testing.T, img *image, compose string) *project {
	t.Helper()
	services, err := parseCompose(compose)
	harness.Must(t, err)
	return &project{t: t, image: img, dir: t.TempDir(), services: services, network: newNetwork(t), lastHost: gateway}
}

// up is docker compose up -d. Each new container gets an address that no container has had.
func (p *project) up() {
	for _, name := range slices.Sorted(maps.Keys(p.services)) {
		p.container(name)
	}
}

// container returns the first container of a service. If there is none, it starts the service and its dependencies.
func (p *project) container(name string) *container {
	if i := slices.IndexFunc(p.containers, func(c *container) bool { return c.name == name }); i >= 0 {
		return p.containers[i]
	}
	s := p.services[name]
	if s == nil {
		p.t.Fatalf("there is no service %s", name)
	}
	for other, d := range s.DependsOn {
		switch c := p.container(other); d.Condition {
		case "service_started":
		case "service_healthy":
			c.awaitHealthy()
		default:
			p.t.Fatalf("unknown condition %q", d.Condition)
		}
	}
	for range max(1, s.Deploy.Replicas) {
		p.lastHost++
		p.create(name, p.lastHost).start()
	}
	return p.container(name)
}

// down is docker compose down: all containers stop at once and are removed, and named volumes stay.
func (p *project) down() {
	stop(p.containers...)
	p.containers = nil
}
