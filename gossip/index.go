package gossip

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// memberIndex mirrors Serf's member list, and looks members up without copying the whole list. Serf can only return a copy of
// the whole list, which is too slow for frequent lookups in a large pool.
//
// The index gets each member event before any subscriber does: see interceptEvents. Only two changes of status have no
// event: a leave intent makes a live member "leaving", and a join intent undoes that. Serf decides by Lamport times
// whether an intent takes effect. The index does not repeat that decision. It marks the member's entry as stale, and
// refreshes it from Serf's list when a caller looks that member up. So a member that leaves costs one copy of the list
// at most, and usually none.
type memberIndex struct {
	list      func() []Member           // returns Serf's list, when all earlier events have been applied
	callsFrom func(Member) []netip.Addr // see Config.CallsFrom; may be nil
	isFlagged func(Member) bool         // see Config.Flagged; may be nil

	serverChanges atomic.Uint64 // see Pool.ServerChanges
	refreshMu     sync.Mutex    // held by refresh, so that many callers share one copy of the list

	mu             sync.RWMutex            // guards the fields below, and the entries
	byName         map[string][]*entry     // by the name in lower case
	byID           map[string][]*entry     // by the node ID
	byAddr         map[netip.Addr][]*entry // by the advertised address
	byCaller       map[netip.Addr][]*entry // by each address that callsFrom returns
	servers        map[*entry]struct{}
	flagged        map[*entry]struct{}
	counts         [serf.StatusFailed + 1]int // the number of members, by status
	stale          map[*entry]uint64          // entries whose status may be outdated, each with the number of its latest mark
	lastMark       uint64                     // the number of the latest mark; it grows each time an entry is marked as stale
	expectedLeaves map[string]int             // running calls on this node that make a member leave, by the member's name
}

// entry is a member in the index. It shares the name, the address and the tags with Serf, which never changes them in place.
type entry struct {
	Member
	leftAt time.Time // zero unless the member has left
}

func newMemberIndex(list func() []Member, callsFrom func(Member) []netip.Addr) *memberIndex {
	return &memberIndex{
		list: list, callsFrom: callsFrom,
		byName: map[string][]*entry{}, byID: map[string][]*entry{},
		byAddr: map[netip.Addr][]*entry{}, byCaller: map[netip.Addr][]*entry{},
		servers: map[*entry]struct{}{}, flagged: map[*entry]struct{}{},
		stale: map[*entry]uint64{}, expectedLeaves: map[string]int{},
	}
}

// apply updates the index with a member event of Serf.
func (x *memberIndex) apply(event serf.MemberEvent) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, m := range event.Members {
		if old := x.find(m.Name); old != nil {
			x.remove(old)
		}
		if event.Type != serf.EventMemberReap {
			x.add(m)
		}
	}
}

func (x *memberIndex) add(m Member) {
	e := &entry{Member: m}
	if m.Status == serf.StatusLeft {
		e.leftAt = time.Now()
	}
	addEntry(x.byName, strings.ToLower(m.Name), e)
	addEntry(x.byID, m.Tags["id"], e)
	addEntry(x.byAddr, addrPort(&m).Addr(), e)
	for _, addr := range x.callerAddrs(m) {
		addEntry(x.byCaller, addr, e)
	}
	if isServer(m) {
		x.servers[e] = struct{}{}
		x.serverChanges.Add(1)
	}
	if x.isFlagged != nil && x.isFlagged(m) && isLive(m.Status) {
		x.flagged[e] = struct{}{}
	}
	x.counts[m.Status]++
	if x.isAboutToLeave(e) {
		x.markStale(e)
	}
}

func (x *memberIndex) remove(e *entry) {
	removeEntry(x.byName, strings.ToLower(e.Name), e)
	removeEntry(x.byID, e.Tags["id"], e)
	removeEntry(x.byAddr, addrPort(&e.Member).Addr(), e)
	for _, addr := range x.callerAddrs(e.Member) {
		removeEntry(x.byCaller, addr, e)
	}
	if isServer(e.Member) {
		delete(x.servers, e)
		x.serverChanges.Add(1)
	}
	x.counts[e.Status]--
	delete(x.flagged, e)
	delete(x.stale, e)
}

