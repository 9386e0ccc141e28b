package orders

import (
	"iter"
	"slices"

	"lictor/rpc/wire"
)

// This file checks the three promises in each state.

// breach is a way to break a promise.
type breach string

const (
	thiefHasCA         breach = "promise 1: the thief has the key of a CA in use"
	thiefIsMember      breach = "promise 1: the thief can renew his certificate"
	thiefHasStatedKey  breach = "promise 1: the thief has the gossip key that the statement names"
	serverHasKeyAtExit breach = "promise 1: evict exits with 0 while a running server accepts a gossip key that the thief has"
	memberIsUndecided  breach = "promise 1: evict exits with 0 while a live member takes the thief for a server"
	memberKeepsKey     breach = "promise 1: a member goes on accepting a gossip key that the thief has"
	serversKeepKey     breach = "promise 1: most servers accept a gossip key that the thief has"
	otherDCKeepsKey    breach = "promise 1: another datacenter accepts a gossip key that the thief has"
	otherDCTrustsCA    breach = "promise 1: another datacenter trusts a CA whose key the thief has"
	memberGoesBack     breach = "promise 1: a member accepts the thief again"
	memberForgets      breach = "promise 1: a member forgets the thief's revocation"
	memberIsMisled     breach = "promise 1: a member follows the thief, although it could know better"
	memberIsReplayed   breach = "promise 2: a member follows a replay of lost statements, although it could know better"
	trustGoesBack      breach = "promise 2: a member forgets a CA, a key or a revocation of its statement without a join token"
	numberGoesDown     breach = "promise 2: a statement number goes down without a join token"
	neverEnds          breach = "promise 3: an eviction or a change of the gossip key does not end"
	memberStaysOut     breach = "promise 3: a member stays out, and is not told why"
	tokenDoesNotHelp   breach = "promise 3: a member stays out with a join token"
	promiseIsFalse     breach = "promise 3: evict has said that a member comes back by itself, and it does not"
	goesInCircles      breach = "promise 3: the agents never come to rest"
	needlessToken      breach = "promise 3: a member needs a join token, although it could come back by itself"
	datacentersPart    breach = "promise 3: the datacenters stay apart"
)

// momentaryBreaches are those that happen in an event, and that the next state would not show.
var momentaryBreaches = list(numberGoesDown, serverHasKeyAtExit, memberIsUndecided, memberForgets, needlessToken, memberIsReplayed, trustGoesBack)

func (w *world) note(b breach) { w.broken |= 1 << slices.Index(momentaryBreaches, b) }

// checkAtExit runs when evict exits with 0. A repeated command has asked only the servers that were left.
func (w *world) checkAtExit(dc dcID, asked set[node]) {
	if !w.allAreEvicted() {
		return
	}
	for n := range (w.withStatus(running) & asked).all {
		if w.agents[n].keyring.keys&w.thief.gossipKeys != 0 {
			w.note(serverHasKeyAtExit)
		}
	}
	for n := range w.gossipPeers(w.dcs[dc].leader).all {
		if w.agents[n].statement.servers&w.thief.stolen != 0 {
			w.note(memberIsUndecided)
		}
	}
}

// checkRevocationsStay runs before an agent replaces its revocations. It must keep those that its statement covers.
func (w *world) checkRevocationsStay(n node, next set[node]) {
	if a := &w.agents[n]; a.revoked&a.statement.revoked&^next != 0 {
		w.note(memberForgets)
	}
}

// checkTrustStays runs before a client replaces a lost statement. Those of a new cluster, and those of the thief, may say anything.
func (w *world) checkTrustStays(old, next *statement) {
	if old.Chain != next.Chain || old.isForged() || next.isForged() {
		return
	}
	if old.revoked&^next.revoked != 0 || old.retired&^next.retired != 0 || old.cas&^(next.cas|next.retired) != 0 || next.key < old.key {
		w.note(trustGoesBack)
	}
}

// checkTokenIsDue runs before an agent gets a join token. The reasons are a thief who answers, servers that have lost some trust, and a
// new cluster that no longer has the CA of the member.
func (w *world) checkTokenIsDue(n node) {
	a, l := &w.agents[n], w.dcs[n.dc()].committed
	isFromLostCluster := l.diverged.has(n) || !l.rows.has(n)
	if w.thief.lie == nil && (!w.wentBack || w.hasLostNothing(n)) && !(isFromLostCluster && a.cas&l.cas == 0) {
		w.note(needlessToken)
	}
}

// breaches returns how w breaks the promises. isFinal means that no progress event changes w.
func (w *world) breaches(isFinal bool) iter.Seq[breach] {
	return func(yield func(breach) bool) {
		goesOn := true
		check := func(isBroken bool, b breach) { goesOn = goesOn && (!isBroken || yield(b)) }
		if w.allAreEvicted() {
			w.checkNoAccess(check)
		}
		for i, b := range momentaryBreaches {
			check(w.broken&(1<<i) != 0, b)
		}
		if isFinal {
			w.checkAllAreBack(check)
		}
	}
}

