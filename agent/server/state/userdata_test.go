package state_test

import (
	"testing"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// A server gives up only a cluster whose state the agents would write again.
func TestHasUserData(t *testing.T) {
	const nodeID = "11111111-2222-3333-4444-555555555555"
	initial := aclToken("initial")
	hasAgent := func(node string) bool { return node == "s1" || node == "client" }
	writes := map[string]func(*state.Store) error{
		"a key":          func(s *state.Store) error { return s.KVSSet(9, kv("a", "1")) },
		"a session":      func(s *state.Store) error { return s.SessionCreate(9, &wire.Session{ID: nodeID, Node: "s1"}) },
		"a query":        func(s *state.Store) error { return s.PreparedQueryCreate(9, &wire.PreparedQuery{ID: nodeID}) },
		"a node by hand": func(s *state.Store) error { return s.EnsureRegistration(9, reg("external")) },
		"a token":        func(s *state.Store) error { return setTokens(9, s, state.ACLTokenOptions{}, aclToken("other")) },
		"a policy":       func(s *state.Store) error { setPolicy(t, s, 9, nodeID, "mine"); return nil },
	}
	for name, write := range writes {
		s := newStore(t)
		s.At(time.Now())
		agent := check("s1", wire.SerfHealth, "", wire.HealthPassing)
		agent.ID = nodeID
		with(t, s, 1, agent, reg("client"))
		setPolicy(t, s, 3, wire.ACLManagementPolicy, "global-management")
		must(t, setTokens(4, s, state.ACLTokenOptions{}, aclToken(wire.ACLAnonymousAccessor), initial))
		if s.HasUserData(initial.SecretID, hasAgent) {
			t.Fatal("a new cluster has data of users")
		}
		must(t, write(s))
		if !s.HasUserData(initial.SecretID, hasAgent) {
			t.Errorf("%s does not count", name)
		}
	}
}
