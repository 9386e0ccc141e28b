package consensus

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
)

// When Raft elects this server, watch starts establish, which waits until the state is up to
// date and then sets Node.leadership. Lead waits for that and calls the duties.

// leadership is a period in which this server leads and has applied everything that was
// committed before. Its ctx ends with the period. Each period has its own pointer, so that
// Lead can tell them apart.
type leadership struct{ ctx context.Context }

// retryBarrier is the pause before a new leader retries its barrier.
const retryBarrier = time.Second

// watch starts a period of leadership when Raft elects this server, and ends it when this
// server loses the leadership. It returns when the node stops.
func (n *Node) watch() {
	for leads := false; !n.stopped(); {
		leads = n.period(leads)
	}
}

// period lasts until Raft says that the leadership has changed, and returns whether this server leads then. Raft's channel
// keeps only the last change. If it was true before and is true again, this server has lost the leadership in between.
func (n *Node) period(leads bool) bool {
	var establishing sync.WaitGroup
	defer establishing.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	if leads {
		establishing.Go(func() { n.establish(ctx) })
	}
	select {
	case <-n.life.Done():
		return false
	case leads = <-n.raft.LeaderCh():
		return leads
	}
}

// establish waits until this server has applied everything that was committed before. Then
// it sets the leadership until ctx ends.
func (n *Node) establish(ctx context.Context) {
	begun := time.Now()
	for {
		term := n.raft.CurrentTerm()
		err := n.waitFuture(ctx, n.raft.Barrier(barrierTimeout))
		if err == nil {
			if n.store.restoring.Load() { // the others have the snapshot now
				n.store.forgetRestore(n.log)
			}
			n.ready.Store(term)
			break
		}
		if ctx.Err() != nil || errors.Is(err, ErrShutdown) {
			return
		}
		n.log.Warn("the new leader could not write its barrier", "error", err)
		select {
		case <-ctx.Done():
			return
		case <-time.After(retryBarrier):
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
	close(n.changed)
	n.changed = make(chan struct{})
}

// Lead calls duties each time this server has become the leader and has applied everything
// that was committed before. The ctx of duties ends when this server loses the leadership.
// Lead never runs two calls of duties at the same time. It returns when ctx has ended and
// duties has returned.
func (n *Node) Lead(ctx context.Context, duties func(context.Context)) {
	var last *leadership
	for {
		n.mu.Lock()
		current, changed := n.leadership, n.changed
		n.mu.Unlock()
		if current != nil && current != last {
			last = current
			run, cancel := context.WithCancel(current.ctx)
			stop := context.AfterFunc(ctx, cancel)
			duties(run)
			stop()
			cancel()
			continue
		}
		select {
		case <-ctx.Done():
			return
		case <-n.life.Done():
			return
		case <-changed:
		}
	}
}

// IsLeader reports whether this server believes that it is the leader. Another server may
// already have replaced it: use VerifyLeader to be sure.
func (n *Node) IsLeader() bool { return n.raft.State() == raft.Leader }

// Leader returns the address and the id of the leader. Both are "" if it is not known.
func (n *Node) Leader() (addr, id string) {
	a, i := n.raft.LeaderWithID()
	return string(a), string(n.leaderID(a, i))
}

// leaderID returns the id of the leader at addr. A leader with an old Raft library, such as that of Consul 1.10, sends only its
// address, and so Raft's own id is "".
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

// PreviousLeader returns the id of the last leader that was not this server, or "" if none is known.
func (n *Node) PreviousLeader() string {
	if id := n.otherLeader.Load(); id != nil {
		return string(*id)
	}
	return ""
}

// noteLeader is the filter of an observer. Raft calls it at each change, and it lets nothing pass.
func (n *Node) noteLeader(o *raft.Observation) bool {
	if l, ok := o.Data.(raft.LeaderObservation); ok {
		if id := n.leaderID(l.LeaderAddr, l.LeaderID); id != "" && string(id) != n.cfg.NodeID {
			n.otherLeader.Store(&id)
		}
	}
	return false
}

// AwaitOtherLeader waits until this server knows that another one is the leader, or until
// ctx ends.
func (n *Node) AwaitOtherLeader(ctx context.Context) error {
	return n.await(ctx, 5*time.Millisecond, func() bool {
		_, id := n.Leader()
		return id != "" && id != n.cfg.NodeID
	})
}

// await calls done at this interval until it returns true, ctx ends, or this server stops.
func (n *Node) await(ctx context.Context, every time.Duration, done func() bool) error {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for !done() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-n.life.Done():
			return ErrShutdown
		case <-tick.C:
		}
	}
	return nil
}

// ReadyForConsistentReads reports whether this server is the leader and has applied
// everything that was committed before it became the leader.
func (n *Node) ReadyForConsistentReads() bool {
	return n.IsLeader() && n.ready.Load() == n.raft.CurrentTerm()
}

// LastContact returns the time since this server heard from the leader. It is 0 on the
// leader, and math.MaxInt64 if this server has not heard from one since its start.
func (n *Node) LastContact() time.Duration {
	if n.IsLeader() {
		return 0
	}
	last := n.raft.LastContact()
	if last.IsZero() || last.UnixNano() <= n.resumed.Load() {
		return math.MaxInt64
	}
	return time.Since(last)
}
