package state_test

import (
	"testing"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// A state can have what only Consul's rules make, from a restore for example. Entries of format 1 still have the effect that
// they had in the release that wrote them.

func TestFormat1GivesAnOldNameNoIndex(t *testing.T) {
	s := state.New()
	register := func(idx uint64, format1 bool, r wire.RegisterRequest) {
		t.Helper()
		r.Node = "a"
		if err := s.Write(func(w *state.Write) error {
			if format1 {
				w.UseFormat1()
			}
			return w.EnsureRegistration(idx, &r)
		}); err != nil {
			t.Fatal(err)
		}
	}
	check := func(id string) *wire.HealthCheck { return &wire.HealthCheck{CheckID: id, ServiceID: "one"} }
	wantIndex := func(want uint64) {
		t.Helper()
		if got, _ := s.ServiceChecks(nil, "old", nil); got != want {
			t.Errorf("the checks of the old name have the index %d, want %d", got, want)
		}
	}
	register(1, false, wire.RegisterRequest{Service: &wire.NodeService{ID: "one", Service: "old"}, Checks: []*wire.HealthCheck{check("x"), check("y")}})
	register(2, false, wire.RegisterRequest{Service: &wire.NodeService{ID: "one", Service: "new"}})
	register(3, true, wire.RegisterRequest{Check: check("x")})
	wantIndex(1)

	register(4, true, wire.RegisterRequest{Service: &wire.NodeService{ID: "two", Service: "old"}})
	register(5, true, wire.RegisterRequest{Service: &wire.NodeService{ID: "two", Service: "new"}})
	wantIndex(5) // that of the services that are gone
}

func TestFormat1IgnoresConsulsCA(t *testing.T) {
	w := state.New().Begin()
	defer w.Abort()
	w.PutConsulObject(1, state.KindCARoot, "a", map[string]any{"ID": "a"})
	roots := []*wire.CARoot{{ID: "b"}}
	if w.CARootsCAS(2, 0, roots) {
		t.Error("by Consul's rules, a write that expects no CA has replaced one")
	}
	if w.UseFormat1(); !w.CARootsCAS(3, 0, roots) {
		t.Error("by the rules of format 1, Consul's CA has counted")
	}
}
