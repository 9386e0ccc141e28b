package registry_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// This file tests what happens to a check that is registered again.

// waysToRegister register the check d for the service w.
var waysToRegister = map[string]func(*testing.T, *registry.Registry, checks.Definition){
	"with its service": func(t *testing.T, s *registry.Registry, d checks.Definition) {
		must(t, s.RegisterService(service("w", &d), false))
	},
	"replacing all checks": func(t *testing.T, s *registry.Registry, d checks.Definition) {
		must(t, s.RegisterService(service("w", &d), true))
	},
	"by itself": func(t *testing.T, s *registry.Registry, d checks.Definition) {
		if !s.HasService("w") {
			must(t, s.RegisterService(service("w"), false))
		}
		d.ServiceID = "w"
		must(t, s.RegisterCheck(&d))
	},
	"by a reload": func(t *testing.T, s *registry.Registry, d checks.Definition) {
		reload(t, s, []*registry.Service{service("w", &d)}, nil)
	},
}

var changesOfChecks = map[string]func(*checks.Definition){
	"unchanged":     func(*checks.Definition) {},
	"with a token":  func(d *checks.Definition) { d.Token = "rotated" },
	"with new text": func(d *checks.Definition) { d.Notes = "new" },
}

// forEachRegistration calls test for each way to register a check and each change of it, with a running registry. again registers
// the changed check.
func forEachRegistration(t *testing.T, d checks.Definition, test func(t *testing.T, s *registry.Registry, c *catalog, again func(status string))) {
	d.ID, d.Name = "c", "c"
	for way, register := range waysToRegister {
		for name, change := range changesOfChecks {
			t.Run(way+" "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCatalog()
					s := newRegistry(t, registry.Config{RPC: c})
					defer start(t, s)()
					register(t, s, d)
					synctest.Wait()
					test(t, s, c, func(status string) {
						changed := d
						changed.Status = status
						change(&changed)
						register(t, s, changed)
						synctest.Wait()
					})
				})
			})
		}
	}
}

func TestCheckThatIsRegisteredAgainKeepsItsStatus(t *testing.T) {
	statuses := []string{"", wire.HealthPassing, wire.HealthWarning, wire.HealthCritical}
	for _, initial := range statuses[:2] {
		for _, result := range statuses {
			t.Run(fmt.Sprintf("initial %q, result %q", initial, result), func(t *testing.T) {
				forEachRegistration(t, checks.Definition{TTL: time.Hour, Status: initial},
					func(t *testing.T, s *registry.Registry, c *catalog, again func(string)) {
						if result != "" {
							must(t, s.UpdateTTL("c", result, "the output"))
						}
						before := s.Checks()["c"]
						for _, status := range append([]string{initial}, statuses...) {
							again(status)
							for where, hc := range map[string]*wire.HealthCheck{"agent": s.Checks()["c"], "catalog": c.checks["c"]} {
								if hc.Status != before.Status || hc.Output != before.Output {
									t.Fatalf("with the status %q, the %s has %s %q, want %s %q", status, where, hc.Status, hc.Output, before.Status, before.Output)
								}
							}
						}
					})
			})
		}
	}
}

func TestRegisteringAgainRestartsTheTTL(t *testing.T) {
	forEachRegistration(t, checks.Definition{TTL: time.Minute}, func(t *testing.T, s *registry.Registry, _ *catalog, again func(string)) {
		must(t, s.UpdateTTL("c", wire.HealthPassing, ""))
		time.Sleep(50 * time.Second)
		again("")
		for _, want := range []string{wire.HealthPassing, wire.HealthCritical} { // after 31 and 62 seconds
			time.Sleep(31 * time.Second)
			if got := s.Checks()["c"].Status; got != want {
				t.Fatalf("the check is %s, want %s", got, want)
			}
		}
	})
}

func TestRegisteringAgainRestartsTheTimeUntilRemoval(t *testing.T) {
	for kind, d := range map[string]checks.Definition{
		"ttl":            {TTL: time.Second},
		"interval":       {TCP: "127.0.0.1:1", Interval: 10 * time.Second},
		"alias":          {AliasService: "missing"},
		"invalid target": {HTTP: "ftp://nowhere", Interval: 10 * time.Second},
	} {
		d.DeregisterCriticalAfter = 2 * time.Minute
		t.Run(kind, func(t *testing.T) {
			forEachRegistration(t, d, func(t *testing.T, s *registry.Registry, _ *catalog, again func(string)) {
				time.Sleep(110 * time.Second)
				again("")
				time.Sleep(110 * time.Second)
				if !s.HasService("w") {
					t.Fatal("the service was removed less than two minutes after its registration")
				}
				time.Sleep(time.Minute)
				if s.HasService("w") {
					t.Fatal("the service stays, although its check is critical")
				}
			})
		})
	}
}

func TestReloadRestartsTheTTLOfAllChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newRegistry(t, registry.Config{})
		defer start(t, s)()
		must(t, s.RegisterCheck(&checks.Definition{Name: "c", TTL: time.Minute, Status: wire.HealthPassing}))
		time.Sleep(50 * time.Second)
		reload(t, s, nil, nil)
		time.Sleep(50 * time.Second)
		if hc, _ := s.Check("c"); hc.Status != wire.HealthPassing {
			t.Errorf("%+v", hc)
		}
	})
}

// No report on the disk has the status of such a check, and its definition has another one.
func TestKeptStatusOutlastsARestart(t *testing.T) {
	for _, statuses := range [][2]string{{wire.HealthCritical, wire.HealthPassing}, {wire.HealthPassing, wire.HealthCritical}} {
		synctest.Test(t, func(t *testing.T) {
			cfg := registry.Config{DataDir: t.TempDir()}
			s := newRegistry(t, cfg)
			stop := start(t, s)
			for _, status := range statuses {
				must(t, s.RegisterCheck(&checks.Definition{Name: "c", TTL: time.Hour, Status: status}))
			}
			stop()
			if hc, _ := newRegistry(t, cfg).Check("c"); hc.Status != statuses[0] {
				t.Errorf("the check is %s, and was %s", hc.Status, statuses[0])
			}
		})
	}
}

func TestRegisteringAgainWithoutAChangeWritesNothing(t *testing.T) {
	for way, register := range waysToRegister {
		t.Run(way, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCatalog()
				s := newRegistry(t, registry.Config{RPC: c})
				defer start(t, s)()
				d := checks.Definition{ID: "c", Name: "c", TTL: time.Hour, Status: wire.HealthPassing}
				register(t, s, d)
				synctest.Wait()
				c.writes()
				register(t, s, d)
				settle(t, c)
			})
		})
	}
}

// A program reports to its check while another goroutine rotates the token of the check.
func TestReportToACheckThatIsReplaced(t *testing.T) {
	s := newRegistry(t, registry.Config{})
	register := func(token int) error {
		return s.RegisterCheck(&checks.Definition{Name: "c", TTL: time.Hour, Token: fmt.Sprint(token)})
	}
	must(t, register(0))
	rotated := make(chan error)
	go func() {
		var err error
		for token := 1; token < 5000 && err == nil; token++ {
			err = register(token)
		}
		rotated <- err
	}()
	for n := 0; ; n++ {
		output := strings.Repeat("x", 1+n%2)
		must(t, s.UpdateTTL("c", wire.HealthPassing, output))
		if hc, _ := s.Check("c"); hc.Output != output {
			t.Errorf("report %d is lost", n)
		}
		select {
		case err := <-rotated:
			must(t, err)
			return
		default:
		}
	}
}
