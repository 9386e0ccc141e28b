package orders

import (
	"encoding/json"
	"fmt"
	"slices"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file models the three loops of a leader: evictions, changes of the gossip key, and statements. Each step of each loop is an event,
// so they run in all orders. The functions need a leader.

// Evictions: lead.go and steps.go in agent/server/trust/evict.

// evictions are the open evictions. Equal lists have the same pointer.
type evictions struct {
	list      []wire.Eviction
	nodes     set[node]
	isForced  bool
	stolenCAs []string // roster.ReplacedCAs
}

var (
	noEvictions     = evictionsOf(nil)
	decodeEvictions = memoize(func(text string) *evictions {
		e := new(evictions)
		must(e, json.Unmarshal([]byte(text), &e.list))
		e.nodes = setWhere(nodeCount, func(n node) bool { return roster.HasName(roster.EvictedNames(e.list), n.String()) })
		e.isForced = slices.ContainsFunc(e.list, func(goal wire.Eviction) bool { return goal.Force })
		e.stolenCAs = roster.ReplacedCAs(e.list)
		return e
	})
)

func evictionsOf(open []wire.Eviction) *evictions {
	return decodeEvictions(string(must(json.Marshal(open))))
}

// record is a call of roster.Record for all open evictions.
type record struct {
	open *evictions
	step roster.Step
	cas  set[ca]
	made string
}

var recorded = memoize(func(r record) *evictions {
	open := slices.Clone(r.open.list)
	for i := range open {
		roster.Record(&open[i], r.step, roster.Secrets{CAs: caIDs(r.cas)}, r.made)
	}
	return evictionsOf(open)
})

// secrets stands for Evictor.secretsInUse.
func (w *world) secrets(dc dcID) roster.Secrets {
	l := w.dcs[dc].committed
	inUse := roster.Secrets{CAs: caIDs(l.cas), Signer: caID(l.signer), GossipKey: keyID(w.targetKey(dc))}
	if w.dcs[dc].lacksCAKey {
		inUse.Signer = ""
	}
	return inUse
}

// targetKey stands for Manager.TargetKey.
func (w *world) targetKey(dc dcID) gossipKey {
	d := &w.dcs[dc]
	if c := d.committed.keyChange; c.phase != wire.KeysSettled {
		return c.key
	}
	return d.committed.chain.key
}

// takeEvictionStep does not wait for members that are late with their certificates, because the real waits have a time limit.
func (w *world) takeEvictionStep(dc dcID) {
	d := &w.dcs[dc]
	l := d.committed
	step := roster.NextStep(l.open.list, w.secrets(dc))
	done := func(made string) {
		w.commit(dc, func(l *log) { l.open = recorded(record{l.open, step, l.cas, made}) })
	}
	switch step {
	case roster.Revoke:
		if l.open.nodes&^l.revoked != 0 {
			w.commit(dc, func(l *log) { l.revoked, l.diverged = l.revoked|l.open.nodes, l.diverged&^l.open.nodes })
			return
		}
		w.publishAll(dc)
		done("")
	case roster.MakeCA: // the first event records the CA, and the second activates it
		if d.newCA != 0 {
			w.activateCA(dc, d.newCA)
			d.newCA = 0
		} else if len(l.open.stolenCAs) > 0 || w.announceCAs(dc) || l.open.isForced {
			w.lastCA++
			d.newCA = w.lastCA
			done(caID(d.newCA))
		}
	case roster.DropOldCAs:
		if w.announceCAs(dc) || l.open.isForced {
			w.commit(dc, func(l *log) { l.cas = setOf(l.signer) })
		}
	case roster.CloseOldCAs:
		done("")
	case roster.MakeGossipKey:
		c := l.keyChange
		mayReplace := c.origin == dc && !c.local || l.open.isForced || w.isOrphaned(dc) // see Manager.StartRotation
		if c.phase == wire.KeysSettled || mayReplace {
			w.beginKeyChange(dc, l.open.nodes, l.open.isForced)
			w.commit(dc, func(l *log) { l.evictionKey = w.lastKey })
			done(keyID(w.lastKey))
		}
	case roster.AwaitGossipKey:
		if l.keyChange.phase == wire.KeysSettled {
			done("")
		}
	case roster.Finish:
		w.finishEvictions(dc)
	}
}

func (w *world) activateCA(dc dcID, c ca) {
	w.dcs[dc].lacksCAKey = false
	w.commit(dc, func(l *log) { l.cas, l.signer = l.cas|setOf(c), c })
}

// electWithoutCAKey elects a server before it has copied the key of the CA that an eviction has activated.
func (w *world) electWithoutCAKey(n node) {
	if d := &w.dcs[n.dc()]; d.leader != n && roster.NextStep(d.committed.open.list, w.secrets(n.dc())) == roster.DropOldCAs {
		w.elect(n)
		d.lacksCAKey = d.leader == n
	}
}

// finishEvictions stands for evictionStep.finish.
func (w *world) finishEvictions(dc dcID) {
	w.publishAll(dc)
	l := w.dcs[dc].committed
	if hadCAKey := l.open.nodes&allServers != 0; hadCAKey {
		if !l.open.isForced && !(isProven(proof{l.chain, l.voters}) && w.allDistrustOldCAs(dc)) {
			return
		}
		for n := range (w.honest() & l.rows).all { // nameMembers and nameDependents
			a, isDiverged := &w.agents[n], l.diverged.has(n) && w.obeys(nameDivergedMembers)
			a.told, a.promised = a.told || isDiverged, a.status == off && !isDiverged
		}
	}
	w.commit(dc, func(l *log) {
		l.finished, l.rows, l.open, l.keyHolders = l.finished|l.open.nodes, l.rows&^l.open.nodes, noEvictions, allServers
	})
	w.reportEvictions(dc)
}

// allDistrustOldCAs reports whether wire.EvictReply.OldCAs is empty.
func (w *world) allDistrustOldCAs(dc dcID) bool {
	d := &w.dcs[dc]
	for n := range w.gossipPeers(d.leader).all {
		if w.agents[n].cas&^d.committed.cas != 0 {
			return false
		}
	}
	return w.announceCAs(dc)
}

// reportEvictions stands for Evictor.recheck, and for the exit status of lictor evict. The operator repeats the command until it is 0.
func (w *world) reportEvictions(dc dcID) {
	d := &w.dcs[dc]
	l := d.committed
	if l.finished == l.evicted || l.open != noEvictions {
		return
	}
	holders := w.keyHolders(dc)
	isComplete := holders == 0 && ((l.finished&^l.evicted)&allServers == 0 || w.allDistrustOldCAs(dc))
	w.commit(dc, func(l *log) {
		if l.keyHolders = holders; isComplete {
			l.evicted, l.evictionKey = l.finished, 0
		}
	})
	if isComplete {
		w.checkAtExit(dc, l.keyHolders)
	}
}

// keyHolders stands for Evictor.keyHolders. A server counts as stopped only if its machine says so.
func (w *world) keyHolders(dc dcID) (holders set[node]) {
	d := &w.dcs[dc]
	servers := d.committed.voters
	if w.hasTwoDatacenters() {
		servers |= w.dcs[dc.other()].committed.voters
	}
	for n := range (servers & d.committed.keyHolders & w.honest()).all {
		a := &w.agents[n]
		answers := n.dc() == dc && w.hasLeader(n) || n.dc() != dc && w.leadersTalk()
		hasOnlyNewKeys := answers && a.keyring.keys&^setOf(d.committed.evictionKey, w.targetKey(dc)) == 0
		isStopped := a.status == off && a.apart == w.agents[d.leader].apart
		if !hasOnlyNewKeys && !isStopped && w.obeys(nameKeyHolders) {
			holders |= setOf(n)
		}
	}
	return holders
}

// Changes of the gossip key: package gossipkeys.

// keyChange stands for wire.KeyChange.
type keyChange struct {
	phase        wire.KeyPhase
	key          gossipKey
	origin       dcID
	without      set[node]
	replaces     set[gossipKey] // at most one
	force, local bool
}

func (c keyChange) String() string {
	if c.phase == wire.KeysSettled {
		return "ends the change of the key"
	}
	verbs := map[wire.KeyPhase]string{wire.KeysInstall: "installs", wire.KeysUse: "uses", wire.KeysRemove: "keeps only"}
	return fmt.Sprintf("%s key %d", verbs[c.phase], c.key)
}

func (c keyChange) real() *wire.KeyChange {
	if c.phase == wire.KeysSettled {
		return &wire.KeyChange{}
	}
	real := &wire.KeyChange{Phase: c.phase, Key: keyID(c.key), Origin: c.origin.String(), Force: c.force, Local: c.local}
	for n := range c.without.all {
		real.Without = append(real.Without, n.String())
	}
	for key := range c.replaces.all {
		real.Replaces = keyID(key)
	}
	return real
}

// appliedTo returns a keyring after the phase.
func (c keyChange) appliedTo(r keyring) keyring {
	switch c.phase {
	case wire.KeysInstall:
		return keyring{r.primary, r.keys | setOf(c.key)}
	case wire.KeysUse:
		return keyring{c.key, r.keys | setOf(c.key)}
	case wire.KeysRemove:
		return onlyKey(c.key)
	}
	return r
}

func (w *world) beginKeyChange(dc dcID, without set[node], force bool) {
	w.lastKey++
	w.commit(dc, func(l *log) {
		if l.keyChange.origin == dc {
			without |= l.keyChange.without
		}
		l.keyChange = keyChange{phase: wire.KeysInstall, key: w.lastKey, origin: dc, without: without, force: force}
	})
	w.giveKeyToLeader(dc)
}

// giveKeyToLeader gives the leader the key of the running change.
func (w *world) giveKeyToLeader(dc dcID) {
	d := &w.dcs[dc]
	d.generated = setOf(d.committed.keyChange.key)
}

// leaderHasKey stands for Manager.fetchKey on the leader.
func (w *world) leaderHasKey(dc dcID, key gossipKey) bool {
	return (w.leadersKeyring(dc).keys | w.dcs[dc].generated).has(key)
}

// hasConfirmed stands for Manager.phaseProgress. The leader waits only for the members that gossip shows as alive.
func (w *world) hasConfirmed(dc dcID, c keyChange) bool {
	for n := range w.gossipPeers(w.dcs[dc].leader).all {
		if r := w.agents[n].keyring; c.appliedTo(r) != r {
			return false
		}
	}
	return true
}

// statePhase stands for Manager.statePhase. It reports whether the newest statement shows that a phase is done.
func (w *world) statePhase(dc dcID, phase wire.KeyPhase, key gossipKey) bool {
	rule := stateKeyBeforeRemoval
	if phase == wire.KeysRemove {
		rule = stateRemovalBeforeEnd
	}
	if phase == wire.KeysInstall || !w.obeys(rule) {
		return true
	}
	w.publishAll(dc)
	s := w.dcs[dc].committed.chain
	return s.key == key && (phase == wire.KeysUse || len(s.RemovedGossipKeys) == len(s.OldGossipKeys))
}

// leadKeyChange stands for Manager.Lead.
func (w *world) leadKeyChange(dc dcID) {
	d := &w.dcs[dc]
	c := d.committed.keyChange
	if c.phase == wire.KeysSettled || c.origin != dc {
		return
	}
	if c.phase == wire.KeysInstall && !w.leaderHasKey(dc, c.key) {
		if c.local { // the next survey brings the key again
			w.giveKeyToLeader(dc)
		} else {
			w.beginKeyChange(dc, c.without, c.force)
		}
		return
	}
	before := *w
	otherHasConfirmed := c.local || w.sendKeyPhase(dc, c)
	if otherNeedsTime := *w != before; otherNeedsTime {
		return
	}
	isConfirmed := c.force || otherHasConfirmed && w.hasConfirmed(dc, c)
	if !isConfirmed || !w.statePhase(dc, c.phase, c.key) {
		return
	}
	next := c
	if next.phase++; next.phase > wire.KeysRemove {
		next = keyChange{}
	}
	w.commit(dc, func(l *log) { l.keyChange = next })
	if next.phase == wire.KeysSettled && roster.NextStep(d.committed.open.list, w.secrets(dc)) == roster.AwaitGossipKey {
		w.takeEvictionStep(dc) // the loop for evictions is waiting for this
	}
	if next.phase == wire.KeysSettled && !c.local {
		w.sendKeyPhase(dc, keyChange{key: c.key, origin: dc})
	}
}

// Statements: package statements.

// facts stands for roster.Facts.
type facts struct {
	last            *statement
	chainID         string
	minNumber       uint64
	open            *evictions
	voters, revoked set[node]
	cas             set[ca]
	signer          ca
	keyrings        [nobody]keyring // of the voters that answer
	change          keyChange
}

var nextStatement = memoize(func(f facts) *statement {
	real := roster.Facts{
		Servers: serversOf(f.voters), CAs: bundleOf(f.cas), Signer: caID(f.signer), Revocations: revocationsOf(f.revoked), MinNumber: f.minNumber,
		Change: *f.change.real(),
	}
	for n := range f.voters.all {
		real.Keyrings = append(real.Keyrings, f.keyrings[n].fingerprints())
	}
	if !slices.Contains(f.open.stolenCAs, real.Signer) {
		real.StolenCAs = f.open.stolenCAs
	}
	if next := must(roster.Next(f.last.real(), real, f.chainID)); next != nil {
		return statementOf(next.Text)
	}
	return nil
})

// draft stands for Publisher.facts and Publisher.draft. It returns the statement that is due, or nil.
func (w *world) draft(dc dcID) *statement {
	d := &w.dcs[dc]
	l := d.committed
	if l.draft != nil {
		return l.draft
	}
	f := facts{
		last: l.chain.statement, minNumber: l.minNumber, open: l.open, voters: l.voters, revoked: l.revoked, cas: l.cas, signer: l.signer,
		change: l.keyChange,
	}
	for n := range w.followers(d.leader).all {
		if f.keyrings[n] = w.agents[n].keyring; !w.obeys(stateMajorityKey) {
			f.keyrings[n] = w.leadersKeyring(dc)
		}
	}
	return nextStatement(f)
}

// publishAll stands for Publisher.Publish.
func (w *world) publishAll(dc dcID) {
	for before := (*log)(nil); before != w.dcs[dc].committed; {
		before = w.dcs[dc].committed
		w.publish(dc)
	}
}

// publish stands for one round of Publisher.Publish. The thief signs nothing for the cluster.
func (w *world) publish(dc dcID) { w.publishWith(dc, w.followers(w.dcs[dc].leader)) }

func (w *world) publishWith(dc dcID, signers set[node]) {
	next := w.draft(dc)
	w.commit(dc, func(l *log) {
		if next == nil {
			l.chain = withProofs(l.chain, signers, l.voters)
		} else {
			l.chain, l.draft = internChain(chain{next, signers & l.chain.servers, l.chain}), nil
		}
	})
}

// withProofs stands for Publisher.completeProofs.
func withProofs(c *chain, signers, voters set[node]) *chain {
	if isProven(proof{c, voters}) {
		return c
	}
	next := chain{c.statement, c.signers, withProofs(c.before, signers, voters)}
	if !c.before.HasEnough(c.signers.len(), serversOf(voters)) {
		next.signers |= signers & c.before.servers
	}
	return internChain(next)
}

type proof struct {
	chain  *chain
	voters set[node]
}

// isProven reports whether all statements have the signatures that they can get.
var isProven = memoize(func(p proof) bool {
	for c := p.chain; c.before != nil; c = c.before {
		if !c.before.HasEnough(c.signers.len(), serversOf(p.voters)) {
			return false
		}
	}
	return true
})
