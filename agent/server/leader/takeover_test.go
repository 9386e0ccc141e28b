package leader_test

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"syscall"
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

// A server that wins an election gives the leadership to a server of another program, and says so once. The loss of
// the leadership is the aim, and not a failure.
func TestALeaderGivesWay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		others := servertest.NewGossipPool() // the members as the first server sees them
		nodes := c.Three(func(cc *consensus.Config, lc *leader.Config) {
			m := servertest.ServerMember("node-"+cc.NodeID, cc.NodeID, cc.Address)
			if cc.NodeID == "a" {
				lc.LAN, lc.Events = others, others.Subscribe
			} else {
				m.Tags["build"] = "1.21.4:0a1b2c3d"
			}
			others.Set(m, serf.EventMemberJoin)
		})
		a := nodes[0]
		if err := a.TransferLeadership(t.Context(), "b"); err != nil { // it has led since before the others came
			t.Fatal(err)
		}
		for n := range 3 { // it does this three times a minute
			before := c.Leader(nodes...)
			if err := before.TransferLeadership(t.Context(), "a"); err != nil {
				t.Fatal(err)
			}
			expect.Eventually(t, fmt.Sprintf("the leadership was given away %d times", n+1), func() bool {
				return strings.Count(a.Log.String(), "transferred leadership to a server that runs another program") == n+1 && !a.IsLeader()
			})
			if c.Leader(nodes...) == before {
				t.Error("the server that gave the leadership away has got it back")
			}
		}
		if strings.Contains(a.Log.String(), "could not transfer leadership to") {
			t.Error("the server says that it could not give the leadership away, and it has")
		}
	})
}

// oldMeta is the metadata with which Consul 1.7 registers its servers.
var oldMeta = map[string]string{"raft_version": "3", "version": "1.7.3"}

// foundByOldConsul registers the leader as Consul 1.7 would.
func foundByOldConsul(t *testing.T, n *servertest.RaftServer) {
	t.Helper()
	svc := &wire.NodeService{ID: wire.ConsulService, Service: wire.ConsulService, Meta: oldMeta}
	if _, err := n.Apply(t.Context(), fsm.Register, &wire.RegisterRequest{Node: "node-" + n.ID, SkipNodeUpdate: true, Service: svc}); err != nil {
		t.Fatal(err)
	}
}

// The catalog is all that says that Consul 1.7 has founded a cluster. So the leader leaves it in that form until the end.
func TestServersAreRegisteredAsConsulDoes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		a := c.First(nil)
		registered := func(name string, old bool) func() bool {
			return func() bool {
				found := a.State().ServicesWithID(name, wire.ConsulService)
				return len(found) == 1 && found[0].Port != 0 && maps.Equal(found[0].Meta, oldMeta) == old
			}
		}
		expect.Eventually(t, "the first server is registered", registered("node-a", false))
		foundByOldConsul(t, a)
		c.Join(c.Start("b", nil))
		expect.Eventually(t, "the first server is registered as before", registered("node-a", true))
		expect.Eventually(t, "the second server is registered like the first", registered("node-b", true))
		if meta := c.Node(a, "node-b").Meta; len(meta) > 0 || !a.State().MayRollBack() {
			t.Errorf("the new node has the metadata %v, and the way back is open: %t", meta, a.State().MayRollBack())
		}
		_, err := a.ApplyEntry(t.Context(), fsm.FinishTakeover())
		if err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "the second server has its own release", registered("node-b", false))
	})
}

// The others do not wait for Raft's timers if the process of a leader of Consul has ended. They do if it only does not answer.
func TestAnElectionFollowsALeaderOfConsul(t *testing.T) {
	t.Parallel()
	for _, refused := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			c := servertest.NewRaftCluster(t)
			seen := servertest.NewGossipPool() // the members as the followers see them
			nodes := c.Three(func(cc *consensus.Config, lc *leader.Config) {
				m := servertest.ServerMember("node-"+cc.NodeID, cc.NodeID, cc.Address)
				if cc.NodeID == "a" {
					m.Tags["build"] = "1.7.3:"
				} else {
					lc.LAN, lc.Events = seen, seen.Subscribe
				}
				seen.Set(m, serf.EventMemberJoin)
				lc.Call = func(ctx context.Context, addr, method string, args, reply any) error {
					if method == "Status.Ping" && refused {
						return fmt.Errorf("dial: %w", syscall.ECONNREFUSED)
					}
					return c.Call(ctx, addr, method, args, reply)
				}
			})
			foundByOldConsul(t, nodes[0])
			expect.Eventually(t, "the followers have that", func() bool { return nodes[1].State().MayRollBack() && nodes[2].State().MayRollBack() })
			c.Stop(nodes[0])
			time.Sleep(2 * time.Second) // of the fake clock; Raft's timers have at least 5
			if leads := nodes[1].IsLeader() || nodes[2].IsLeader(); leads != refused {
				t.Errorf("connections are refused: %t, and there is a leader: %t", refused, leads)
			}
		})
	}
}

