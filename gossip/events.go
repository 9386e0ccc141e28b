package gossip

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/serf/serf"
)

// Subscription receives a pool's events. C is closed when the pool or the
// subscription ends.
type Subscription struct {
	C <-chan serf.Event

	list    *subscribers
	ch      chan serf.Event
	dropped atomic.Uint64
}

// Subscribe starts a subscription with a buffer for n events. If the buffer is full, the
// subscriber loses events, so that it never delays the pool. The caller closes the
// subscription.
func (p *Pool) Subscribe(n int) *Subscription {
	ch := make(chan serf.Event, n)
	s := &Subscription{C: ch, list: &p.subscribers, ch: ch}
	p.subscribers.mu.Lock()
	defer p.subscribers.mu.Unlock()
	if p.subscribers.closed {
		close(ch)
	} else {
		p.subscribers.subs = append(p.subscribers.subs, s)
	}
	return s
}

// Dropped returns how many events this subscription has lost.
func (s *Subscription) Dropped() uint64 { return s.dropped.Load() }

// Close ends the subscription. It may be called more than once.
func (s *Subscription) Close() {
	s.list.mu.Lock()
	defer s.list.mu.Unlock()
	if i := slices.Index(s.list.subs, s); i >= 0 {
		s.list.subs = slices.Delete(s.list.subs, i, i+1)
		close(s.ch)
	}
}

// subscribers are the open subscriptions of a pool.
type subscribers struct {
	mu     sync.Mutex // guards the fields below
	subs   []*Subscription
	closed bool
}

// close ends all subscriptions.
func (l *subscribers) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.subs {
		close(s.ch)
	}
	l.subs, l.closed = nil, true
}

// publish passes events on to the subscribers, until Serf has stopped and the channel is empty. Serf must never wait
// for a subscriber, because that would delay the whole pool.
func (p *Pool) publish(events <-chan serf.Event, serfStopped <-chan struct{}) {
	for {
		select {
		case ev := <-events:
			p.observe(ev)
			p.subscribers.send(ev)
		case <-serfStopped:
			// Serf has stopped. The subscribers still get the remaining events. observe is skipped, because its work, such as
			// contacting a member, is of use only to a running pool.
			for len(events) > 0 {
				p.subscribers.send(<-events)
			}
			return
		}
	}
}

func (l *subscribers) send(ev serf.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.subs {
		select {
		case s.ch <- ev:
		default:
			s.dropped.Add(1)
		}
	}
}

// observe lets the pool itself react to member events. It tracks members that change their address (conflicts.go). It records
// when the first other member joined, and marks earlier failures of traffic with a joining member as over (faults.go). It also checks
// that a member that is reported as left or reaped is really gone (leave.go).
//
// observe must not call memberlist, which may hold its lock until this event has been read. So the checks run in their own
// goroutines.
func (p *Pool) observe(ev serf.Event) {
	e, ok := ev.(serf.MemberEvent)
	if !ok {
		return
	}
	for _, m := range e.Members {
		p.observeMove(e.Type, m)
		switch e.Type {
		case serf.EventMemberJoin:
			if m.Name != p.cfg.name() {
				p.joined.note()
				p.link.faults.End(addrPort(&m).Addr())
			}
		case serf.EventMemberReap:
			p.loops.Go(func() { p.restoreIfAlive(m) })
		case serf.EventMemberLeave:
			p.loops.Go(func() { p.verifyLeave(m) })
		}
	}
}
