package registry_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
	"lictor/test/harness/datadirs"
)

// settle waits until all goroutines are idle, and compares the writes in the order of catalog.writes.
func settle(t *testing.T, c *catalog, want ...string) {
	t.Helper()
	synctest.Wait()
	if got := c.writes(); !slices.Equal(got, want) {
		t.Errorf("writes %q, want %q", got, want)
	}
}

func TestSyncSendsEachChangeAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c})
		must(t, s.RegisterService(service("w1", &checks.Definition{TTL: time.Hour}), false))
		must(t, s.RegisterCheck(&checks.Definition{Name: "n", TTL: time.Hour}))
		stop := start(t, s)
		defer stop()
		settle(t, c, "+node", "+service w1", "+check service:w1", "+check n")
		must(t, s.RegisterService(service("w2"), false))
		settle(t, c, "+service w2")
		must(t, s.UpdateTTL("n", "passing", ""))
		settle(t, c, "+check n")
		must(t, s.RegisterService(service("w2"), false)) // without a change
		settle(t, c)
		must(t, s.DeregisterService("w1"))
		settle(t, c, "-service w1")
		must(t, s.DeregisterCheck("n"))
		settle(t, c, "-check n")
		s.SetNodeMeta(map[string]string{"m": "2"})
		settle(t, c, "+node")
		s.SetNodeMeta(map[string]string{"m": "2"})
		settle(t, c)
		time.Sleep(time.Hour)
		settle(t, c)
		if n := c.calls["Health.NodeChecks"]; n < 30 || n > 61 {
			t.Errorf("compared %d times in an hour", n)
		}
	})
}

func TestSyncCorrectsTheCatalog(t *testing.T) {
	for _, old := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := newCatalog()
			c.old = old
			node := nodeOne()
			c.node = &node
			c.services = map[string]*wire.NodeService{
				"w1":     {ID: "w1", Service: "web", Port: 80, Tags: []string{"a"}, Weights: &wire.Weights{Passing: 1, Warning: 1}},
				"w2":     {ID: "w2", Service: "web", Port: 81},
				"stray":  {ID: "stray", Service: "x"},
				"consul": {ID: "consul", Service: "consul"},
			}
			c.checks = map[string]*wire.HealthCheck{
				"serfHealth": {CheckID: "serfHealth", Status: "passing"},
				"_voter":     {CheckID: "_voter", ServiceID: "consul", Status: "critical"},
				"old":        {CheckID: "old", Status: "passing"},
				"strays":     {CheckID: "strays", ServiceID: "stray", Status: "passing"},
			}
			s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("w1"), service("w2")}})
			stop := start(t, s)
			defer stop()
			settle(t, c, "-service stray", "+service w2", "-check old")
			for _, req := range c.requests {
				if !req.SkipNodeUpdate {
					t.Errorf("the node was in sync: %+v", req)
				}
			}
			// Changes in the catalog are corrected.
			c.with(func() {
				delete(c.services, "w1")
				c.node.Address = "9.9.9.9"
			})
			time.Sleep(2 * time.Minute)
			settle(t, c, "+node", "+service w1")
			c.with(func() { c.node = nil; clear(c.services); clear(c.checks) })
			time.Sleep(2 * time.Minute)
			settle(t, c, "+node", "+service w1", "+service w2")
		})
	}
}

// The servers remove a node that leaves from the catalog. It must not bring itself back.
func TestNothingIsSentAfterLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("w1")}})
		stop := start(t, s)
		defer stop()
		settle(t, c, "+node", "+service w1")
		s.Leave(t.Context())
		c.with(func() { c.node = nil; clear(c.services) })
		s.SyncNow()
		must(t, s.RegisterService(service("w2"), false))
		time.Sleep(time.Hour)
		settle(t, c)
	})
}

