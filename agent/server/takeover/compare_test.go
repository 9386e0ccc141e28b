package takeover_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/takeover"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
)

// A server finds what another one knows differently, but not what the other one does not know yet. It does not matter
// when objects of other kinds have changed.
func TestCompareOnce(t *testing.T) {
	t.Parallel()
	_, nodes := servertest.StartCluster(t, "a", "b", "c")
	a, b, c := nodes[0], nodes[1], nodes[2]
	servertest.Register(t, a.Methods, "n1", "web")
	servertest.CreateQuery(t, a.Methods, wire.PreparedQuery{Name: "q", Service: wire.ServiceQuery{Service: "web"}})
	servertest.AnswerTo[string](t, a.Methods, "Session.Apply", &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1"}})
	servertest.Set(t, a.Methods, "both", "1")
	behind := func(n *servertest.Node, behind bool) { n.Raft.Locked(func() { n.Raft.Deaf = behind }) }
	expect := func(when string, n *servertest.Node, want ...string) {
		t.Helper()
		if got, err := takeover.CompareOnce(t.Context(), n.Takeover); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %q, %v; want %q", when, got, err, want)
		}
	}
	expect("all are equal", a)
	behind(b, true)
	servertest.Set(t, a.Methods, "both", "2")
	servertest.Set(t, a.Methods, "lost", "1")
	servertest.Register(t, a.Methods, "n2", "db")
	expect("one server does not have the last entries yet", a)
	expect("this server does not have them", b)
	behind(b, false)
	servertest.Set(t, a.Methods, "next", "1")
	expect("one server has lost keys", a, "key both", "key lost")
	expect("one server has lost keys, and this one has not", c, "key both", "key lost")
	servertest.Register(t, a.Methods, "n3", "cache")
	expect("this server has lost keys and services", b, "check c-db on n2", "key both", "key lost", "node n2", "service db on n2")
}

// The others could not send all keys in one answer. The takeover goes on without the comparison.
func TestStatesThatAreTooLargeToCompare(t *testing.T) {
	t.Parallel()
	_, nodes := servertest.StartCluster(t, "a", "b")
	takenOver(t, nodes...)
	value := make([]byte, 1<<20)
	for _, n := range nodes {
		for i := range uint64(70) {
			if err := storeKey(n.Raft.FSM.State(), 1000+i, wire.KVSet, &wire.DirEntry{Key: fmt.Sprint(i), Value: value}); err != nil {
				t.Fatal(err)
			}
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var last string
	if err := nodes[0].Takeover.CompareState(ctx, func(result string) {
		if last = result; result != wire.StateUnknown {
			cancel()
		}
	}); err != nil || last != wire.StateNotCompared {
		t.Errorf("the state is %q, %v", last, err)
	}
}

// The comparison sends a management token. Whoever only claims in gossip to be a server does not get it.
func TestOnlyServersOfTheClusterAreCompared(t *testing.T) {
	t.Parallel()
	_, nodes := servertest.StartCluster(t, "a", "b", "outsider")
	servertest.ShareRaft(nodes[:2]...)
	servertest.Set(t, nodes[0].Methods, "a", "1")
	outsider := nodes[2].Raft.FSM.State()
	if err := storeKey(outsider, 1000, wire.KVSet, &wire.DirEntry{Key: "made up"}); err != nil {
		t.Fatal(err)
	}
	if got, err := takeover.CompareOnce(t.Context(), nodes[0].Takeover); err != nil || len(got) > 0 {
		t.Errorf("%q, %v: the state of the outsider counts", got, err)
	}
	nodes[0].Router.SetServers("dc1", []rpcclient.Target{nodes[2].Target})
	if _, err := takeover.CompareOnce(t.Context(), nodes[0].Takeover); err == nil {
		t.Error("no server of the cluster was asked, and the states are the same")
	}
}

// A server leaves out tokens that have expired by its clock.
func TestTokensThatExpireAreNotCompared(t *testing.T) {
	t.Parallel()
	nodes := []*servertest.Node{}
	c := &servertest.Cluster{}
	for _, id := range []string{"a", "b"} {
		nodes = append(nodes, servertest.StartNode(t, c, id, servertest.Options{ACL: access.Settings{Enabled: true}}))
	}
	c.Lead(nodes[0].Raft)
	servertest.ShareRaft(nodes...)
	nodes[0].Router.SetServers("dc1", []rpcclient.Target{nodes[1].Target})
	if err := nodes[0].Access.Seed(t.Context()); err != nil {
		t.Fatal(err)
	}
	takenOver(t, nodes...)
	token := func(n *servertest.Node, id string, expires time.Duration) {
		t.Helper()
		at := time.Now().Add(expires)
		token := &wire.ACLToken{AccessorID: id, SecretID: "secret-" + id, ExpirationTime: &at, Policies: []wire.ACLLink{{ID: "p"}}}
		if err := n.Raft.FSM.State().ACLTokenSet(1001, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}}); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range nodes {
		w := n.Raft.FSM.State().Begin()
		w.PutConsulObject(902, state.KindMetadata, state.ManagementToken, map[string]any{"Value": "of the servers"})
		w.Commit()
		if err := n.Raft.FSM.State().ACLPolicySet(1000, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: "p", Name: "p"}}}); err != nil {
			t.Fatal(err)
		}
		token(n, "both", time.Hour)
	}
	for id, expires := range map[string][2]time.Duration{
		"expired": {-time.Hour, -time.Hour}, "this clock is ahead": {-10 * time.Second, 10 * time.Second}, "this clock is behind": {10 * time.Second, -10 * time.Second},
	} {
		token(nodes[0], id, expires[0])
		token(nodes[1], id, expires[1])
	}
	token(nodes[0], "only here", time.Hour)
	if got, err := takeover.CompareOnce(t.Context(), nodes[0].Takeover); err != nil || !slices.Equal(got, []string{"token or policy only here"}) {
		t.Errorf("these differ: %q, %v", got, err)
	}
}

