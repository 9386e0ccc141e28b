package leader_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

func TestServersJoinGetAVoteAndLeave(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		nodes := c.Three(nil)
		m := servertest.ServerMember("node-b", "b", nodes[1].Addr)
		m.Status = serf.StatusLeft
		nodes[1].Leaving.Store(true)
		c.LAN.Set(m, serf.EventMemberLeave)
		expect.Eventually(t, "it is out of the cluster", func() bool { return slices.Equal(c.IDs(nodes[0], false), []string{"a", "c"}) })
		expect.Eventually(t, "it is out of the catalog", func() bool { return c.Node(nodes[0], "node-b") == nil })
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		if err := nodes[1].AwaitRemoval(ctx); err != nil {
			t.Log("the server that left was not told, which Raft does not promise:", err)
		}
		nodes[1].Leaving.Store(false)
		c.Join(nodes[1])
		expect.Eventually(t, "it is back", func() bool { return len(c.IDs(nodes[0], true)) == 3 })
	})
}

// If a server of another program leaves, the leader removes it while it still answers. In a
// cluster of two, the leader could not do that afterwards. A server that contradicts stays.
func TestAServerOfAnotherMakeLeaves(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		const patience = 300 * time.Millisecond
		nodes := c.Three(func(_ *consensus.Config, lc *leader.Config) { lc.Times.Retry = patience })
		m := servertest.ServerMember("node-b", "b", nodes[1].Addr)
		nodes[1].RunsConsul.Store(true)
		m.Status = serf.StatusLeft
		longest := time.Duration(0)
		for begin := time.Now(); time.Since(begin) < 2*patience; {
			left := time.Now()
			c.LAN.Set(m, serf.EventMemberLeave)
			time.Sleep(patience / 10)
			c.Join(nodes[1])
			longest = max(longest, time.Since(left))
		}
		if longest < patience/2 && strings.Contains(nodes[0].Log.String(), "command=RemoveServer") { // not if the machine was too busy
			t.Error("a server that contradicts was removed")
		}
		c.LAN.Set(m, serf.EventMemberLeave)
		expect.Eventually(t, "it is out of the cluster", func() bool { return slices.Equal(c.IDs(nodes[0], false), []string{"a", "c"}) })
	})
}

// A server that answers stays in the cluster, whatever gossip says: that it has left,
// that it is unknown, or that it has another id or address.
func TestAServerThatAnswersStays(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		nodes := c.Three(func(_ *consensus.Config, lc *leader.Config) { lc.Times.Forget = time.Millisecond })
		lead := nodes[0]
		left, otherID, elsewhere := servertest.ServerMember("node-b", "b", nodes[1].Addr), servertest.ServerMember("node-b", "x", nodes[1].Addr), servertest.ServerMember("node-b", "b", "127.0.0.1:1")
		left.Status = serf.StatusLeft
		for _, lie := range []struct {
			tell func()
			log  string
		}{
			{func() { c.LAN.Set(left, serf.EventMemberLeave) }, "so it stays in the cluster"},
			{func() { c.LAN.Reap(left) }, ""},
			{func() { c.LAN.Set(otherID, serf.EventMemberUpdate) }, "in gossip, and says at " + nodes[1].Addr},
			{func() { c.LAN.Set(elsewhere, serf.EventMemberUpdate) }, "ask server node-b at 127.0.0.1:1 who it is"},
		} {
			lie.tell()
			expect.Eventually(t, "the leader says "+lie.log, func() bool { return strings.Contains(lead.Log.String(), lie.log) })
			passes := c.LAN.Passes()
			expect.Eventually(t, "more passes", func() bool { return c.LAN.Passes() > passes+40 })
		}
		for _, bad := range []string{"command=RemoveServer", "127.0.0.1:1}"} {
			if strings.Contains(lead.Log.String(), bad) {
				t.Errorf("the leader logs %q", bad)
			}
		}
		if got := c.IDs(lead, true); !slices.Equal(got, []string{"a", "b", "c"}) {
			t.Errorf("the voters are %q", got)
		}
	})
}

func TestADeadServerIsCleanedUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		nodes := c.Three(nil)
		dead := nodes[2]
		c.Stop(dead)
		m := servertest.ServerMember("node-c", "c", dead.Addr)
		m.Status = serf.StatusFailed
		c.LAN.Set(m, serf.EventMemberFailed)
		expect.Eventually(t, "it is out of the cluster", func() bool { return slices.Equal(c.IDs(nodes[0], false), []string{"a", "b"}) })
		// In a cluster of two, the other server is not removed, whatever gossip says. There
		// would be no majority without it. First autopilot must have seen both servers.
		passes := c.LAN.Passes()
		expect.Eventually(t, "a few passes", func() bool { return c.LAN.Passes() > passes+20 })
		m = servertest.ServerMember("node-b", "b", nodes[1].Addr)
		m.Status = serf.StatusFailed
		c.LAN.Set(m, serf.EventMemberFailed)
		expect.Eventually(t, "it is critical", func() bool { status, _ := c.Health(nodes[0], "node-b"); return status == "critical" })
		passes = c.LAN.Passes()
		expect.Eventually(t, "more passes", func() bool { return c.LAN.Passes() > passes+40 })
		c.LAN.Mu.Lock()
		defer c.LAN.Mu.Unlock()
		if slices.Contains(c.LAN.Forced, "node-b") {
			t.Error("the last but one server was removed")
		}
	})
}

