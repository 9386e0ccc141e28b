package leader

import (
	"context"
	"slices"
	"time"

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

// Diagnose returns the problems of the cluster, as this server sees them. It takes at most three seconds. While there is a leader,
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
func (l *Leader) survey(ctx context.Context) health.View {
	ctx, cancel := context.WithTimeout(ctx, surveyWait)
	defer cancel()
	view := l.view()
	view.polls = l.poll(ctx, view.others(), nil)
	return view.facts()
}
