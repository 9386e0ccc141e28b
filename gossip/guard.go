package gossip

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// This file checks Serf's messages before Serf sees them. Serf trusts every message, and some forged or outdated
// messages would do lasting harm:
//
//   - Serf removes a member on a request to prune it, even if the member is alive. The guard turns such a prune into a
//     plain leave, which the member refutes.
//   - Serf accepts any later Lamport time. A time near the end of the range can make the clocks wrap to 0, and later
//     messages would then look old. The guard drops messages with implausible times.
//   - Serf refutes a leave intent about its own node only if the leave is later than the node's join. If both have the
//     same time, members that get the leave first would list the node as leaving for ever. The guard adds one to the
//     time of such a leave, unless the node is really leaving.
//   - In a push/pull, Serf creates a leave intent for each member that the peer lists as left. If the peer's list is
//     outdated, a member that has rejoined would be listed as leaving for ever, because Serf does not gossip that intent.
//     The guard sends it to the member, which refutes it: see tellLeavingMembers. A peer with plain Serf does not. So a node
//     also joins again if a peer's time for it is later than its own: see checkOwnStatusTime.
//   - A push/pull has one Lamport time for each member: that of its last join or leave. While the member is still leaving,
//     the receiver takes that time for a join, and then ignores the leave intent, which is not later. The member would end
//     as failed instead of left. So a node that is leaving omits its own time: see LocalState.
//   - A member that is listed as left gets no more messages, so it cannot refute a false leave. A few other members
//     contact it: see verifyLeave.
//   - If another machine claims a client's name, the client asks all members for the right address, and stops if most
//     answers name the other machine. One peer can answer under many names. So only an agent that has just joined gives
//     up its name: see conflicts.go.

// guard is memberlist's delegate. It wraps Serf's delegate.
type guard struct {
	memberlist.Delegate
	pool          *Pool
	latestChecked atomic.Uint64 // the latest Lamport time that checkOwnStatusTime has checked
}

// interpose wraps Serf's delegates and its event channel with those of this pool. It must be called after Serf has set
// them, and before memberlist starts any goroutine.
func (p *Pool) interpose(conf *serf.Config) {
	// Serf's messages pass the guard. Name conflicts pass the delegate of conflicts.go.
	p.memberlistConfig.Delegate = &guard{Delegate: p.memberlistConfig.Delegate, pool: p}
	p.conflicts = conflicts{p.memberlistConfig.Conflict, p}
	p.memberlistConfig.Conflict = &p.conflicts
	// memberlist's events pass localAddress, and then indexingDelegate.
	p.serfEvents = p.memberlistConfig.Events
	p.local.EventDelegate, p.local.name = indexingDelegate{p}, p.cfg.name()
	p.memberlistConfig.Events = &p.local
	// The announcement of a member passes moveTracker, and then acceptedCache. A merge passes only the cache.
	cache := &p.accepted
	cache.alive, cache.merge = p.memberlistConfig.Alive, p.memberlistConfig.Merge
	p.moves.AliveDelegate = cache
	p.memberlistConfig.Alive, p.memberlistConfig.Merge = &p.moves, cache
	// Serf's own events pass interceptEvents on their way to the original channel.
	originalEventCh := conf.EventCh
	conf.EventCh = p.feed.events
	p.loops.Go(func() { p.interceptEvents(originalEventCh) })
}

// Types of Serf's messages. The first four carry a Lamport time, which advances one of Serf's clocks.
const (
	serfLeave     = 0
	serfJoin      = 1
	serfUserEvent = 3
	serfQuery     = 4
	serfAnswer    = 5 // to a query
	serfRelay     = 9 // a message that the receiver passes on to another member
)

// joinIntent is Serf's message that a member has joined.
type joinIntent struct {
	LTime uint64
	Node  string
}

// leaveIntent is Serf's message that a member leaves, or is forced to leave.
type leaveIntent struct {
	LTime uint64
	Node  string
	Prune bool
}

// NotifyMsg implements memberlist.Delegate.
func (g *guard) NotifyMsg(b []byte) {
	if len(b) == 0 {
		return
	}
	switch b[0] {
	case serfLeave, serfJoin, serfUserEvent, serfQuery:
		var first struct{ LTime uint64 } // the first field of each of these messages
		if err := decode(b[1:], &first); err != nil {
			break // Serf finds the same error, and logs it
		}
		if !plausibleLamportTime(first.LTime) {
			g.logImplausibleTime("a message")
			return
		}
		if b[0] == serfLeave {
			b = g.rewriteLeave(b)
		}
	}
	g.Delegate.NotifyMsg(b)
	g.noteIntent(b)
}

// noteIntent is called after Serf has handled the message b. If b is a join or leave intent that may have changed a member's status,
// noteIntent makes the pool's copy of the member list (index.go) read that status from Serf again.
func (g *guard) noteIntent(b []byte) {
	var intent joinIntent // a leave has a third field
	oldStatus, isIntent := statusBefore[b[0]]
	if isIntent && decode(b[1:], &intent) == nil {
		g.pool.markStaleAfterIntents(oldStatus, intent.Node)
	}
}

// statusBefore maps each type of intent to the status that it changes. A leave intent turns "alive" into "leaving", and a join
// intent undoes that. Serf sends no event for either change.
var statusBefore = map[byte]serf.MemberStatus{serfLeave: serf.StatusAlive, serfJoin: serf.StatusLeaving}