// If the gossip pools of two clusters merge, both clusters keep their data.
func TestAServerOfAnotherClusterIsNotAdded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(nil)
		other := servertest.NewRaftCluster(t)
		outsider := other.Start("z", servertest.FoundsAlone)
		expect.Eventually(t, "the other cluster has its leader", outsider.ReadyForConsistentReads)
		c.Mu.Lock()
		c.Nodes[outsider.Addr] = outsider
		c.Mu.Unlock()
		c.Join(outsider)
		expect.Eventually(t, "it is refused", func() bool { return strings.Contains(n.Log.String(), "two clusters have joined each other's gossip") })
		passes := c.LAN.Passes()
		expect.Eventually(t, "more passes", func() bool { return c.LAN.Passes() > passes+40 })
		if got := c.IDs(n, false); !slices.Equal(got, []string{"a"}) {
			t.Errorf("the cluster is %q", got)
		}
		if got := strings.Count(n.Log.String(), "not adding a server"); got != 1 {
			t.Errorf("it is said %d times", got)
		}
		if c.Node(n, "node-z") != nil {
			t.Error("it is in the catalog")
		}
	})
}

func TestServersThatAreUnfitAreNotAdded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(func(_ *consensus.Config, lc *leader.Config) { lc.Bootstrap = true })
		free := c.Start("b", nil)
		for name, spoil := range map[string]func(*serf.Member){
			"no id":          func(m *serf.Member) { delete(m.Tags, "id") },
			"our id":         func(m *serf.Member) { m.Tags["id"] = "a" },
			"bootstrap too":  func(m *serf.Member) { m.Tags["bootstrap"] = "1" },
			"other protocol": func(m *serf.Member) { m.Tags["raft_vsn"] = "2" },
			"no answer":      func(m *serf.Member) { m.Tags["port"] = "1" },
		} {
			m := servertest.ServerMember("bad "+name, "id "+name, free.Addr)
			spoil(&m)
			c.LAN.Set(m, serf.EventMemberJoin)
		}
		expect.Eventually(t, "four are refused", func() bool { return strings.Count(n.Log.String(), "not adding a server") == 4 })
		passes := c.LAN.Passes()
		expect.Eventually(t, "more passes", func() bool { return c.LAN.Passes() > passes+40 })
		if got := c.IDs(n, false); !slices.Equal(got, []string{"a"}) {
			t.Errorf("the cluster is %q", got)
		}
	})
}

func TestAServerComesBackWithAnotherAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		nodes := c.Three(nil)
		c.Stop(nodes[2])
		// As long as Raft believes that it reaches the server, it reads the address without its lock. Wait
		// until it has missed the server, so that the new address causes no data race.
		time.Sleep(time.Second)
		again := c.Start("c", nil)
		c.Join(again)
		expect.Eventually(t, "the cluster has its new address", func() bool { return slices.Contains(nodes[0].Peers(), again.Addr) && len(nodes[0].Peers()) == 3 })
		expect.Eventually(t, "it has the state", func() bool { return c.Node(again, "node-a") != nil })
	})
}

// A request may reach a new leader before autopilot has run there.
func TestTheStateOfANewLeaderIsAwaited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		nodes := c.Three(nil)
		old, next := nodes[0], nodes[1]
		var st wire.AutopilotState
		answer := make(chan error, 1)
		go func() { answer <- leader.NewOperator(next.Duties).AutopilotState(t.Context(), nil, &st) }()
		synctest.Wait()
		if err := old.TransferLeadership(t.Context(), next.ID); err != nil {
			t.Fatal(err)
		}
		if err := <-answer; err != nil || st.Leader != next.ID {
			t.Errorf("state: %+v, %v", st, err)
		}
	})
}

