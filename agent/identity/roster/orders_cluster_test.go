package roster_test

import (
	"encoding/json"
	"slices"

	"lictor/agent/identity/roster"
	"lictor/rpc/wire"
)

// This file models the servers for TestAllOrders. It stands for the packages under agent/server/security.

// world is one state of the search. Its pointers lead to immutable values, and equal values have the same pointer. So an assignment
// copies a world, and == compares two.
type world struct {
	stolen  node
	without rule // the rule that is taken out

	raftState
	members         [nodeCount]member
	leader          node
	step            step // what the leader has begun; only in its memory
	lacksCAKey      bool // the key of the signer was lost with a leader
	losesSignatures bool
	lastCA          ca
	lastKey         gossipKey
	evicted         bool // lictor evict has exited with 0

	loot struct {
		caKeys     set[ca]
		gossipKeys set[gossipKey]
	}
}

type raftState struct {
	*records
	chain                *chain
	draft                *roster.Statement // written, but not published yet
	voters               set[node]
	cas                  set[ca]
	signer               ca
	gossipKey, targetKey gossipKey // they differ during a change
}

type records struct {
	Rows        []*wire.RosterRow
	Revocations []*wire.Revocation
	Open        []wire.Eviction
}

var decodeRecords = memoize(func(text string) *records {
	r := new(records)
	return must(r, json.Unmarshal([]byte(text), r))
})

// write replaces the records by a changed copy.
func (w *world) write(change func(*records)) {
	r := records{slices.Clone(w.Rows), slices.Clone(w.Revocations), slices.Clone(w.Open)}
	change(&r)
	w.records = decodeRecords(string(must(json.Marshal(r))))
}

// newWorld returns a healthy cluster, which c2 has not joined yet.
func newWorld(stolen node, without rule) world {
	w := world{stolen: stolen, without: without, raftState: raftState{records: &records{}, voters: allServers, cas: setOf[ca](0)}}
	first := nextStatement(draftInput{voters: w.voters, cas: w.cas, records: w.records})
	w.chain = publishDraft(publication{chain: emptyChain, draft: first})
	for n := range c2 {
		w.join(n)
	}
	w.members[stolen].status = outside
	w.react()
	return w
}

func (w *world) obeys(r rule) bool { return w.without != r }
func (w *world) honest() set[node] { return setOf(s1, s2, s3, c1, c2) &^ setOf(w.stolen) }

// runningServers returns the honest servers that run.
func (w *world) runningServers() (running set[node]) {
	for n := range allServers.all {
		if w.members[n].runs() {
			running |= setOf(n)
		}
	}
	return running
}

// canCommit reports whether the leader and another server run. That is a quorum of three voters, and of two. The thief does not help.
func (w *world) canCommit() bool {
	return w.members[w.leader].runs() && w.runningServers() != setOf(w.leader)
}

// react does what follows each event at once, unless a disturbance has delayed it.
func (w *world) react() {
	w.publish()
	for n := range nodeCount {
		w.queryPlan(n)
	}
	w.steal()
}

// Who gets a certificate: package certificates.

// isRosterOpen stands for Issuer.checkRosterOpen.
func (w *world) isRosterOpen(server node) bool {
	if len(roster.ReplacedCAs(w.Open)) > 0 {
		return !w.obeys(closeRoster)
	}
	serverWasRevoked := slices.ContainsFunc(w.Revocations, func(r *wire.Revocation) bool { return r.Server })
	isLate := serverWasRevoked && w.members[server].cas&^w.cas != 0
	return !isLate || !w.obeys(closeLateServer)
}

var rowOf = memoize(func(n node) *wire.RosterRow {
	return &wire.RosterRow{Key: keyOf(n).id, Node: n.String(), CertName: n.String(), Server: allServers.has(n)}
})

// mayRenew stands for Issuer.identify.
func (w *world) mayRenew(n, server node) bool {
	claimed := rowOf(n)
	if i := slices.IndexFunc(w.Rows, func(row *wire.RosterRow) bool { return row.Key == claimed.Key }); i >= 0 {
		return roster.IsMember(w.Rows[i], w.Revocations)
	}
	return w.isRosterOpen(server) && w.members[server].cas.has(w.members[n].issuer) && !roster.IsRevoked(claimed, w.Revocations)
}