func addEntry[K comparable](entries map[K][]*entry, key K, e *entry) {
	if !slices.Contains(entries[key], e) { // tags may name an address twice
		entries[key] = append(entries[key], e)
	}
}

func removeEntry[K comparable](entries map[K][]*entry, key K, e *entry) {
	entries[key] = slices.DeleteFunc(entries[key], func(other *entry) bool { return other == e })
	if len(entries[key]) == 0 {
		delete(entries, key)
	}
}

func (x *memberIndex) callerAddrs(m Member) []netip.Addr {
	if x.callsFrom == nil {
		return nil
	}
	return x.callsFrom(m)
}

// find returns the member with exactly this name, or nil. The caller holds mu.
func (x *memberIndex) find(name string) *entry {
	for _, e := range x.byName[strings.ToLower(name)] {
		if e.Name == name {
			return e
		}
	}
	return nil
}

// markStaleAfterIntents must be called after Serf has handled intents about the named members. oldStatus is the only status
// that these intents can change: alive for leave intents, leaving for join intents. So the entries with that status are marked
// as stale. An entry that is already stale gets a new mark too, because its real status is unknown and may be oldStatus.
func (x *memberIndex) markStaleAfterIntents(oldStatus serf.MemberStatus, names ...string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.counts[oldStatus] == 0 && len(x.stale) == 0 {
		return
	}
	for _, name := range names {
		e := x.find(name)
		if e == nil {
			continue
		}
		if e.Status == oldStatus || x.isStale(e) {
			x.markStale(e)
		}
	}
}

// expectLeave must precede a call of Serf that makes a member leave. Such a call blocks, and changes the member's status at
// an unknown moment. Until the caller calls done, the member's entry stays stale for as long as the member is listed as
// alive.
func (x *memberIndex) expectLeave(name string) (done func()) {
	x.mu.Lock()
	x.expectedLeaves[name]++
	x.mu.Unlock()
	x.markStaleAfterIntents(serf.StatusAlive, name)
	return func() {
		x.markStaleAfterIntents(serf.StatusAlive, name)
		x.mu.Lock()
		defer x.mu.Unlock()
		x.expectedLeaves[name]--
		if x.expectedLeaves[name] == 0 {
			delete(x.expectedLeaves, name)
		}
	}
}

func (x *memberIndex) isAboutToLeave(e *entry) bool {
	return e.Status == serf.StatusAlive && x.expectedLeaves[e.Name] > 0
}

func (x *memberIndex) isStale(e *entry) bool { return x.stale[e] != 0 }

func (x *memberIndex) markStale(e *entry) {
	x.lastMark++
	x.stale[e] = x.lastMark
	if isServer(e.Member) {
		x.serverChanges.Add(1)
	}
}

// refresh copies the status of the stale entries from Serf's list. It does not hold mu while it waits for Serf, because
// Serf may be waiting for apply.
func (x *memberIndex) refresh() {
	x.refreshMu.Lock()
	defer x.refreshMu.Unlock()
	x.mu.RLock()
	lastMarkBeforeCopy, isFresh := x.lastMark, len(x.stale) == 0
	x.mu.RUnlock()
	if isFresh {
		return
	}
	list := x.list()
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, m := range list {
		e := x.find(m.Name)
		// e is nil for an unknown member, and nil is never stale. A member that has failed or left is updated by its event.
		if !x.isStale(e) || !isLive(m.Status) {
			continue
		}
		x.counts[e.Status]--
		e.Status = m.Status
		x.counts[e.Status]++
		markedSinceCopy := x.stale[e] > lastMarkBeforeCopy // the list may lack the effect of that later intent
		if !markedSinceCopy && !x.isAboutToLeave(e) {
			delete(x.stale, e)
		}
	}
}

// isLive reports whether a member with this status has neither failed nor left.
func isLive(s serf.MemberStatus) bool { return s == serf.StatusAlive || s == serf.StatusLeaving }