func TestOperatorAnswers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		nodes := c.Three(nil)
		lead := c.Leader(nodes...)
		op := leader.NewOperator(lead.Duties)
		ctx := t.Context()

		var conf wire.RaftConfiguration
		if err := op.RaftGetConfiguration(ctx, &wire.DCSpecificRequest{}, &conf); err != nil {
			t.Fatal(err)
		}
		if len(conf.Servers) != 3 {
			t.Fatalf("configuration: %+v", conf)
		}
		for _, s := range conf.Servers {
			if s.Node != "node-"+s.ID || !s.Voter || s.ProtocolVersion != "3" || s.Leader != (s.ID == lead.ID) {
				t.Errorf("server: %+v", s)
			}
		}
		var peers []string
		if err := op.Peers(ctx, nil, &peers); err != nil || len(peers) != 3 {
			t.Errorf("peers: %q, %v", peers, err)
		}
		for _, n := range nodes {
			// A follower shows 0s, too, at the instant of a heartbeat.
			expect.Eventually(t, n.ID+" says when it last heard of the leader", func() bool {
				var stats wire.RaftStats
				if err := leader.NewOperator(n.Duties).RaftStats(ctx, nil, &stats); err != nil {
					t.Error(err)
				}
				d, err := time.ParseDuration(stats.LastContact)
				return err == nil && (d == 0) == (n == lead) && stats.LastTerm > 0
			})
		}

		var health wire.AutopilotHealth
		expect.Eventually(t, "all servers are healthy", func() bool {
			return op.ServerHealth(ctx, nil, &health) == nil && health.Healthy && len(health.Servers) == 3 && health.FailureTolerance == 1
		})
		var st wire.AutopilotState
		if err := op.AutopilotState(ctx, nil, &st); err != nil {
			t.Fatal(err)
		}
		if st.Leader != lead.ID || len(st.Voters) != 3 || st.Servers[lead.ID].Status != "leader" || st.Servers[lead.ID].NodeType != "voter" || st.Servers[lead.ID].NodeStatus != "alive" {
			t.Errorf("state: %+v %+v", st, st.Servers[lead.ID])
		}
		expect.Eventually(t, "the leader is in the catalog", func() bool { return c.Node(lead, "node-"+lead.ID) != nil })
		node := c.Node(lead, "node-"+lead.ID)
		lead.Must(t, fsm.Register, &wire.RegisterRequest{
			ID: node.ID, Node: node.Node, Address: node.Address, NodeMeta: map[string]string{"rack": "7"},
		})
		if err := op.AutopilotState(ctx, nil, &st); err != nil || st.Servers[lead.ID].Meta["rack"] != "7" {
			t.Errorf("the leader lacks the metadata of its node: %+v, %v", st.Servers[lead.ID], err)
		}

		var ap wire.AutopilotConfig
		if err := op.AutopilotGetConfiguration(ctx, nil, &ap); err != nil || !ap.CleanupDeadServers || ap.MaxTrailingLogs != 250 {
			t.Fatalf("autopilot: %+v, %v", ap, err)
		}
		set := func(cas bool, index uint64) bool {
			t.Helper()
			next := ap
			next.MaxTrailingLogs++
			next.ModifyIndex = index
			var done bool
			if err := op.AutopilotSetConfiguration(ctx, &wire.AutopilotSetConfigRequest{Config: next, CAS: cas}, &done); err != nil {
				t.Fatal(err)
			}
			return done
		}
		if set(true, ap.ModifyIndex+1000) || !set(true, ap.ModifyIndex) || !set(false, 0) {
			t.Error("set with an old index, or not set with the right one, or with none")
		}
		var done bool
		if err := op.AutopilotSetConfiguration(ctx, &wire.AutopilotSetConfigRequest{Config: wire.AutopilotConfig{LastContactThreshold: -1}}, &done); err == nil || done {
			t.Error("a negative threshold was taken")
		}

		for _, c := range []struct {
			err  error
			want string
		}{
			{op.RaftRemovePeerByID(ctx, &wire.RaftRemovePeerRequest{ID: "zz"}, nil), `id "zz" was not found in the Raft configuration`},
			{op.RaftRemovePeerByAddress(ctx, &wire.RaftRemovePeerRequest{Address: "1.2.3.4:5"}, nil), `address "1.2.3.4:5" was not found in the Raft configuration`},
			{op.TransferLeader(ctx, &wire.TransferLeaderRequest{ID: "zz"}, &wire.TransferLeaderResponse{}), "Could not find address for server id zz"},
		} {
			if fmt.Sprint(c.err) != c.want {
				t.Errorf("the error is %v, want %s", c.err, c.want)
			}
		}

		next := nodes[(slices.Index(nodes, lead)+1)%3]
		var moved wire.TransferLeaderResponse
		if err := op.TransferLeader(ctx, &wire.TransferLeaderRequest{ID: next.ID}, &moved); err != nil || !moved.Success {
			t.Fatalf("transfer: %v", err)
		}
		expect.Eventually(t, "the other one leads", next.ReadyForConsistentReads)
		op = leader.NewOperator(next.Duties)
		if err := op.RaftRemovePeerByAddress(ctx, &wire.RaftRemovePeerRequest{Address: lead.Addr}, nil); err != nil {
			t.Error(err)
		}
	})
}
