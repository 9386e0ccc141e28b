//go:build linux && site

package site

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"lictor/test/harness"
)

const (
	instancesPerClient = 30
	webContainers      = 10 // so three instances share the address of a container
	firstPort          = 20000
)

// instance is one web server of the service web. It answers each request with its address.
type instance struct {
	id     string
	client *host // has the agent at which the instance is registered
	home   *host // the client, or one of its containers
	port   int
	server *http.Server
}

// address is how the programs know the instance. No address is used twice.
func (i *instance) address() string { return net.JoinHostPort(i.home.ip, strconv.Itoa(i.port)) }

func (i *instance) definition() harness.Keys {
	service, checked := harness.Keys{"id": i.id, "name": "web", "port": i.port}, "127.0.0.1"
	if inContainer := i.home != i.client; inContainer {
		service["address"], checked = i.home.ip, i.home.ip
	}
	service["check"] = harness.Keys{"http": fmt.Sprintf("http://%s:%d/health", checked, i.port), "interval": "3s", "timeout": "2s"}
	return service
}

// fleet knows which instances the programs should use. The test keeps it from what it has done, and never asks an agent.
type fleet struct {
	token      string // may register the instances
	containers []*host
	started    []*instance // the oldest is first
	crashed    []*instance // are dead, but still registered

	mu      sync.Mutex      // guards the fields below, whose keys are addresses
	live    map[string]bool // true for an instance that should be in use, false for one that should not
	settled map[string]bool // the part of live that all programs have learned already
}

// setLive says whether the programs should use these instances. They have time to learn it until markSettled is called.
func (f *fleet) setLive(live bool, instances []*instance) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.live == nil {
		f.live = map[string]bool{}
	}
	for _, i := range instances {
		f.live[i.address()] = live
		delete(f.settled, i.address())
	}
}

func (f *fleet) markSettled() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.settled = maps.Clone(f.live)
}

func (f *fleet) snapshot() (live, settled map[string]bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.live), maps.Clone(f.settled)
}

// liveOn returns the live instances of a client, the oldest first.
func (f *fleet) liveOn(client *host) []*instance {
	live, _ := f.snapshot()
	return slices.DeleteFunc(slices.Clone(f.started), func(i *instance) bool { return i.client != client || !live[i.address()] })
}

// compare returns an error unless used has exactly the addresses of the live instances.
func (f *fleet) compare(used []string) error {
	live, _ := f.snapshot()
	for _, address := range used {
		if _, known := live[address]; !known {
			return fmt.Errorf("uses %s, which is no instance", address)
		}
	}
	return compareUse(live, used)
}

// compareUse returns an error unless used has each address that is true in want, and none that is false.
func compareUse(want map[string]bool, used []string) error {
	var live int
	var missing, dead []string
	for _, address := range slices.Sorted(maps.Keys(want)) {
		inUse := slices.Contains(used, address)
		switch {
		case want[address] && !inUse:
			missing = append(missing, address)
		case !want[address] && inUse:
			dead = append(dead, address)
		}
		if want[address] {
			live++
		}
	}
	if len(missing)+len(dead) == 0 {
		return nil
	}
	return fmt.Errorf("uses %d of %d live instances, and %d dead ones (missing: %s; dead: %s)",
		live-len(missing), live, len(dead), abbreviate(missing), abbreviate(dead))
}

func abbreviate(addresses []string) string {
	const shown = 3
	switch {
	case len(addresses) == 0:
		return "none"
	case len(addresses) > shown:
		return strings.Join(addresses[:shown], " ") + " ..."
	}
	return strings.Join(addresses, " ")
}

// startInstances starts web servers on a client, or in its containers. It does not register them.
func (s *site) startInstances(client *host, count int) []*instance {
	f := &s.fleet
	for len(f.containers) < webContainers {
		f.containers = append(f.containers, s.addContainer(fmt.Sprint("web", len(f.containers))))
	}
	first := len(f.started)
	for n := first; n < first+count; n++ {
		i := &instance{id: fmt.Sprint("web-", n), client: client, home: client, port: firstPort + n}
		if client == s.docker {
			i.home = f.containers[n%webContainers]
		}
		s.serve(i)
		f.started = append(f.started, i)
	}
	return slices.Clone(f.started[first:])
}

func (s *site) serve(i *instance) {
	var listener net.Listener
	s.must(harness.InNamespace(i.home.namespace, func() (err error) {
		listener, err = net.Listen("tcp4", fmt.Sprint(":", i.port))
		return err
	}))
	i.server = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/" {
			io.WriteString(w, i.address())
		}
	})}
	i.server.SetKeepAlivesEnabled(false)
	s.background.Go(func() { i.server.Serve(listener) })
	context.AfterFunc(s.ctx, func() { i.server.Close() })
}

// stopInstances closes the ports of instances, and lets them finish the requests that they have begun.
func (s *site) stopInstances(instances []*instance) {
	for _, i := range instances {
		s.must(i.server.Shutdown(s.ctx))
	}
}

func (s *site) register(client *host, instances []*instance) {
	s.fleet.setLive(true, instances)
	s.runServicesCommand(client, "register", instances)
}

func (s *site) deregister(client *host, instances []*instance) {
	s.fleet.setLive(false, instances)
	s.runServicesCommand(client, "deregister", instances)
}

func (s *site) runServicesCommand(client *host, verb string, instances []*instance) {
	var services []harness.Keys
	for _, i := range instances {
		services = append(services, i.definition())
	}
	s.write(client, "web.json", string(s.encode(harness.Keys{"services": services})))
	_, err := output(s.cli(s.ctx, client, s.fleet.token, "services", verb, "web.json"))
	s.must(err)
}
