package call_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/agent/server/call"
	"lictor/agent/server/servertest"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

func TestCallIsTyped(t *testing.T) {
	e, _ := servertest.Alone(t)
	servertest.Set(t, e, "a", "1")
	var entries wire.IndexedDirEntries
	if err := e.Call(servertest.Context(t), "KVS.Get", wire.KeyRequest{Key: "a"}, &entries); err != nil || len(entries.Entries) != 1 {
		t.Errorf("a request by value: %+v, %v", entries, err)
	}
	if err := e.Call(servertest.Context(t), "KVS.Get", &wire.KeyRequest{Key: "a"}, nil); err != nil {
		t.Errorf("nobody wants the reply: %v", err)
	}
	for name, row := range map[string]struct {
		method      string
		args, reply any
		want        string
	}{
		"wrong request":        {"KVS.Get", &wire.KVSRequest{}, &entries, "call: KVS.Get takes *wire.KeyRequest, not *wire.KVSRequest"},
		"wrong reply":          {"KVS.Get", &wire.KeyRequest{}, new(bool), "call: KVS.Get gives *wire.IndexedDirEntries, not *bool"},
		"no such method":       {"KVS.Steal", &wire.KeyRequest{}, &entries, "rpc: can't find method KVS.Steal"},
		"not one for a caller": {"Agent.Monitor", &wire.MonitorRequest{}, nil, "rpc: can't find method Agent.Monitor"},
	} {
		if err := e.Call(servertest.Context(t), row.method, row.args, row.reply); err == nil || err.Error() != row.want {
			t.Errorf("%s: %v, want %q", name, err, row.want)
		}
	}
}

// Call does not change the request, because the agent keeps what it registers.
func TestCallDoesNotChangeItsArguments(t *testing.T) {
	e, _ := servertest.Alone(t)
	svc := &wire.NodeService{Service: "web"}
	check := &wire.HealthCheck{Name: "c"}
	req := &wire.RegisterRequest{Node: "n", Address: "10.0.0.1", Service: svc, Check: check}
	servertest.AnswerTo[wire.Empty](t, e, "Catalog.Register", req)
	if svc.ID != "" || svc.Weights != nil || check.CheckID != "" || check.Node != "" || req.Check != check || req.Checks != nil {
		t.Errorf("changed: %+v, %+v, %+v", req, svc, check)
	}
	session := &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n"}}
	servertest.AnswerTo[string](t, e, "Session.Apply", session)
	if session.Session.ID != "" || session.Session.Behavior != "" {
		t.Errorf("changed: %+v", session)
	}
}

func TestForwardToLeader(t *testing.T) {
	c, nodes := servertest.StartCluster(t, "a", "b", "c")
	for i, n := range nodes {
		servertest.Set(t, n.Methods, n.Target.Name, "1")
		for _, from := range nodes {
			if got := servertest.Get(t, from.Methods, wire.KeyRequest{Key: n.Target.Name}); len(got.Entries) != 1 || got.LastContact != 0 {
				t.Errorf("%d: at %s: %+v", i, from.Target.Name, got)
			}
		}
	}
	// Errors of the leader have one prefix. Errors of validation have none.
	bad := &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "nobody"}}
	err := nodes[1].Call(servertest.Context(t), "Session.Apply", bad, nil)
	if err == nil || err.Error() != "rpc error making call: apply failed: Missing node registration" {
		t.Errorf("an error of the leader: %v", err)
	}
	err = nodes[1].Call(servertest.Context(t), "Catalog.Register", &wire.RegisterRequest{}, nil)
	if err == nil || err.Error() != "Must provide node" {
		t.Errorf("an error of the request: %v", err)
	}

	// Another server becomes the leader.
	c.Lead(nodes[2].Raft)
	servertest.Set(t, nodes[0].Methods, "after", "1")
	if got := servertest.Get(t, nodes[1].Methods, wire.KeyRequest{Key: "after"}); len(got.Entries) != 1 {
		t.Errorf("got %+v", got)
	}
}