// steal gives the thief all that any server hands out for his own certificate, or for a forged one. A further secret never harms him, so
// the search needs no histories in which he holds back.
func (w *world) steal() {
	for server := range w.runningServers().all {
		isMember := w.mayRenew(w.stolen, server)
		canForge := w.loot.caKeys&w.members[server].cas != 0 && w.isRosterOpen(server)
		if isMember || canForge {
			w.members[w.stolen].issuer = w.signer
			w.loot.gossipKeys |= setOf(w.members[server].gossipKey, w.targetKey)
		}
		if isMember && allServers.has(w.stolen) || canForge {
			w.loot.caKeys |= w.cas
		}
	}
}

// The operator's commands.

func (w *world) admit(n node) {
	if w.members[n].status == outside && w.canCommit() && w.isRosterOpen(w.leader) {
		w.join(n)
	}
}

func (w *world) join(n node) {
	w.write(func(r *records) { r.Rows = append(r.Rows, rowOf(n)) })
	trust := intern(roster.Trust{Current: w.chain.newest})
	w.members[n] = member{status: connected, trust: trust, cas: w.cas, issuer: w.signer, gossipKey: w.gossipKey}
}

// evict stands for Enforcer.addEviction. The operator may repeat the command at any time.
func (w *world) evict() {
	if w.evicted || !w.canCommit() {
		return
	}
	m := roster.Find(w.Rows, w.stolen.String())
	goal := wire.Eviction{Node: m.Names[0], Names: m.Names, Keys: m.Keys, HadCAKey: m.HadKeyOf(caIDs(w.cas)) && w.obeys(replaceStolenCA)}
	w.voters &^= setOf(w.stolen)
	if open := roster.Add(w.Open, goal); len(open) != len(w.Open) {
		w.write(func(r *records) { r.Open = open })
	}
}

func (w *world) rotateCA() {
	if w.canCommit() {
		w.lastCA++
		w.activate(w.lastCA)
	}
}

func (w *world) activate(c ca) { w.cas, w.signer, w.lacksCAKey = w.cas|setOf(c), c, false }

func (w *world) finishRotation() {
	if w.canCommit() {
		w.cas = setOf(w.signer)
	}
}

func (w *world) rotateGossipKey() {
	if w.canCommit() {
		w.lastKey++
		w.targetKey = w.lastKey
	}
}

// settleGossipKey ends a change of the gossip key. Like a change with -force, it does not wait for members that do not answer.
func (w *world) settleGossipKey() {
	awaitsStatement := w.losesSignatures && w.obeys(publishKeyInChange)
	if w.gossipKey == w.targetKey || !w.canCommit() || awaitsStatement {
		return
	}
	w.gossipKey = w.targetKey
	for n := range nodeCount {
		if m := &w.members[n]; m.status == connected || n == w.leader {
			m.gossipKey = w.gossipKey
		}
	}
}

// restore restores a snapshot from before the first event. The cluster keeps all of raftState, so that only interrupts the leader.
func (w *world) restore() {
	if !w.canCommit() {
		return
	}
	w.step = step{}
	if !w.obeys(keepRosterInRestore) {
		w.records = newWorld(w.stolen, w.without).records
	}
}

// The leader's loop: evict_lead.go and evict_steps.go.

func (w *world) elect(n node) {
	if w.members[n].runs() && w.runningServers() != setOf(n) {
		w.leader, w.step = n, step{}
	}
}

func (w *world) electWithoutCAKey(n node) {
	if n != w.leader && w.step.kind == roster.Idle && roster.NextStep(w.Open, w.secrets()) == roster.DropOldCAs {
		w.elect(n)
		w.lacksCAKey = w.leader == n
	}
}

// step is a step of the eviction. It has two halves, and any event may come between them.
type step struct {
	kind   roster.Step
	oldCAs set[ca] // the CAs in use before the step
	newCA  ca
	newKey gossipKey
}

func (w *world) secrets() roster.Secrets {
	inUse := roster.Secrets{CAs: caIDs(w.cas), Signer: caID(w.signer), GossipKey: keyID(w.members[w.leader].gossipKey)}
	if w.lacksCAKey {
		inUse.Signer = ""
	}
	if w.targetKey != w.gossipKey {
		inUse.GossipKey = keyID(w.targetKey)
	}
	return inUse
}

