package gossip

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/memberlist"
)

// localAddress prevents a data race on this node's address inside memberlist. memberlist writes the address each time
// the tags change, and Serf reads it for each query without memberlist's lock. So a change of tags holds mu for
// writing, and a query holds it for reading. localAddress is also memberlist's event delegate, because NotifyUpdate
// signals that the write is over. It passes all events on to Serf.
type localAddress struct {
	memberlist.EventDelegate        // Serf's
	name                     string // of this node

	mu      sync.RWMutex
	pending atomic.Pointer[tagUpdate] // nil while tags are not being changed
}

// tagUpdate is one change of this node's tags.
type tagUpdate struct {
	unlock func()        // unlocks mu, once
	done   chan struct{} // closed when the tags are in effect
}

// write calls change, which sets the tags, and returns when the tags are in effect. memberlist first writes the
// address, and then waits for the broadcast of the tags: up to five seconds, even while the pool stops. Queries and the
// caller of write wait only for the first step.
func (a *localAddress) write(change func() error) error {
	a.mu.Lock()
	w := &tagUpdate{unlock: sync.OnceFunc(a.mu.Unlock), done: make(chan struct{})}
	a.pending.Store(w)
	changed := make(chan error, 1)
	go func() {
		defer w.unlock()
		changed <- change()
	}()
	select {
	case <-w.done:
		return nil
	case err := <-changed:
		return err
	}
}

// NotifyUpdate implements memberlist.EventDelegate. An update of this node means that memberlist has written the address, so
// queries may run again. write returns only after Serf has seen the update, too.
func (a *localAddress) NotifyUpdate(n *memberlist.Node) {
	var w *tagUpdate
	if n.Name == a.name {
		w = a.pending.Swap(nil)
	}
	if w != nil {
		w.unlock()
	}
	a.EventDelegate.NotifyUpdate(n)
	if w != nil {
		close(w.done)
	}
}