// A follower that waits for a leader that hangs asks the next leader instead.
func TestReadAfterTheLeaderHangs(t *testing.T) {
	c, nodes := servertest.StartCluster(t, "a", "b", "c")
	servertest.Set(t, nodes[0].Methods, "a", "1")
	nodes[0].Raft.Locked(func() { nodes[0].Raft.Hangs = true })
	time.AfterFunc(50*time.Millisecond, func() { c.Lead(nodes[1].Raft) })
	o := wire.QueryOptions{RequireConsistent: true, HeadStart: 10 * time.Millisecond}
	if got := servertest.Get(t, nodes[2].Methods, wire.KeyRequest{Key: "a", QueryOptions: o}); len(got.Entries) != 1 {
		t.Errorf("got %+v", got)
	}
}

// A blocking query at a follower waits on the leader. It ends when the caller goes away.
func TestForwardedBlockingQuery(t *testing.T) {
	_, nodes := servertest.StartCluster(t, "a", "b")
	servertest.Set(t, nodes[0].Methods, "a", "1")
	idx := servertest.Get(t, nodes[1].Methods, wire.KeyRequest{Key: "a"}).Index

	done := make(chan error, 1)
	var reply wire.IndexedDirEntries
	go func() {
		req := &wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{MinQueryIndex: idx, MaxQueryTime: servertest.Patience}}
		done <- nodes[1].Call(servertest.Context(t), "KVS.Get", req, &reply)
	}()
	servertest.Set(t, nodes[1].Methods, "a", "2")
	if err := <-done; err != nil || string(reply.Entries[0].Value) != "2" {
		t.Errorf("got %+v, %v", reply, err)
	}

	// More than a thousand queries are given up. The session must still take new calls.
	for range 12 {
		var callers sync.WaitGroup
		for range 100 {
			callers.Go(func() {
				ctx, cancel := servertest.WithDeadline(10 * time.Millisecond)
				defer cancel()
				req := &wire.KeyRequest{Key: "a", QueryOptions: wire.QueryOptions{MinQueryIndex: 1 << 40, MaxQueryTime: time.Hour}}
				nodes[1].Call(ctx, "KVS.Get", req, nil)
			})
		}
		callers.Wait()
	}
	servertest.Set(t, nodes[1].Methods, "a", "3")
}

// If a server stops during a client's blocking query, the client's router asks another one.
func TestBlockingQueryOutlivesItsServer(t *testing.T) {
	_, nodes := servertest.StartCluster(t, "a", "b", "c")
	servertest.Set(t, nodes[0].Methods, "a", "1")
	pool := rpcclient.NewPool(rpcclient.PoolConfig{})
	t.Cleanup(func() { pool.Close() })
	client := rpcroute.New("dc1", pool, rpcroute.Options{})
	client.SetServers("dc1", []rpcclient.Target{nodes[2].Target}) // this server stays the first choice
	if err := client.Call(servertest.Context(t), "Status.Ping", wire.Empty{}, nil, rpcroute.CallOptions{}); err != nil {
		t.Fatal(err)
	}
	for client.Servers("dc1")[0] != nodes[2].Target || len(client.Servers("dc1")) < 2 {
		client.SetServers("dc1", []rpcclient.Target{nodes[2].Target})
		client.SetServers("dc1", []rpcclient.Target{nodes[2].Target, nodes[1].Target})
	}
	idx := servertest.Get(t, nodes[0].Methods, wire.KeyRequest{Key: "a"}).Index
	var reply wire.IndexedDirEntries
	done := make(chan error, 1)
	go func() {
		o := wire.QueryOptions{MinQueryIndex: idx, MaxQueryTime: servertest.Patience, AllowStale: true}
		done <- client.Call(servertest.Context(t), "KVS.Get", &wire.KeyRequest{Key: "a", QueryOptions: o}, &reply, rpcroute.CallOptions{})
	}()
	nodes[2].Stop()
	servertest.Set(t, nodes[0].Methods, "a", "2")
	if err := <-done; err != nil || string(reply.Entries[0].Value) != "2" {
		t.Errorf("got %+v, %v", reply.Entries, err)
	}
}

