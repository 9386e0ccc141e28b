package registry_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// checksFile is a configuration with the services w and v, which have the token "service".
type checksFile struct {
	inline []string             // the IDs of the checks in the definition of w; "" is a generated ID
	alone  []*checks.Definition // checks with their own definitions
}

func ttlCheck(id, serviceID, token string) []*checks.Definition {
	return []*checks.Definition{{ID: id, Name: id, ServiceID: serviceID, Token: token, TTL: 24 * time.Hour}}
}

func (f checksFile) services() []*registry.Service {
	w, v := service("w"), service("v")
	w.Token, v.Token = "service", "service"
	for _, id := range f.inline {
		w.Checks = append(w.Checks, &checks.Definition{ID: id, TTL: 24 * time.Hour})
	}
	return []*registry.Service{w, v}
}

// checkChanges has the kinds of change. Afterwards, the health of w depends on the check with the ID decisive.
var checkChanges = map[string]struct {
	before, after checksFile
	decisive      string
}{
	"the first check":                {checksFile{}, checksFile{inline: []string{"a"}}, "a"},
	"a second check":                 {checksFile{inline: []string{"a"}}, checksFile{inline: []string{"a", "b"}}, "b"},
	"a second generated ID":          {checksFile{inline: []string{""}}, checksFile{inline: []string{"", ""}}, "service:w:2"},
	"one generated ID less":          {checksFile{inline: []string{"", ""}}, checksFile{inline: []string{""}}, "service:w"},
	"one check less":                 {checksFile{inline: []string{"a", "b"}}, checksFile{inline: []string{"b"}}, "b"},
	"another ID":                     {checksFile{inline: []string{"a"}}, checksFile{inline: []string{"b"}}, "b"},
	"an ID in another case":          {checksFile{inline: []string{"a"}}, checksFile{inline: []string{"A"}}, "A"},
	"another token":                  {checksFile{inline: []string{"a"}}, checksFile{alone: ttlCheck("a", "w", "wrong")}, "a"},
	"another ID and another token":   {checksFile{inline: []string{"a"}}, checksFile{alone: ttlCheck("b", "w", "wrong")}, "b"},
	"another ID, with its own token": {checksFile{alone: ttlCheck("a", "w", "check")}, checksFile{alone: ttlCheck("b", "w", "check")}, "b"},
	"another ID of a node's check":   {checksFile{alone: ttlCheck("a", "", "check")}, checksFile{alone: ttlCheck("b", "", "check")}, "b"},
	"a move from another service":    {checksFile{alone: ttlCheck("a", "v", "service")}, checksFile{inline: []string{"a"}}, "a"},
	"a move from the node":           {checksFile{alone: ttlCheck("a", "", "check")}, checksFile{alone: ttlCheck("a", "w", "check")}, "a"},
	"a move to the node":             {checksFile{alone: ttlCheck("a", "v", "check")}, checksFile{alone: ttlCheck("a", "", "check")}, "a"},
	"a second check with the token of the first": {
		checksFile{alone: ttlCheck("a", "w", "check")}, checksFile{alone: slices.Concat(ttlCheck("a", "w", "check"), ttlCheck("b", "w", "check"))}, "b",
	},
}

// startWithFile runs an agent with the checks of f. The tokens "service" and "check" still work.
func startWithFile(t *testing.T, agent slots, f checksFile) *withRevokedToken {
	a := &withRevokedToken{t: t, guarded: &guarded{catalog: newCatalog(), tokens: map[string][]string{
		"identity": {"read", "node"}, "node": {"node"}, "": nil, wire.ACLAnonymousSecret: nil,
		"service": {"w", "v"}, "check": {"w", "v", "node"},
	}}}
	a.cfg = registry.Config{RPC: a.guarded, Tokens: agent, APIIsGuarded: true, DataDir: t.TempDir(), Services: f.services(), Checks: f.alone}
	a.stop = func() {}
	t.Cleanup(func() { a.stop() })
	must(t, a.restart())
	return a
}

// reportAll gives each check of the agent a status.
func (a *withRevokedToken) reportAll(status string) error {
	for _, c := range a.Checks() {
		must(a.t, a.UpdateTTL(c.CheckID, status, ""))
	}
	return nil
}

