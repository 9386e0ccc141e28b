package api

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

// inCatalogWithin is how soon the last of many services has to be there. It is
// ample, and shorter than the pause before a comparison with the servers: what
// is there by then did not need one.
const inCatalogWithin = 10 * time.Second

// Services that are registered one right after the other are in the catalog, each
// with its check, soon after the last call.
func TestManyServicesRegisteredQuickly(t *testing.T) {
	t.Parallel()
	const rounds, services = 5, 50
	e := oneServer(t, nil)
	for round := range rounds {
		name := fmt.Sprintf("quick-%d", round)
		for i := range services {
			harness.Must(t, e.Agent().ServiceRegister(&api.AgentServiceRegistration{
				ID: fmt.Sprintf("%s-%d", name, i), Name: name, Port: 1000 + i,
				Check: &api.AgentServiceCheck{TTL: "1h", Status: api.HealthPassing},
			}))
		}
		last := time.Now()
		for index := uint64(0); ; {
			list, meta, err := e.Health().Service(name, "", true, &api.QueryOptions{WaitIndex: index, WaitTime: inCatalogWithin})
			harness.Must(t, err)
			if len(list) == services {
				break
			}
			if time.Since(last) > inCatalogWithin {
				t.Fatalf("round %d: %d of %d services are in the catalog %s after the last call", round, len(list), services, inCatalogWithin)
			}
			index = meta.LastIndex
		}
	}
}

// An agent's regular comparisons with the catalog are at least a minute apart. So they could not repair it after all these restores
// within harness.Patience.
func TestAgentRepairsTheCatalogAfterARestore(t *testing.T) {
	t.Parallel()
	const restores = int(harness.Patience/time.Minute) + 2
	e := oneServer(t, nil)
	harness.Must(t, e.Agent().ServiceRegister(&api.AgentServiceRegistration{ID: "stopped", Name: "web"}))
	snapshot, _, err := e.Snapshot().Save(nil)
	harness.Must(t, err)
	defer snapshot.Close()
	archive, err := io.ReadAll(snapshot)
	harness.Must(t, err)
	harness.Must(t, e.Agent().ServiceDeregister("stopped"))
	harness.Must(t, e.Agent().ServiceRegister(&api.AgentServiceRegistration{ID: "running", Name: "web"}))
	restored := 0
	harness.Await(t, "the repair after each restore", func() error {
		list, _, err := e.Catalog().Service("web", "", nil)
		if err != nil || len(list) != 1 || list[0].ServiceID != "running" {
			return fmt.Errorf("after %d restores, the catalog has %d instances: %v", restored, len(list), err)
		}
		if restored == restores {
			return nil
		}
		restored++
		harness.Must(t, e.Snapshot().Restore(nil, bytes.NewReader(archive)))
		return fmt.Errorf("%d restores", restored)
	})
}
