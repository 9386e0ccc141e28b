// Package peerfault remembers why traffic with peers fails, and decides when such a fault is over. Gossip and RPC both use it.
//
// A fault ends when its cause does. There are two signs of that:
//
//   - The owner of the table sees that traffic works, or that the peer is gone, and calls End.
//   - The next failure is overdue. A peer that is refused tries again, so the table notes the pauses between the failures. The fault
//     is over if a pause lasts for Grace longer than the recent ones.
//
// Readers of a table therefore need no age limit of their own.
package peerfault

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"
	"time"

	"lictor/internal/limit/connlimit"
)

const (
	// Grace is for how long the next failure may be overdue.
	Grace = 15 * time.Second
	// maxPause is the longest pause between two failures of one fault. Agents retry a join after 30 s by default.
	maxPause = 45 * time.Second
	// moment is for how long failures can recur without a lasting cause, as they do while two agents change their settings.
	moment = 3 * time.Second
	// retention is for how long a table lists a fault after its last failure.
	retention = time.Hour

	// MaxPeers bounds a table, because any host can cause a failure.
	MaxPeers = 1024
	// evictionSample is how many entries are examined to find one to replace. To examine all would be too slow during a flood.
	evictionSample = 16
)

// Failure is one failed exchange with a peer. D is what the owner of the table knows about it.
type Failure[D any] struct {
	Peer   netip.Addr
	Name   string // of the member at that address; "" if it is unknown
	Kind   string // failures of the same kind are counted together
	Detail D

	Outgoing bool // this node opened the exchange; only needed in a table that has both directions
}

// Entry is the fault with one peer: a series of failures.
type Entry[D any] struct {
	Failure[D] // the last one

	First, Last time.Time
	Count       int // the failures in a row that had the same Kind
	Over        bool

	pause   time.Duration // the longest recent pause between two failures
	pauseAt time.Time     // when that pause ended

	lastOutgoing time.Time
}

// Lasting reports whether the failures have recurred for more than a moment.
func (e *Entry[D]) Lasting() bool { return e.Last.Sub(e.First) >= moment }

// FailsOutgoing reports whether the last failure or a recent one was outgoing. The last failure alone does not tell, because both ends may
// keep trying.
func (e *Entry[D]) FailsOutgoing() bool { return e.Outgoing || time.Since(e.lastOutgoing) <= maxPause }

func (e *Entry[D]) isOver(now time.Time) bool { return e.Over || now.Sub(e.Last) > e.pause+Grace }

// add continues the series of failures, or begins a new one. A failure that is merely late continues it, and sets a slower pace.
func (e *Entry[D]) add(f Failure[D], now time.Time) {
	pause := now.Sub(e.Last)
	paceHasChanged := pause >= e.pause || now.Sub(e.pauseAt) > e.pause+Grace
	switch {
	case e.Over || pause > maxPause && e.isOver(now):
		*e = Entry[D]{First: now}
	case paceHasChanged:
		e.pause, e.pauseAt = min(pause, maxPause), now
	}
	if f.Kind != e.Kind {
		e.Count = 0
	}
	if f.Outgoing {
		e.lastOutgoing = now
	} else if f.Peer != e.Peer { // another host in the same IPv6 network
		e.lastOutgoing = time.Time{}
	}
	e.Failure, e.Last = f, now
	e.Count++
}

// Table has the last fault with each peer. The zero value is ready to use. It is safe for concurrent use.
type Table[D any] struct {
	mu     sync.Mutex               // guards byPeer
	byPeer map[netip.Addr]*Entry[D] // IPv6 peers without a name share one entry for each /64, because one host may own it all
}

// Record remembers a failure that occurs now.
func (t *Table[D]) Record(f Failure[D]) {
	if !f.Peer.IsValid() {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	e, key := t.findLocked(f.Peer)
	if e != nil {
		f.Name = cmp.Or(f.Name, e.Name) // a peer that is no member any more keeps its name
		delete(t.byPeer, key)           // the key changes when the peer gets a name
	}
	if key = f.Peer; f.Name == "" {
		key = connlimit.Network(f.Peer)
	}
	if e = cmp.Or(e, t.byPeer[key]); e == nil {
		if !t.makeRoomLocked(f.Name != "", now) {
			return
		}
		e = &Entry[D]{Over: true}
	}
	e.add(f, now)
	t.byPeer[key] = e
}

// makeRoomLocked reports whether there is room for one more peer. In a full table it removes an entry, but it never gives up the
// current fault of a member for a peer that is no member.
func (t *Table[D]) makeRoomLocked(forMember bool, now time.Time) bool {
	if t.byPeer == nil {
		t.byPeer = map[netip.Addr]*Entry[D]{}
	}
	if len(t.byPeer) < MaxPeers {
		return true
	}
	examined := 0
	for key, e := range t.byPeer { // the order is random
		examined++
		isLastChance := examined == evictionSample
		if e.Name == "" || e.isOver(now) || isLastChance && forMember {
			delete(t.byPeer, key)
			return true
		}
		if isLastChance {
			break
		}
	}
	return false
}

// findLocked returns the entry of a peer and its key, or nil.
func (t *Table[D]) findLocked(peer netip.Addr) (*Entry[D], netip.Addr) {
	if len(t.byPeer) > 0 {
		for _, key := range [...]netip.Addr{peer, connlimit.Network(peer)} {
			if e := t.byPeer[key]; e != nil && e.Peer == peer {
				return e, key
			}
		}
	}
	return nil, netip.Addr{}
}

// End marks the fault with a peer as over.
func (t *Table[D]) End(peer netip.Addr) { t.EndIf(peer, func(*Entry[D]) bool { return true }) }

// EndIf is like End, for evidence that disproves only some failures. isDisproved must not keep the entry, or use the table.
func (t *Table[D]) EndIf(peer netip.Addr, isDisproved func(*Entry[D]) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e, _ := t.findLocked(peer); e != nil && isDisproved(e) {
		e.Over = true
	}
}

// List returns the faults of the last hour, the latest first.
func (t *Table[D]) List() (list []Entry[D]) {
	t.mu.Lock()
	now := time.Now()
	for key, e := range t.byPeer {
		if now.Sub(e.Last) > retention {
			delete(t.byPeer, key)
			continue
		}
		listed := *e
		listed.Over = e.isOver(now)
		list = append(list, listed)
	}
	t.mu.Unlock()
	slices.SortFunc(list, func(a, b Entry[D]) int { return cmp.Or(b.Last.Compare(a.Last), a.Peer.Compare(b.Peer)) })
	return list
}