// Agents repair the catalog when the leader is announced. After a restore, a Lictor leader announces itself, and a Consul leader
// is announced by its Lictor followers. The restore is done in Raft, so it does not matter which agent received the request.
func TestTheLeaderIsAnnouncedAfterEachRestore(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		consul string         // the ID of the server that runs Consul; a is the leader
		want   map[string]int // how often each server announces the leader after one restore
	}{
		"Lictor leads":   {"", map[string]int{"a": 1}},
		"Consul leads":   {"a", map[string]int{"b": 1, "c": 1}},
		"Consul follows": {"c", map[string]int{"a": 1}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewRaftCluster(t)
				seen := map[string]*servertest.GossipPool{"a": c.LAN, "b": servertest.NewGossipPool(), "c": servertest.NewGossipPool()}
				nodes := c.Three(func(cc *consensus.Config, lc *leader.Config) {
					lc.LAN, lc.Events = seen[cc.NodeID], seen[cc.NodeID].Subscribe
					m := servertest.ServerMember("node-"+cc.NodeID, cc.NodeID, cc.Address)
					if cc.NodeID == test.consul {
						m.Tags["build"] = "1.7.3:"
					}
					seen["b"].Set(m, serf.EventMemberJoin)
					seen["c"].Set(m, serf.EventMemberJoin)
				})
				takeEvents := func(id string) (fired []string) {
					seen[id].Mu.Lock()
					defer seen[id].Mu.Unlock()
					fired, seen[id].Fired = seen[id].Fired, nil
					return fired
				}
				a := nodes[0]
				takeEvents("a") // the announcement of its election
				onRestored := a.Duties.Restored
				if test.consul == "a" {
					onRestored = func() {}
				}
				for round := range 2 {
					a.Put(t, "key", "saved")
					meta, saved, err := a.Snapshot(t.Context())
					if err != nil {
						t.Fatal(err)
					}
					defer saved.Close()
					a.Put(t, "key", "later")
					expect.Eventually(t, "the followers have the write", func() bool {
						return nodes[1].Get(t, "key") == "later" && nodes[2].Get(t, "key") == "later"
					})
					if err := a.Restore(t.Context(), meta, func() (io.Reader, int64, error) { return saved, meta.Size, nil }, onRestored); err != nil {
						t.Fatal(err)
					}
					expect.Eventually(t, "the followers have the snapshot", func() bool {
						return nodes[1].Get(t, "key") == "saved" && nodes[2].Get(t, "key") == "saved"
					})
					synctest.Wait()
					for id := range seen {
						want := slices.Repeat([]string{"consul:new-leader=node-a"}, test.want[id])
						if got := takeEvents(id); id != test.consul && !slices.Equal(got, want) {
							t.Errorf("after restore %d, server %s sent %q, want %q", round+1, id, got, want)
						}
					}
				}
			})
		})
	}
}

// The catalog gets the release of a Consul server as Consul's leader writes it.
func TestTheCatalogHasTheBareRelease(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		a := c.First(nil)
		expect.Eventually(t, "the server is registered", func() bool { return c.Node(a, "node-a") != nil })
		foundByOldConsul(t, a)
		m := c.LAN.MembersNamed("node-a")[0]
		m.Tags = maps.Clone(m.Tags)
		m.Tags["build"] = "2.1.0dev:"
		c.LAN.Set(m, serf.EventMemberUpdate)
		expect.Eventually(t, "the service and the node have the release", func() bool {
			service := a.State().ServicesWithID("node-a", wire.ConsulService)[0]
			return service.Meta["version"] == "2.1.0" && c.Node(a, "node-a").Meta["consul-version"] == "2.1.0"
		})
	})
}
