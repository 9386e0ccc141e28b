package registry_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// offers reports whether a query for healthy instances would find the service.
func (c *catalog) offers(id string) (offered bool) {
	c.with(func() {
		offered = c.services[id] != nil
		for _, hc := range c.checks {
			affectsService := hc.ServiceID == id || hc.ServiceID == ""
			offered = offered && !(affectsService && hc.Status == wire.HealthCritical)
		}
	})
	return offered
}

// revokedCase is a healthy service w with a check c, whose token is about to be revoked.
type revokedCase struct {
	agentRights []string
	checkOf     string // the ID of the service, or "" for the node
	checkToken  string // "service" if the check has the token of the service
	revoke      func(g *guarded, token string)
	restart     bool // the agent restarts after the revocation
	fail        func(*registry.Registry) error
}

var revocations = map[string]func(*guarded, string){
	"deleted":        func(g *guarded, token string) { delete(g.tokens, token) },
	"without rights": func(g *guarded, token string) { g.tokens[token] = nil },
}

func revokedCases() map[string]revokedCase {
	cases := map[string]revokedCase{}
	agents := map[string][]string{"node identity": {"read", "node"}, "only the node": {"node"}, "all rights": {"read", "node", "w"}}
	owners := map[string][2]string{"token of the service": {"w", "service"}, "own token": {"w", "check"}, "check of the node": {"", "check"}}
	failures := map[string]func(*registry.Registry) error{
		"fails":                      func(s *registry.Registry) error { return s.UpdateTTL("c", wire.HealthCritical, "") },
		"maintenance":                func(s *registry.Registry) error { return s.ServiceMaintenance("w", true, "", "") },
		"maintenance by an operator": func(s *registry.Registry) error { return s.ServiceMaintenance("w", true, "", "new") },
	}
	for agent, rights := range agents {
		for owner, check := range owners {
			for revocation, revoke := range revocations {
				for failure, fail := range failures {
					cases[fmt.Sprint(agent, ", ", owner, ", ", revocation, ", ", failure)] = revokedCase{rights, check[0], check[1], revoke, false, fail}
					cases[fmt.Sprint(agent, ", ", owner, ", ", revocation, ", restart, ", failure)] = revokedCase{rights, check[0], check[1], revoke, true, fail}
				}
			}
		}
	}
	return cases
}

func registerWithTokens(t *testing.T, s *registry.Registry, serviceToken, checkOf, checkToken string) {
	t.Helper()
	w := service("w")
	w.Token = serviceToken
	must(t, s.RegisterService(w, false))
	must(t, s.RegisterCheck(&checks.Definition{Name: "c", ServiceID: checkOf, TTL: 24 * time.Hour, Status: wire.HealthPassing, Token: checkToken}))
}

func TestDeadServiceWithARevokedToken(t *testing.T) {
	for name, tc := range revokedCases() {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := &guarded{catalog: newCatalog(), tokens: map[string][]string{
					"agent": tc.agentRights, "service": {"w"}, "check": {"w", "node"}, "new": {"w", "node"},
				}}
				cfg := registry.Config{RPC: g, Tokens: slots{node: "agent"}, APIIsGuarded: true, DataDir: t.TempDir()}
				s := newRegistry(t, cfg)
				stop := start(t, s)
				defer func() { stop() }()
				expect := func(when string, offered bool) {
					t.Helper()
					for range 10 { // with some comparisons
						if synctest.Wait(); g.offers("w") != offered {
							t.Fatalf("%s, the catalog offers the service: %t", when, !offered)
						}
						time.Sleep(29 * time.Second)
					}
				}
				registerWithTokens(t, s, "service", tc.checkOf, tc.checkToken)
				synctest.Wait()
				g.with(func() { tc.revoke(g, tc.checkToken) })
				if tc.restart {
					stop()
					s = newRegistry(t, cfg)
					stop = start(t, s)
				}
				expect("while it is healthy", true)
				must(t, tc.fail(s))
				expect("after it has failed", false)

				registerWithTokens(t, s, "new", tc.checkOf, "new")
				must(t, s.ServiceMaintenance("w", false, "", ""))
				must(t, s.UpdateTTL("c", wire.HealthPassing, ""))
				expect("with a new token", true)
				if err := s.Refusal(); err != nil || g.checks["c"] == nil {
					t.Errorf("with a new token, the catalog has the checks %v, and the refusal is %v", g.checks, err)
				}
			})
		})
	}
}