// A leave waits for the update that is on its way, but not for servers that do not answer.
func TestLeaveWaitsForTheLastUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &gate{newCatalog(), func(*wire.RegisterRequest) error { time.Sleep(3 * time.Second); return nil }}
		s := newRegistry(t, registry.Config{RPC: g, Services: []*registry.Service{service("w1")}})
		stop := start(t, s)
		defer stop()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		begin := time.Now()
		s.Leave(ctx)
		if waited := time.Since(begin); waited != time.Second {
			t.Errorf("it waited %s, and had a second", waited)
		}
		s.Leave(t.Context())
		if len(g.writes()) == 0 {
			t.Error("it did not wait for the update")
		}
	})
}

func TestSyncRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		c.fail = errors.New("No known Consul servers")
		s := newRegistry(t, registry.Config{
			RPC: c, Services: []*registry.Service{service("w1")}, Unanswered: func(error) bool { return true },
		})
		stop := start(t, s)
		defer stop()
		time.Sleep(31 * time.Second)
		synctest.Wait()
		if n := c.calls["Catalog.NodeServiceList"]; n < 4 || n > 7 {
			t.Errorf("asked %d times in half a minute", n)
		}
		c.with(func() { c.fail = nil })
		for range 5 {
			s.SyncNow()
			synctest.Wait()
		}
		time.Sleep(3 * time.Second)
		settle(t, c, "+node", "+service w1")

		// A write that failed is repeated, too.
		c.with(func() { c.fail = errors.New("No cluster leader") })
		must(t, s.RegisterService(service("w2"), false))
		must(t, s.DeregisterService("w1"))
		synctest.Wait()
		c.with(func() { c.fail = nil })
		time.Sleep(31 * time.Second)
		settle(t, c, "-service w1", "+service w2")
	})
}

// A follower may answer with its state before the last change. The comparison must not
// conclude from it that everything is in sync.
func TestComparisonWithStaleAnswer(t *testing.T) {
	for range 10 { // whether the comparison or the change comes first is random
		synctest.Test(t, func(t *testing.T) {
			var s *registry.Registry
			slow := false
			c := &gate{newCatalog(), func(req *wire.RegisterRequest) error {
				if slow {
					slow = false
					time.Sleep(59 * time.Second) // when the servers have accepted it, a comparison is due
					return s.UpdateTTL("n", "passing", "")
				}
				return nil
			}}
			s = newRegistry(t, registry.Config{RPC: c})
			must(t, s.RegisterCheck(&checks.Definition{Name: "n", TTL: time.Hour, Status: "passing"}))
			stop := start(t, s)
			defer stop()
			settle(t, c.catalog, "+node", "+check n")
			behind := newCatalog()
			c.with(func() {
				behind.node, behind.checks = c.node, maps.Clone(c.checks)
				c.behind = behind
			})
			time.Sleep(61 * time.Second)
			slow = true
			must(t, s.UpdateTTL("n", "critical", ""))
			time.Sleep(59 * time.Second)
			settle(t, c.catalog, "+check n", "+check n")
			if got := c.checks["n"].Status; got != "passing" {
				t.Errorf("the servers have %s", got)
			}
		})
	}
}

// The leader has restored a snapshot, which a follower has not installed yet.
func TestComparisonAfterARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("w1")}})
		defer start(t, s)()
		settle(t, c, "+node", "+service w1")
		time.Sleep(10 * time.Second)
		c.with(func() {
			c.behind = newCatalog()
			c.behind.node, c.behind.services = c.node, c.services
			c.services = map[string]*wire.NodeService{"gone": {ID: "gone", Service: "web"}}
		})
		s.SyncSoon()
		time.Sleep(3 * time.Second)
		settle(t, c, "-service gone", "+service w1")
	})
}

func TestSyncIntervalOfBigCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c, Nodes: func() int { return 1000 }}) // a factor of 4
		stop := start(t, s)
		defer stop()
		time.Sleep(80 * time.Minute)
		synctest.Wait()
		if n := c.calls["Health.NodeChecks"]; n < 10 || n > 21 {
			t.Errorf("compared %d times", n)
		}
	})
}

func TestNewOutputIsSentLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c, UpdateDelay: 10 * time.Minute})
		must(t, s.RegisterCheck(&checks.Definition{Name: "n", TTL: 24 * time.Hour, Status: "passing"}))
		stop := start(t, s)
		defer stop()
		settle(t, c, "+node", "+check n")
		must(t, s.UpdateTTL("n", "passing", "the first output"))
		settle(t, c, "+check n")
		for range 4 {
			must(t, s.UpdateTTL("n", "passing", time.Now().String()))
			time.Sleep(time.Minute)
		}
		settle(t, c)
		time.Sleep(11 * time.Minute)
		settle(t, c, "+check n")
		if c.checks["n"].Output != s.Checks()["n"].Output {
			t.Error("another output")
		}
		// A new status is sent at once, together with the output.
		must(t, s.UpdateTTL("n", "passing", "a"))
		settle(t, c)
		must(t, s.UpdateTTL("n", "warning", "b"))
		settle(t, c, "+check n")
		time.Sleep(30 * time.Minute)
		settle(t, c)
	})
}

// A new check is critical until its first result. If that is critical, too, it tells why.
func TestReasonOfNewCriticalCheckIsSentAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c, UpdateDelay: 5 * time.Minute})
		stop := start(t, s)
		defer stop()
		settle(t, c, "+node")
		must(t, s.RegisterCheck(&checks.Definition{Name: "n", TTL: time.Minute}))
		settle(t, c, "+check n")
		time.Sleep(61 * time.Second)
		settle(t, c, "+check n")
		if got := c.checks["n"]; got.Status != "critical" || got.Output == "" {
			t.Errorf("%+v", got)
		}
	})
}

func TestNewOutputIsSentAtOnceWithoutDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c})
		must(t, s.RegisterCheck(&checks.Definition{Name: "n", TTL: time.Hour, Status: "passing"}))
		stop := start(t, s)
		defer stop()
		settle(t, c, "+node", "+check n")
		must(t, s.UpdateTTL("n", "passing", "a"))
		settle(t, c, "+check n")
	})
}

func TestEnableTagOverride(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		free := service("free", &checks.Definition{TTL: time.Hour})
		free.EnableTagOverride = true
		s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{free, service("own")}})
		stop := start(t, s)
		defer stop()
		settle(t, c, "+node", "+service free", "+check service:free", "+service own")
		c.with(func() {
			for _, id := range []string{"free", "own"} {
				ns := *c.services[id]
				ns.Tags = []string{"theirs"}
				c.services[id] = &ns
			}
		})
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if got := c.writes(); !slices.Contains(got, "+service own") || slices.Contains(got, "+service free") {
			t.Errorf("%q", got)
		}
		if ns, _ := s.Service("free"); !slices.Equal(ns.Tags, []string{"theirs"}) {
			t.Errorf("%v", ns.Tags)
		}
		if hc := s.Checks()["service:free"]; !slices.Equal(hc.ServiceTags, []string{"theirs"}) {
			t.Errorf("%v", hc.ServiceTags)
		}
		time.Sleep(10 * time.Minute)
		settle(t, c)
	})
}

// As in Consul, each registration sets the tags, whether or not the agent has seen that another program changed them.
func TestRegistrationReplacesOverriddenTags(t *testing.T) {
	ways := map[string]func(*testing.T, *registry.Registry, *registry.Service){
		"API": func(t *testing.T, s *registry.Registry, svc *registry.Service) {
			must(t, s.RegisterService(svc, false))
		},
		"reload": func(t *testing.T, s *registry.Registry, svc *registry.Service) {
			reload(t, s, []*registry.Service{svc}, nil)
		},
	}
	for way, register := range ways {
		for _, tag := range []string{"replica", "new"} {
			for _, pause := range []time.Duration{0, 2 * time.Minute} {
				t.Run(fmt.Sprint(way, " with ", tag, " after ", pause), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						tagged := func(tag string) *registry.Service {
							svc := service("db", &checks.Definition{TTL: time.Hour})
							svc.EnableTagOverride, svc.Tags = true, []string{tag}
							return svc
						}
						c := newCatalog()
						s := newRegistry(t, registry.Config{RPC: c})
						defer start(t, s)()
						register(t, s, tagged("replica"))
						synctest.Wait()
						c.with(func() {
							ns := *c.services["db"]
							ns.Tags = []string{"primary"}
							c.services["db"] = &ns
						})
						time.Sleep(pause)
						s.SyncNow() // a comparison may come before the registration is sent
						register(t, s, tagged(tag))
						time.Sleep(5 * time.Minute)
						c.with(func() {
							if got := c.services["db"].Tags; !slices.Equal(got, []string{tag}) {
								t.Errorf("the catalog has the tags %q", got)
							}
						})
					})
				})
			}
		}
	}
}

