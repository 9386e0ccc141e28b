package servertest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/server"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/leader"
	"lictor/agent/server/state"
	"lictor/rpc"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// This file has RaftCluster, for tests of the leader's duties. Its servers run real Raft over connections in memory, and share
// one simulated gossip pool.

// RaftServer is a server of which only Raft and the leader's duties run.
type RaftServer struct {
	*consensus.Node
	FSM    *fsm.FSM
	Duties *leader.Leader
	ln     net.Listener
	ID     string
	Addr   string
	Log    *expect.Log
	end    func() // stops all parts of the server; may be called again

	Leaving    atomic.Bool // whether it answers Internal.AgentInfo with wire.PlaceLeaves
	RunsConsul atomic.Bool // whether it lacks the method Internal.AgentInfo, as Consul does
}

func (n *RaftServer) State() *state.Store { return n.FSM.State() }

// raftNetwork is shared by all clusters, so that each RaftServer has an address of its own, and a test can mix two clusters.
var raftNetwork Network

// RaftCluster has servers that share one pool and call each other without a network.
type RaftCluster struct {
	t   *testing.T
	LAN *GossipPool
	// Configure changes the configuration of the servers that start from now on. It may be nil.
	Configure func(*server.Config)

	Mu    sync.Mutex
	Nodes map[string]*RaftServer // by address
}

func NewRaftCluster(t *testing.T) *RaftCluster {
	return &RaftCluster{t: t, LAN: NewGossipPool(), Nodes: map[string]*RaftServer{}}
}

var errGone = errors.New("nobody there")

// Call answers the calls of one server to another.
func (c *RaftCluster) Call(ctx context.Context, addr, method string, _, reply any) error {
	c.Mu.Lock()
	n := c.Nodes[addr]
	c.Mu.Unlock()
	if n == nil {
		return errGone
	}
	switch method {
	case "Status.Peers":
		return leader.NewOperator(n.Duties).Peers(context.Background(), nil, reply.(*[]string))
	case "Internal.AgentInfo":
		if n.RunsConsul.Load() {
			return rpc.RemoteError("rpc: can't find method " + method)
		}
		place := wire.PlaceStays
		if n.Leaving.Load() {
			place = wire.PlaceLeaves
		}
		*reply.(*wire.NodeStatus) = wire.NodeStatus{ID: n.ID, Place: place}
		return nil
	case "Status.ProbeDisk":
		return leader.NewOperator(n.Duties).CheckDisk(ctx, nil, nil)
	case "Status.RaftStats":
		return leader.NewOperator(n.Duties).RaftStats(context.Background(), nil, reply.(*wire.RaftStats))
	}
	return fmt.Errorf("no method %s", method)
}

// Start starts a server. The server becomes a member of the pool with Join.
func (c *RaftCluster) Start(id string, change func(*consensus.Config, *leader.Config)) *RaftServer {
	c.t.Helper()
	return c.startAt(id, anyPort, change)
}

// Restart stops a server, and starts another one with its ID and address. To keep the log, change must set the same DataDir as before.
func (c *RaftCluster) Restart(n *RaftServer, change func(*consensus.Config, *leader.Config)) *RaftServer {
	c.t.Helper()
	n.end()
	return c.startAt(n.ID, netip.MustParseAddrPort(n.Addr), change)
}

func (c *RaftCluster) startAt(id string, addr netip.AddrPort, change func(*consensus.Config, *leader.Config)) *RaftServer {
	c.t.Helper()
	ln, err := raftNetwork.memory.Listen(addr)
	if err != nil {
		c.t.Fatal(err)
	}
	n := &RaftServer{ln: ln, ID: id, Addr: ln.Addr().String(), Log: &expect.Log{}}
	log := hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: n.Log})
	cc := consensus.Config{
		NodeID: id, Address: n.Addr,
		CheckDisk: func(ctx context.Context, addr string) error { return c.Call(ctx, addr, "Status.ProbeDisk", nil, nil) },
		Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			c.Mu.Lock()
			n := c.Nodes[addr]
			c.Mu.Unlock()
			if n == nil {
				return nil, errGone
			}
			return raftNetwork.Dial(ctx, n.Addr)
		},
	}
	lc := leader.Config{
		Node: "node-" + id, NodeID: id, Datacenter: "dc1", LAN: c.LAN, Events: c.LAN.Subscribe,
		Call: c.Call, Log: log,
		Autopilot: wire.AutopilotConfig{
			CleanupDeadServers: true, LastContactThreshold: 10 * time.Second, MaxTrailingLogs: 250,
		},
		Times: leader.Times{
			Reconcile: 20 * time.Millisecond, Retry: 20 * time.Millisecond, Forget: time.Hour,
			CoordinateFlush: 20 * time.Millisecond, SessionRetry: 10 * time.Millisecond,
			AutopilotLoop: 20 * time.Millisecond, AutopilotHealth: 20 * time.Millisecond,
		},
	}
	cc.Settings.Multiplier = 5 // long timers, so that a busy machine does not cause elections
	if change != nil {
		change(&cc, &lc)
	}
	raftLog, err := server.NewLog(cc, server.LogSettings{}, log)
	if err != nil {
		c.t.Fatal(err)
	}
	cfg := server.Config{
		AgentParts: server.AgentParts{NodeID: id, Log: log, Lookup: lc.LAN, Router: rpcroute.New("dc1", nil, rpcroute.Options{})},
		Datacenter: "dc1", RaftLog: raftLog, Leader: lc,
	}
	if c.Configure != nil {
		c.Configure(&cfg)
	}
	s, err := server.New(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	n.Node, n.FSM, n.Duties = s.Raft, raftLog.FSM, s.Leader
	go func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			n.Accept(conn)
		}
	}()
	ctx, cancel := context.WithCancel(context.Background())
	var run sync.WaitGroup
	run.Go(func() { n.Duties.Run(ctx) })
	c.Mu.Lock()
	c.Nodes[n.Addr] = n
	c.Mu.Unlock()
	n.end = sync.OnceFunc(func() {
		cancel()
		run.Wait()
		c.Stop(n)
		s.Stop()
	})
	c.t.Cleanup(func() {
		n.end()
		if c.t.Failed() {
			c.t.Logf("log of %s:\n%s", id, n.Log.Tail(60))
		}
	})
	return n
}

