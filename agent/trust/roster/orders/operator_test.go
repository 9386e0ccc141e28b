package orders

import (
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file models the operator's commands and recoveries.

func (w *world) evictAll(dc dcID) {
	for n := range (w.thief.stolen & nodesIn[dc]).all {
		w.evict(n, false)
	}
}

// evict stands for Evictor.addEviction.
func (w *world) evict(n node, force bool) {
	dc := n.dc()
	if d := &w.dcs[dc]; w.thief.stolen.has(n) && d.leader != nobody && !d.committed.finished.has(n) {
		w.commit(dc, func(l *log) {
			l.voters &^= setOf(n)
			l.open = withGoal(goal{l.open, n, n.isServer() && w.obeys(replaceStolenCA), force})
		})
	}
}

type goal struct {
	open            *evictions
	node            node
	hadCAKey, force bool
}

var withGoal = memoize(func(g goal) *evictions {
	m := roster.Find(list(rowOf(g.node)), g.node.String())
	return evictionsOf(roster.Add(g.open.list, wire.Eviction{Node: m.Names[0], Names: m.Names, Keys: m.Keys, HadCAKey: g.hadCAKey, Force: g.force}))
})

// admit lets a new client join with a token.
func (w *world) admit(n node) {
	leader := w.dcs[n.dc()].leader
	if w.agents[n].status != absent || w.thief.stolen.has(n) || leader == nobody || !w.isRosterOpen(leader) || !w.isCurrent(leader) {
		return
	}
	if l := w.dcs[n.dc()].committed; l.chain.Number < l.minNumber { // see the limits in the package comment
		return
	}
	w.agents[n] = agent{status: running, apart: w.agents[leader].apart}
	w.join(n, leader)
}

func (w *world) rotateCA(dc dcID) {
	w.lastCA++
	w.activateCA(dc, w.lastCA)
}

func (w *world) finishRotation(dc dcID) {
	if w.announceCAs(dc) {
		w.commit(dc, func(l *log) { l.cas = setOf(l.signer) })
	}
}

func (w *world) rotateGossipKey(dc dcID) {
	if w.dcs[dc].committed.keyChange.phase == wire.KeysSettled {
		w.beginKeyChange(dc, 0, false)
	}
}

// lose destroys the machine of an agent.
func (w *world) lose(n node) { w.agents[n] = agent{} }

// needsRecovery reports whether dc1 has too few servers left that could elect a leader, and hand out join tokens.
func (w *world) needsRecovery() bool {
	l := w.dcs[dc1].committed
	usable := setWhere(nodeCount, func(n node) bool { return w.agents[n].status != absent && !w.agents[n].statement.isForged() })
	hasLog := setWhere(nodeCount, func(n node) bool { return w.agents[n].log == l })
	return !w.isQuorum(dc1, usable) || hasLog&l.voters == 0
}

// giveTokenUnasked restarts a member with a join token before anybody has advised that.
func (w *world) giveTokenUnasked(n node) {
	if leader := w.dcs[n.dc()].leader; w.isLost(w.agents[n].statement) && leader != nobody && w.isCurrent(leader) && w.isRosterOpen(leader) {
		w.restartWithToken(n)
	}
}

// giveToken follows the advice to restart a member with a join token.
func (w *world) giveToken(n node) {
	a, leader := &w.agents[n], w.dcs[n.dc()].leader
	needsToken := a.status == running && (a.told || a.excused) && !w.isBack(n)
	if needsToken && leader != nobody && leader != n && w.isCurrent(leader) && w.isRosterOpen(leader) {
		w.checkTokenIsDue(n)
		w.restartWithToken(n)
	}
}

// trustAgain is the operator's way back for a datacenter that has followed the thief in another one.
func (w *world) trustAgain(dc dcID) {
	if w.hasTwoDatacenters() && w.dcs[dc].committed.remote.isForged() {
		w.federate(dc)
	}
}

// usePeersJSON restarts a server as the only voter, with whatever log it has. The operator retires the other servers.
func (w *world) usePeersJSON(n node) {
	a := &w.agents[n]
	if a.status == absent {
		return
	}
	for other := range (allServers & nodesIn[dc1] &^ setOf(n)).all {
		w.lose(other)
	}
	w.stop(n)
	l := *a.log
	l.voters = setOf(n)
	wasBehind := a.log != w.dcs[dc1].committed
	a.log, a.wasRecovered = internLog(l), true
	w.replaceLog(a.log, wasBehind)
}

// restoreDisk gives an agent the disk that it had at the start. If no other server has the committed log, the cluster goes back in time.
func (w *world) restoreDisk(n node) {
	a := &w.agents[n]
	if a.status == absent || w.start.agents[n].status == absent {
		return
	}
	*a = agent{status: off, apart: a.apart, disk: w.start.agents[n].disk}
	if l := w.dcs[dc1].committed; l.voters == setOf(n) {
		w.replaceLog(a.log, a.log != l)
	}
}

// restoreAllDisks gives all servers of dc1 the disks that they had at the start.
func (w *world) restoreAllDisks() {
	old := w.start.dcs[dc1].committed
	if w.dcs[dc1].committed == old || old.voters&^w.honest() != 0 {
		return
	}
	w.replaceLog(old, true)
	for n := range old.voters.all {
		w.restoreDisk(n)
	}
}

// restoreIntoNewCluster replaces all servers of dc1 by s4, which gets the key of the first CA, and a snapshot from the start.
func (w *world) restoreIntoNewCluster() {
	if w.dcs[dc1].committed.rows.has(s4) {
		return
	}
	for n := range setOf(s1, s2, s3).all {
		w.lose(n)
	}
	snapshot := w.start.dcs[dc1].committed
	w.lastKey++
	w.createCluster(dc1, setOf(s4), snapshot.signer, w.lastKey, "new")
	w.commit(dc1, func(l *log) { // fsm.Merge
		l.rows, l.diverged, l.remote, l.remoteCAs = l.rows|snapshot.rows, snapshot.rows, snapshot.remote, snapshot.remoteCAs
		if w.obeys(jumpAfterRestore) {
			l.minNumber = snapshot.chain.Number + wire.RestoreJump
		}
	})
	w.forgetPromises()
}

// replaceLog makes l the committed log of dc1.
func (w *world) replaceLog(l *log, losesEntries bool) {
	before := w.dcs[dc1].committed.chain
	w.dcs[dc1] = datacenter{committed: l, leader: nobody}
	if l.chain.statement != before.statement {
		w.lost = before
		for n := range nodeCount {
			w.agents[n].hasRejoined = false
		}
	}
	if losesEntries {
		w.wentBack = true
		w.forgetPromises()
	}
}
