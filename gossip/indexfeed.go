package gossip

import (
	"sync"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// This file keeps the member index (index.go) up to date. The index is the pool's own copy of Serf's member list. It exists
// because Serf can only return a copy of the whole list, which is too slow for frequent lookups in a large pool.
//
// The index is built from Serf's member events, so it needs all events, in order. Serf sends each event while it holds the
// lock of its list, and blocks if the channel is full. interceptEvents reads that channel directly, before Serf's snapshot
// and the pool's subscriptions, which may drop events.
//
// interceptEvents runs in its own goroutine, so the index lags behind Serf's list. To hide the lag, the pool calls
// awaitIndex after it has read or changed Serf's list. A caller that has seen a change in that list then finds the change
// in the index too.

// indexFeed carries Serf's events to the member index.
type indexFeed struct {
	events      chan serf.Event
	barrierMu   sync.Mutex    // held by awaitIndex, so that only one barrier is in the channel at a time
	barrierRead chan struct{} // gets a value each time interceptEvents has read a barrier
}

// barrier is a marker that awaitIndex puts into the event channel. When interceptEvents reads the barrier, it has applied
// all earlier events to the index.
type barrier struct{}

func (barrier) EventType() serf.EventType { return -1 }
func (barrier) String() string            { return "barrier" }

// interceptEvents reads Serf's events until the link, which owns the pool's sockets, is closed. It applies member events to
// the index, and forwards the events to the channel downstream. A query about gossip keys is replaced with a ping query,
// because the pool answers it in place of Serf: see keyanswer.go.
func (p *Pool) interceptEvents(downstream chan<- serf.Event) {
	keyQueryQueue := make(chan *serf.Query, maxKeyQueries)
	p.loops.Go(func() { p.answerKeyQueries(keyQueryQueue) })
	for {
		var event serf.Event
		select {
		case <-p.link.lifetime.Done():
			return
		case event = <-p.feed.events:
		}
		switch e := event.(type) {
		case barrier:
			sendUnlessClosed(p.link, p.feed.barrierRead, struct{}{})
			continue
		case serf.MemberEvent:
			if isReal := p.observeRemote(e); !isReal {
				continue
			}
			p.index.apply(e)
			p.noteRemoteChange()
		case *serf.Query:
			event = p.divertKeyQuery(e, keyQueryQueue)
		}
		if !sendUnlessClosed(p.link, downstream, event) {
			return
		}
	}
}

// awaitIndex waits until the index has applied all events that Serf has sent so far, or until the link is closed.
func (p *Pool) awaitIndex() {
	if p.link.lifetime.Err() != nil {
		// interceptEvents has stopped reading. Barriers would fill the channel, and Serf would block on its next event.
		return
	}
	p.feed.barrierMu.Lock()
	defer p.feed.barrierMu.Unlock()
	if !sendUnlessClosed[serf.Event](p.link, p.feed.events, barrier{}) {
		return
	}
	select {
	case <-p.feed.barrierRead:
	case <-p.link.lifetime.Done():
	}
}

// markStaleAfterIntents must be called after Serf has handled join or leave intents about the named members. An intent can
// change a member from alive to leaving, or back, and Serf sends no event for that. So the index must read the status from
// Serf again. oldStatus is the status that the intents can change: alive for leave intents, leaving for join intents.
func (p *Pool) markStaleAfterIntents(oldStatus serf.MemberStatus, names ...string) {
	p.awaitIndex()
	p.index.markStaleAfterIntents(oldStatus, names...)
}

// indexingDelegate receives memberlist's reports that a member has joined, has gone or has new tags. Each method first updates
// Pool.accepted, the cache of the addresses and tags of live members. It then calls Serf's delegate, which changes Serf's list and
// sends a member event. It returns when the index has applied that event.
type indexingDelegate struct{ pool *Pool }

// NotifyJoin implements memberlist.EventDelegate.
func (d indexingDelegate) NotifyJoin(n *memberlist.Node) {
	d.pool.remote.adding.Lock()
	defer d.pool.remote.adding.Unlock()
	d.pool.accepted.add(n)
	d.pool.serfEvents.NotifyJoin(n)
	d.pool.awaitIndex()
}

// NotifyLeave implements memberlist.EventDelegate.
func (d indexingDelegate) NotifyLeave(n *memberlist.Node) {
	d.pool.accepted.remove(n.Name)
	d.pool.serfEvents.NotifyLeave(n)
	d.pool.awaitIndex()
}

// NotifyUpdate implements memberlist.EventDelegate.
func (d indexingDelegate) NotifyUpdate(n *memberlist.Node) {
	d.pool.accepted.add(n)
	d.pool.serfEvents.NotifyUpdate(n)
	d.pool.awaitIndex()
}
