package leader

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/telemetry/health"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file finds out whether a write through this server would succeed. It follows the path of a write, to the leader
// and from there to a majority, but writes nothing. If it reaches no leader, it polls all servers, to find the reason.

// Timeouts of Diagnose.
const (
	leaderWait  = health.MajorityLimit // for a leader that is ready, so that a planned hand-over raises no alarm
	leaderRetry = 100 * time.Millisecond
	surveyWait  = time.Second // for the answers of all servers
)

// Problems returns the problems in this server's view. It waits neither for a disk nor for the network.
func (l *Leader) Problems() wire.Problems {
	return l.viewHistory.Date(l.view().facts().Problems(), time.Now())
}

// Diagnose returns the problems of the cluster, as this server sees them. It takes at most 3.5 seconds. While there is a leader,
// it makes one call.
func (l *Leader) Diagnose(ctx context.Context) wire.Problems {
	problems, reached := l.awaitLeader(ctx)
	if !reached {
		problems = l.survey(ctx).Leaderless()
	}
	problems = health.Merge(problems, l.Problems())
	if ctx.Err() != nil { // all servers have seemed silent
		return problems
	}
	return l.diagnosisHistory.Date(problems, time.Now())
}

// LastDiagnosis returns the last result of Diagnose, which MeasureProblems calls regularly.
func (l *Leader) LastDiagnosis() wire.Problems { return l.diagnosisHistory.Last() }

// awaitLeader returns the problems that the leader knows, or false if no leader has answered.
func (l *Leader) awaitLeader(ctx context.Context) (problems wire.Problems, reached bool) {
	ctx, cancel := context.WithTimeout(ctx, leaderWait)
	defer cancel()
	notReady := func(p wire.Problem) bool { return p.Kind == wire.ProblemNotReady }
	for {
		problems, reached = l.askLeader(ctx)
		settled := reached && !slices.ContainsFunc(problems, notReady)
		if settled || !sleep.For(ctx, leaderRetry) {
			return problems, reached
		}
	}
}

// askLeader is one attempt of awaitLeader.
func (l *Leader) askLeader(ctx context.Context) (problems wire.Problems, reached bool) {
	if l.cfg.Raft.IsLeader() {
		// Called only to contact the followers. Afterwards, a leader without a majority has stepped down, or Problems finds them silent.
		_ = l.cfg.Raft.VerifyLeader(ctx)
		return l.Problems(), l.cfg.Raft.IsLeader()
	}
	addr, id := l.cfg.Raft.Leader()
	if addr == "" || id == l.cfg.NodeID {
		return nil, false
	}
	stats, err := l.askRaftStats(ctx, addr)
	return slices.Concat(stats.Problems, stats.Notices), err == nil && isFromLeader(stats)
}

// survey returns this server's view with a new poll of the other servers.
//
// The view has the newest Raft configuration among the answers. This server's own may be out of date: if it was removed while it
// was down, it still counts itself as a voter.
func (l *Leader) survey(ctx context.Context) health.View {
	view := l.view()
	view.polls = l.pollWithin(ctx, surveyWait, view.others())
	if newer := view.newerPeers(); len(newer) > 0 {
		view.peers = newer
		wasPolled := func(s raft.Server) bool { _, ok := view.polls[s.ID]; return ok }
		maps.Copy(view.polls, l.pollWithin(ctx, surveyWait/2, slices.DeleteFunc(view.others(), wasPolled)))
	}
	facts := view.facts()
	facts.NonVoters = view.nonVoters()
	return facts
}

func (l *Leader) pollWithin(ctx context.Context, timeout time.Duration, servers []raft.Server) polls {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return l.poll(ctx, servers, nil)
}

// newerPeers returns the Raft configuration of the polled server with the newest log. It returns nil if no log is newer than this
// server's, if that server has not sent its configuration, or if this server has never been in a cluster.
func (view serverView) newerPeers() (peers []raft.Server) {
	if len(view.peers) == 0 {
		return nil
	}
	newest := wire.RaftStats{LastTerm: view.cfg.Raft.LastTerm(), LastIndex: view.cfg.Raft.LastIndex()}
	for _, p := range view.polls {
		if cmp.Or(cmp.Compare(p.stats.LastTerm, newest.LastTerm), cmp.Compare(p.stats.LastIndex, newest.LastIndex)) > 0 {
			newest = p.stats
		}
	}
	for _, s := range newest.Servers {
		peer := raft.Server{ID: raftID(s.ID), Address: raft.ServerAddress(s.Address), Suffrage: raft.Nonvoter}
		if s.Voter {
			peer.Suffrage = raft.Voter
		}
		peers = append(peers, peer)
	}
	return peers
}

// nonVoters returns the sorted names of the servers that an operator may count on, but that have no vote. Only lost servers and this
// server are considered.
func (view serverView) nonVoters() (names []string) {
	voters := view.voters()
	for _, s := range append([]wire.LostServer{{Node: view.cfg.Node, ID: view.cfg.NodeID}}, view.state().Lost().Servers...) {
		if !slices.Contains(voters, s.ID) {
			names = append(names, s.Node)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
