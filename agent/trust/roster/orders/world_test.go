package orders

import (
	"fmt"
	"strings"

	"lictor/agent/trust/roster"
)

// This file has the state of the model, the network, and Raft.

// world is one state of the search. Its pointers lead to immutable values, and equal values have the same pointer. So an assignment
// copies a world, and == compares two.
type world struct {
	agents     [nodeCount]agent
	dcs        [2]datacenter
	thief      thiefState
	lastCA     ca
	lastKey    gossipKey
	lastBranch int

	lost     *chain // the statements of dc1 before its servers last went back, or nil
	wentBack bool   // the servers of dc1 have lost committed entries
	broken   uint8  // the breaches that world.note has recorded
	without  rules
	start    *world // the state from which the backups are
}

type datacenter struct {
	committed     *log // nil if the scenario has no such datacenter
	leader        node
	newCA         ca             // a CA that the leader has recorded for an eviction, and not activated yet; otherwise 0
	lacksCAKey    bool           // the key of the signer was lost with a leader
	generated     set[gossipKey] // see Manager.generatedKey; at most one
	publishesLate bool           // the leader publishes only when another of its loops demands that
	hasBranched   bool           // see Publisher.branchedAt
}

// log is the state of a server after it has applied some prefix of the Raft log.
type log struct {
	chain *chain
	draft *statement // written, but not published yet
	open  *evictions

	voters, rows, revoked set[node]
	finished, evicted     set[node] // the machines whose eviction has ended, and those for which evict has exited with 0
	cas                   set[ca]
	signer                ca
	keyChange             keyChange
	evictionKey           gossipKey // the key that the last eviction has created
	keyHolders            set[node] // see wire.Eviction
	diverged              set[node] // see state.DivergedMember
	minNumber             uint64    // see roster.Facts

	remote    *statement // that of the other datacenter
	remoteCAs set[ca]
}

var internLog = interner[log]()

type status uint8

const (
	absent status = iota // not in the scenario, lost or stolen
	off
	running
)

// agent is an honest server or client.
type agent struct {
	disk
	status       status
	apart        bool // on the far side of the partition
	slow         bool // receives the log and the statements, but does not get to its certificate and its keyring
	caughtUp     bool // a server has heard from a leader since its start
	needsSurvey  bool
	wasRecovered bool // with peers.json, at this start

	// The fields below are what an observer knows about the agent.
	told        bool // a message has said that it needs a join token
	promised    bool // evict has said that it comes back by itself
	excused     bool // it has followed the thief in a case that cannot be solved
	sawEnd      bool // it has worked with the servers after the last eviction
	hasRejoined bool // it has got a join token since the servers last went back
}

// disk is the data directory of an agent.
type disk struct {
	statement *statement
	log       *log // nil on a client
	cas       set[ca]
	issuer    ca // of its certificate
	keyring   keyring
	revoked   set[node]
}

// provenBy returns the CAs that verify the agent's certificate. The old CAs sign a new one, until the cluster drops them.
func (d *disk) provenBy() set[ca] { return d.cas & (setOf(d.issuer)<<1 - 1) }

type keyring struct {
	primary gossipKey
	keys    set[gossipKey]
}

// fingerprints returns the keys with the primary one first, or nil for the zero value.
func (r keyring) fingerprints() []string {
	if r.keys == 0 {
		return nil
	}
	return append(list(keyID(r.primary)), keyIDs(r.keys&^setOf(r.primary))...)
}

func onlyKey(k gossipKey) keyring { return keyring{k, setOf(k)} }

// newWorld returns healthy datacenters, right after the thefts of a scenario.
func newWorld(sc scenario, without rules) world {
	w := world{without: without, lastCA: 1, thief: thiefState{lie: sc.lie, gossipKeys: setOf(thiefKey)}}
	for dc := range dcID(2) {
		w.dcs[dc].leader = nobody
		if nodes := sc.nodes & nodesIn[dc]; nodes != 0 {
			w.createCluster(dc, nodes, ca(dc), 0, dc.String())
		}
	}
	if w.hasTwoDatacenters() {
		w.federate(dc1)
		w.federate(dc2)
	}
	w.react()
	w.start = new(w)
	for n := range sc.stolen.all {
		w.steal(n)
	}
	w.react()
	return w
}

