package registry_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// Something is registered with the ID plainID, and then something else with each of these.
const plainID = "café-k"

var otherIDs = map[string]struct {
	id   string
	same bool // the servers take it for plainID
}{
	"upper case":         {"CAFÉ-K", true},
	"a Kelvin sign":      {"café-\u212a", true},
	"a space before":     {" café-k", false},
	"a space after":      {"café-k ", false},
	"a decomposed é":     {"cafe\u0301-k", false},
	"the name by itself": {"", false},
}

// What the agent takes for one service is one in the catalog, too. Its programs can use the ID in any case.
func TestIDsAreComparedAsTheServersDo(t *testing.T) {
	for name, tc := range otherIDs {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir, c := t.TempDir(), newCatalog()
				with := func(id string) *registry.Service {
					return service(id, &checks.Definition{ID: id, TTL: time.Hour}, &checks.Definition{ID: id + "2", TTL: time.Hour})
				}
				s := newRegistry(t, registry.Config{DataDir: dir, RPC: c})
				stop := start(t, s)
				must(t, s.RegisterService(with(plainID), false))
				must(t, s.RegisterCheck(&checks.Definition{Name: "kept", ServiceID: plainID, TTL: time.Hour}))
				must(t, s.ServiceMaintenance(plainID, true, "why", ""))
				must(t, s.UpdateTTL(plainID, "passing", "fine"))
				synctest.Wait()
				must(t, s.RegisterService(with(tc.id), false))
				synctest.Wait()

				shown, shownCheck, n := tc.id, tc.id, 2
				if tc.id == "" {
					shown, shownCheck = "web", "service:web:1"
				}
				if tc.same {
					n = 1
				}
				agrees := func(s *registry.Registry) {
					t.Helper()
					services, all := s.Services(), s.Checks()
					if ns := services[shown]; len(services) != n || ns == nil || ns.ID != shown {
						t.Errorf("services %v", services)
					}
					if len(all) != 2+2*n {
						t.Errorf("checks %v", all)
					}
					for id, hc := range all {
						if hc.CheckID != id || services[hc.ServiceID] == nil {
							t.Errorf("check %q: %+v", id, hc)
						}
					}
					if len(c.services) != n || len(c.checks) != 2+2*n {
						t.Errorf("the catalog has %v and %v", c.services, c.checks)
					}
					for id := range services {
						if there := c.services[wire.Fold(id)]; there == nil || there.ID != id {
							t.Errorf("%q in the catalog: %+v", id, there)
						}
					}
				}
				agrees(s)
				for _, write := range c.writes() {
					if strings.HasPrefix(write, "-") {
						t.Errorf("what is replaced was removed: %s", write)
					}
				}
				if ns, ok := s.Service(plainID); !ok || tc.same && ns.ID != shown {
					t.Errorf("%+v", ns)
				}
				if hc, ok := s.Check(plainID); !ok || hc.Status != "passing" {
					t.Errorf("a check that is replaced keeps its status: %+v", hc)
				}
				stop()
				s = newRegistry(t, registry.Config{DataDir: dir, RPC: c})
				agrees(s)
				stop = start(t, s)
				defer stop()
				synctest.Wait()
				agrees(s)

				must(t, s.ServiceMaintenance(plainID, false, "", ""))
				if _, ok := s.Check("_service_maintenance:" + plainID); ok {
					t.Error("maintenance does not end")
				}
				must(t, s.DeregisterCheck(plainID))
				if err := s.UpdateTTL(shownCheck, "passing", ""); errors.Is(err, registry.ErrUnknownCheck) != tc.same {
					t.Error(err)
				}
				must(t, s.DeregisterService(plainID))
				if err := s.DeregisterService(shown); errors.Is(err, registry.ErrUnknownService) != tc.same {
					t.Error(err)
				}
				synctest.Wait()
				if len(c.services)+len(c.checks) != 0 {
					t.Errorf("the catalog still has %v and %v", c.services, c.checks)
				}
				for _, sub := range []string{"services", "checks", "checks/state"} {
					for _, e := range entries(t, dir, sub) {
						t.Errorf("a file is left in %s: %s", sub, e)
					}
				}
			})
		})
	}
}

