package gossip

import (
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

// This file checks what members tell each other in Serf's messages, before Serf sees them.
// Serf believes every message, and some lies would do lasting harm:
//
//   - Serf forgets a member that somebody asks to prune, even if that member is alive. This
//     file turns a prune of a live member into a plain leave, which the member contradicts.
//   - Serf accepts every later Lamport time. A time near the end of the range can make the
//     clocks start again at 0, and later messages would then look old.
//   - Serf contradicts a leave of its own node only if that is later than its join. If both have the same time, others
//     that hear of the leave first would see the node as leaving for ever. So this file makes the leave later.
//   - Serf makes up a leave for each member that another one lists as left. If that list is out of date, a member that
//     is back would be seen as leaving for ever. It notices the time of that leave in a push/pull, and joins again.
//   - A member that is said to have left gets no more messages, so it cannot contradict.
//     Some of the other members ask it.
//   - A client that is said to be at another address asks all members where it is, and stops
//     if most answers name the other address. Anybody can answer under many names. Here
//     only an agent that has just joined gives way.

// guard is memberlist's delegate. It passes on to Serf's.
type guard struct {
	memberlist.Delegate
	pool     *Pool
	compared atomic.Uint64 // the latest time that compare has seen
}

// interpose puts this pool in front of Serf's delegates and event handlers. Serf has set
// them at this point, and memberlist has not started anything yet.
func (p *Pool) interpose(conf *serf.Config) {
	p.delegates.Delegate = &guard{Delegate: p.delegates.Delegate, pool: p}
	p.delegates.Conflict = &conflicts{p.delegates.Conflict, p}
	p.local.EventDelegate, p.local.name = p.delegates.Events, p.cfg.name()
	p.delegates.Events = &p.local
	known := &conf.Merge.(*mergeRules).accepted
	known.alive, known.merge = p.delegates.Alive, p.delegates.Merge
	p.delegates.Alive, p.delegates.Merge = known, known
	conf.EventCh = p.interceptKeyQueries(conf.EventCh)
}

// Types of Serf's messages. The first four set one of its clocks.
const (
	serfLeave     = 0
	serfJoin      = 1
	serfUserEvent = 3
	serfQuery     = 4
	serfAnswer    = 5 // to a query
	serfRelay     = 9 // a message that the receiver passes on to another member
)

// leaveIntent says that a member leaves, or has to go.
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
		var first struct{ LTime uint64 } // each of them begins with it
		if err := decode(b[1:], &first); err != nil {
			break // Serf finds the same error, and logs it
		}
		if !plausible(first.LTime) {
			g.refuse("a message")
			return
		}
		if b[0] == serfLeave {
			b = g.leaveOf(b)
		}
	}
	g.Delegate.NotifyMsg(b)
}