func (a *withRevokedToken) revokeBoth(revoke func(*guarded, string)) {
	a.with(func() { revoke(a.guarded, "service"); revoke(a.guarded, "check") })
}

var waysToChange = map[string]func(*withRevokedToken, checksFile){
	"reload": func(a *withRevokedToken, f checksFile) { reload(a.t, a.Registry, f.services(), f.alone) },
	"restart": func(a *withRevokedToken, f checksFile) {
		a.cfg.Services, a.cfg.Checks = f.services(), f.alone
		must(a.t, a.restart())
	},
}

func TestCatalogFollowsChangedChecksWithARevokedToken(t *testing.T) {
	t.Parallel()
	for name, change := range checkChanges {
		for way, apply := range waysToChange {
			for revocation, revoke := range revocations {
				for agentName, agent := range map[string]slots{"node identity": {node: "identity"}, "member": {memberKey: "key"}} {
					t.Run(fmt.Sprint(name, ", ", way, ", ", revocation, ", ", agentName), func(t *testing.T) {
						synctest.Test(t, func(t *testing.T) {
							a := startWithFile(t, agent, change.before)
							a.expect("the start", a.reportAll(wire.HealthPassing), true)
							a.revokeBoth(revoke)
							apply(a, change.after)
							a.expect("the change", a.reportAll(wire.HealthPassing), true)
							a.expect("a failure", a.UpdateTTL(change.decisive, wire.HealthCritical, ""), false)
							waysToChange["restart"](a, change.after)
							a.expect("a restart during the failure", nil, false)
							a.expect("the recovery", a.UpdateTTL(change.decisive, wire.HealthPassing, ""), true)
							var inCatalog []string
							a.with(func() { inCatalog = slices.Sorted(maps.Keys(a.checks)) })
							if len(inCatalog) != len(a.Checks()) {
								t.Errorf("the catalog has the checks %q, but the agent has %d", inCatalog, len(a.Checks()))
							}
						})
					})
				}
			}
		}
	}
}

// neverOffering is a catalog that fails the test if it offers w after any call.
type neverOffering struct{ *withRevokedToken }

func (n neverOffering) Call(ctx context.Context, method string, args, reply any) error {
	err := n.guarded.Call(ctx, method, args, reply)
	if n.offers("w") {
		n.t.Errorf("after %s %+v, the catalog offers the dead service", method, args)
	}
	return err
}

// A service is dead while its checks change. It is not offered for a moment, even if the servers cannot add the new checks.
func TestChangedChecksNeverReviveAService(t *testing.T) {
	t.Parallel()
	situations := map[string]func(*withRevokedToken){
		"valid token":   func(*withRevokedToken) {},
		"revoked token": func(a *withRevokedToken) { a.revokeBoth(revocations["deleted or expired"]) },
		"revoked token and servers of Consul": func(a *withRevokedToken) {
			a.revokeBoth(revocations["deleted or expired"])
			a.with(func() { a.old = true })
		},
	}
	for name, change := range checkChanges {
		for way, apply := range waysToChange {
			for situation, arrange := range situations {
				t.Run(fmt.Sprint(name, ", ", way, ", ", situation), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						a := startWithFile(t, slots{node: "identity"}, change.before)
						if synctest.Wait(); a.offers("w") {
							return // no check of w fails before this change
						}
						a.cfg.RPC = neverOffering{a}
						must(t, a.restart())
						synctest.Wait()
						arrange(a)
						apply(a, change.after)
						a.expect("the change", nil, false)
					})
				})
			}
		}
	}
}

// A check whose token has never worked replaces nothing, so it neither enters the catalog nor keeps another check there.
func TestCheckWithAWrongTokenDoesNotReplaceAnother(t *testing.T) {
	t.Parallel()
	for _, hasConsulServers := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			wrong := ttlCheck("wrong", "w", "wrong")
			a := startWithFile(t, slots{node: "identity"}, checksFile{inline: []string{"a"}, alone: wrong})
			a.with(func() { a.old = hasConsulServers })
			a.expect("the start", nil, false)
			waysToChange["reload"](a, checksFile{alone: wrong})
			a.expect("the removal of the failing check", nil, true)
		})
	}
}
