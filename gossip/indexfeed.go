package gossip

import (
	"sync"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// This file keeps the index equal to Serf's list.
//
// Serf sends each member event while it holds the lock of its list, and blocks if the channel is full. Events are
// dropped only in later stages. So interceptEvents, which reads the channel, gets all events in order. Every call that
// changes or reads Serf's list then waits in awaitIndex until the index has caught up. No caller can therefore see a
// change that the index does not have.

// feed carries Serf's events to the index.
type feed struct {
	events  chan serf.Event
	waiting sync.Mutex    // held from sending a barrier until it has passed
	passed  chan struct{} // gets a value for each barrier
}

// barrier is a marker event. When it has been read from the channel, all earlier events have been applied.
type barrier struct{}

func (barrier) EventType() serf.EventType { return -1 }
func (barrier) String() string            { return "barrier" }

// interceptEvents reads Serf's events until the link is closed. It gives member events to the index, takes out the queries
// about keys, and passes the events on to next.
func (p *Pool) interceptEvents(next chan<- serf.Event) {
	keyQueries := make(chan *serf.Query, maxKeyQueries)
	p.loops.Go(func() { p.answerKeyQueries(keyQueries) })
	for {
		var event serf.Event
		select {
		case <-p.link.lifetime.Done():
			return
		case event = <-p.feed.events:
		}
		switch e := event.(type) {
		case barrier:
			deliver(p.link, p.feed.passed, struct{}{})
			continue
		case serf.MemberEvent:
			p.index.apply(e)
		case *serf.Query:
			event = p.takeKeyQuery(e, keyQueries)
		}
		if !deliver(p.link, next, event) {
			return
		}
	}
}

// awaitIndex returns when the index has all events that Serf has sent so far, or the link is closed.
func (p *Pool) awaitIndex() {
	if p.link.lifetime.Err() != nil {
		return // barriers would fill the channel, and Serf may still send to it
	}
	p.feed.waiting.Lock()
	defer p.feed.waiting.Unlock()
	if !deliver[serf.Event](p.link, p.feed.events, barrier{}) {
		return
	}
	select {
	case <-p.feed.passed:
	case <-p.link.lifetime.Done():
	}
}

// noteIntents must be called after Serf has handled intents that can change members whose status is from.
func (p *Pool) noteIntents(from serf.MemberStatus, names ...string) {
	p.awaitIndex()
	p.index.noteIntents(from, names...)
}

// indexedEvents is memberlist's event delegate. It updates the acceptedCache, calls Serf's delegate, and then waits for the index.
type indexedEvents struct{ pool *Pool }

// NotifyJoin implements memberlist.EventDelegate.
func (d indexedEvents) NotifyJoin(n *memberlist.Node) {
	d.pool.accepted.add(n)
	d.pool.serfEvents.NotifyJoin(n)
	d.pool.awaitIndex()
}

// NotifyLeave implements memberlist.EventDelegate.
func (d indexedEvents) NotifyLeave(n *memberlist.Node) {
	d.pool.accepted.remove(n.Name)
	d.pool.serfEvents.NotifyLeave(n)
	d.pool.awaitIndex()
}

// NotifyUpdate implements memberlist.EventDelegate.
func (d indexedEvents) NotifyUpdate(n *memberlist.Node) {
	d.pool.accepted.add(n)
	d.pool.serfEvents.NotifyUpdate(n)
	d.pool.awaitIndex()
}