func TestOverriddenTagsAfterARestart(t *testing.T) {
	for registersAgain, want := range map[bool]string{false: "primary", true: "replica"} {
		synctest.Test(t, func(t *testing.T) {
			db := service("db")
			db.EnableTagOverride, db.Tags = true, []string{"replica"}
			c := newCatalog()
			cfg := registry.Config{RPC: c, DataDir: t.TempDir()}
			s := newRegistry(t, cfg)
			stop := start(t, s)
			must(t, s.RegisterService(db, false))
			synctest.Wait()
			stop()
			c.services["db"].Tags = []string{"primary"}

			s = newRegistry(t, cfg)
			if registersAgain { // before the agent has reached a server
				must(t, s.RegisterService(db, false))
			}
			defer start(t, s)()
			time.Sleep(5 * time.Minute)
			c.with(func() {
				if got := c.services["db"].Tags; !slices.Equal(got, []string{want}) {
					t.Errorf("registers again: %t; the catalog has the tags %q", registersAgain, got)
				}
			})
		})
	}
}

// A service may be registered while others are being sent. It is sent in the next round,
// and before its check.
func TestServiceIsSentBeforeItsCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s *registry.Registry
		late := service("late", &checks.Definition{TTL: time.Hour, Token: "other"}) // another token, so that the check is not sent together with the service
		c := &gate{newCatalog(), func(req *wire.RegisterRequest) error {
			if req.Service != nil && req.Service.ID == "w1" {
				return s.RegisterService(late, false)
			}
			return nil
		}}
		s = newRegistry(t, registry.Config{RPC: c})
		stop := start(t, s)
		defer stop()
		settle(t, c.catalog, "+node")
		must(t, s.RegisterService(service("w1", &checks.Definition{TTL: time.Hour}), false))
		settle(t, c.catalog, "+service late", "+service w1", "+check service:w1", "+check service:late")
	})
}

// Only refused registrations are repeated, with growing pauses. All others are sent at
// once, before and after them.
func TestRefusedRegistrationDelaysNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		refusal, tries := errors.New("Permission denied"), 0
		var mu sync.Mutex
		c := &gate{newCatalog(), func(req *wire.RegisterRequest) error {
			mu.Lock()
			defer mu.Unlock()
			if req.Service == nil || req.Service.ID != "bad" {
				return nil
			}
			tries++
			return refusal
		}}
		var log bytes.Buffer
		s := newRegistry(t, registry.Config{RPC: c, Log: hclog.New(&hclog.LoggerOptions{Output: &log})})
		stop := start(t, s)
		defer stop()
		settle(t, c.catalog, "+node")
		for _, id := range []string{"a", "bad", "c"} {
			must(t, s.RegisterService(service(id), false))
		}
		settle(t, c.catalog, "+service a", "+service c")
		must(t, s.RegisterService(service("d", &checks.Definition{TTL: time.Hour}), false))
		settle(t, c.catalog, "+service d", "+check service:d")
		must(t, s.UpdateTTL("service:d", "passing", ""))
		settle(t, c.catalog, "+check service:d")

		time.Sleep(10 * time.Minute)
		settle(t, c.catalog)
		mu.Lock()
		if tries < 20 || tries > 45 {
			t.Errorf("tried %d times in ten minutes", tries)
		}
		if n := strings.Count(log.String(), "Permission denied"); n != 1 {
			t.Errorf("logged %d times:\n%s", n, &log)
		}
		refusal = errors.New("too many services")
		mu.Unlock()
		time.Sleep(2 * time.Minute)
		mu.Lock()
		if n := strings.Count(log.String(), "too many services"); n != 1 {
			t.Errorf("logged another reason %d times:\n%s", n, &log)
		}
		refusal = nil
		mu.Unlock()
		time.Sleep(time.Minute)
		settle(t, c.catalog, "+service bad")
	})
}