// entries returns the names of the files in a folder of the data directory.
func entries(t *testing.T, dir, sub string) (names []string) {
	t.Helper()
	list, err := os.ReadDir(filepath.Join(dir, sub))
	must(t, err)
	for _, e := range list {
		if !e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names
}

// With replace-existing-checks, only checks that are not in the registration go.
func TestReplacedChecksInAnotherCase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c})
		must(t, s.RegisterService(service("db", &checks.Definition{ID: "ping", TTL: time.Hour}, &checks.Definition{ID: "old", TTL: time.Hour}), false))
		must(t, s.RegisterCheck(&checks.Definition{ID: "extra", Name: "extra", ServiceID: "DB", TTL: time.Hour}))
		must(t, s.ServiceMaintenance("Db", true, "", ""))
		if hc, _ := s.Check("extra"); hc.ServiceID != "db" || hc.ServiceName != "web" {
			t.Errorf("%+v", hc)
		}
		defer start(t, s)()
		settle(t, c, "+node", "+service db", "+check _service_maintenance:db", "+check extra", "+check old", "+check ping")
		must(t, s.RegisterService(service("DB", &checks.Definition{ID: "PING", TTL: time.Hour}), true))
		settle(t, c, "+service DB", "+check PING", "-check _service_maintenance:db", "-check extra", "-check old")
		if all := s.Checks(); len(all) != 1 || all["PING"].ServiceID != "DB" {
			t.Errorf("%v", all)
		}
	})
}

// The entry of a service in the catalog is its own, also if its ID is written in another case there. A removal
// would delete it.
func TestCatalogInAnotherCase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, node := newCatalog(), nodeOne()
		node.ID = strings.ToUpper(node.ID)
		c.node = &node
		c.services = map[string]*wire.NodeService{"db": {ID: "DB", Service: "web"}, "consul": {ID: "Consul", Service: "consul"}}
		c.checks = map[string]*wire.HealthCheck{
			"disk": {CheckID: "DISK", Name: "disk", Type: "ttl", Status: "critical"}, "serfhealth": {CheckID: "SerfHealth", Status: "passing"},
		}
		s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("db")}, Checks: []*checks.Definition{{ID: "disk", Name: "disk", TTL: time.Hour}}})
		stop := start(t, s)
		settle(t, c, "+service db", "+check disk")
		time.Sleep(10 * time.Minute)
		settle(t, c)
		stop()

		// Something is removed, and registered again before the servers hear of it.
		s = newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("db")}, Checks: []*checks.Definition{{ID: "disk", Name: "disk", TTL: time.Hour}}})
		must(t, s.DeregisterService("DB"))
		must(t, s.DeregisterCheck("DISK"))
		must(t, s.RegisterService(service("Db"), false))
		must(t, s.RegisterCheck(&checks.Definition{Name: "Disk", TTL: time.Hour}))
		defer start(t, s)()
		settle(t, c, "+service Db", "+check Disk")
	})
}

func TestReservedIDs(t *testing.T) {
	s := newRegistry(t, registry.Config{})
	for _, id := range []string{"consul", "Consul", "CONSUL"} {
		byName := service("")
		byName.Service = id
		for _, svc := range []*registry.Service{service(id), byName} {
			if err := s.RegisterService(svc, false); !errors.Is(err, registry.ErrInvalid) || !strings.Contains(err.Error(), "reserved") {
				t.Errorf("service %q: %v", id, err)
			}
		}
	}
	for _, id := range []string{"serfHealth", "serfhealth", "SERFHEALTH"} {
		for _, err := range []error{
			s.RegisterCheck(&checks.Definition{ID: id, Name: "x", TTL: time.Hour}),
			s.RegisterCheck(&checks.Definition{Name: id, TTL: time.Hour}),
			s.RegisterService(service("w1", &checks.Definition{ID: id, TTL: time.Hour}), false),
		} {
			if !errors.Is(err, registry.ErrInvalid) || !strings.Contains(err.Error(), "reserved") {
				t.Errorf("check %q: %v", id, err)
			}
		}
	}
	must(t, s.RegisterService(service(" consul"), false))
	must(t, s.RegisterCheck(&checks.Definition{Name: "serfHealth ", TTL: time.Hour}))
}

