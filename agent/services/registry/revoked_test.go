package registry_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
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

func (c *catalog) lists(id string) (listed bool) {
	c.with(func() { listed = c.services[id] != nil })
	return listed
}

var revocations = map[string]func(*guarded, string){
	"deleted or expired": func(g *guarded, token string) { delete(g.tokens, token) },
	"without rights":     func(g *guarded, token string) { g.tokens[token] = nil },
}

func registerWithTokens(t *testing.T, s *registry.Registry, serviceToken, checkOf, checkToken string) {
	t.Helper()
	w := service("w")
	w.Token = serviceToken
	must(t, s.RegisterService(w, false))
	must(t, s.RegisterCheck(&checks.Definition{Name: "c", ServiceID: checkOf, TTL: 24 * time.Hour, Status: wire.HealthPassing, Token: checkToken}))
}

// withRevokedToken runs an agent with the healthy service w and the check c. The token of c has been revoked since their registration.
type withRevokedToken struct {
	*registry.Registry
	*guarded
	t    *testing.T
	cfg  registry.Config
	stop func()
}

// revokedCase says who the agent is, whom the check belongs to, and what happens to its token.
type revokedCase struct {
	agent      slots
	checkOf    string // the ID of the service, or "" for the node
	checkToken string // "service" if the check has the token of the service
	revoke     func(g *guarded, token string)
}

func (tc revokedCase) start(t *testing.T) *withRevokedToken {
	a := &withRevokedToken{t: t, guarded: &guarded{catalog: newCatalog(), tokens: map[string][]string{
		"identity": {"read", "node"}, "node": {"node"}, "all": {"read", "node", "w"}, "": nil, wire.ACLAnonymousSecret: nil,
		"service": {"w"}, "check": {"w", "node"},
	}}}
	a.cfg = registry.Config{RPC: a.guarded, Tokens: tc.agent, APIIsGuarded: true, DataDir: t.TempDir()}
	a.Registry = newRegistry(t, a.cfg)
	a.stop = start(t, a.Registry)
	t.Cleanup(func() { a.stop() })
	registerWithTokens(t, a.Registry, "service", tc.checkOf, tc.checkToken)
	synctest.Wait()
	a.with(func() { tc.revoke(a.guarded, tc.checkToken) })
	return a
}

func (a *withRevokedToken) restart() error {
	a.stop()
	a.Registry = newRegistry(a.t, a.cfg)
	a.stop = start(a.t, a.Registry)
	return nil
}

// expect checks the catalog after a change: at once, and after a comparison.
func (a *withRevokedToken) expect(change string, err error, offered bool) {
	a.t.Helper()
	must(a.t, err)
	for _, pause := range []time.Duration{0, 3 * time.Minute} {
		time.Sleep(pause)
		if synctest.Wait(); a.offers("w") != offered || !a.lists("w") {
			a.t.Fatalf("%s after %s, the catalog lists w: %t, and offers it: %t", pause, change, a.lists("w"), a.offers("w"))
		}
	}
}

func revokedCases() map[string]revokedCase {
	agents := map[string]slots{
		"node identity": {node: "identity"}, "only the node": {node: "node"}, "all rights": {node: "all"}, "member": {memberKey: "key"},
		"member whose default token is that of the service": {node: "service", memberKey: "key"},
	}
	owners := map[string][2]string{"token of the service": {"w", "service"}, "own token": {"w", "check"}, "check of the node": {"", "check"}}
	cases := map[string]revokedCase{}
	for agentName, agent := range agents {
		for owner, check := range owners {
			for revocation, revoke := range revocations {
				cases[fmt.Sprint(agentName, ", ", owner, ", ", revocation)] = revokedCase{agent, check[0], check[1], revoke}
			}
		}
	}
	return cases
}

func TestCatalogFollowsAServiceWithARevokedToken(t *testing.T) {
	t.Parallel()
	for name, tc := range revokedCases() {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := tc.start(t)
				for range 2 {
					a.expect("a failure", a.UpdateTTL("c", wire.HealthCritical, ""), false)
					a.expect("a restart during the failure", a.restart(), false)
					a.expect("the recovery", a.UpdateTTL("c", wire.HealthPassing, ""), true)
				}
				a.expect("a restart", a.restart(), true)
				a.expect("maintenance of the service", a.ServiceMaintenance("w", true, "", tc.checkToken), false)
				a.expect("its end", a.ServiceMaintenance("w", false, "", ""), true)
				a.expect("maintenance of the node", a.NodeMaintenance(true, "", tc.checkToken), false)
				a.expect("its end", a.NodeMaintenance(false, "", ""), true)
				must(t, a.DeregisterService("w"))
				if synctest.Wait(); a.lists("w") {
					t.Error("after the deregistration, the catalog still lists w")
				}
			})
		})
	}
}

