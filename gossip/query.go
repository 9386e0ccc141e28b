package gossip

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// Query sends a query to all members, or to those that params selects. params may be nil. The caller reads the response
// until it is finished. All queries must go through this method, because its lock prevents a data race with a change of
// tags: see localAddress.
func (p *Pool) Query(name string, payload []byte, params *serf.QueryParam) (*serf.QueryResponse, error) {
	p.local.mu.RLock()
	r, err := p.serf().Query(name, payload, params)
	p.local.mu.RUnlock()
	if err == nil {
		p.sendBroadcastsNow()
	}
	return r, err
}

// Limits of sendBroadcastsNow. With more recipients, too many answers would arrive at the same moment, and some would
// be lost.
const (
	maxDirectRecipients = 256
	maxDirectBytes      = 1024 // bytes
)

// sendBroadcastsNow sends this node's queued broadcasts directly to up to maxDirectRecipients members. Gossip also carries them
// to all members, but needs several intervals of 200 ms for that.
func (p *Pool) sendBroadcastsNow() {
	others := p.otherLiveMembers()
	broadcasts := p.memberlistConfig.Delegate.GetBroadcasts(0, maxDirectBytes)
	for _, m := range others[:min(len(others), maxDirectRecipients)] {
		to := memberlist.Address{Addr: addrPort(&m).String(), Name: m.Name}
		for _, msg := range broadcasts {
			if err := p.serf().Memberlist().SendToAddress(to, msg); err != nil {
				p.log.Debug("could not send a message at once", "member", to.Name, "error", err)
			}
		}
	}
}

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

// write calls updateNode, which updates this node in memberlist, and reports whether new tags are in effect.
//
// write locks mu, but another goroutine unlocks it before write returns. There are two cases:
//   - memberlist applies new tags, and calls NotifyUpdate, which unlocks mu. write returns true without waiting for
//     updateNode, which may still wait for the broadcast of the tags.
//   - updateNode returns without such a call. Its goroutine unlocks mu, and write returns false.
func (a *localAddress) write(updateNode func()) (updated bool) {
	a.mu.Lock()
	update := &tagUpdate{updated: make(chan bool, 1)}
	a.pending.Store(update)
	go func() {
		updateNode()
		if a.pending.CompareAndSwap(update, nil) { // NotifyUpdate was not called
			a.mu.Unlock()
			update.updated <- false
		}
	}()
	return <-update.updated
}

// NotifyUpdate implements memberlist.EventDelegate. An update of this node means that memberlist has written the address, so
// queries may run again. write returns only after Serf has seen the update, too.
func (a *localAddress) NotifyUpdate(n *memberlist.Node) {
	var update *tagUpdate
	if n.Name == a.name {
		update = a.pending.Swap(nil)
	}
	if update != nil {
		a.mu.Unlock()
	}
	a.EventDelegate.NotifyUpdate(n)
	if update != nil {
		update.updated <- true
	}
}