// An earlier build may have stored two IDs that differ in case. One of them counts, and the log names both.
func TestDefinitionsThatDifferInCase(t *testing.T) {
	defined := func(id string, port int) *registry.Service {
		svc := service(id, &checks.Definition{ID: id, TTL: time.Hour})
		svc.Port = port
		return svc
	}
	check := func(id string) *checks.Definition { return &checks.Definition{ID: id, Name: id, TTL: time.Hour} }
	for name, tc := range map[string]struct {
		saved    []string // IDs of services and of checks of the node, the newest one last
		services []*registry.Service
		checks   []*checks.Definition
		want     string // ID of the service that counts; that of the check has the prefix "n-"
	}{
		"saved":                 {saved: []string{"db", "DB"}, want: "DB"},
		"saved, the other way":  {saved: []string{"DB", "db"}, want: "db"},
		"in a file":             {services: []*registry.Service{defined("DB", 1), defined("db", 2)}, checks: []*checks.Definition{check("N-DB"), check("n-db")}, want: "db"},
		"in a file and saved":   {saved: []string{"DB"}, services: []*registry.Service{defined("db", 2)}, checks: []*checks.Definition{check("n-db")}, want: "db"},
		"in a file, saved both": {saved: []string{"DB", "db"}, services: []*registry.Service{defined("Db", 2)}, checks: []*checks.Definition{check("n-Db")}, want: "Db"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			for i, id := range tc.saved {
				one := t.TempDir() // a data directory with nothing else
				s := newRegistry(t, registry.Config{DataDir: one})
				must(t, s.RegisterService(service(id), false))
				must(t, s.RegisterCheck(check("n-"+id)))
				written := time.Unix(int64(1000+i), 0)
				for _, path := range []string{hashed(one, "services", id), hashed(one, "checks", "n-"+id)} {
					to := filepath.Join(dir, strings.TrimPrefix(path, one))
					must(t, os.MkdirAll(filepath.Dir(to), 0o700))
					must(t, os.Rename(path, to))
					must(t, os.Chtimes(to, written, written))
				}
			}
			var log bytes.Buffer
			cfg := registry.Config{DataDir: dir, Services: tc.services, Checks: tc.checks, Log: hclog.New(&hclog.LoggerOptions{Output: &log})}
			s := newRegistry(t, cfg)
			services, all := s.Services(), s.Checks()
			if len(services) != 1 || services[tc.want] == nil || tc.services != nil && services[tc.want].Port != 2 {
				t.Errorf("services %v", services)
			}
			n := 0
			for id := range all {
				if strings.HasPrefix(wire.Fold(id), "n-") {
					n++
				}
			}
			if n != 1 {
				t.Errorf("checks %v", all)
			}
			for _, kind := range []string{"service", "check"} {
				found := false
				for line := range strings.Lines(log.String()) {
					found = found || strings.Contains(line, "[WARN]") && strings.Contains(line, kind+"=") && strings.Contains(line, "replaced=")
				}
				if !found {
					t.Errorf("no warning names both IDs of a %s:\n%s", kind, &log)
				}
			}
			if strings.Contains(log.String(), "[ERROR]") {
				t.Errorf("%s", &log)
			}
			// What does not count is gone for good.
			log.Reset()
			cfg.Services, cfg.Checks = nil, nil
			s = newRegistry(t, cfg)
			if got := s.Services(); (len(got) != 0) != (tc.services == nil) || log.Len() > 0 {
				t.Errorf("after a restart without files: %v\n%s", got, &log)
			}
		})
	}
}

// A reload that changes only the case of an ID does not remove anything.
func TestReloadInAnotherCase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("db")}, Checks: []*checks.Definition{{Name: "disk", TTL: time.Hour}}})
		defer start(t, s)()
		settle(t, c, "+node", "+service db", "+check disk")
		reload(t, s, []*registry.Service{service("DB")}, []*checks.Definition{{Name: "DISK", TTL: time.Hour}, {Name: "new", ServiceID: "db", TTL: time.Hour}})
		synctest.Wait()
		got := c.writes()
		slices.Sort(got) // the checks are sent in any order
		if want := []string{"+check DISK", "+check new", "+service DB"}; !slices.Equal(got, want) {
			t.Errorf("writes %q, want %q", got, want)
		}
	})
}

// Two checks of one service that differ in case are one in the catalog.
func TestChecksOfAServiceThatDifferInCase(t *testing.T) {
	s := newRegistry(t, registry.Config{})
	must(t, s.RegisterService(service("w1", &checks.Definition{ID: "a", TTL: time.Hour}, &checks.Definition{ID: "A", TTL: time.Hour, Name: "last"}), false))
	if all := s.Checks(); len(all) != 1 || all["A"] == nil || all["A"].Name != "last" {
		t.Errorf("%v", all)
	}
}

func TestAliasInAnotherCase(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRegistry(t, registry.Config{})
		must(t, s.RegisterService(service("db"), false))
		must(t, s.RegisterService(service("side", &checks.Definition{AliasService: "DB"}), false))
		defer start(t, s)()
		synctest.Wait()
		if hc := s.Checks()["service:side"]; hc.Status != "passing" {
			t.Errorf("%+v", hc)
		}
		must(t, s.RegisterCheck(&checks.Definition{Name: "c", ServiceID: "db", TTL: time.Hour, Status: "warning"}))
		synctest.Wait()
		if hc := s.Checks()["service:side"]; hc.Status != "warning" {
			t.Errorf("%+v", hc)
		}
	})
}