// Consul keeps the last status. The agent removes nothing, and its own token replaces no other.
func TestRevokedTokenWithServersOfConsul(t *testing.T) {
	for _, agent := range []string{"identity", "all"} {
		synctest.Test(t, func(t *testing.T) {
			a := revokedCase{slots{node: agent}, "w", "service", revocations["deleted or expired"]}.start(t)
			a.with(func() { a.old = true })
			a.expect("a failure and maintenance", errors.Join(a.UpdateTTL("c", wire.HealthCritical, ""), a.ServiceMaintenance("w", true, "", "")), true)
			if err := a.Refusal(); err == nil || !strings.Contains(err.Error(), "ACL not found") {
				t.Errorf("the refusal is %v, want that of the token", err)
			}
			a.with(func() { a.old = false })
			time.Sleep(time.Minute)
			a.expect("the upgrade of the servers", a.Refusal(), false)
		})
	}
}

// The checks on the node of another agent with the same name are not this agent's to update.
func TestRevokedTokenOnTheNodeOfAnotherAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := revokedCase{slots{node: "node"}, "w", "service", revocations["deleted or expired"]}.start(t)
		a.cfg.RPC = nameTaken{a.guarded}
		a.with(func() { a.node.ID = "22222222-2222-2222-2222-222222222222" })
		must(t, a.restart())
		a.expect("a failure", a.UpdateTTL("c", wire.HealthCritical, ""), true)
	})
}

// nameTaken is a catalog that refuses to replace its node.
type nameTaken struct{ *guarded }

func (n nameTaken) Call(ctx context.Context, method string, args, reply any) error {
	if req, ok := args.(*wire.RegisterRequest); ok && req.Check == nil && req.Service == nil {
		return errors.New("the name of the node is taken")
	}
	return n.guarded.Call(ctx, method, args, reply)
}

// An agent that leaves is removed from the catalog, and registers everything anew when it is back.
func TestMaintenanceWithARevokedTokenReturnsAfterALeave(t *testing.T) {
	for name, takeOut := range map[string]func(*registry.Registry) error{
		"service maintenance": func(s *registry.Registry) error { return s.ServiceMaintenance("w", true, "", "operator") },
		"node maintenance":    func(s *registry.Registry) error { return s.NodeMaintenance(true, "", "operator") },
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
					if synctest.Wait(); !g.lists("w") || g.offers("w") {
						t.Errorf("the catalog has the services %v and the checks %v", g.services, g.checks)
					}
				})
			})
		}
	}
}

// As in Consul, a check whose own token has never worked does not affect its service. It may be in a file, or come through an API
// that accepts any token.
func TestCheckWithAWrongTokenStaysOutOfTheCatalog(t *testing.T) {
	for _, token := range []string{"unknown", "no rights"} {
		for _, inFile := range []bool{true, false} {
			synctest.Test(t, func(t *testing.T) {
				g := &guarded{catalog: newCatalog(), tokens: map[string][]string{"agent": {"read", "node", "w"}, "service": {"w"}, "no rights": nil}}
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

// The servers refuse the new address of a service. A success of its check there says nothing about the address in the catalog.
func TestASuccessDoesNotReviveAnOldAddress(t *testing.T) {
	t.Parallel()
	for change, isReachable := range map[string]bool{"port": false, "address": false, "tags": true} {
		for name, tc := range revokedCases() {
			if tc.checkToken != "service" {
				continue
			}
			t.Run(change+", "+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					a, w := tc.start(t), service("w")
					switch w.Token = "service"; change {
					case "port":
						w.Port++
					case "address":
						w.Address = "10.0.0.2"
					case "tags":
						w.Tags = nil
					}
					must(t, a.RegisterService(w, false))
					a.expect("a failure", a.UpdateTTL("c", wire.HealthCritical, ""), false)
					a.expect("a success", a.UpdateTTL("c", wire.HealthPassing, ""), isReachable)
					w.Token = "all"
					must(t, a.RegisterService(w, false))
					time.Sleep(time.Minute) // the check still has the revoked token, and waits for its next attempt
					a.expect("a valid token", nil, true)
				})
			})
		}
	}
}