// leaveOf returns what Serf should see of a leave.
func (g *guard) leaveOf(b []byte) []byte {
	var m leaveIntent
	if decode(b[1:], &m) != nil {
		return b
	}
	if m.Node == g.pool.cfg.name() {
		m.LTime++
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

// MergeRemoteState implements memberlist.Delegate.
func (g *guard) MergeRemoteState(b []byte, join bool) {
	var state serfState
	if len(b) > 0 && decode(b[1:], &state) == nil {
		ok := plausible(state.LTime) && plausible(state.EventLTime) && plausible(state.QueryLTime)
		for _, t := range state.StatusLTimes {
			ok = ok && plausible(t)
		}
		for _, e := range state.Events {
			ok = ok && (e == nil || plausible(e.LTime))
		}
		if !ok {
			g.refuse("the state of a member")
			return
		}
		g.compare(state.StatusLTimes[g.pool.cfg.name()])
	}
	g.Delegate.MergeRemoteState(b, join)
}

// compare looks at the time that another member has for this node's last join or leave. If this node does not know of
// one so late, it has to say again that it has joined.
func (g *guard) compare(theirs uint64) {
	if theirs <= g.compared.Load() {
		return
	}
	var ours serfState
	if b := g.LocalState(false); len(b) == 0 || decode(b[1:], &ours) != nil {
		return
	}
	g.compared.Store(theirs)
	if theirs > ours.StatusLTimes[g.pool.cfg.name()] {
		g.pool.doubted.Store(true)
	}
}

func (g *guard) refuse(what string) {
	g.pool.warn("clock", "gossip refused: "+what+" has a Lamport time that no cluster can have reached")
}

// firstTime is a time in 2026. It replaces the clock of machines that is not set yet.
const firstTime = 1_767_225_600_000

// plausible reports whether a cluster can have reached a Lamport time. Each event increases
// it by one, so even a cluster with an event every millisecond since 1970 stays within the
// limit. The limit grows faster than the clocks of real clusters, so a lie just below it
// does no lasting harm.
func plausible(t uint64) bool { return t <= uint64(max(time.Now().UnixMilli(), firstTime)) }

// isAlive reports whether memberlist sees a member as alive, or only suspects it.
func (p *Pool) isAlive(name string) bool {
	s := p.started.Load()
	return s != nil && slices.ContainsFunc(s.Memberlist().Members(), func(n *memberlist.Node) bool { return n.Name == name })
}

// restore tells Serf again about a member that it has forgotten, if that member is alive.
// It makes its own copy of the node, because memberlist may change its nodes at any time.
func (p *Pool) restore(m Member) {
	if !p.isAlive(m.Name) {
		return
	}
	p.warn("restore", "a member was forgotten although it is alive: it was added again", "member", m.Name)
	p.delegates.Events.NotifyJoin(&memberlist.Node{
		Name: m.Name, Addr: m.Addr, Port: m.Port, Meta: encodeTags(m.Tags),
		PMin: m.ProtocolMin, PMax: m.ProtocolMax, PCur: m.ProtocolCur,
		DMin: m.DelegateMin, DMax: m.DelegateMax, DCur: m.DelegateCur,
	})
}

// leaveAsked is how many members check that a member has really left.
const leaveAsked = 3

// verifyLeave exchanges the state with a member that is said to have left. If that member is
// alive, it hears of the rumour this way and contradicts it. Otherwise it would hear of it
// only in the next regular exchange, half a minute later.
func (p *Pool) verifyLeave(m Member) {
	// All servers check servers: there are few of them, and the leader has to know.
	servers := p.cfg.Server && isServer(m)
	if m.Name == p.cfg.name() || !servers && !p.chosen(leaveAsked) {
		return
	}
	p.link.joins.Add(1) // so that nobody logs a warning if the member has really left
	defer p.link.joins.Add(-1)
	if _, err := p.serf().Memberlist().Join([]string{memberAddr(m)}); err != nil {
		p.log.Debug("a member that is said to have left does not answer", "member", m.Name, "error", oneLineError{err})
	}
}

// memberAddr returns the address of a member in the form that Join takes.
func memberAddr(m Member) string {
	return m.Name + "/" + net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(m.Port)))
}

// warn logs a warning that members can cause, with a rate limit for each kind.
func (p *Pool) warn(kind, msg string, args ...any) {
	if p.link.limit.Allow(kind, "") {
		p.log.Warn(msg, args...)
	}
}

// conflicts is called when somebody claims a member's name at another address.
type conflicts struct {
	memberlist.ConflictDelegate
	pool *Pool
}

// NotifyConflict implements memberlist.ConflictDelegate. memberlist holds its lock during
// the call, so it must neither wait nor call memberlist.
func (c *conflicts) NotifyConflict(known, other *memberlist.Node) {
	if known.Name == c.pool.cfg.name() && c.pool.joined.longAgo() {
		c.pool.warn("name", "another machine uses the name of this agent: if it is yours, give it another node_name",
			"name", known.Name, "addr", other.Address())
		return
	}
	c.ConflictDelegate.NotifyConflict(known, other)
}

// joinTime is when a pool first had other members. If two machines have the same name, the
// one that joins later gives way. It learns of the other as soon as it joins.
type joinTime struct{ first atomic.Pointer[time.Time] }

// newcomerTime is how long an agent counts as one that has just joined.
const newcomerTime = 10 * time.Second

func (j *joinTime) note() {
	if j.first.Load() == nil {
		now := time.Now()
		j.first.CompareAndSwap(nil, &now)
	}
}

func (j *joinTime) longAgo() bool {
	first := j.first.Load()
	return first != nil && time.Since(*first) > newcomerTime
}

// encodeTags returns tags in Serf's format: a magic byte and a map.
func encodeTags(tags map[string]string) []byte { return message(255, tags) }