// createCluster starts nodes as a new cluster, which has published its first statement.
func (w *world) createCluster(dc dcID, nodes set[node], signer ca, key gossipKey, chainID string) {
	l := log{voters: nodes & allServers, rows: nodes, cas: setOf(signer), signer: signer, open: noEvictions}
	f := facts{chainID: chainID, open: l.open, voters: l.voters, cas: l.cas, signer: signer}
	for n := range l.voters.all {
		f.keyrings[n] = onlyKey(key)
	}
	l.chain = internChain(chain{statement: nextStatement(f)})
	w.dcs[dc] = datacenter{committed: internLog(l), leader: l.voters.first()}
	for n := range nodes.all {
		w.agents[n] = agent{status: running, disk: disk{statement: l.chain.statement, cas: l.cas, issuer: signer, keyring: onlyKey(key)}}
		if n.isServer() {
			w.agents[n].log = w.dcs[dc].committed
		}
	}
}

func (w *world) obeys(r rules) bool      { return w.without&r == 0 }
func (w *world) hasTwoDatacenters() bool { return w.dcs[dc2].committed != nil }

// react does what follows each event at once.
func (w *world) react() {
	for round, before := 0, (world{}); before != *w; round++ {
		if round == 20 {
			panic("the agents never come to rest:\n" + w.String())
		}
		before = *w
		for dc := range dcID(2) {
			w.replicate(dc)
		}
		w.collectLoot()
		for n := range nodeCount {
			if w.agents[n].status == running {
				w.work(n)
			}
		}
	}
	w.observe()
}

// The network.

func (w *world) withStatus(s status) (nodes set[node]) {
	for n := range nodeCount {
		if w.agents[n].status == s {
			nodes |= 1 << n
		}
	}
	return nodes
}

func (w *world) honest() set[node] { return w.withStatus(running) | w.withStatus(off) }

// reachable returns the running agents on n's side of the partition, with n. The thief reaches both sides.
func (w *world) reachable(n node) (nodes set[node]) {
	for peer := range nodeCount {
		if a := &w.agents[peer]; a.status == running && a.apart == w.agents[n].apart {
			nodes |= 1 << peer
		}
	}
	return nodes
}

// shakeHands reports whether two agents of one datacenter accept each other's certificates.
func (w *world) shakeHands(a, b node) bool {
	x, y := &w.agents[a], &w.agents[b]
	return x.cas&y.provenBy() != 0 && y.cas&x.provenBy() != 0 && !x.revoked.has(b) && !y.revoked.has(a)
}

// gossipPeers returns the agents of its datacenter that n sees as alive, with n.
func (w *world) gossipPeers(n node) (peers set[node]) {
	for peer := range (w.reachable(n) & nodesIn[n.dc()]).all {
		if x, y := w.agents[n].keyring, w.agents[peer].keyring; x.keys.has(y.primary) && y.keys.has(x.primary) {
			peers |= 1 << peer
		}
	}
	return peers
}

// Raft.

// followers returns the voters to which n could send its log, with n.
func (w *world) followers(n node) (nodes set[node]) {
	for peer := range (w.reachable(n) & w.dcs[n.dc()].committed.voters).all {
		if peer == n || w.shakeHands(n, peer) {
			nodes |= 1 << peer
		}
	}
	return nodes
}

// isQuorum reports whether these servers can commit. The thief does not help them, except that a stolen server of two goes on voting
// until it is removed.
func (w *world) isQuorum(dc dcID, servers set[node]) bool {
	voters := w.dcs[dc].committed.voters
	if voters.len() == 2 {
		voters &^= w.thief.stolen
	}
	return 2*(servers&voters).len() > voters.len()
}