// beginStep does not wait for members that are late, because the real waits have a time limit.
func (w *world) beginStep() {
	if w.step.kind != roster.Idle || !w.canCommit() {
		return
	}
	s := step{kind: roster.NextStep(w.Open, w.secrets()), oldCAs: w.cas}
	switch s.kind {
	case roster.Idle:
		return
	case roster.Revoke:
		goal := w.Open[0]
		w.write(func(r *records) {
			r.Revocations = list(&wire.Revocation{Node: goal.Node, Keys: goal.Keys, Server: goal.HadCAKey})
		})
	case roster.MakeCA:
		w.lastCA++
		if s.newCA = w.lastCA; w.obeys(recordCAFirst) {
			w.record(s, caID(s.newCA))
		} else {
			w.activate(s.newCA)
		}
	case roster.DropOldCAs:
		w.finishRotation()
	case roster.MakeGossipKey:
		w.rotateGossipKey()
		s.newKey = w.targetKey
	case roster.AwaitGossipKey:
		if w.gossipKey != w.targetKey {
			return
		}
	case roster.Finish:
		if w.draft != nil {
			return
		}
		isEvicted := func(row *wire.RosterRow) bool { return slices.Contains(w.Open[0].Keys, row.Key) }
		w.write(func(r *records) { r.Rows = slices.DeleteFunc(r.Rows, isEvicted) })
	}
	w.step = s
}

func (w *world) endStep() {
	if w.step.kind == roster.Idle || !w.canCommit() {
		return
	}
	switch s := w.step; s.kind {
	case roster.MakeCA:
		if w.obeys(recordCAFirst) {
			w.activate(s.newCA)
		} else {
			w.record(s, caID(s.newCA))
		}
	case roster.MakeGossipKey:
		w.record(s, keyID(s.newKey))
	case roster.Finish:
		w.write(func(r *records) { r.Open = nil })
		w.evicted = true
	default:
		w.record(s, "")
	}
	w.step = step{}
}

func (w *world) record(s step, made string) {
	w.write(func(r *records) { roster.Record(&r.Open[0], s.kind, roster.Secrets{CAs: caIDs(s.oldCAs)}, made) })
}

// Statements: package statements.

// chain has the published statements.
type chain struct {
	published []wire.SignedStatement
	newest    *roster.Statement
}

var emptyChain = &chain{}

// publish stands for Keeper.Publish. The thief signs nothing for the cluster.
func (w *world) publish() {
	for w.canCommit() {
		if w.draft == nil {
			w.draft = nextStatement(draftInput{
				last: w.chain.newest, records: w.records, voters: w.voters, cas: w.cas, signer: w.signer,
				leaderKey: w.members[w.leader].gossipKey, hadLastKey: !w.obeys(ignoreLateLeaderKey),
			})
		}
		if w.draft == nil {
			return
		}
		signers := setOf(s1, s2) // no rule asks which majority has signed, so one stands for all
		if w.losesSignatures {
			signers = setOf(w.leader)
		}
		longer := publishDraft(publication{w.chain, w.draft, signers, w.voters})
		if longer == nil {
			return
		}
		w.chain, w.draft = longer, nil
	}
}

type draftInput struct {
	last       *roster.Statement
	records    *records
	voters     set[node]
	cas        set[ca]
	signer     ca
	leaderKey  gossipKey
	hadLastKey bool
}

var parseStatement = memoize(func(text string) *roster.Statement { return must(roster.Parse(text)) })

// nextStatement stands for Keeper.facts and Keeper.draft.
var nextStatement = memoize(func(in draftInput) *roster.Statement {
	facts := factsOf(in.voters, in.cas, in.signer, in.leaderKey)
	facts.HadLastKey = in.hadLastKey
	if stolen := roster.ReplacedCAs(in.records.Open); !slices.Contains(stolen, facts.Signer) {
		facts.StolenCAs = stolen
	}
	if next := must(roster.Next(in.last, facts, "real")); next != nil {
		return parseStatement(next.Text)
	}
	return nil
})

type publication struct {
	chain           *chain
	draft           *roster.Statement
	signers, voters set[node]
}

// publishDraft returns the chain with the draft at its end, or nil if the leader must wait for more signatures.
func publishDraft(p publication) *chain {
	if !mayPublish(p) {
		return nil
	}
	p.voters = 0 // equal chains must have the same pointer
	return appendDraft(p)
}

// In the model, members get a statement when it has its signatures. The leader also hands it out before that, as one that is not proven.
var mayPublish = memoize(func(p publication) bool {
	return p.chain.newest.HasEnough(len(serversOf(p.signers)), serversOf(p.voters))
})

var appendDraft = memoize(func(p publication) *chain {
	return &chain{append(slices.Clip(p.chain.published), signedBy(p.draft, slices.Collect(p.signers.all)...)), p.draft}
})
