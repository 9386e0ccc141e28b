package leader_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/consensus"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

func TestAClientIsNoVoter(t *testing.T) {
	t.Parallel()
	for name, as := range map[string]struct{ name, id string }{
		"with its data":     {"node-c", "c"},
		"with another name": {"node-new", "c"},
		"set up anew":       {"node-c", "new"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewRaftCluster(t)
				nodes := c.Three(func(_ *consensus.Config, lc *leader.Config) { lc.Autopilot.CleanupDeadServers = false })
				a, old := nodes[0], nodes[2]
				servers := func() int {
					_, list := a.State().CheckServiceNodes(nil, wire.ConsulService, nil, nil)
					return len(list)
				}
				expect.Eventually(t, "three servers in the catalog", func() bool { return servers() == 3 })
				client := servertest.ServerMember(as.name, as.id, old.Addr)
				client.Tags["role"] = members.RoleClient

				if as.id == old.ID && as.name == "node-c" { // anybody with the gossip key can say that
					c.LAN.Set(client, serf.EventMemberUpdate)
					time.Sleep(time.Second)
					if len(a.Peers()) != 3 || servers() != 3 {
						t.Fatalf("a server that answers was removed: the cluster is %q, the catalog has %d servers", a.Peers(), servers())
					}
				}
				c.Stop(old)
				failed := servertest.ServerMember("node-c", old.ID, old.Addr)
				failed.Status = serf.StatusFailed
				c.LAN.Set(failed, serf.EventMemberFailed)
				c.LAN.Set(client, serf.EventMemberJoin)
				expect.Eventually(t, "two servers", func() bool { return slices.Equal(c.IDs(a, false), []string{"a", "b"}) && servers() == 2 })
				expect.Eventually(t, "the client is in the catalog", func() bool {
					status, _ := c.Health(a, as.name)
					return status == wire.HealthPassing && c.Node(a, as.name).ID == as.id
				})
			})
		})
	}
}

func TestASilentVoterIsNamed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		nodes := c.Three(func(_ *consensus.Config, lc *leader.Config) { lc.Autopilot.LastContactThreshold = time.Second })
		a, b, silent := nodes[0], nodes[1], nodes[2]
		is := func(lead *servertest.RaftServer, named bool) func() bool {
			return func() bool {
				var h wire.AutopilotHealth
				err := leader.NewOperator(lead.Duties).ServerHealth(t.Context(), nil, &h)
				_, checks := lead.State().FailingChecks(nil)
				if !named {
					return err == nil && h.Healthy && h.FailureTolerance == 1 && len(checks) == 0
				}
				return err == nil && !h.Healthy && h.FailureTolerance == 0 && len(checks) == 1 && checks[0].Node == "node-c" && checks[0].ServiceID == wire.ConsulService
			}
		}
		expect.Eventually(t, "all is well", is(a, false))
		c.Mu.Lock()
		delete(c.Nodes, silent.Addr) // gossip says that it is alive
		c.Mu.Unlock()
		expect.Eventually(t, "it is named", is(a, true))
		_, before := a.State().FailingChecks(nil)

		if err := a.TransferLeadership(t.Context(), b.ID); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		if _, now := b.State().FailingChecks(nil); !is(b, true)() || now[0].CreateIndex != before[0].CreateIndex {
			t.Errorf("the new leader has changed the check from %+v to %+v", before, now)
		}

		c.Mu.Lock()
		c.Nodes[silent.Addr] = silent
		c.Mu.Unlock()
		expect.Eventually(t, "all is well again", is(b, false))
	})
}

// A leader that is held up in a round of questions, as on a machine that swaps, blames nobody for that.
func TestASlowLeaderNamesNobody(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var heldUp atomic.Bool
		c := servertest.NewRaftCluster(t)
		a := c.Three(func(_ *consensus.Config, lc *leader.Config) {
			lc.Call = func(ctx context.Context, addr, method string, args, reply any) error {
				if method == "Status.RaftStats" && heldUp.CompareAndSwap(true, false) {
					time.Sleep(2 * time.Second)
				}
				return c.Call(ctx, addr, method, args, reply)
			}
		})[0]
		time.Sleep(time.Second)
		heldUp.Store(true)
		time.Sleep(time.Second)
		if _, checks := a.State().FailingChecks(nil); len(checks) > 0 {
			t.Errorf("%d servers are named", len(checks))
		}
		time.Sleep(2 * time.Second)
	})
}