func (w *world) canLead(n node) bool {
	a := &w.agents[n]
	return a.status == running && a.log == w.dcs[n.dc()].committed && w.isQuorum(n.dc(), w.followers(n))
}

func (w *world) elect(n node) {
	if d := &w.dcs[n.dc()]; d.leader != n && w.canLead(n) {
		d.changeLeader(n)
	}
}

// changeLeader drops what the last leader had only in its memory.
func (d *datacenter) changeLeader(n node) {
	d.leader, d.newCA, d.generated, d.hasBranched = n, 0, 0, false
}

// replicate sends the committed log to the leader's followers. A leader without a quorum steps down.
func (w *world) replicate(dc dcID) {
	d := &w.dcs[dc]
	if d.leader == nobody {
		return
	}
	if !w.canLead(d.leader) {
		d.changeLeader(nobody)
		return
	}
	for n := range w.followers(d.leader).all {
		w.agents[n].log, w.agents[n].caughtUp = d.committed, true
	}
}

// hasLeader reports whether a server is in contact with a leader.
func (w *world) hasLeader(server node) bool {
	d := &w.dcs[server.dc()]
	if d.leader == nobody || d.leader == server {
		return d.leader == server
	}
	a := &w.agents[server]
	return d.committed.voters.has(server) && a.status == running && a.apart == w.agents[d.leader].apart && w.shakeHands(d.leader, server)
}

// commit lets the leader, which must exist, change the log.
func (w *world) commit(dc dcID, change func(*log)) {
	d := &w.dcs[dc]
	l := *d.committed
	if change(&l); l != *d.committed {
		d.committed = internLog(l)
		w.agents[d.leader].log = d.committed
		w.replicate(dc)
	}
}

// The text of a violation.

func (w *world) String() string {
	var b strings.Builder
	for n := range w.honest().all {
		a := &w.agents[n]
		fmt.Fprintf(&b, "  %s: %s, CAs %v, certificate from %d, gossip key %d of %v, revoked %v", n, a.statement, a.cas, a.issuer,
			a.keyring.primary, a.keyring.keys, a.revoked)
		if a.log != nil {
			fmt.Fprintf(&b, "; log at %s", a.log.chain.statement)
		}
		b.WriteString("\n")
	}
	return b.String() + fmt.Sprintf("  thief: keys of CAs %v, gossip keys %v", w.thief.caKeys, w.thief.gossipKeys)
}

func (s set[T]) String() string {
	var members []T
	for m := range s.all {
		members = append(members, m)
	}
	return fmt.Sprint(members)
}

func (s *statement) String() string {
	return fmt.Sprintf("statement %d (servers %v, CAs %v, key %d)", s.Number, s.servers, s.cas, s.key)
}

// describeChange says what an event of a leader has done.
func describeChange(before, after *world) (text string) {
	for dc := range dcID(2) {
		old, l := before.dcs[dc].committed, after.dcs[dc].committed
		if old == l {
			continue
		}
		if old.chain != l.chain {
			text += fmt.Sprintf(": %s, signed by %v", l.chain.statement, l.chain.signers)
		}
		if l.revoked&^old.revoked != 0 {
			text += fmt.Sprintf(": revokes %v", l.revoked&^old.revoked)
		}
		if old.cas != l.cas {
			text += fmt.Sprintf(": CAs %v", l.cas)
		}
		if old.open != l.open && len(old.open.list) > 0 && len(old.open.list) >= len(l.open.list) {
			text += ": " + stepNames[roster.NextStep(old.open.list, before.secrets(dc))]
		}
		if old.keyChange != l.keyChange {
			text += fmt.Sprintf(": %s %s", dc, l.keyChange)
		}
		if l.evicted&^old.evicted != 0 {
			text += ", status 0"
		}
	}
	return text
}

var stepNames = list("Idle", "Revoke", "MakeCA", "DropOldCAs", "CloseOldCAs", "MakeGossipKey", "AwaitGossipKey", "Finish")
