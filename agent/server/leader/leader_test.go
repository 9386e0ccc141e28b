package leader_test

import (
	"bytes"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/coordinate"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

func TestMembersComeIntoTheCatalogOnceAndStayAsTheyAre(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(nil)
		c.LAN.Set(servertest.Client("web", "10.1.2.3"), serf.EventMemberJoin)
		v6 := servertest.Client("six", "2001:db8::1")
		c.LAN.Set(v6, serf.EventMemberJoin)
		other := servertest.Client("other-dc", "10.9.9.9")
		other.Tags["dc"] = "dc2"
		c.LAN.Set(other, serf.EventMemberJoin)
		outsider := servertest.Client("outsider", "10.9.9.8")
		outsider.Tags["role"] = "camera"
		c.LAN.Set(outsider, serf.EventMemberJoin)

		expect.Eventually(t, "both clients are in the catalog", func() bool { return c.Node(n, "web") != nil && c.Node(n, "six") != nil })
		web := c.Node(n, "web")
		if web.ID != "id-of-web" || web.Address != "10.1.2.3" || web.Datacenter != "dc1" && web.Datacenter != "" {
			t.Errorf("registered %+v", web)
		}
		if got := fmt.Sprint(web.TaggedAddresses); got != "map[lan:10.1.2.3 lan_ipv4:10.1.2.3 wan:10.1.2.3 wan_ipv4:10.1.2.3]" {
			t.Errorf("tagged addresses: %s", got)
		}
		if got := fmt.Sprint(c.Node(n, "six").TaggedAddresses); got != "map[lan:2001:db8::1 lan_ipv6:2001:db8::1 wan:2001:db8::1 wan_ipv6:2001:db8::1]" {
			t.Errorf("tagged addresses: %s", got)
		}
		if web.Meta["consul-version"] != "1.2.3" {
			t.Errorf("meta: %v", web.Meta)
		}
		if status, output := c.Health(n, "web"); status != "passing" || output != "Agent alive and reachable" {
			t.Errorf("serfHealth is %s: %q", status, output)
		}
		_, services := n.State().NodeServices(nil, "node-a")
		if services == nil || services.Services["consul"] == nil {
			t.Fatalf("the server's services: %+v", services)
		}
		consul := services.Services["consul"]
		_, port, _ := net.SplitHostPort(n.Addr)
		if fmt.Sprint(consul.Port) != port || consul.Meta["raft_version"] != "3" || consul.Meta["serf_protocol_max"] != "5" || consul.Meta["version"] != "1.2.3" {
			t.Errorf("the service consul: %+v", consul)
		}
		if _, web := n.State().NodeServices(nil, "web"); web != nil && len(web.Services) != 0 {
			t.Errorf("a client has %v", web.Services)
		}
		if c.Node(n, "other-dc") != nil || c.Node(n, "outsider") != nil {
			t.Error("members of another datacenter, or of no known role, are in the catalog")
		}

		before, passes := n.LastIndex(), c.LAN.Passes()
		c.LAN.Tell(servertest.Client("web", "10.1.2.3"), serf.EventMemberUpdate)
		expect.Eventually(t, "five more passes", func() bool { return c.LAN.Passes() > passes+40 })
		if after := n.LastIndex(); after != before {
			t.Errorf("wrote %d entries about members that had not changed", after-before)
		}
		c.LAN.Mu.Lock()
		defer c.LAN.Mu.Unlock()
		if !slices.Equal(c.LAN.Fired, []string{"consul:new-leader=node-a"}) {
			t.Errorf("told the members %q", c.LAN.Fired)
		}
	})
}

func TestAMemberFailsAndComesBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(nil)
		m := servertest.Client("web", "10.1.2.3")
		c.LAN.Set(m, serf.EventMemberJoin)
		expect.Eventually(t, "it is there", func() bool { return c.Node(n, "web") != nil })
		// These are details that only the agent knows.
		n.Must(t, fsm.Register, &wire.RegisterRequest{
			Node: "web", ID: "id-of-web", Address: "10.1.2.3", NodeMeta: map[string]string{"rack": "7", "consul-version": "1.2.3"},
			TaggedAddresses: map[string]string{"lan": "192.168.1.1", "wan": "198.51.100.1"},
			Service:         &wire.NodeService{ID: "s", Service: "s"},
		})

		m.Status = serf.StatusFailed
		c.LAN.Set(m, serf.EventMemberFailed)
		expect.Eventually(t, "it is critical", func() bool {
			status, output := c.Health(n, "web")
			return status == "critical" && output == "Agent not live or unreachable"
		})
		if _, s := n.State().NodeServices(nil, "web"); s == nil || s.Services["s"] == nil {
			t.Error("its service is gone")
		}
		m.Status = serf.StatusAlive
		c.LAN.Set(m, serf.EventMemberJoin)
		expect.Eventually(t, "it is passing", func() bool { status, _ := c.Health(n, "web"); return status == "passing" })
		node := c.Node(n, "web")
		if node.Meta["rack"] != "7" || node.TaggedAddresses["wan"] != "198.51.100.1" || node.TaggedAddresses["lan"] != "192.168.1.1" {
			t.Errorf("what its agent had written was changed: %+v", node)
		}

		// When the address changes, the leader updates the tagged addresses that it knows.
		m.Addr = net.ParseIP("10.1.2.4")
		m.Tags["build"] = "1.3.0:beef"
		c.LAN.Set(m, serf.EventMemberUpdate)
		expect.Eventually(t, "it has its new address", func() bool { return c.Node(n, "web").Address == "10.1.2.4" })
		node = c.Node(n, "web")
		if node.Meta["rack"] != "7" || node.Meta["consul-version"] != "1.3.0" || node.TaggedAddresses["lan"] != "10.1.2.4" {
			t.Errorf("registered %+v", node)
		}

		// A member that was never alive for this leader is registered too, as critical.
		unknown := servertest.Client("late", "10.1.2.9")
		unknown.Status = serf.StatusFailed
		c.LAN.Set(unknown, serf.EventMemberFailed)
		expect.Eventually(t, "the unknown one is critical", func() bool { status, _ := c.Health(n, "late"); return status == "critical" })
		before, passes := n.LastIndex(), c.LAN.Passes()
		expect.Eventually(t, "more passes", func() bool { return c.LAN.Passes() > passes+40 })
		if after := n.LastIndex(); after != before {
			t.Errorf("wrote %d entries about members that had not changed", after-before)
		}
	})
}

// An agent that has just started registers its node at the same time as the leader.
func TestANewNodeKeepsWhatItsAgentRegistersMeanwhile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		var n *servertest.RaftServer
		n = c.First(func(_ *consensus.Config, lc *leader.Config) {
			lc.Log = hclog.New(&hclog.LoggerOptions{Output: writerFunc(func(line []byte) {
				// The leader has read the catalog, and is about to write.
				if bytes.Contains(line, []byte("marking health alive: member=web")) {
					n.Must(t, fsm.Register, &wire.RegisterRequest{
						Node: "web", ID: "id-of-web", Address: "10.1.2.3", NodeMeta: map[string]string{"rack": "7"},
					})
				}
			})})
		})
		c.LAN.Set(servertest.Client("web", "10.1.2.3"), serf.EventMemberJoin)
		expect.Eventually(t, "it is passing", func() bool { status, _ := c.Health(n, "web"); return status == "passing" })
		if meta := c.Node(n, "web").Meta; meta["rack"] != "7" {
			t.Errorf("its metadata is %v", meta)
		}
	})
}

type writerFunc func([]byte)

func (f writerFunc) Write(b []byte) (int, error) { f(b); return len(b), nil }

