package leader_test

import (
	"cmp"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/consensus"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// gossipNet is simulated gossip in which each server has a view of its own.
type gossipNet struct {
	*servertest.RaftCluster
	nodes []*servertest.RaftServer // node-a, which leads, node-b and node-c
	views map[string]*servertest.GossipPool
	all   map[string]serf.Member

	raftDelay atomic.Int64 // of each answer in Raft, in nanoseconds

	mu        sync.Mutex // guards the fields below
	cut       func(a, b string) bool
	pings     int
	openPings int           // that wait for an answer
	mostPings int           // that have waited at the same time
	exchanges []serf.Member // of node-c
	withdrawn bool          // node-c
	// status changes what node-c is told by Internal.AgentInfo.
	status func(*wire.NodeStatus) error
}

// contacts implements leader.Contacts for one server.
type contacts struct {
	*gossipNet
	name string
}

const ownGossipPort = 7946

func (c contacts) LocalMember() serf.Member { return serf.Member{Name: c.name, Port: ownGossipPort} }

func (c contacts) Answers(m serf.Member) bool {
	c.mu.Lock()
	c.pings++
	cut := c.cut(c.name, m.Name) || c.cut(m.Name, c.name)
	c.openPings++
	c.mostPings = max(c.mostPings, c.openPings)
	c.mu.Unlock()
	if cut {
		time.Sleep(time.Second)
	}
	c.change(func() { c.openPings-- })
	return !cut
}

// delayedConn is a connection of Raft whose answers are late.
type delayedConn struct {
	net.Conn
	delay *atomic.Int64
}

func (c delayedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	time.Sleep(time.Duration(c.delay.Load()))
	return n, err
}

func (c contacts) Reconnect(_ context.Context, m serf.Member) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.name == "node-c" {
		c.exchanges = append(c.exchanges, m)
	}
	return nil
}

func (c contacts) Withdrawn() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.withdrawn && c.name == "node-c"
}

// newGossipNet starts three servers with the default times, and the clients web-1 and web-2.
func newGossipNet(t *testing.T) *gossipNet {
	t.Cleanup(func() { time.Sleep(time.Second) }) // for the last pings
	g := &gossipNet{
		RaftCluster: servertest.NewRaftCluster(t), views: map[string]*servertest.GossipPool{}, cut: func(_, _ string) bool { return false },
		all: map[string]serf.Member{"web-1": servertest.Client("web-1", "10.1.0.1"), "web-2": servertest.Client("web-2", "10.1.0.2")},
	}
	for _, id := range []string{"a", "b", "c"} {
		name, view := "node-"+id, servertest.NewGossipPool()
		n := g.Start(id, func(cc *consensus.Config, lc *leader.Config) {
			cc.Bootstrap.Alone = id == "a"
			dial := cc.Dial
			cc.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				conn, err := dial(ctx, addr)
				if err != nil {
					return nil, err
				}
				return delayedConn{conn, &g.raftDelay}, nil
			}
			lc.LAN, lc.Events, lc.Contacts, lc.Times = view, view.Subscribe, contacts{g, name}, leader.Times{}
			lc.Call = func(ctx context.Context, addr, method string, args, reply any) error {
				err := g.Call(ctx, addr, method, args, reply)
				g.mu.Lock()
				defer g.mu.Unlock()
				if s, ok := reply.(*wire.NodeStatus); ok && id == "c" && g.status != nil {
					return g.status(s)
				}
				return err
			}
		})
		g.nodes, g.views[name], g.all[name] = append(g.nodes, n), view, servertest.ServerMember(name, id, n.Addr)
	}
	for _, view := range g.views {
		for _, m := range g.all {
			view.Set(m, serf.EventMemberJoin)
		}
	}
	expect.Eventually(t, "three servers have a vote", func() bool { return len(g.IDs(g.nodes[2], true)) == 3 })
	time.Sleep(3 * time.Second)
	return g
}

func (g *gossipNet) change(edit func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	edit()
}