// If the connection breaks after a write without an ID was sent, the write is not sent again. It may have
// been applied, and in this test it was. A read is sent again.
func TestWriteIsNotSentTwice(t *testing.T) {
	_, nodes := servertest.StartCluster(t, "a", "b")
	leader, follower := nodes[0], nodes[1]
	servertest.Set(t, follower.Methods, "a", "1")
	leader.Raft.Locked(func() { leader.Raft.Applies = 0; leader.Raft.AfterApply = leader.Listener.Cut })

	req := &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a", Value: []byte("2")}}
	err := clientOf(t, follower.Target).Send(servertest.Context(t), "KVS.Apply", req, nil)
	if err == nil || !strings.HasPrefix(err.Error(), "rpc error making call: ") || errors.Is(err, wire.ErrNoLeader) {
		t.Errorf("got %v, want an error that says that the answer is not known", err)
	}
	leader.Raft.Locked(func() {
		if leader.Raft.Applies != 1 {
			t.Errorf("the write was done %d times", leader.Raft.Applies)
		}
		leader.Raft.AfterApply = nil
	})
	leader.Listener.Cut()
	if got := servertest.Get(t, follower.Methods, wire.KeyRequest{Key: "a"}); string(got.Entries[0].Value) != "2" {
		t.Errorf("got %+v", got)
	}
}

// A leader that is replaced during a write does not know whether the write counts. It tries again only if that does no harm.
func TestLeadershipLostDuringAWrite(t *testing.T) {
	e, r := servertest.Alone(t)
	router := rpcroute.New("dc1", nil, rpcroute.Options{HoldTimeout: time.Minute})
	calls := call.New(call.Config{Server: call.Server{Router: router, Consensus: r, State: e.State, Log: hclog.NewNullLogger()}})
	for method, want := range map[string]error{wire.MethodSecureSet: nil, wire.MethodKVSApply: raft.ErrLeadershipLost} {
		answers := []error{fmt.Errorf("write: %w", raft.ErrLeadershipLost), nil}
		err := calls.AtLeader(t.Context(), call.LeaderCall{Method: method}, func(context.Context) (err error) {
			err, answers = answers[0], answers[1:]
			return err
		})
		if !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", method, err, want)
		}
	}
}