func TestAMemberThatLeftOrWasReapedGoesWithAllItHad(t *testing.T) {
	t.Parallel()
	for name, go1 := range map[string]func(*servertest.RaftCluster, serf.Member){
		"left": func(c *servertest.RaftCluster, m serf.Member) {
			m.Status = serf.StatusLeft
			c.LAN.Set(m, serf.EventMemberLeave)
		},
		"reaped": func(c *servertest.RaftCluster, m serf.Member) {
			m.Status = serf.StatusFailed
			c.LAN.Reap(m)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewRaftCluster(t)
				n := c.First(nil)
				m := servertest.Client("web", "10.1.2.3")
				c.LAN.Set(m, serf.EventMemberJoin)
				expect.Eventually(t, "it is there", func() bool { return c.Node(n, "web") != nil })
				n.Must(t, fsm.Register, &wire.RegisterRequest{
					Node: "web", ID: "id-of-web", Address: "10.1.2.3", SkipNodeUpdate: true,
					Service: &wire.NodeService{ID: "s", Service: "s"}, Check: &wire.HealthCheck{CheckID: "c", ServiceID: "s", Status: "passing"},
				})
				go1(c, m)
				expect.Eventually(t, "it is gone", func() bool { return c.Node(n, "web") == nil })
				if _, nodes := n.State().ServiceNodes(nil, "s", nil, nil); len(nodes) != 0 {
					t.Error("its service is still there")
				}
				// Nodes that were never members are not deleted.
				n.Must(t, fsm.Register, &wire.RegisterRequest{Node: "external", Address: "203.0.113.1"})
				passes := c.LAN.Passes()
				expect.Eventually(t, "more passes", func() bool { return c.LAN.Passes() > passes+20 })
				if c.Node(n, "external") == nil {
					t.Error("a node that was never a member is gone")
				}
			})
		})
	}
}

func TestTheLeaderNeverDeregistersItself(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(func(_ *consensus.Config, lc *leader.Config) { lc.Times.Forget = time.Millisecond })
		m := servertest.ServerMember("node-a", "a", n.Addr)
		m.Status = serf.StatusLeft
		c.LAN.Set(m, serf.EventMemberLeave)
		expect.Eventually(t, "it says so", func() bool { return strings.Contains(n.Log.String(), "does not deregister itself") })
		c.LAN.Reap(m)
		passes := c.LAN.Passes()
		expect.Eventually(t, "more passes", func() bool { return c.LAN.Passes() > passes+20 })
		if c.Node(n, "node-a") == nil {
			t.Error("the leader has deregistered itself")
		}
		if len(n.Peers()) != 1 {
			t.Errorf("the cluster is %q", n.Peers())
		}
	})
}

// If a node is missing from gossip, the leader keeps it for a while. The leader may have
// started only a moment ago.
func TestANodeThatGossipDoesNotKnow(t *testing.T) {
	t.Parallel()
	register := func(t *testing.T, n *servertest.RaftServer) {
		n.Must(t, fsm.Register, &wire.RegisterRequest{
			Node: "old", ID: "id-of-old", Address: "10.1.2.3",
			Check: &wire.HealthCheck{CheckID: wire.SerfHealth, Name: "Serf Health Status", Status: "passing", Output: "Agent alive and reachable"},
		})
	}
	t.Run("is critical", func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewRaftCluster(t)
			n := c.First(nil)
			register(t, n)
			expect.Eventually(t, "it is critical", func() bool { status, _ := c.Health(n, "old"); return status == "critical" })
			c.LAN.Set(servertest.Client("old", "10.1.2.3"), serf.EventMemberJoin)
			expect.Eventually(t, "it is back", func() bool { status, _ := c.Health(n, "old"); return status == "passing" })
		})
	})
	t.Run("is forgotten", func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewRaftCluster(t)
			n := c.First(func(_ *consensus.Config, lc *leader.Config) { lc.Times.Forget = 100 * time.Millisecond })
			register(t, n)
			expect.Eventually(t, "it is gone", func() bool { return c.Node(n, "old") == nil })
		})
	})
}