// block cuts the gossip of pairs of members. They fail in each other's view, the clients first.
func (g *gossipNet) block(cut func(a, b string) bool, fail func(*servertest.GossipPool, serf.Member)) {
	g.change(func() { g.cut = cut })
	for _, name := range []string{"web-1", "web-2", "node-a", "node-b", "node-c"} {
		time.Sleep(time.Second)
		for viewer, view := range g.views {
			if viewer != name && (cut(viewer, name) || cut(name, viewer)) {
				m := g.all[name]
				m.Status = serf.StatusFailed
				fail(view, m)
			}
		}
	}
}

func fails(view *servertest.GossipPool, m serf.Member) { view.Set(m, serf.EventMemberFailed) }

// forgotten is what a restart does: the member is unknown, and there is no event about it.
func forgotten(view *servertest.GossipPool, m serf.Member) {
	view.Forget(m.Name)
	view.Tell(serf.Member{Name: "another"}, serf.EventMemberUpdate)
}

// marked returns the nodes that a leader has ever marked as failed, or that are not healthy now.
func (g *gossipNet) marked() string {
	var names []string
	for name := range g.all {
		status, _ := g.Health(g.nodes[0], name)
		logged := func(n *servertest.RaftServer) bool {
			return strings.Contains(n.Log.String(), "marking health critical: member="+name)
		}
		if status != wire.HealthPassing || slices.ContainsFunc(g.nodes, logged) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func (g *gossipNet) handOvers() (n int) {
	for _, node := range g.nodes {
		n += strings.Count(node.Log.String(), "this server is now the leader")
	}
	return n - 1
}

// among returns a function for block that cuts these members off from all others.
func among(names ...string) func(a, b string) bool {
	return func(a, _ string) bool { return slices.Contains(names, a) }
}

func TestABlockedGossipPort(t *testing.T) {
	t.Parallel()
	zone := func(name string) bool { return name == "node-a" || name == "web-2" }
	for name, tc := range map[string]struct {
		cut            func(a, b string) bool
		fail           func(*servertest.GossipPool, serf.Member)
		lasts          time.Duration
		handOvers      int
		marked, blamed string
	}{
		"the leader":           {among("node-a"), fails, 15 * time.Second, 1, "node-a", "node-a"},
		"everybody, forgotten": {among("node-a", "node-b", "node-c"), forgotten, 110 * time.Second, 0, "", "node-a node-b node-c"},
		"everybody, reaped":    {among("node-a", "node-b", "node-c"), (*servertest.GossipPool).Reap, 15 * time.Second, 0, "", "node-a node-b node-c"},
		"the leader's zone":    {func(a, b string) bool { return zone(a) != zone(b) }, fails, 15 * time.Second, 1, "node-a web-2", "node-a"},
		"a follower":           {among("node-b"), fails, 15 * time.Second, 0, "node-b", "node-b"},
		"leader and follower":  {among("node-a", "node-b"), fails, 25 * time.Second, 1, "node-a node-b", "node-a node-b node-c"},
		"both followers":       {among("node-b", "node-c", "web-1"), fails, 25 * time.Second, 0, "node-b node-c web-1", "node-a node-b node-c"},
		"everybody":            {among("node-a", "node-b", "node-c"), fails, 40 * time.Second, 0, "", "node-a node-b node-c"},
		"all clients fail":     {among("web-1", "web-2"), fails, 0, 0, "web-1 web-2", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				g := newGossipNet(t)
				g.block(tc.cut, tc.fail)
				time.Sleep(tc.lasts)
				if got := g.marked(); got != tc.marked {
					t.Errorf("marked as failed: %q, want %q", got, tc.marked)
				}
				if got := g.handOvers(); got != tc.handOvers {
					t.Errorf("%d hand-overs, want %d", got, tc.handOvers)
				}
				var blamed []string
				for _, p := range g.nodes[2].Duties.Diagnose(t.Context()) {
					if p.Kind == wire.ProblemGossip {
						blamed = append(blamed, p.Node)
					}
				}
				if got := strings.Join(blamed, " "); got != tc.blamed {
					t.Errorf("problems of %q, want %q", got, tc.blamed)
				}
			})
		})
	}
}