// If a refused registration changes, it is sent at once.
func TestChangedRegistrationDoesNotWaitForARetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &gate{newCatalog(), func(req *wire.RegisterRequest) error {
			if req.Service != nil && req.Service.Port == 80 {
				return errors.New("not on that port")
			}
			return nil
		}}
		s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("w1")}})
		stop := start(t, s)
		defer stop()
		time.Sleep(5 * time.Minute) // by now the pauses between retries are long
		settle(t, c.catalog, "+node")
		svc := service("w1")
		svc.Port = 81
		must(t, s.RegisterService(svc, false))
		settle(t, c.catalog, "+service w1")
	})
}

// A service is removed and registered again while its first registration is being sent.
func TestServiceRegisteredAgainAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s *registry.Registry
		c := &gate{newCatalog(), func(req *wire.RegisterRequest) error {
			if req.Service == nil || req.Service.ID != "other" {
				return nil
			}
			again := service("w1", &checks.Definition{TTL: time.Hour})
			return errors.Join(s.DeregisterService("w1"), s.RegisterService(again, false))
		}}
		s = newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("w1", &checks.Definition{ID: "old", TTL: time.Hour})}})
		stop := start(t, s)
		defer stop()
		settle(t, c.catalog, "+node", "+service w1", "+check old")
		must(t, s.RegisterService(service("other"), false))
		settle(t, c.catalog, "+service other", "+service w1", "+check service:w1", "-check old")
	})
}

// A check fails while the servers are told that it passes. They hear of that at once, whether the check
// is sent by itself or with its service.
func TestCheckThatFailsWhileItIsSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		var s *registry.Registry
		s = newRegistry(t, registry.Config{RPC: &gate{c, func(req *wire.RegisterRequest) error {
			sent := req.Checks
			if req.Check != nil {
				sent = append(sent, req.Check)
			}
			var err error
			for _, hc := range sent {
				if hc.Status == wire.HealthPassing {
					err = errors.Join(err, s.UpdateTTL(hc.CheckID, wire.HealthCritical, ""))
				}
			}
			return err
		}}})
		must(t, s.RegisterCheck(&checks.Definition{Name: "n", TTL: time.Hour, Status: wire.HealthPassing}))
		must(t, s.RegisterService(service("w1", &checks.Definition{TTL: time.Hour, Status: wire.HealthPassing}), false))
		stop := start(t, s)
		defer stop()
		synctest.Wait()
		for _, id := range []string{"n", "service:w1"} {
			if hc := c.checks[id]; hc == nil || hc.Status != wire.HealthCritical {
				t.Errorf("the check %s is critical, and the servers do not know that", id)
			}
		}
	})
}

// If a service disappears from the catalog, the agent notices it when one of its checks
// changes, and not only at the next comparison.
func TestServiceMissingInCatalog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("w1", &checks.Definition{TTL: time.Hour})}})
		stop := start(t, s)
		defer stop()
		settle(t, c, "+node", "+service w1", "+check service:w1")
		for i, status := range []string{"passing", "warning"} {
			c.with(func() { clear(c.services); clear(c.checks); c.newer = i > 0 })
			must(t, s.UpdateTTL("service:w1", status, ""))
			time.Sleep(4 * time.Second)
			settle(t, c, "+service w1", "+check service:w1")
		}
	})
}

