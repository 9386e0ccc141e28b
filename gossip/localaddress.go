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
	pending atomic.Pointer[tagUpdate] // the running change, or nil; the goroutine that resets it unlocks mu
}

// tagUpdate is one change of this node's tags.
type tagUpdate struct {
	updated chan bool // receives the result of write
}

// write calls change, which updates this node in memberlist. It returns true as soon as new tags are in effect, even if change
// still waits for their broadcast. It returns false if change has ended without new tags.
func (a *localAddress) write(change func()) (updated bool) {
	a.mu.Lock()
	w := &tagUpdate{updated: make(chan bool, 1)}
	a.pending.Store(w)
	go func() {
		change()
		if a.pending.CompareAndSwap(w, nil) { // NotifyUpdate was not called
			a.mu.Unlock()
			w.updated <- false
		}
	}()
	return <-w.updated
}

// NotifyUpdate implements memberlist.EventDelegate. An update of this node means that memberlist has written the address, so
// queries may run again. write returns only after Serf has seen the update, too.
func (a *localAddress) NotifyUpdate(n *memberlist.Node) {
	var w *tagUpdate
	if n.Name == a.name {
		w = a.pending.Swap(nil)
	}
	if w != nil {
		a.mu.Unlock()
	}
	a.EventDelegate.NotifyUpdate(n)
	if w != nil {
		w.updated <- true
	}
}