func TestASessionEndsAfterTwiceItsTTL(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(nil)
		ids := []string{}
		for i := range 5 {
			ids = append(ids, fmt.Sprintf("00000000-0000-0000-0000-00000000000%d", i))
			n.Session(t, ids[i], "10s")
		}
		begun := time.Now()
		const ttl = 50 * time.Millisecond
		n.Duties.ResetSession(ids[0], ttl)
		n.Duties.ResetSession(ids[1], time.Hour)
		n.Duties.ResetSession(ids[2], ttl)
		n.Duties.ResetSession(ids[2], 0) // this session no longer has a TTL
		n.Duties.ResetSession(ids[3], ttl)
		n.Duties.ClearSession(ids[3])
		n.Duties.ResetSession(ids[4], ttl)
		n.Duties.ResetSession(ids[4], time.Hour) // renewed
		expect.Eventually(t, "the first is over", func() bool { return !n.HasSession(ids[0]) })
		if took := time.Since(begun); took < 2*ttl {
			t.Errorf("it was over after %s", took)
		}
		n.Duties.ResetSession("00000000-0000-0000-0000-00000000000f", time.Nanosecond) // there is none
		for _, id := range ids[1:] {
			if !n.HasSession(id) {
				t.Errorf("session %s is gone", id)
			}
		}
	})
}

// A session that was renewed stays, however late that was. Otherwise its holder is told that it is over.
func TestALateRenewalCountsOrFails(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		nodes := c.Three(nil)
		n, id := nodes[0], "00000000-0000-0000-0000-000000000001"
		n.Session(t, id, "10s")
		n.Duties.ResetSession(id, time.Millisecond)
		free := n.Duties.TakeSessionSlots()
		time.Sleep(time.Second)
		if !n.Duties.RenewSession(id, time.Hour) {
			t.Error("a session that waits for its end cannot be renewed")
		}
		free()
		time.Sleep(time.Second)
		if !n.HasSession(id) {
			t.Fatal("the session has ended after it was renewed")
		}

		c.Stop(nodes[1])
		c.Stop(nodes[2]) // so the next write waits
		n.Duties.ResetSession(id, time.Millisecond)
		time.Sleep(10 * time.Millisecond)
		if !n.HasSession(id) || n.Duties.RenewSession(id, time.Hour) {
			t.Errorf("during the write that ends it, the session is renewed, or it is gone (%t)", !n.HasSession(id))
		}
	})
}

// A new leader restarts the TTL of the sessions that it finds in the state.
func TestANewLeaderKeepsTheTimeOfOldSessions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(nil)
		id := "00000000-0000-0000-0000-000000000001"
		n.Session(t, id, "50ms") // the state store accepts a TTL below session_ttl_min
		n.Duties.Restored()
		expect.Eventually(t, "the duties begin anew", func() bool { return strings.Count(n.Log.String(), "this server is now the leader") == 2 })
		expect.Eventually(t, "it is over", func() bool { return !n.HasSession(id) })
	})
}

func TestTombstonesAreCollected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(func(_ *consensus.Config, lc *leader.Config) {
			lc.Times.TombstoneTTL, lc.Times.TombstoneGrain = 50*time.Millisecond, 10*time.Millisecond
		})
		left := func() int { return countTombstones(n) }
		for _, key := range []string{"a", "b"} {
			n.Must(t, fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: key, Value: []byte("v")}})
			n.Must(t, fsm.KVS, &wire.KVSRequest{Op: wire.KVDelete, DirEnt: wire.DirEntry{Key: key}})
			if left() == 0 {
				t.Fatal("a delete left no tombstone")
			}
			expect.Eventually(t, "it is collected", func() bool { return left() == 0 })
		}
	})
}

func TestCoordinatesAreWrittenInBatches(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		n := c.First(nil)
		c.LAN.Set(servertest.Client("web", "10.1.2.3"), serf.EventMemberJoin)
		expect.Eventually(t, "it is there", func() bool { return c.Node(n, "web") != nil })
		coord := coordinate.NewCoordinate(coordinate.DefaultConfig())
		for i := range 10 {
			coord.Vec[0] = float64(i)
			n.Duties.UpdateCoordinate(&wire.CoordinateUpdateRequest{Node: "web", Coord: coord})
		}
		expect.Eventually(t, "the newest is written", func() bool {
			_, got := n.State().NodeCoordinates(nil, "web")
			return len(got) == 1 && got[0].Coord.Vec[0] == 9
		})
		for i := range 2000 {
			n.Duties.UpdateCoordinate(&wire.CoordinateUpdateRequest{Node: fmt.Sprint("n", i), Coord: coord})
		}
		expect.Eventually(t, "what is too much is dropped, and said", func() bool { return strings.Contains(n.Log.String(), "dropped coordinates") })
	})
}
