package leader_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// awaitProblem waits until a server reports only one problem, which has this kind and contains the text says.
func awaitProblem(t *testing.T, n *servertest.RaftServer, kind wire.ProblemKind, stopsWrites bool, says string) {
	t.Helper()
	expect.Eventually(t, fmt.Sprintf("%s reports %s with %q", n.ID, kind, says), func() bool {
		got, _ := n.Duties.Diagnose(t.Context()).Split()
		return len(got) == 1 && got[0].Kind == kind && got.StopWrites() == stopsWrites && strings.Contains(fmt.Sprint(got), says)
	})
}

func awaitNoProblem(t *testing.T, n *servertest.RaftServer) {
	t.Helper()
	expect.Eventually(t, n.ID+" reports nothing", func() bool { return len(n.Duties.Diagnose(t.Context())) == 0 })
}

// The leader and the server that it does not add both say why, until the cause ends.
func TestKeptOutServerIsReported(t *testing.T) {
	t.Parallel()
	for says, tag := range map[string][2]string{
		"it has no node id":      {"id", ""},
		"has the node id":        {"id", "another"},
		"in bootstrap mode":      {"bootstrap", "1"},
		"its Raft protocol is 2": {"raft_vsn", "2"},
		"nobody there":           {"port", "1"},
	} {
		t.Run(says, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := servertest.NewRaftCluster(t)
				first := c.First(func(_ *consensus.Config, lc *leader.Config) { lc.Bootstrap = true })
				second := c.Start("b", nil)
				m := servertest.ServerMember("node-b", "b", second.Addr)
				m.Tags[tag[0]] = tag[1]
				c.LAN.Set(m, serf.EventMemberJoin)
				awaitProblem(t, first, "kept-out", false, says)
				awaitProblem(t, second, "kept-out", true, says)
				c.Join(second)
				awaitNoProblem(t, first)
				awaitNoProblem(t, second)
			})
		})
	}
}

// A manually created certificate may have no name, so that the server still answers after the revocation.
func TestEvictedServerStaysOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		first, evicted := c.First(nil), c.Start("b", nil)
		setEvictions := func(open ...wire.Eviction) {
			if _, err := first.ApplyEntry(t.Context(), fsm.MetadataEntry(state.EvictionsChange(open))); err != nil {
				t.Fatal(err)
			}
		}
		setEvictions(wire.Eviction{Node: "NODE-B", Names: []string{"NODE-B"}, Revoked: true})
		c.Join(evicted)
		passes := c.LAN.Passes()
		expect.Eventually(t, "more passes", func() bool { return c.LAN.Passes() > passes+40 })
		if _, isAdded := first.Server(evicted.ID); isAdded {
			t.Fatal("the leader has added the server during its eviction")
		}
		awaitProblem(t, first, wire.ProblemEviction, false, "NODE-B") // and no advice to repair the server
		setEvictions()
		expect.Eventually(t, "the name is free after the eviction", func() bool { _, isAdded := first.Server(evicted.ID); return isAdded })
	})
}

// Servers of Consul do not announce their cluster.
func TestUnnamedSecondClusterIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		first, other := c.First(nil), servertest.NewRaftCluster(t).Start("z", servertest.FoundsAlone)
		c.Mu.Lock()
		c.Nodes[other.Addr] = other
		c.Mu.Unlock()
		c.Join(other)
		awaitProblem(t, first, wire.ProblemTwoClusters, false, "node-z is not in the cluster led by")
		c.LAN.Forget("node-z")
		awaitNoProblem(t, first)
	})
}

// A server that has lost its node ID is told the ID that has the vote.
func TestLostNodeIDIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, dir := servertest.NewRaftCluster(t), t.TempDir()
		onDisk := func(cc *consensus.Config, _ *leader.Config) { cc.DataDir, cc.SegmentSize = dir, 64<<10 }
		before := c.First(onDisk)
		c.Stop(before)
		c.LAN.Forget("node-a")
		after := c.Start("b", onDisk)
		c.Mu.Lock()
		c.Nodes[before.Addr] = after
		c.Mu.Unlock()
		c.LAN.Know(servertest.ServerMember("node-b", "b", before.Addr))
		awaitProblem(t, after, wire.ProblemNoLeader, true, "write a to the node-id file")
	})
}

// Raft sends no entries to a voter that it cannot reach, so its last error may be from an earlier fault.
func TestSilentVoterHasItsPresentError(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		all := c.Three(func(_ *consensus.Config, lc *leader.Config) {
			lc.Call = func(ctx context.Context, addr, method string, args, reply any) error {
				if c.Call(ctx, addr, method, args, reply) != nil {
					return errors.New("bad certificate")
				}
				return nil
			}
		})
		c.Stop(all[2])
		awaitProblem(t, all[0], wire.ProblemSilent, false, "bad certificate")
	})
}

// The error can quote the answer of a server that is not trusted yet.
func TestKeptOutDetailIsShort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		first := c.First(func(_ *consensus.Config, lc *leader.Config) {
			lc.Call = func(ctx context.Context, addr, method string, args, reply any) error {
				err := c.Call(ctx, addr, method, args, reply)
				if status, ok := reply.(*wire.NodeStatus); ok {
					status.ID = strings.Repeat("x", 100_000)
				}
				return err
			}
		})
		c.Join(c.Start("b", nil))
		awaitProblem(t, first, wire.ProblemKeptOut, false, "has the node id")
		if size := len(first.Duties.Problems()[0].Detail); size > 1000 {
			t.Errorf("the detail has %d bytes", size)
		}
	})
}