// lookUp returns copies of the members that selectEntries returns. If an entry is stale, lookUp refreshes the index first.
// It calls selectEntries with mu held.
func (x *memberIndex) lookUp(selectEntries func() []*entry) []Member {
	read := func() (list []Member, isFresh bool) {
		x.mu.RLock()
		defer x.mu.RUnlock()
		entries := selectEntries()
		list = slices.Grow(list, len(entries))
		for _, e := range entries {
			list = append(list, e.Member)
		}
		return list, !slices.ContainsFunc(entries, x.isStale)
	}
	list, isFresh := read()
	if !isFresh {
		x.refresh()
		list, _ = read() // an entry can be stale again only because of an intent that is later than this call
	}
	return list
}

func (x *memberIndex) membersWithID(id string) []Member {
	return x.lookUp(func() []*entry { return x.byID[id] })
}

// memberAt returns the member at addr, without its status. present is true if at least one member has that address. If
// there are several, m is the zero Member. memberAt never waits for Serf.
func (x *memberIndex) memberAt(addr netip.Addr) (m Member, present bool) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	entries := x.byAddr[addr]
	if len(entries) == 1 {
		m = Member{Name: entries[0].Name, Addr: entries[0].Addr, Port: entries[0].Port, Tags: entries[0].Tags}
	}
	return m, len(entries) > 0
}

// ServerMembers returns the members whose tags say that they are servers, in no particular order.
//
// ServerMembers and the methods below give the same answer as a search of Members, but their cost does not grow with
// the size of the pool. The caller may change the slices, but not the tags.
func (p *Pool) ServerMembers() []Member {
	return p.index.lookUp(func() []*entry {
		servers := make([]*entry, 0, len(p.index.servers))
		for e := range p.index.servers {
			servers = append(servers, e)
		}
		return servers
	})
}

// FlaggedMembers returns the members that Config.Flagged selects, and that have neither failed nor left, in no particular order.
func (p *Pool) FlaggedMembers() []Member {
	return p.index.lookUp(func() []*entry { return slices.Collect(maps.Keys(p.index.flagged)) })
}

// MembersNamed returns the members with a name. Upper and lower case do not matter, so there can be several.
func (p *Pool) MembersNamed(name string) []Member {
	return p.index.lookUp(func() []*entry { return p.index.byName[strings.ToLower(name)] })
}

// MembersAt returns the members that advertise an address.
func (p *Pool) MembersAt(addr netip.Addr) []Member {
	return p.index.lookUp(func() []*entry { return p.index.byAddr[addr.Unmap()] })
}

// MembersCallingFrom returns the members that announce addr as a source address of their connections (see Config.CallsFrom).
func (p *Pool) MembersCallingFrom(addr netip.Addr) []Member {
	return p.index.lookUp(func() []*entry { return p.index.byCaller[addr.Unmap()] })
}

// CountMembers returns how many members have one of the statuses.
func (p *Pool) CountMembers(statuses ...serf.MemberStatus) (n int) {
	// Intents only move members between alive and leaving, so the sum of the two counts is never stale.
	if slices.Contains(statuses, serf.StatusAlive) != slices.Contains(statuses, serf.StatusLeaving) {
		p.index.refresh()
	}
	p.index.mu.RLock()
	defer p.index.mu.RUnlock()
	for status, count := range p.index.counts {
		if slices.Contains(statuses, serf.MemberStatus(status)) {
			n += count
		}
	}
	return n
}

// NumAlive returns how many members are alive or leaving, including this one.
func (p *Pool) NumAlive() int {
	if p.cfg.Simulation != nil {
		return p.cfg.Simulation.NumAlive()
	}
	return p.CountMembers(serf.StatusAlive, serf.StatusLeaving)
}

// LeftAt returns when this node heard that a member has left. It is zero if the member has not left.
func (p *Pool) LeftAt(name string) time.Time {
	p.index.mu.RLock()
	defer p.index.mu.RUnlock()
	if e := p.index.find(name); e != nil {
		return e.leftAt
	}
	return time.Time{}
}

// ServerChanges returns a counter that grows whenever the result of ServerMembers may have changed. A subscriber that
// has lost events can use it to tell whether a lost event was about a server.
func (p *Pool) ServerChanges() uint64 { return p.index.serverChanges.Load() }

// The rest of this file keeps the index up to date.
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