// The service keeps its entry and its sessions, and the check can pass again.
func TestCheckWithARevokedTokenUsesThatOfItsService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"agent": {"read", "node"}, "service": {"w"}, "check": {"w"}}}
		s := newRegistry(t, registry.Config{RPC: g, Tokens: slots{node: "agent"}})
		registerWithTokens(t, s, "service", "w", "check")
		defer start(t, s)()
		settle(t, g.catalog, "+node", "+service w", "+check c")
		g.with(func() { delete(g.tokens, "check") })
		for _, status := range []string{wire.HealthCritical, wire.HealthPassing} {
			must(t, s.UpdateTTL("c", status, ""))
			time.Sleep(5 * time.Minute)
			settle(t, g.catalog, "+check c")
		}
	})
}

// An agent that leaves is removed from the catalog, and registers everything anew when it is back.
func TestSavedCheckWithARevokedTokenReturnsAfterALeave(t *testing.T) {
	failed := func(serviceID string) func(*registry.Registry) error {
		return func(s *registry.Registry) error {
			return s.RegisterCheck(&checks.Definition{Name: "c", ServiceID: serviceID, TTL: time.Hour, Token: "operator"})
		}
	}
	for name, takeOut := range map[string]func(*registry.Registry) error{
		"service maintenance":  func(s *registry.Registry) error { return s.ServiceMaintenance("w", true, "", "operator") },
		"node maintenance":     func(s *registry.Registry) error { return s.NodeMaintenance(true, "", "operator") },
		"check of the service": failed("w"),
		"check of the node":    failed(""),
	} {
		for revocation, revoke := range revocations {
			t.Run(name+", "+revocation, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					tokens := map[string][]string{"agent": {"read", "node"}, "service": {"w"}, "operator": {"w", "node"}}
					g := &guarded{catalog: newCatalog(), tokens: tokens}
					cfg := registry.Config{RPC: g, Tokens: slots{node: "agent"}, APIIsGuarded: true, DataDir: t.TempDir()}
					s := newRegistry(t, cfg)
					stop := start(t, s)
					w := service("w")
					w.Token = "service"
					must(t, s.RegisterService(w, false))
					must(t, takeOut(s))
					synctest.Wait()
					stop()

					revoke(g, "operator")
					g.catalog = newCatalog()
					defer start(t, newRegistry(t, cfg))()
					if synctest.Wait(); g.services["w"] == nil || g.offers("w") {
						t.Errorf("the catalog has the services %v and the checks %v", g.services, g.checks)
					}
				})
			})
		}
	}
}

// As in Consul, a check whose own token has never worked does not affect its service. It may be in a file, or come through an API
// that accepts any token.
func TestCheckWithAWrongTokenRemovesNothing(t *testing.T) {
	for _, token := range []string{"unknown", "no rights"} {
		for _, inFile := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"agent": {"read", "node"}, "service": {"w"}, "no rights": nil}}
				s := newRegistry(t, registry.Config{RPC: g, Tokens: slots{node: "agent"}, APIIsGuarded: inFile})
				if inFile {
					w := service("w")
					w.Token = "service"
					reload(t, s, []*registry.Service{w}, []*checks.Definition{{Name: "c", ServiceID: "w", TTL: time.Hour, Token: token}})
				} else {
					registerWithTokens(t, s, "service", "w", token)
					must(t, s.NodeMaintenance(true, "", ""))
				}
				must(t, s.UpdateTTL("c", wire.HealthCritical, ""))
				defer start(t, s)()
				time.Sleep(5 * time.Minute)
				settle(t, g.catalog, "+node", "+service w")
			})
		}
	}
}

// A new check is critical until its first result. That is no reason to remove its service.
func TestInitialStatusRemovesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"agent": {"read", "node"}, "service": {"w"}}}
		s := newRegistry(t, registry.Config{RPC: g, Tokens: slots{node: "agent"}})
		defer start(t, s)()
		registerWithTokens(t, s, "service", "w", "service")
		synctest.Wait()
		g.with(func() { delete(g.tokens, "service") })
		must(t, s.RegisterCheck(&checks.Definition{Name: "new", ServiceID: "w", TTL: time.Hour}))
		time.Sleep(5 * time.Minute)
		if !g.offers("w") {
			t.Error("the service was removed")
		}
	})
}