// A key that others create and delete all the time may be missing on one of the servers at each look. Only the same
// difference lasts.
func TestWhichDifferencesLast(t *testing.T) {
	t.Parallel()
	s := takeover.Suspects{}
	for index := range uint64(20) {
		bad, same := s.Round("key lock", 10+index)
		if want := index > 0; len(bad) > 0 || same != want {
			t.Errorf("look %d, each time at another key: %q differ, the same state: %t, want %t", index, bad, same, want)
		}
	}
	for n := 2; ; n++ { // the last one was seen before
		bad, same := s.Round("key lock", 29)
		if same {
			t.Errorf("a key that one of the servers lacks was seen %d times, and the states are the same", n)
		}
		if slices.Equal(bad, []string{"key lock"}) {
			break
		}
		if n == 20 {
			t.Fatalf("a key that one of the servers lacks was seen %d times: %q", n, bad)
		}
	}
}

// Earlier builds have stored the check of a node without the name and the tags of a service.
func TestOnlyTheContentOfTheCatalogIsCompared(t *testing.T) {
	t.Parallel()
	_, nodes := servertest.StartCluster(t, "a", "b")
	takenOver(t, nodes...)
	register := func(n *servertest.Node, idx uint64, c wire.HealthCheck) {
		if err := storeRegistration(n.Raft.FSM.State(), idx, &wire.RegisterRequest{Node: "n", Address: "10.0.0.1", Check: &c}); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range nodes {
		register(n, 1000, wire.HealthCheck{CheckID: "disk"})
	}
	register(nodes[1], 1001, wire.HealthCheck{CheckID: "disk", ServiceName: "web", ServiceTags: []string{}})
	for _, n := range nodes {
		register(n, 1002, wire.HealthCheck{CheckID: "load", Output: n.Raft.ID})
	}
	for _, n := range nodes {
		if got, err := takeover.CompareOnce(t.Context(), n.Takeover); err != nil || !slices.Equal(got, []string{"check load on n"}) {
			t.Errorf("these differ: %q, %v", got, err)
		}
	}
}