// A write waits for the next leader if the last one is gone.
func TestWriteWaitsForTheNextLeader(t *testing.T) {
	c, nodes := servertest.StartCluster(t, "a", "b", "c")
	gone := servertest.NewFakeRaft(t, &servertest.Cluster{}, "gone")
	gone.Addr = "127.0.0.1:1"
	c.Lead(gone)
	done := make(chan error, 1)
	go func() {
		done <- nodes[1].Call(servertest.Context(t), "KVS.Apply", &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a"}}, nil)
	}()
	c.Lead(nodes[2].Raft)
	if err := <-done; err != nil {
		t.Error(err)
	}
	nodes[2].Raft.Locked(func() {
		if nodes[2].Raft.Applies != 1 {
			t.Errorf("the write was done %d times", nodes[2].Raft.Applies)
		}
	})
}

func TestOtherDatacenters(t *testing.T) {
	_, east := servertest.StartCluster(t, "a", "b")
	westCluster := &servertest.Cluster{}
	west := servertest.StartNode(t, westCluster, "w", servertest.Options{Datacenter: "dc2"})
	westCluster.Lead(west.Raft)
	east[1].Router.SetServers("dc2", []rpcclient.Target{west.Target})

	servertest.AnswerTo[bool](t, east[1].Methods, "KVS.Apply", &wire.KVSRequest{Datacenter: "dc2", Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "west"}})
	if got := servertest.Get(t, west.Methods, wire.KeyRequest{Key: "west"}); len(got.Entries) != 1 {
		t.Errorf("in dc2: %+v", got)
	}
	if got := servertest.Get(t, east[1].Methods, wire.KeyRequest{Datacenter: "dc2", Key: "west"}); len(got.Entries) != 1 {
		t.Errorf("from dc1: %+v", got)
	}
	if got := servertest.Get(t, east[1].Methods, wire.KeyRequest{Datacenter: "dc1", Key: "west"}); len(got.Entries) != 0 {
		t.Errorf("in dc1: %+v", got)
	}
	if got := servertest.AnswerTo[string](t, east[1].Methods, "Status.Leader", &wire.DCSpecificRequest{Datacenter: "dc2"}); got != west.Target.Addr {
		t.Errorf("leader of dc2: %q", got)
	}
	east[1].Router.SetServers("dc3", nil) // it is down, and must not fail a request that does not name it
	usage := servertest.AnswerTo[wire.UsageResponse](t, east[1].Methods, "Operator.Usage", &wire.UsageRequest{Global: true})
	if len(usage.Usage) != 2 {
		t.Errorf("usage of everywhere: %+v", usage.Usage)
	}
	err := east[1].Call(servertest.Context(t), "KVS.Get", &wire.KeyRequest{Datacenter: "dc9", Key: "x"}, nil)
	if err == nil || err.Error() != "No path to datacenter" {
		t.Errorf("unknown datacenter: %v", err)
	}
	err = east[1].Call(servertest.Context(t), "Catalog.Register", &wire.RegisterRequest{Datacenter: "dc2"}, nil)
	if err == nil || err.Error() != "rpc error making call: Must provide node" {
		t.Errorf("an error of dc2: %v", err)
	}
}

func TestOperatorMethods(t *testing.T) {
	c, nodes := servertest.StartCluster(t, "a", "b")
	e := nodes[1].Methods
	if got := servertest.AnswerTo[wire.RaftConfiguration](t, e, "Operator.RaftGetConfiguration", &wire.DCSpecificRequest{}); got.Index != 9 {
		t.Errorf("got %+v", got)
	}
	if got := servertest.AnswerTo[[]string](t, e, "Status.Peers", &wire.DCSpecificRequest{}); len(got) != 1 {
		t.Errorf("got %v", got)
	}
	err := e.Call(servertest.Context(t), "Operator.RaftRemovePeerByID", &wire.RaftRemovePeerRequest{ID: "zz"}, nil)
	if err == nil || !strings.HasSuffix(err.Error(), `id "zz" was not found in the Raft configuration`) {
		t.Errorf("got %v", err)
	}
	// Without a leader, only stale reads are answered.
	c.Lead(nil)
	stale := &wire.DCSpecificRequest{QueryOptions: wire.QueryOptions{AllowStale: true}}
	servertest.AnswerTo[wire.RaftConfiguration](t, e, "Operator.RaftGetConfiguration", stale)
	for _, method := range []string{"Operator.RaftGetConfiguration", "Operator.ServerHealth", "Operator.AutopilotState"} {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		if err := e.Call(ctx, method, &wire.DCSpecificRequest{}, nil); !errors.Is(err, wire.ErrNoLeader) {
			t.Errorf("%s: %v", method, err)
		}
		cancel()
	}
}

// Upper and lower case make no difference in the names of datacenters.
func TestDatacenterInUpperCase(t *testing.T) {
	e, _ := servertest.Alone(t)
	servertest.Set(t, e, "a", "1")
	if got := servertest.Get(t, e, wire.KeyRequest{Datacenter: "DC1", Key: "a"}); len(got.Entries) != 1 {
		t.Errorf("DC1 has %v", got.Entries)
	}
}
