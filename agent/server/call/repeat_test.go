package call_test

import (
	"testing"
	"time"

	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// The leader commits a write that may be repeated, and its answer is lost. If no later attempt finds a leader, the error must not
// say that nothing was done. If one does, the write succeeds.
func TestAWriteWhoseAnswerIsLostIsNotDenied(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ fromClient, toFollower, newLeader bool }{
		"from a follower":                  {},
		"from a client":                    {fromClient: true},
		"from a client through a follower": {fromClient: true, toFollower: true},
		"with a new leader":                {fromClient: true, toFollower: true, newLeader: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cluster, o := &servertest.Cluster{}, servertest.Options{Hold: 100 * time.Millisecond, ACL: access.Settings{Enabled: true}}
			leader, follower := servertest.StartNode(t, cluster, "a", o), servertest.StartNode(t, cluster, "b", o)
			cluster.Lead(leader.Raft)
			if err := leader.Access.Seed(t.Context()); err != nil {
				t.Fatal(err)
			}
			var next *servertest.FakeRaft
			if c.newLeader {
				next = follower.Raft
			}
			leader.Raft.Locked(func() { leader.Raft.AfterApply = func() { cluster.Lead(next); leader.Listener.Cut() } })
			req := &wire.ACLBootstrapRequest{Secret: servertest.RootSecret}
			var err error
			if c.fromClient {
				client := servertest.StartNode(t, &servertest.Cluster{}, "c", servertest.Options{Hold: 3 * o.Hold}).Router
				server := leader
				if c.toFollower {
					server = follower
				}
				client.SetServers("dc1", []rpcclient.Target{server.Target})
				err = client.Call(t.Context(), wire.MethodACLBootstrapTokens, req, nil, rpcroute.CallOptions{})
			} else {
				err = follower.Call(t.Context(), wire.MethodACLBootstrapTokens, req, nil)
			}
			switch {
			case follower.Raft.FSM.State().ACLBootstrapIndex() == 0:
				t.Errorf("the write was not done: %v", err)
			case c.newLeader && err != nil, !c.newLeader && (err == nil || rpc.Retryable(err)):
				t.Errorf("the write was done, and the caller gets: %v", err)
			}
		})
	}
}

func TestRepeatableWritesAreMarked(t *testing.T) {
	t.Parallel()
	for name, facts := range wire.Methods {
		writes := facts.Leader && (facts.Counted == wire.Writes || facts.Program == wire.LictorChange)
		onlyInMemory := name == wire.MethodSessionRenew || name == wire.MethodCoordinateUpdate
		if want := facts.Repeatable && writes && !onlyInMemory; facts.IdempotentWrite != want {
			t.Errorf("%s: IdempotentWrite must be %t", name, want)
		}
	}
}
