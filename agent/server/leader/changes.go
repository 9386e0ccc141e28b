package leader

import (
	"context"
	"sync"

	"github.com/hashicorp/serf/serf"

	"lictor/internal/sleep"
)

// changes collects the members that gossip events have named since the last round of reconcileMembers. Many events
// about one member lead to one check.
type changes struct {
	ready chan struct{} // has a value after an event

	mu         sync.Mutex             // guards the fields below
	byName     map[string]serf.Member // as the last event has described each member
	eventsLost bool                   // events may have been lost
}

func newChanges() *changes {
	return &changes{ready: make(chan struct{}, 1), byName: map[string]serf.Member{}}
}

// collect reads events until ctx ends or the pool stops. It calls onJoin at once for members that have joined or
// rejoined.
func (c *changes) collect(ctx context.Context, events <-chan serf.Event, onJoin func(...serf.Member)) {
	for {
		select {
		case <-ctx.Done():
			return
		case ev, ok := <-events:
			if !ok {
				return
			}
			// The pool drops events only while the channel is full. The next receive then leaves at most one free slot.
			wasFull := len(events) >= cap(events)-1
			e, _ := ev.(serf.MemberEvent)
			if e.Type == serf.EventMemberJoin {
				onJoin(e.Members...)
			}
			if wasFull || len(e.Members) > 0 {
				c.add(e.Members, wasFull)
			}
		}
	}
}

func (c *changes) add(list []serf.Member, eventsLost bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range list {
		c.byName[m.Name] = m
	}
	c.eventsLost = c.eventsLost || eventsLost
	sleep.Wake(c.ready)
}

// take returns the changed members by name, and forgets them. If eventsLost is true, any other member may have changed, too.
func (c *changes) take() (byName map[string]serf.Member, eventsLost bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	byName, eventsLost = c.byName, c.eventsLost
	c.byName, c.eventsLost = map[string]serf.Member{}, false
	return byName, eventsLost
}