// allAreEvicted reports whether evict has exited with 0 for all stolen machines. An eviction no longer counts if the operator has put the
// servers back to a time before its end.
func (w *world) allAreEvicted() bool {
	left := w.thief.stolen
	for dc := range dcID(2) {
		if l := w.dcs[dc].committed; l != nil {
			left &^= l.evicted
		}
	}
	return w.thief.stolen != 0 && left == 0
}

func (w *world) checkNoAccess(check func(bool, breach)) {
	t := &w.thief
	hasStolenKey := setWhere(nodeCount, func(n node) bool { return w.agents[n].keyring.keys&t.gossipKeys != 0 })
	for dc := range dcID(2) {
		l := w.dcs[dc].committed
		if l == nil {
			continue
		}
		check(l.cas&t.caKeys != 0, thiefHasCA)
		check(t.stolen&nodesIn[dc]&^l.revoked != 0, thiefIsMember)
		mostKeepKey := 2*(hasStolenKey&l.voters).len() > l.voters.len()
		if l.evicted != 0 {
			check(t.gossipKeys.has(l.chain.key), thiefHasStatedKey)
			check(mostKeepKey, serversKeepKey)
		} else {
			check(mostKeepKey, otherDCKeepsKey)
		}
		check(l.remoteCAs&t.forgeableCAs() != 0 && !w.agents[l.voters.first()].excused, otherDCTrustsCA)
	}
	for n := range w.honest().all {
		a := &w.agents[n]
		check(a.sawEnd && (a.statement.isForged() || a.cas&t.forgeableCAs() != 0 || hasStolenKey.has(n)), memberGoesBack)
		check(a.statement.isForged() && !a.excused, memberIsMisled)
		check(a.promised && a.told && w.thief.lie == nil && !a.excused, promiseIsFalse)
	}
}

func (w *world) checkAllAreBack(check func(bool, breach)) {
	check(w.isEndless(), neverEnds)
	for n := range w.honest().all {
		a, d := &w.agents[n], &w.dcs[n.dc()]
		isOut := d.leader != nobody && !w.isBack(n)
		check(isOut && (a.told || a.excused), tokenDoesNotHelp)
		check(!isOut && w.allAreEvicted() && a.keyring.keys&w.thief.gossipKeys != 0, memberKeepsKey)
		check(isOut && !a.told && !a.excused, memberStaysOut)
	}
	if w.hasTwoDatacenters() {
		check(!w.leadersTalk() || w.leadersKeyring(dc1).primary != w.leadersKeyring(dc2).primary, datacentersPart)
	}
	for n := range (w.honest() | w.thief.stolen).all {
		check(!w.isCalm(n.dc()) || w.thief.stolen.has(n) && !w.dcs[n.dc()].committed.evicted.has(n), neverEnds)
	}
}

// isEndless reports whether the leaders have used up the numbers for CAs or keys. No finite history needs that many.
func (w *world) isEndless() bool { return w.lastCA+1 >= thiefCA || w.lastKey+1 >= thiefKey }

// isCalm reports whether a datacenter has a leader with nothing to do.
func (w *world) isCalm(dc dcID) bool {
	d := &w.dcs[dc]
	return d.leader != nobody && d.committed.open == noEvictions && w.draft(dc) == nil &&
		(d.committed.keyChange.phase == wire.KeysSettled || w.isOrphaned(dc))
}

// isBack reports whether an agent has the statement, the CAs, the revocations and the gossip key of its cluster.
func (w *world) isBack(n node) bool {
	a, l := &w.agents[n], w.dcs[n.dc()].committed
	return a.statement == l.chain.statement && a.cas == l.cas && l.cas.has(a.issuer) && l.revoked&^a.revoked == 0 &&
		a.keyring.primary == l.chain.key
}

// excuseIfMisled records if a survey has followed the thief in a case that cannot be solved. Either the thief has a majority of the servers
// that n knew. Or n has reached no working cluster, which looks the same as after peers.json on the thief's server.
func (w *world) excuseIfMisled(n node, q *question, found findings) {
	if q.current.isForged() || !found.statement.isForged() {
		return
	}
	honest := w.reachable(n) & allServers & nodesIn[q.dc]
	works := setWhere(nodeCount, func(server node) bool { return honest.has(server) && w.hasLeader(server) })
	reachedCluster := works != 0 || (honest&q.current.servers).len() >= q.current.Majority()
	w.agents[n].excused = !reachedCluster || (q.current.servers&q.liar.keys).len() >= q.current.Majority()
}

// observe records which members have worked with the servers after the last eviction.
func (w *world) observe() {
	evicted := w.allAreEvicted()
	for n := range w.withStatus(running).all {
		if a := &w.agents[n]; w.isBack(n) && a.keyring.keys.len() == 1 {
			followsThiefElsewhere := a.log != nil && a.log.remote != nil && a.log.remote.isForged()
			a.told, a.promised, a.excused = false, false, a.excused && followsThiefElsewhere
			a.sawEnd = a.sawEnd || evicted && a.keyring.keys&w.thief.gossipKeys == 0
		}
	}
}

// forgetPromises is for a further theft, and for servers that go back in time.
func (w *world) forgetPromises() {
	for n := range nodeCount {
		w.agents[n].sawEnd, w.agents[n].promised = false, false
	}
}
