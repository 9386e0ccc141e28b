package call_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/call"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	"lictor/rpc/wire"
)

var someWrite = &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a"}}

// A call that is held during an election goes on at the moment at which the election ends.
func TestAHeldCallWakesForTheNewLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, router := servertest.OnlyLeader(t)
		calls := call.New(call.Config{Server: call.Server{Router: router, Consensus: r, State: r.FSM.State, Log: hclog.NewNullLogger()}})
		r.Cluster.Lead(nil)
		const election = 5 * time.Second
		time.AfterFunc(election, func() { r.Cluster.Lead(r) })
		begun := time.Now()
		err := calls.AtLeader(t.Context(), call.LeaderCall{Method: wire.MethodKVSApply}, func(context.Context) error { return raft.ErrLeadershipLost })
		if took := time.Since(begun); took != election || !errors.Is(err, wire.ErrOutcomeUnknown) {
			t.Errorf("after %s: %v, want an unknown outcome after %s", took, err, election)
		}
	})
}

// A follower sends no write into its connection to a frozen leader, and passes it on to the next one.
func TestAWriteLeavesAFrozenLeader(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c, nodes := servertest.StartCluster(t, "a", "b")
	frozen := servertest.NewFakeRaft(t, &servertest.Cluster{}, "frozen")
	frozen.Addr = ln.Addr().String()
	c.Lead(frozen)
	done := make(chan error, 1)
	go func() { done <- nodes[1].Call(servertest.Context(t), wire.MethodKVSApply, someWrite, nil) }()
	conn, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	c.Lead(nodes[0].Raft)
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// A server that cannot reach the leader does not hold the calls of other agents, which can ask another server.
func TestAServerThatIsBehindGivesCallsBack(t *testing.T) {
	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{Hold: time.Hour, NoMonitor: true})
	gone := servertest.NewFakeRaft(t, &servertest.Cluster{}, "gone")
	gone.Addr = "127.0.0.1:1"
	c.Lead(gone)
	n.Raft.Locked(func() { n.Raft.Lags = true })
	n.Observe(servertest.Context(t))
	if err := n.Pool.Call(servertest.Context(t), n.Target, wire.MethodKVSApply, someWrite, nil); !rpc.Retryable(err) {
		t.Errorf("got %v, want an error after which the caller asks another server", err)
	}
}

// A server that still hears of its leader, but cannot connect to it, lets the caller ask another server after its hold timeout.
func TestAServerWithoutAConnectionGivesCallsBack(t *testing.T) {
	c := &servertest.Cluster{}
	n := servertest.StartNode(t, c, "a", servertest.Options{Hold: time.Millisecond, NoMonitor: true})
	refusing := servertest.NewFakeRaft(t, &servertest.Cluster{}, "refusing")
	refusing.Addr = "127.0.0.1:1"
	c.Lead(refusing)
	for name, row := range map[string]struct {
		method string
		req    any
	}{
		"a write":          {wire.MethodKVSApply, someWrite},
		"a read":           {wire.MethodKVSGet, &wire.KeyRequest{Key: "a"}},
		"a blocking query": {wire.MethodKVSGet, &wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{MinQueryIndex: 1}}},
	} {
		if err := n.Pool.Call(servertest.Context(t), n.Target, row.method, row.req, nil); !rpc.Retryable(err) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