// An agent that was cut off has given up healthy members, and gossips that when it is back.
func TestARumourOfAFailure(t *testing.T) {
	t.Parallel()
	const never = time.Hour
	for name, tc := range map[string]struct {
		answers      bool
		refutedAfter time.Duration
		markedWithin time.Duration // or 0
	}{
		"refuted at once":      {true, 20 * time.Millisecond, 0},
		"refuted late":         {true, 2500 * time.Millisecond, 0},
		"true":                 {false, never, 1100 * time.Millisecond},
		"true, but pings work": {true, never, 3100 * time.Millisecond},
	} {
		for _, members := range []string{"web-1", "node-b", "web-1 web-2"} {
			t.Run(name+"/"+members, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					g := newGossipNet(t)
					view := g.views["node-a"]
					if !tc.answers {
						g.change(func() { g.cut = among(strings.Fields(members)...) })
					}
					for name := range strings.FieldsSeq(members) {
						failed := g.all[name]
						failed.Status = serf.StatusFailed
						fails(view, failed)
						defer time.AfterFunc(tc.refutedAfter, func() { view.Set(g.all[name], serf.EventMemberJoin) }).Stop()
					}
					want := ""
					if tc.markedWithin > 0 {
						want = members
					}
					time.Sleep(cmp.Or(tc.markedWithin, 10*time.Second))
					if got := g.marked(); got != want {
						t.Errorf("marked as failed: %q, want %q", got, want)
					}
				})
			})
		}
	}
}

// Each rumour has its own time to be refuted.
func TestASecondRumour(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGossipNet(t)
		view, alive := g.views["node-a"], g.all["web-1"]
		failed := alive
		failed.Status = serf.StatusFailed
		for range 10 {
			fails(view, failed)
			time.Sleep(700 * time.Millisecond)
			view.Set(alive, serf.EventMemberJoin)
			time.Sleep(100 * time.Millisecond)
		}
		if got := g.marked(); got != "" {
			t.Errorf("marked as failed: %q", got)
		}
	})
}

// When the port is open again, servers find each other first. Clients get time to come back, and one that does not is marked.
func TestTheGossipPortIsOpenedAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGossipNet(t)
		g.block(among("node-a", "node-b", "node-c"), fails)
		time.Sleep(5 * time.Second)
		g.change(func() { g.cut = among("web-2") })
		for _, back := range [][]string{{"node-a", "node-b", "node-c"}, {"web-1"}} {
			time.Sleep(8 * time.Second)
			for _, view := range g.views {
				for _, name := range back {
					view.Set(g.all[name], serf.EventMemberJoin)
				}
			}
		}
		time.Sleep(time.Minute)
		if marked, n := g.marked(), g.handOvers(); marked != "web-2" || n != 0 {
			t.Errorf("marked as failed: %q; %d hand-overs", marked, n)
		}
		g.change(func() { g.pings, g.exchanges = 0, nil })
		time.Sleep(10 * time.Second)
		g.change(func() {
			if g.pings+len(g.exchanges) > 0 {
				t.Errorf("%d pings and %d exchanges while all servers are there", g.pings, len(g.exchanges))
			}
		})
	})
}

