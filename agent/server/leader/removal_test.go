package leader_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/consensus"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// removalCluster has the leader a and the voters b and c.
type removalCluster struct {
	*servertest.RaftCluster
	t        *testing.T
	a, b, c  *servertest.RaftServer
	operator *leader.Operator
	faultOfB atomic.Pointer[statsFault]
}

// statsFault changes the answer of a server to Status.RaftStats.
type statsFault func(context.Context, *wire.RaftStats) error

func newRemovalCluster(t *testing.T) *removalCluster {
	r := &removalCluster{RaftCluster: servertest.NewRaftCluster(t), t: t}
	all := r.Three(func(_ *consensus.Config, lc *leader.Config) {
		lc.Autopilot.CleanupDeadServers = false
		lc.Call = func(ctx context.Context, addr, method string, args, reply any) error {
			err := r.Call(ctx, addr, method, args, reply)
			if fault := r.faultOfB.Load(); fault != nil && addr == r.b.Addr && method == wire.MethodStatusRaftStats {
				return (*fault)(ctx, reply.(*wire.RaftStats))
			}
			return err
		}
	})
	r.a, r.b, r.c, r.operator = all[0], all[1], all[2], leader.NewOperator(all[0].Duties)
	expect.Eventually(t, "c has the state", func() bool { return r.Node(r.c, "node-c") != nil && len(r.IDs(r.c, true)) == 3 })
	return r
}

func (r *removalCluster) removePeer(id string) error {
	return r.operator.RaftRemovePeerByID(r.t.Context(), &wire.RaftRemovePeerRequest{ID: id}, nil)
}

// gossipAboutC changes c in gossip, and waits for the leader's decision. If the leader keeps c, the error has its log.
func (r *removalCluster) gossipAboutC(change func(serf.Member)) error {
	r.c.Leaving.Store(true)
	change(servertest.ServerMember("node-c", "c", r.c.Addr))
	removed := func() bool { return !slices.Contains(r.IDs(r.a, false), "c") }
	expect.Eventually(r.t, "a decision", func() bool { return removed() || strings.Contains(r.a.Log.String(), "no quorum") })
	if removed() {
		return nil
	}
	return errors.New(r.a.Log.String())
}

func TestNoRemovalLosesTheQuorum(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(*removalCluster) error{
		"remove-peer -id, and evict": func(r *removalCluster) error { return r.removePeer("c") },
		"remove-peer of the leader":  func(r *removalCluster) error { return r.removePeer("a") },
		"remove-peer -address": func(r *removalCluster) error {
			return r.operator.RaftRemovePeerByAddress(r.t.Context(), &wire.RaftRemovePeerRequest{Address: r.c.Addr}, nil)
		},
		"leave of a follower": func(r *removalCluster) error { return r.c.Duties.MayLeave(r.t.Context()) },
		"leave of the leader": func(r *removalCluster) error { return r.a.Duties.MayLeave(r.t.Context()) },
		"force-leave, or leave of a Consul server": func(r *removalCluster) error {
			return r.gossipAboutC(func(m serf.Member) { m.Status = serf.StatusLeft; r.LAN.Set(m, serf.EventMemberLeave) })
		},
		"force-leave -prune": func(r *removalCluster) error { return r.gossipAboutC(r.LAN.Reap) },
		"force-leave of a server that gossip lacks": func(r *removalCluster) error {
			r.c.Leaving.Store(true)
			r.LAN.Forget("node-c")
			return r.operator.ForceLeave(r.t.Context(), &wire.ForceLeaveRequest{Node: "node-c"}, new(bool))
		},
		"a server becomes a client": func(r *removalCluster) error {
			return r.gossipAboutC(func(m serf.Member) { m.Tags["role"] = members.RoleClient; r.LAN.Set(m, serf.EventMemberUpdate) })
		},
		"autopilot": func(r *removalCluster) error { return r.a.Duties.PilotRaft().RemoveServer("c", 0, 0).Error() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if err := remove(newRemovalCluster(t)); err != nil {
					t.Errorf("with all servers up: %v", err)
				}
			})
			synctest.Test(t, func(t *testing.T) {
				r := newRemovalCluster(t)
				r.Stop(r.b) // gossip and autopilot have not noticed yet
				if err := remove(r); err == nil || !strings.Contains(err.Error(), "node-b does not answer") {
					t.Fatalf("with a server down: %v", err)
				}
				r.a.Put(t, "key", "value")
				if err := r.removePeer("b"); err != nil {
					t.Errorf("the server that is down cannot be removed: %v", err)
				}
			})
		})
	}
}

func TestOnlyAVoterThatCanCommitCounts(t *testing.T) {
	t.Parallel()
	contact := func(text string) statsFault {
		return func(_ context.Context, s *wire.RaftStats) error { s.LastContact = text; return nil }
	}
	synctest.Test(t, func(t *testing.T) {
		r := newRemovalCluster(t)
		for _, c := range []struct {
			fault statsFault
			says  string
		}{
			{func(ctx context.Context, _ *wire.RaftStats) error { <-ctx.Done(); return ctx.Err() }, "does not answer"},
			{contact("never"), "does not follow the leader"},
			{contact("1m0s"), "does not follow the leader"},
			{contact("0"), "does not follow the leader"}, // it leads another cluster
			{func(_ context.Context, s *wire.RaftStats) error {
				s.Problems = wire.Problems{{Kind: wire.ProblemDisk, Node: "node-b"}}
				return nil
			}, "cannot write to its disk"},
		} {
			r.faultOfB.Store(&c.fault)
			if err := r.removePeer("c"); err == nil || !strings.Contains(err.Error(), "node-b "+c.says) {
				t.Fatalf("the error is %v, want one that says %q", err, c.says)
			}
		}
	})
}

// Without a leader nobody is removed, so the servers of a cluster that is shut down can still leave.
func TestLastServerMayLeave(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRemovalCluster(t)
		r.Stop(r.a)
		r.Stop(r.b)
		for _, last := range []*servertest.RaftServer{r.c, servertest.NewRaftCluster(t).First(nil)} {
			if err := last.Duties.MayLeave(t.Context()); err != nil {
				t.Error(err)
			}
		}
	})
}
