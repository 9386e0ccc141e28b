package gossip

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"
)

// Subscription receives a pool's events. C is closed when the pool or the
// subscription ends.
type Subscription struct {
	C <-chan serf.Event

	out     *outbox
	ch      chan serf.Event
	dropped atomic.Uint64
}

// Subscribe starts a subscription with a buffer for n events. If the buffer is full, the
// subscriber loses events, so that it never delays the pool. The caller closes the
// subscription.
func (p *Pool) Subscribe(n int) *Subscription {
	ch := make(chan serf.Event, n)
	s := &Subscription{C: ch, out: &p.out, ch: ch}
	p.out.mu.Lock()
	defer p.out.mu.Unlock()
	if p.out.closed {
		close(ch)
	} else {
		p.out.subs = append(p.out.subs, s)
	}
	return s
}

// Dropped returns how many events this subscription has lost.
func (s *Subscription) Dropped() uint64 { return s.dropped.Load() }

// Close ends the subscription. It may be called more than once.
func (s *Subscription) Close() {
	s.out.mu.Lock()
	defer s.out.mu.Unlock()
	if i := slices.Index(s.out.subs, s); i >= 0 {
		s.out.subs = slices.Delete(s.out.subs, i, i+1)
		close(s.ch)
	}
}

// outbox passes a pool's events on to its subscribers.
type outbox struct {
	mu     sync.Mutex // guards the fields below
	subs   []*Subscription
	closed bool
}

// close ends all subscriptions.
func (o *outbox) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, s := range o.subs {
		close(s.ch)
	}
	o.subs, o.closed = nil, true
}

// publish passes events on until Serf has ended and no more are waiting. Serf must never
// wait for a subscriber, because that would delay the whole pool.
func (p *Pool) publish(events <-chan serf.Event, ended <-chan struct{}) {
	for {
		select {
		case ev := <-events:
			p.observe(ev)
			p.out.send(ev)
		case <-ended:
			for len(events) > 0 {
				p.out.send(<-events)
			}
			return
		}
	}
}

func (o *outbox) send(ev serf.Event) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, s := range o.subs {
		select {
		case s.ch <- ev:
		default:
			s.dropped.Add(1)
		}
	}
}

// observe reacts to news about members: see guard.go. It must not call memberlist, which
// may hold its lock until this event has been read.
func (p *Pool) observe(ev serf.Event) {
	e, ok := ev.(serf.MemberEvent)
	if !ok {
		return
	}
	for _, m := range e.Members {
		switch e.Type {
		case serf.EventMemberJoin:
			p.left.Delete(m.Name)
			if m.Name != p.cfg.name() {
				p.joined.note()
			}
		case serf.EventMemberReap:
			p.left.Delete(m.Name)
			p.loops.Go(func() { p.restore(m) })
		case serf.EventMemberLeave:
			p.left.Store(m.Name, time.Now())
			p.loops.Go(func() { p.verifyLeave(m) })
		}
	}
}