// The servers refuse the entry of the node. If the existing entry belongs to another
// agent with the same name, no service may be added to it. If it belongs to this agent,
// services are registered without waiting.
func TestRefusedNode(t *testing.T) {
	for id, want := range map[string][]string{
		nodeOne().ID:                           {"+service w1"},
		"22222222-2222-2222-2222-222222222222": nil,
	} {
		synctest.Test(t, func(t *testing.T) {
			c := &gate{newCatalog(), func(req *wire.RegisterRequest) error {
				if !req.SkipNodeUpdate {
					return errors.New("not this node")
				}
				return nil
			}}
			c.node = &wire.Node{ID: id, Node: "n1", Address: "10.0.0.9"}
			s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{service("w1")}})
			stop := start(t, s)
			defer stop()
			time.Sleep(5 * time.Minute)
			settle(t, c.catalog, want...)
		})
	}
}

// A cloned machine starts with the name of another one. As long as the servers refuse its node, the
// services that it finds under this name belong to the other machine, and so do those that it would add.
func TestServicesOfAnotherAgentWithTheSameName(t *testing.T) {
	for name, refused := range map[string]error{"name taken": errors.New("another node has this name"), "token": wire.ErrPermissionDenied} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCatalog()
				var gone atomic.Bool // the other machine
				g := &gate{c, func(req *wire.RegisterRequest) error {
					if !req.SkipNodeUpdate && !gone.Load() {
						return refused
					}
					return nil
				}}
				c.node = &wire.Node{ID: "22222222-2222-2222-2222-222222222222", Node: "n1", Address: "10.0.0.9"}
				c.services["theirs"] = &wire.NodeService{ID: "theirs", Service: "web"}
				c.services["both"] = &wire.NodeService{ID: "both", Service: "web"}
				c.checks["disk"] = &wire.HealthCheck{CheckID: "disk", Status: "passing"}
				s := newRegistry(t, registry.Config{RPC: g, Services: []*registry.Service{service("w1")}})
				must(t, s.RegisterService(service("both"), false))
				stop := start(t, s)
				defer stop()
				time.Sleep(5 * time.Minute)
				must(t, s.DeregisterService("both"))
				time.Sleep(5 * time.Minute)
				settle(t, c)
				gone.Store(true)
				time.Sleep(time.Minute)
				synctest.Wait()
				if len(c.services) != 1 || c.services["w1"] == nil || len(c.checks) != 0 || c.node.ID != nodeOne().ID {
					t.Errorf("the other machine is gone, and the catalog has %+v, %v and %v", c.node, c.services, c.checks)
				}
			})
		})
	}
}

// If no server answers, only one call is made. Everything is sent soon after a server
// answers again.
func TestSyncWithoutServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nobody, calls := errors.New("nobody answers"), 0
		c := &gate{newCatalog(), nil}
		c.ask = func(*wire.RegisterRequest) error {
			c.with(func() { calls++ })
			return nobody
		}
		s := newRegistry(t, registry.Config{
			RPC: c, Services: []*registry.Service{service("a"), service("b")},
			Unanswered: func(err error) bool { return errors.Is(err, nobody) },
		})
		stop := start(t, s)
		defer stop()
		synctest.Wait()
		c.with(func() {
			if calls != 1 {
				t.Errorf("%d calls", calls)
			}
			c.ask = func(*wire.RegisterRequest) error { return nil }
		})
		time.Sleep(3 * time.Second)
		settle(t, c.catalog, "+node", "+service a", "+service b")
	})
}

func TestTokensOfRegistrations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		svc := service("w1", &checks.Definition{TTL: time.Hour}, &checks.Definition{TTL: time.Hour, Token: "other"})
		svc.Token = "mine"
		s := newRegistry(t, registry.Config{RPC: c, Services: []*registry.Service{svc}})
		stop := start(t, s)
		defer stop()
		synctest.Wait()
		var got []string
		for _, req := range c.requests {
			for _, hc := range append(req.Checks, req.Check) {
				if hc != nil {
					got = append(got, hc.CheckID+"="+req.Token)
				}
			}
		}
		if strings.Join(got, " ") != "service:w1:1=mine service:w1:2=other" {
			t.Errorf("%q", got)
		}
	})
}