// rewriteLeave returns the leave intent that Serf should see in place of b.
func (g *guard) rewriteLeave(b []byte) []byte {
	var m leaveIntent
	if decode(b[1:], &m) != nil {
		return b
	}
	if m.Node == g.pool.cfg.name() {
		if g.pool.leaving.Load() != nil {
			return b // Serf refutes nothing now, and would gossip the echo of its own leave again if that had a later time
		}
		m.LTime++ // so that Serf refutes a leave that has the same time as this node's join
		return message(serfLeave, m)
	}
	if m.Prune && g.pool.isAlive(m.Node) {
		g.pool.warn("prune", "somebody asked to prune a member that is alive: it stays, unless it leaves by itself", "member", m.Node)
		m.Prune = false
		return message(serfLeave, m)
	}
	return b
}

// serfState is what members exchange in a push/pull, with Serf's fields in Serf's order: see decode.
type serfState struct {
	LTime        uint64
	StatusLTimes map[string]uint64 // of the last join or leave of each member
	LeftMembers  []string
	EventLTime   uint64
	Events       []*struct{ LTime uint64 }
	QueryLTime   uint64
}

// hasPlausibleTimes reports whether all Lamport times in s are plausible.
func (s *serfState) hasPlausibleTimes() bool {
	if !plausibleLamportTime(s.LTime) || !plausibleLamportTime(s.EventLTime) || !plausibleLamportTime(s.QueryLTime) {
		return false
	}
	for _, t := range s.StatusLTimes {
		if !plausibleLamportTime(t) {
			return false
		}
	}
	for _, e := range s.Events {
		if e != nil && !plausibleLamportTime(e.LTime) {
			return false
		}
	}
	return true
}

// LocalState implements memberlist.Delegate. While this node leaves, it omits the node's own Lamport time.
func (g *guard) LocalState(join bool) []byte {
	b := g.Delegate.LocalState(join)
	isLeaving := g.pool.leaving.Load() != nil
	if join && !isLeaving {
		return g.pool.withFailedServers(b)
	}
	if len(b) == 0 || !isLeaving {
		return b
	}
	var state serfState
	if decode(b[1:], &state) != nil {
		return b
	}
	delete(state.StatusLTimes, g.pool.cfg.name())
	state.Events = nil // serfState has decoded only their times; the remaining members pass the events on
	return message(b[0], state)
}

// MergeRemoteState implements memberlist.Delegate.
func (g *guard) MergeRemoteState(b []byte, join bool) {
	var state serfState
	if len(b) > 0 && decode(b[1:], &state) == nil {
		if !state.hasPlausibleTimes() {
			g.logImplausibleTime("the state of a member")
			return
		}
		g.checkOwnStatusTime(state.StatusLTimes[g.pool.cfg.name()])
	}
	g.Delegate.MergeRemoteState(b, join)
	// Serf has handled each name in LeftMembers as a leave intent, and the names in StatusLTimes as join intents.
	g.pool.markStaleAfterIntents(serf.StatusAlive, state.LeftMembers...)
	g.pool.markStaleAfterIntents(serf.StatusLeaving, slices.Collect(maps.Keys(state.StatusLTimes))...)
	g.tellLeavingMembers(state.StatusLTimes)
	g.pool.learnFailedServers(b)
}

// tellLeavingMembers sends each member that is listed as leaving a leave intent about itself. A member that does not leave refutes it.
// The intent has the time from a push/pull, and no later one, so to a member that does leave it is only a copy of its own intent. If
// that time is outdated, or the packet is lost, a later push/pull makes up for that.
func (g *guard) tellLeavingMembers(statusTimes map[string]uint64) {
	if g.pool.CountMembers(serf.StatusLeaving) == 0 {
		return
	}
	for _, m := range g.pool.Members() {
		if m.Status == serf.StatusLeaving && m.Name != g.pool.cfg.name() {
			leave := message(serfLeave, leaveIntent{LTime: statusTimes[m.Name], Node: m.Name})
			_ = g.pool.serf().Memberlist().SendBestEffort(&memberlist.Node{Name: m.Name, Addr: m.Addr, Port: m.Port}, leave)
		}
	}
}

// checkOwnStatusTime checks the Lamport time that another member has for this node's last join or leave. If that time
// is later than this node's own, the member may know of a leave that this node has missed. This node must then announce
// its join again.
func (g *guard) checkOwnStatusTime(peerTime uint64) {
	if peerTime <= g.latestChecked.Load() {
		return
	}
	var localState serfState
	if b := g.Delegate.LocalState(false); len(b) == 0 || decode(b[1:], &localState) != nil {
		return
	}
	g.latestChecked.Store(peerTime)
	if peerTime > localState.StatusLTimes[g.pool.cfg.name()] {
		g.pool.mustAnnounceJoin.Store(true)
	}
}

// logImplausibleTime logs that a message was dropped because of its Lamport time.
func (g *guard) logImplausibleTime(what string) {
	g.pool.warn("clock", "gossip refused: "+what+" has a Lamport time that no cluster can have reached")
}

// minClockMillis is the start of 2026, in Unix milliseconds. It stands in for the clock of a machine whose time is not
// set yet.
const minClockMillis = 1_767_225_600_000

// plausibleLamportTime reports whether a cluster can have reached a Lamport time. The limit is the number of
// milliseconds since 1970. Each event advances a Lamport clock by one, so the limit grows faster than the clocks of
// real clusters. A forged time just below the limit therefore does no lasting harm.
func plausibleLamportTime(t uint64) bool {
	return t <= uint64(max(time.Now().UnixMilli(), minClockMillis))
}
