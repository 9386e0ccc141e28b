package consensus

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"lictor/internal/sleep"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
)

// This file tracks who leads. When Raft elects this server, watchLeadership starts establishLeadership, which waits
// until the state is up to date and then sets Node.leadership. Lead waits for that field, and calls the leader's
// duties.
//
// A leader that cannot commit writes resigns (see resign.go). From then on IsLeader is false, although Raft may still
// be in the leader state.

// leadership is a period in which this server leads and has applied everything that was
// committed before. Its ctx ends with the period. Each period has its own pointer, so that
// Lead can tell them apart.
type leadership struct{ ctx context.Context }

// retryBarrier is the pause before a new leader retries its barrier.
const retryBarrier = time.Second

// watchLeadership starts a period of leadership when Raft elects this server, and ends the period when this server
// loses the leadership. It returns when the node stops.
func (n *Node) watchLeadership() {
	for isLeader := false; !n.stopped(); {
		isLeader = n.runUntilLeadershipChange(isLeader)
	}
}

// runUntilLeadershipChange blocks until Raft reports a change of the leadership, or this server resigns. If isLeader is
// true, it runs the leader's goroutines meanwhile. It returns whether this server leads after the change.
//
// Both isLeader and the result can be true. Raft's channel keeps only the last change, so this means that the leadership
// was lost and won again. The next call then starts a new period.
func (n *Node) runUntilLeadershipChange(isLeader bool) bool {
	defer n.followers.changed.Raise()
	var leaderTasks sync.WaitGroup
	defer leaderTasks.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	resigned := n.resignation.Next()
	if isLeader && n.IsLeader() {
		leaderTasks.Go(func() { n.establishLeadership(ctx) })
		leaderTasks.Go(func() { n.watchProgress(ctx) })
		leaderTasks.Go(func() { n.resignForBetterServer(ctx) })
		leaderTasks.Go(func() { n.keepLease(ctx) })
	}
	select {
	case <-resigned:
		return n.IsLeader()
	case <-n.runCtx.Done():
		return false
	case isElected := <-n.raft.LeaderCh():
		return isElected
	}
}

// establishLeadership waits until this server has applied everything that was committed before. Then it sets
// Node.leadership until ctx ends.
func (n *Node) establishLeadership(ctx context.Context) {
	begun := time.Now()
	for {
		term := n.raft.CurrentTerm()
		err := n.wait(ctx, nil, func() error { return n.raft.Barrier(barrierTimeout).Error() })
		if err == nil {
			if n.store.IsRestoring() { // the barrier is committed, so a majority has the restored snapshot
				n.store.CleanUpRestore()
			}
			n.age.recordUpToDate(begun)
			n.readyTerm.Store(term)
			n.leaderChanges.Raise()
			break
		}
		if ctx.Err() != nil || errors.Is(err, ErrShutdown) {
			return
		}
		n.log.Warn("the new leader could not write its barrier", "error", err)
		if !sleep.For(ctx, retryBarrier) {
			return
		}
	}
	metrics.MeasureSince([]string{"leader", "barrier"}, begun)
	n.setLeadership(&leadership{ctx})
	<-ctx.Done()
	n.setLeadership(nil)
}

// setLeadership sets the current leadership, or nil, and wakes Lead.
func (n *Node) setLeadership(l *leadership) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.leadership = l
	n.leadershipChanged.Raise()
}

// Lead calls duties each time this server has become the leader and has applied everything
// that was committed before. The ctx of duties ends when this server loses the leadership.
// Lead never runs two calls of duties at the same time. It returns when ctx has ended and
// duties has returned.
func (n *Node) Lead(ctx context.Context, duties func(context.Context)) {
	var last *leadership
	for {
		n.mu.Lock()
		current, changed := n.leadership, n.leadershipChanged.Next()
		n.mu.Unlock()
		if current != nil && current != last {
			last = current
			dutiesCtx, cancel := context.WithCancel(current.ctx)
			stop := context.AfterFunc(ctx, cancel)
			duties(dutiesCtx)
			stop()
			cancel()
			continue
		}
		select {
		case <-ctx.Done():
			return
		case <-n.runCtx.Done():
			return
		case <-changed:
		}
	}
}

// IsLeader reports whether this server believes that it is the leader. Another server may
// already have replaced it: use VerifyLeader to be sure.
func (n *Node) IsLeader() bool { return n.leadsIn(n.raft.CurrentTerm()) }