// After many concurrent changes the catalog matches the agent.
func TestConcurrentChangesAreSynced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog()
		s := newRegistry(t, registry.Config{RPC: c, DataDir: t.TempDir(), UpdateDelay: time.Minute})
		stop := start(t, s)
		var hands sync.WaitGroup
		for hand := range 8 {
			hands.Go(func() {
				for i := range 20 {
					id := fmt.Sprintf("w%d", (hand+i)%5)
					svc := service(id, &checks.Definition{TTL: time.Duration(1+i%3) * time.Hour})
					svc.Port = i
					must(t, s.RegisterService(svc, i%2 == 0))
					_ = s.UpdateTTL("service:"+id, []string{"passing", "warning"}[i%2], fmt.Sprint(i))
					switch i % 5 {
					case 1:
						_ = s.DeregisterService(id)
					case 2:
						_ = s.ServiceMaintenance(id, hand%2 == 0, "", "")
					case 3:
						reload(t, s, []*registry.Service{service("file")}, nil)
					case 4:
						s.SyncNow()
						time.Sleep(time.Second)
					}
				}
			})
		}
		hands.Wait()
		time.Sleep(3 * time.Minute)
		synctest.Wait()
		stop()
		for id, ns := range s.Services() {
			if there := c.services[id]; there == nil || there.Port != ns.Port {
				t.Errorf("%s: %+v, the agent has %+v", id, there, ns)
			}
		}
		for id, hc := range s.Checks() {
			if there := c.checks[id]; there == nil || there.Status != hc.Status || there.Output != hc.Output {
				t.Errorf("%s: %+v, the agent has %+v", id, there, hc)
			}
		}
		if len(c.services) != len(s.Services()) || len(c.checks) != len(s.Checks()) {
			t.Errorf("%d services and %d checks, the agent has %d and %d", len(c.services), len(c.checks), len(s.Services()), len(s.Checks()))
		}
	})
}

// Consul's agent has registered its services with Consul's servers. This program takes its place, finds the same in the
// catalog, and writes nothing: clients would see a change that never happened.
func TestNothingIsWrittenAfterATakeover(t *testing.T) {
	dir := datadirs.Unpack(t, "../../../test/testdata/takeover/three.tar.gz")
	b, err := os.ReadFile(filepath.Join(dir, "expected.json"))
	must(t, err)
	var answers map[string]struct{ Body json.RawMessage }
	_ = json.Unmarshal(b, &answers) // one value has another form

	// The passing TTL check in the archive has had no report. Without one, Consul would start it as critical too.
	report, reports := `{"CheckID":"service:web-1","Output":"","Status":"passing","Expires":4000000000}`, filepath.Join("checks", "state")
	must(t, os.MkdirAll(filepath.Join(dir, "t1", reports), 0o700))
	must(t, os.WriteFile(hashed(filepath.Join(dir, "t1"), reports, "service:web-1"), []byte(report), 0o600))
	for servers, sent := range map[string]func(wire.MeshSettings) wire.MeshSettings{
		"Lictor":          wire.MeshSettings.Normal,
		"Consul, as JSON": func(m wire.MeshSettings) wire.MeshSettings { return m },
		"Consul, with empty fields": func(wire.MeshSettings) wire.MeshSettings {
			return wire.MeshSettings{Proxy: &wire.ProxySettings{TransparentProxy: &wire.TransparentProxy{}, AccessLogs: &wire.AccessLogs{}}, Connect: &wire.ConnectSettings{}}
		},
	} {
		t.Run(servers, func(t *testing.T) {
			var node wire.NodeServices
			must(t, json.Unmarshal(answers["/v1/catalog/node/t1"].Body, &node))
			var states []struct {
				wire.HealthCheck
				Definition any // agents do not compare it
			}
			must(t, json.Unmarshal(answers["/v1/health/state/any"].Body, &states))
			c, own := newCatalog(), nodeOne()
			c.node, c.services = &own, node.Services
			for _, svc := range c.services {
				svc.MeshSettings = sent(svc.MeshSettings)
			}
			for _, s := range states {
				if s.Node == "t1" {
					c.checks[s.CheckID] = &s.HealthCheck
				}
			}
			if len(c.services) != 3 || len(c.checks) != 3 {
				t.Fatalf("%v %v", c.services, c.checks)
			}
			synctest.Test(t, func(t *testing.T) {
				stop := start(t, newRegistry(t, registry.Config{DataDir: filepath.Join(dir, "t1"), RPC: c}))
				defer stop()
				settle(t, c)
				if n := c.calls["Health.NodeChecks"]; n != 1 {
					t.Errorf("compared %d times", n)
				}
			})
		})
	}
}

