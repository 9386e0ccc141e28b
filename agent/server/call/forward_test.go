package call_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/call"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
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

// Without certificates, the leader refuses a follower that gossip has marked as failed, until the follower refutes that.
func TestAFollowerHoldsCallsUntilTheLeaderKnowsIt(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		const refutation = 2 * time.Second // simulated
		var failedAt atomic.Pointer[time.Time]
		failedAt.Store(&time.Time{})
		role := func(netip.Addr) tlsutil.Role {
			if time.Since(*failedAt.Load()) < refutation {
				return tlsutil.RoleNone
			}
			return tlsutil.RoleServer
		}
		c, network := &servertest.Cluster{}, &servertest.Network{}
		leader := servertest.StartNode(t, c, "a", servertest.Options{Network: network, AddrRole: role})
		follower := servertest.StartNode(t, c, "b", servertest.Options{Network: network, Hold: 7 * time.Second})
		c.Lead(leader.Raft)
		for method, req := range map[string]any{wire.MethodKVSApply: someWrite, wire.MethodKVSGet: &wire.KeyRequest{Key: "a"}} {
			failedAt.Store(new(time.Now()))
			if err := follower.Call(t.Context(), method, req, nil); err != nil {
				t.Errorf("%s: got %v, want success after the refutation", method, err)
			}
		}
	})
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
			t.Errorf("%s: got %v, want an error that permits a retry", name, err)
		}
	}
}