// leadsIn is IsLeader for one term.
func (n *Node) leadsIn(term uint64) bool {
	return n.raft.State() == raft.Leader && n.raft.CurrentTerm() == term && n.resignedTerm.Load() != term
}

// Leader returns the address and the id of the leader. Both are "" if the leader is not known.
//
// Normally this is Raft's answer. On a server that does not lead, that answer can be out of date in three cases, and
// Leader then returns the sender of the last message from a leader:
//   - The disk hangs, so Raft's main loop may be blocked.
//   - Raft names this server, which has resigned.
//   - Raft is a candidate, and a candidate never forgets its leader (see forgetSilentLeader).
func (n *Node) Leader() (addr, id string) {
	raftAddr, raftID := n.raft.LeaderWithID()
	isCandidateWithLeader := raftAddr != "" && n.raft.State() == raft.Candidate
	raftIsOutOfDate := n.diskWatch.hangs() || string(raftID) == n.cfg.NodeID || isCandidateWithLeader
	if raftIsOutOfDate && !n.IsLeader() {
		lastMessage := n.recentLeaderContact()
		if lastMessage == nil {
			return "", ""
		}
		raftAddr, raftID = lastMessage.addr, lastMessage.id
	}
	return string(raftAddr), string(n.leaderID(raftAddr, raftID))
}

// leaderID returns the id of the leader at addr. A leader with an old Raft library, such as that of Consul 1.10, sends only its
// address, and Raft then reports the id "".
func (n *Node) leaderID(addr raft.ServerAddress, id raft.ServerID) raft.ServerID {
	if id != "" || addr == "" {
		return id
	}
	for _, s := range n.Servers() {
		if s.Address == addr {
			return s.ID
		}
	}
	return ""
}

// LeaderChanged returns a channel that is closed when the result of Leader, IsLeader or ReadyForConsistentReads may
// have changed. Call LeaderChanged before those methods, so that no change is missed.
func (n *Node) LeaderChanged() <-chan struct{} { return n.leaderChanges.Next() }

// PreviousLeader returns the id of the last leader that was not this server, or "" if none is known.
func (n *Node) PreviousLeader() string {
	if id := n.otherLeader.Load(); id != nil {
		return string(*id)
	}
	return ""
}

// observeLeaderChange is registered as the filter of a Raft observer, so that Raft calls it synchronously at each change. It
// always returns false, because the observer has no channel.
func (n *Node) observeLeaderChange(o *raft.Observation) bool {
	switch l := o.Data.(type) {
	case raft.LeaderObservation:
		if id := n.leaderID(l.LeaderAddr, l.LeaderID); id != "" && string(id) != n.cfg.NodeID {
			n.otherLeader.Store(&id)
		}
		n.leaderChanges.Raise()
	case raft.RaftState:
		n.leaderChanges.Raise()
	}
	return false
}

// AwaitOtherLeader waits until this server knows that another server is the leader, or until
// ctx ends.
func (n *Node) AwaitOtherLeader(ctx context.Context) error {
	return n.pollUntil(ctx, 5*time.Millisecond, func() bool {
		_, id := n.Leader()
		return id != "" && id != n.cfg.NodeID
	})
}

// pollUntil calls done at this interval until it returns true, ctx ends, or this server stops.
func (n *Node) pollUntil(ctx context.Context, interval time.Duration, done func() bool) error {
	for !done() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-n.runCtx.Done():
			return ErrShutdown
		case <-time.After(sleep.Aligned(interval)):
		}
	}
	return nil
}

// ReadyForConsistentReads reports whether this server is the leader and has applied
// everything that was committed before it became the leader.
func (n *Node) ReadyForConsistentReads() bool {
	return n.leadsIn(n.readyTerm.Load())
}

// LastContact returns the time since this server heard from the leader. It is 0 on the
// leader, and math.MaxInt64 if this server has not heard from one since its start.
func (n *Node) LastContact() time.Duration {
	if n.IsLeader() {
		return 0
	}
	last := n.lastContact()
	// Raft also records a contact when this server sends itself a message at its start (see replayAppliedEntries).
	if last.IsZero() || last.UnixNano() <= n.replayEndedAt.Load() {
		return math.MaxInt64
	}
	return time.Since(last)
}