// Servers tell an empty list or map from none. The agent sends what Consul's agent sends, and accepts both forms in the catalog.
func TestSyncSendsEmptyFieldsAsConsulDoes(t *testing.T) {
	for _, given := range []wire.NodeService{{Service: "web"}, {Service: "web", Tags: []string{}, Meta: map[string]string{}}} {
		synctest.Test(t, func(t *testing.T) {
			c := newCatalog()
			s := newRegistry(t, registry.Config{RPC: c})
			must(t, s.RegisterService(&registry.Service{NodeService: given}, false))
			must(t, s.RegisterCheck(&checks.Definition{Name: "disk", TTL: time.Hour}))
			defer start(t, s)()
			settle(t, c, "+node", "+service web", "+check disk")
			c.with(func() {
				web, disk := c.services["web"], c.checks["disk"]
				if (web.Tags == nil) != (given.Tags == nil) || (web.Meta == nil) != (given.Meta == nil) || web.TaggedAddresses == nil {
					t.Errorf("the service is %#v", web)
				}
				if disk.ServiceTags != nil || disk.Definition.Header != nil || disk.Definition.ScriptArgs != nil {
					t.Errorf("the check is %#v", disk)
				}
				web.Tags, web.Meta, web.TaggedAddresses, disk.ServiceTags = []string{}, nil, nil, []string{}
			})
			time.Sleep(10 * time.Minute)
			settle(t, c)
		})
	}
}

// What is too large for one request reaches the catalog in parts. The service never looks healthier than it is, and no status is lost.
func TestRegistrationThatIsTooLargeForTheServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const longOutput = 1 << 20
		c := &gate{newCatalog(), func(req *wire.RegisterRequest) error {
			if len(req.Checks) > 1 || req.Check != nil && len(req.Check.Output) >= longOutput {
				return wire.ErrTooLarge
			}
			return nil
		}}
		s := newRegistry(t, registry.Config{RPC: c, MaxOutput: longOutput})
		defer start(t, s)()
		settle(t, c.catalog, "+node")
		passing := func() *checks.Definition { return &checks.Definition{TTL: time.Hour, Status: wire.HealthPassing} }
		must(t, s.RegisterService(service("web", passing(), passing(), &checks.Definition{TTL: time.Hour}), false))
		synctest.Wait()
		c.with(func() {
			if want := []string{"+service web", "+check service:web:3"}; len(c.log) != 3 || !slices.Equal(c.log[0], want) {
				t.Errorf("the writes are %q, want %q and then the other two checks", c.log, want)
			}
		})

		must(t, s.UpdateTTL("service:web:1", wire.HealthCritical, strings.Repeat("a", longOutput)))
		synctest.Wait()
		c.with(func() {
			if hc := c.checks["service:web:1"]; hc.Status != wire.HealthCritical || !strings.HasSuffix(hc.Output, "aaa") {
				t.Errorf("the catalog has the status %s and the output %.40q", hc.Status, hc.Output)
			}
		})
	})
}
