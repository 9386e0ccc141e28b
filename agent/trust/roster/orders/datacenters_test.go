package orders

import (
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file models what the leaders of two datacenters tell each other. It stands for statements/datacenters.go and
// gossipkeys/phaserequest.go. Its functions take the datacenter that calls, which must have a leader.

// federate stands for lictor secure, and for lictor authority trust: dc trusts the other datacenter as it is now.
func (w *world) federate(dc dcID) {
	other := w.dcs[dc.other()].committed
	w.commit(dc, func(l *log) { l.remote, l.remoteCAs = other.chain.statement, other.cas })
}

// leadersTalk reports whether the leaders of both datacenters can call each other.
func (w *world) leadersTalk() bool {
	a, b := w.dcs[dc1].leader, w.dcs[dc2].leader
	if a == nobody || b == nobody || !w.reachable(a).has(b) {
		return false
	}
	x, y := &w.agents[a], &w.agents[b]
	return x.log.remoteCAs&y.provenBy() != 0 && y.log.remoteCAs&x.provenBy() != 0
}

func (w *world) leadersKeyring(dc dcID) keyring { return w.agents[w.dcs[dc].leader].keyring }

// announceCAs stands for Manager.askEverywhere, and for the first half of Manager.keyPhase. It reports whether the other datacenter, if
// there is one, has accepted the call.
func (w *world) announceCAs(dc dcID) bool {
	if !w.hasTwoDatacenters() {
		return true
	}
	w.publishAll(dc)
	other, own := dc.other(), w.dcs[dc].committed
	if !w.leadersTalk() || !w.leadersKeyring(other).keys.has(w.leadersKeyring(dc).primary) {
		return false
	}
	if w.obeys(awaitRemoteStatement) { // Publisher.AwaitRemote
		if w.dcs[other].committed.remote.Number < own.chain.Number {
			w.followStatements(other, impatient)
		}
		if followed := w.dcs[other].committed.remote.Number; followed != own.chain.Number {
			return followed > own.chain.Number
		}
	}
	w.commit(other, func(l *log) { l.remoteCAs = own.cas })
	return true
}

// sendKeyPhase stands for Manager.followOrigin. It reports whether the other datacenter, if there is one, has confirmed the phase.
func (w *world) sendKeyPhase(dc dcID, c keyChange) bool {
	if accepted := w.announceCAs(dc); !accepted || !w.hasTwoDatacenters() {
		return accepted
	}
	other, next := dc.other(), c
	current := w.dcs[other].committed.keyChange
	anotherRuns := current.phase != wire.KeysSettled && current.key != c.key
	beginsRemoval := c.phase == wire.KeysRemove && (current.phase != wire.KeysRemove || anotherRuns)
	switch {
	case c.phase == wire.KeysSettled && anotherRuns:
		return true
	case c.phase == wire.KeysSettled:
		next = w.afterEnd(other)
	case anotherRuns && current.origin == other && !current.real().Yields(c.real()):
		return false
	case beginsRemoval && !w.statePhase(other, wire.KeysUse, c.key):
		next.phase = wire.KeysUse
	}
	w.commit(other, func(l *log) { l.keyChange = next })
	if c.phase != wire.KeysSettled && w.leaderHasKey(dc, c.key) && w.leadersKeyring(dc).keys.has(w.leadersKeyring(other).primary) {
		w.giveKeyToLeader(other)
	}
	return w.hasConfirmed(other, c)
}

// afterEnd stands for Manager.afterEnd.
func (w *world) afterEnd(dc dcID) keyChange {
	l := w.dcs[dc].committed
	if c, r := l.keyChange, w.leadersKeyring(dc); c.phase >= wire.KeysUse && c.key == r.primary && r.keys.len() > 1 {
		return keyChange{phase: c.phase, key: c.key, origin: dc, local: true, without: l.open.nodes}
	}
	return keyChange{}
}

// isOrphaned stands for Manager.isOrphaned.
func (w *world) isOrphaned(dc dcID) bool {
	c := w.dcs[dc].committed.keyChange
	return c.phase != wire.KeysSettled && c.origin != dc && w.leadersTalk() && w.dcs[c.origin].committed.keyChange.key != c.key
}

// endOrphanedChange stands for Manager.endOrphanedChange.
func (w *world) endOrphanedChange(dc dcID) {
	if w.isOrphaned(dc) && w.dcs[dc].committed.keyChange.phase >= wire.KeysUse {
		next := w.afterEnd(dc)
		w.commit(dc, func(l *log) { l.keyChange = next })
	}
}

// followDatacenter stands for Publisher.followDatacenter.
func (w *world) followDatacenter(dc dcID, p patience) {
	if !w.hasTwoDatacenters() {
		return
	}
	witnesses := w.followStatements(dc, p)
	c := w.dcs[dc].committed.keyChange
	if awaitsEnd := c.phase != wire.KeysSettled && c.local; witnesses != 0 && !awaitsEnd {
		w.followGossipKey(dc, witnesses)
	}
}

func (w *world) followStatements(dc dcID, p patience) (witnesses set[node]) {
	d := &w.dcs[dc]
	l := d.committed
	found := w.ask(d.leader, question{dc: dc.other(), current: l.remote, cas: l.remoteCAs, patience: p, isDatacenter: true})
	if s := found.statement; s != l.remote || found.witnesses != 0 && outdates(casAt{s, l.remoteCAs}) {
		w.commit(dc, func(l *log) { l.remote, l.remoteCAs = s, s.cas })
	}
	return found.witnesses
}

// followGossipKey stands for Publisher.followGossipKey.
func (w *world) followGossipKey(dc dcID, witnesses set[node]) {
	l := w.dcs[dc].committed
	change := keyChange{phase: wire.KeysInstall, key: l.remote.key, origin: dc, local: true, without: l.open.nodes}
	switch order := roster.CompareGossipKeys(keyID(w.leadersKeyring(dc).primary), l.chain.Statement, l.remote.Statement); {
	case order == roster.KeysDiverged && dc == dc1 && w.obeys(reuniteDatacenters):
		w.lastKey++
		change.key, change.replaces = w.lastKey, setOf(l.remote.key)
	case order != roster.OwnKeyIsOld || !w.givesWANKey(dc, witnesses):
		return
	}
	w.commit(dc, func(l *log) { l.keyChange = change })
	w.giveKeyToLeader(dc)
}

// givesWANKey stands for Driver.giveWANKeys at one of the witnesses.
func (w *world) givesWANKey(dc dcID, witnesses set[node]) bool {
	caller := w.dcs[dc].leader
	for server := range (witnesses & w.honest()).all {
		l := w.agents[server].log
		if w.serves(server, false) && l.remoteCAs&w.agents[caller].provenBy() != 0 && l.remote.servers.has(caller) {
			return l.keyChange.phase <= wire.KeysInstall
		}
	}
	return w.dcs[dc].committed.remote.isForged()
}
