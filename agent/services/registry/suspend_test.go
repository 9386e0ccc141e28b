package registry_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// forEachRevocation runs test for each agent and each way to revoke checkToken, which the check c of the service w has.
func forEachRevocation(t *testing.T, checkToken string, test func(*withRevokedToken)) {
	for name, tc := range revokedCases() {
		if tc.checkOf == "w" && tc.checkToken == checkToken {
			t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(tc.start(t)) }) })
		}
	}
}

// redefine registers w again, with a port and one check. A new check is critical.
func (a *withRevokedToken) redefine(port int, checkID, token string) error {
	w := service("w", &checks.Definition{ID: checkID, TTL: 24 * time.Hour})
	w.Port, w.Token = port, token
	return a.RegisterService(w, true)
}

// neverOffered is a catalog that fails the test if it offers w after any call.
type neverOffered struct{ *withRevokedToken }

func (n neverOffered) Call(ctx context.Context, method string, args, reply any) error {
	err := n.guarded.Call(ctx, method, args, reply)
	if n.offers("w") {
		n.t.Errorf("after %s, the catalog offers w", method)
	}
	return err
}

// neverOffers restarts the agent and makes a change. The catalog must not offer w, not even between two writes.
func (a *withRevokedToken) neverOffers(what string, change func() error) {
	a.t.Helper()
	a.cfg.RPC = neverOffered{a}
	a.expect("a restart before "+what, a.restart(), false)
	a.expect(what, change(), false)
	a.cfg.RPC = a.guarded
	a.expect("a restart after "+what, a.restart(), false)
}

func TestCatalogFollowsACheckThatItRefuses(t *testing.T) {
	t.Parallel()
	follows := func(a *withRevokedToken, check string) {
		a.expect("a success", a.UpdateTTL(check, wire.HealthPassing, ""), true)
		a.expect("a restart", a.restart(), true)
		a.expect("a failure", a.UpdateTTL(check, wire.HealthCritical, ""), false)
		a.neverOffers("maintenance", func() error { return a.ServiceMaintenance("w", true, "", "") })
		a.expect("a success during maintenance", a.UpdateTTL(check, wire.HealthPassing, ""), false)
		a.expect("a failure during maintenance", a.UpdateTTL(check, wire.HealthCritical, ""), false)
		a.neverOffers("the end of maintenance", func() error { return a.ServiceMaintenance("w", false, "", "") })

		a.stop()
		a.Registry = newRegistry(a.t, a.cfg)
		must(a.t, errors.Join(a.redefine(80, check, "all"), a.UpdateTTL(check, wire.HealthPassing, "")))
		a.stop = start(a.t, a.Registry)
		a.expect("a start with a valid token", nil, true)
		must(a.t, a.Refusal())
	}
	t.Run("replaced", func(t *testing.T) {
		forEachRevocation(t, "service", func(a *withRevokedToken) {
			a.expect("a failure", a.UpdateTTL("c", wire.HealthCritical, ""), false)
			a.neverOffers("a new check", func() error { return a.redefine(80, "new", "service") })
			follows(a, "new")
		})
	})
	t.Run("added", func(t *testing.T) {
		forEachRevocation(t, "check", func(a *withRevokedToken) {
			a.expect("a new check", a.RegisterCheck(&checks.Definition{Name: "new", ServiceID: "w", TTL: 24 * time.Hour, Token: "check"}), false)
			follows(a, "new")
		})
	})
	t.Run("after a leave", func(t *testing.T) {
		forEachRevocation(t, "check", func(a *withRevokedToken) {
			must(a.t, a.UpdateTTL("c", wire.HealthCritical, ""))
			a.stop()
			a.catalog = newCatalog()
			a.expect("the return", a.restart(), false)
			follows(a, "c")
		})
	})
}

func TestCatalogDoesNotOfferAnOldAddress(t *testing.T) {
	t.Parallel()
	changes := map[string]func(*registry.Service){
		"port":    func(w *registry.Service) { w.Port++ },
		"address": func(w *registry.Service) { w.Address = "10.0.0.2" },
		"name":    func(w *registry.Service) { w.Service = "other" },
		"tags":    func(w *registry.Service) { w.Tags = nil },
	}
	for name, change := range changes {
		t.Run(name, func(t *testing.T) {
			forEachRevocation(t, "service", func(a *withRevokedToken) {
				w, isReachable := service("w"), name == "tags"
				w.Token = "service"
				change(w)
				a.expect("the change", a.RegisterService(w, false), isReachable)
				a.expect("a failure", a.UpdateTTL("c", wire.HealthCritical, ""), false)
				a.expect("a success", a.UpdateTTL("c", wire.HealthPassing, ""), isReachable)
				if mayRead := a.cfg.Tokens.ForNode() != "node"; mayRead {
					a.expect("a restart", a.restart(), isReachable)
				}
				w.Token = "all"
				a.expect("a valid token", a.RegisterService(w, false), true)
			})
		})
	}
}
