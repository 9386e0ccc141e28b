package gossip

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/memberlist"
)

// localAddress guards the address of this node, which memberlist keeps. memberlist writes it each time
// the tags change, and Serf reads it for each query, without memberlist's lock. localAddress is also
// memberlist's event delegate, to hear when the address is written. It passes all events on to Serf.
type localAddress struct {
	memberlist.EventDelegate        // Serf's
	name                     string // of this node

	mu      sync.RWMutex
	written atomic.Pointer[writing] // nil while tags are not being changed
}

// writing is one change of this node's tags.
type writing struct {
	unlock func()        // unlocks mu, once
	done   chan struct{} // closed when the tags are in force
}

// write calls change, which sets tags, and returns when they are in force. memberlist writes the
// address at the beginning, and then waits until others have heard of the tags: for five seconds at
// most, also while the pool stops. Queries and the caller wait only for the beginning.
func (o *localAddress) write(change func() error) error {
	o.mu.Lock()
	w := &writing{unlock: sync.OnceFunc(o.mu.Unlock), done: make(chan struct{})}
	o.written.Store(w)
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

// NotifyUpdate implements memberlist.EventDelegate.
func (o *localAddress) NotifyUpdate(n *memberlist.Node) {
	var w *writing
	if n.Name == o.name {
		w = o.written.Swap(nil)
	}
	if w != nil {
		w.unlock()
	}
	o.EventDelegate.NotifyUpdate(n)
	if w != nil {
		close(w.done)
	}
}
