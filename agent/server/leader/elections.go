package leader

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"lictor/agent/telemetry/health"
	"lictor/rpc/wire"
)

// elections remembers when the last leaders were elected. Servers pass that on in their polls, because leaders that crash in turn
// would otherwise forget it.
type elections struct {
	mu     sync.Mutex
	byTerm map[uint64]time.Time // the highest health.ManyElections terms
}

// learn records elections. The earliest time wins, because a server that was cut off meets a leader late.
func (e *elections) learn(list ...wire.Election) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, election := range list {
		at := time.Now().Add(-max(election.Age, 0))
		if known, ok := e.byTerm[election.Term]; !ok || at.Before(known) {
			e.byTerm[election.Term] = at
		}
		if len(e.byTerm) > health.ManyElections {
			delete(e.byTerm, slices.Min(slices.Collect(maps.Keys(e.byTerm))))
		}
	}
}

// recent returns the elections within health.ElectionWindow.
func (e *elections) recent() (list []wire.Election) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for term, at := range e.byTerm {
		if age := time.Since(at); age < health.ElectionWindow {
			list = append(list, wire.Election{Term: term, Age: age})
		}
	}
	return list
}

// watchElections records each new leader until ctx ends. The first leader that this server meets may have led for long, and is left out.
func (l *Leader) watchElections(ctx context.Context) {
	var lastTerm uint64
	for {
		changed := l.cfg.Raft.LeaderChanged()
		term := l.cfg.Raft.Raft().CurrentTerm()
		if addr, _ := l.cfg.Raft.Leader(); addr != "" && term != lastTerm {
			if lastTerm != 0 {
				l.elections.learn(wire.Election{Term: term})
			}
			lastTerm = term
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