// node-c lacks node-b in gossip, and has it in its Raft configuration.
func TestAServerLooksForItsPeers(t *testing.T) {
	t.Parallel()
	tells := func(told wire.ServerGossip) func(*wire.NodeStatus) error {
		return func(s *wire.NodeStatus) error {
			s.Node, s.Gossip = "node-b", &told
			return nil
		}
	}
	synctest.Test(t, func(t *testing.T) {
		g := newGossipNet(t)
		view, b := g.views["node-c"], g.all["node-b"]
		b.Port = 9301
		ours := g.nodes[2].State().Identity(nil).String()
		for name, tc := range map[string]struct {
			status    serf.MemberStatus
			answer    func(*wire.NodeStatus) error
			silent    bool
			withdrawn bool
			port      uint16 // at which it is joined; 0 for not at all
		}{
			"alive":             {status: serf.StatusAlive},
			"failed":            {status: serf.StatusFailed, port: 9301},
			"failed and silent": {status: serf.StatusFailed, silent: true},
			"left":              {status: serf.StatusLeft},
			"unknown":           {answer: tells(wire.ServerGossip{Port: 9301, Cluster: ours}), port: 9301},
			"this one has left": {answer: tells(wire.ServerGossip{Port: 9301, Cluster: ours}), withdrawn: true},
			"that one has left": {answer: tells(wire.ServerGossip{Port: 9301, Cluster: ours, Withdrawn: true})},
			"another cluster":   {answer: tells(wire.ServerGossip{Port: 9301, Cluster: wire.NewClusterID()})},
			"another server":    {answer: func(s *wire.NodeStatus) error { s.ID = "x"; return nil }},
			"no gossip port":    {answer: func(s *wire.NodeStatus) error { s.Node = "node-b"; return nil }, port: ownGossipPort},
			"Consul":            {answer: func(*wire.NodeStatus) error { return rpc.RemoteError(wire.ErrNoMethod + " X") }, port: ownGossipPort},
			"evicted":           {answer: func(*wire.NodeStatus) error { return rpc.RemoteError(wire.ErrPermissionDenied) }},
			"off":               {answer: func(*wire.NodeStatus) error { return errors.New("no route to host") }},
		} {
			view.Set(g.all["node-b"], serf.EventMemberJoin)
			time.Sleep(2500 * time.Millisecond)
			g.change(func() {
				g.status, g.withdrawn, g.exchanges = tc.answer, tc.withdrawn, nil
				g.cut = func(a, b string) bool { return tc.silent && a == "node-c" && b == "node-b" }
			})
			if b.Status = tc.status; b.Status == serf.StatusNone {
				view.Reap(b)
			} else {
				view.Set(b, serf.EventMemberUpdate)
			}
			time.Sleep(1500 * time.Millisecond)
			g.change(func() {
				var got serf.Member
				if len(g.exchanges) > 0 {
					got = g.exchanges[0]
				}
				if got.Port != tc.port || tc.port != 0 && got.Name != "node-b" {
					t.Errorf("%s: it has joined %+v, want the port %d", name, g.exchanges, tc.port)
				}
			})
		}

		// The others have removed it, and its gossip has not noticed. Exchanges that do not help get rare.
		view.Set(g.all["node-b"], serf.EventMemberJoin)
		g.change(func() { g.withdrawn, g.exchanges, g.cut = false, nil, among() })
		g.views["node-a"].Forget("node-c")
		if err := g.nodes[0].RemoveServer(t.Context(), "c"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(30 * time.Second)
		g.change(func() {
			if n := len(g.exchanges); n < 2 || n > 24 {
				t.Errorf("%d exchanges with two servers", n)
			}
		})
	})
}

func TestAStableServerGetsItsVoteAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const stabilization = 11 * time.Second
		c := servertest.NewRaftCluster(t)
		n := c.First(func(_ *consensus.Config, lc *leader.Config) {
			lc.Times, lc.Autopilot.ServerStabilizationTime = leader.Times{}, stabilization
		})
		time.Sleep(stabilization) // a new leader does not wait
		for _, id := range []string{"b", "c", "d"} {
			time.Sleep(700 * time.Millisecond)
			c.Join(c.Start(id, nil))
			joined := time.Now()
			expect.Eventually(t, "it has a vote", func() bool { return slices.Contains(c.IDs(n, true), id) })
			if took := time.Since(joined); took < stabilization || took > stabilization+2100*time.Millisecond { // of the fake clock
				t.Errorf("%s got its vote after %s", id, took)
			}
		}
	})
}