// Stop makes a server unreachable, and shuts its Raft down. The pool does not notice.
func (c *RaftCluster) Stop(n *RaftServer) {
	c.Mu.Lock()
	delete(c.Nodes, n.Addr)
	c.Mu.Unlock()
	n.ln.Close()
	// Let Raft handle the commands that it has received. After Shutdown it would never answer them.
	time.Sleep(time.Millisecond) // real time: nothing shows when Raft has taken them
	n.Shutdown()
}

// FoundsAlone is an argument for Start. It makes the server create a cluster of its own.
func FoundsAlone(cc *consensus.Config, lc *leader.Config) { cc.Bootstrap.Alone = true }

// First starts a server that creates a cluster, and adds it to the pool.
func (c *RaftCluster) First(change func(*consensus.Config, *leader.Config)) *RaftServer {
	c.t.Helper()
	n := c.Start("a", func(cc *consensus.Config, lc *leader.Config) {
		FoundsAlone(cc, lc)
		if change != nil {
			change(cc, lc)
		}
	})
	c.Join(n)
	expect.Eventually(c.t, "the first server leads", n.ReadyForConsistentReads)
	expect.Eventually(c.t, "it is in the catalog", func() bool { return c.Node(n, "node-a") != nil })
	return n
}

// Join adds a server to the pool, under the name "node-" and its ID.
func (c *RaftCluster) Join(n *RaftServer) {
	c.LAN.Set(ServerMember("node-"+n.ID, n.ID, n.Addr), serf.EventMemberJoin)
}

// Node returns the node with this name in the catalog of n, or nil.
func (c *RaftCluster) Node(n *RaftServer, name string) *wire.Node {
	c.t.Helper()
	_, out := n.State().Node(nil, name)
	return out
}

// Health returns the check serfHealth of a node in the catalog of n. Both results are "" if there is no such check.
func (c *RaftCluster) Health(n *RaftServer, name string) (status, output string) {
	c.t.Helper()
	_, checks := n.State().NodeChecks(nil, name)
	for _, check := range checks {
		if check.CheckID == wire.SerfHealth {
			return check.Status, check.Output
		}
	}
	return "", ""
}

// Must commits a log entry and returns its result. An error fails the test.
func (n *RaftServer) Must(t *testing.T, typ fsm.MessageType, msg any) any {
	t.Helper()
	answer, err := n.Apply(t.Context(), typ, msg)
	if err != nil {
		t.Fatal(err)
	}
	return answer
}

// IDs returns the sorted IDs in the Raft configuration of n: those of all servers, or only those of the voters.
func (c *RaftCluster) IDs(n *RaftServer, onlyVoters bool) []string {
	out := []string{}
	for _, s := range n.Servers() {
		if !onlyVoters || s.Suffrage == raft.Voter {
			out = append(out, string(s.ID))
		}
	}
	slices.Sort(out)
	return out
}

// Three starts a cluster of three servers that join one after the other.
func (c *RaftCluster) Three(change func(*consensus.Config, *leader.Config)) []*RaftServer {
	c.t.Helper()
	out := []*RaftServer{c.First(change)}
	for _, id := range []string{"b", "c"} {
		n := c.Start(id, change)
		c.Join(n)
		out = append(out, n)
	}
	expect.Eventually(c.t, "three servers have a vote, and autopilot knows", func() bool {
		var st wire.AutopilotState
		return len(c.IDs(out[0], true)) == 3 && leader.NewOperator(out[0].Duties).AutopilotState(c.t.Context(), nil, &st) == nil && len(st.Voters) == 3
	})
	return out
}

// Leader waits until one of the nodes leads and is ready, and returns it.
func (c *RaftCluster) Leader(nodes ...*RaftServer) *RaftServer {
	c.t.Helper()
	var lead *RaftServer
	expect.Eventually(c.t, "a leader", func() bool {
		for _, n := range nodes {
			if n.ReadyForConsistentReads() {
				lead = n
			}
		}
		return lead != nil
	})
	return lead
}

// Session creates a session on the node of the first server.
func (n *RaftServer) Session(t *testing.T, id, ttl string) {
	t.Helper()
	n.Must(t, fsm.Session, &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{ID: id, Node: "node-a", TTL: ttl}})
}

func (n *RaftServer) HasSession(id string) bool {
	_, s := n.State().SessionGet(nil, id)
	return s != nil
}

func (n *RaftServer) Put(t *testing.T, key, value string) {
	t.Helper()
	n.Must(t, fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: key, Value: []byte(value)}})
}

func (n *RaftServer) Get(t *testing.T, key string) string {
	t.Helper()
	_, e := n.State().KVSGet(nil, key)
	if e == nil {
		return ""
	}
	return string(e.Value)
}
