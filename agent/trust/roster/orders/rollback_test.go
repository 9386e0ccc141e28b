package orders

import (
	"strconv"
	"time"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file models what happens with the statements that the servers of dc1 have lost. It stands for statements/rollback.go and
// certificates/diverged.go.

// find returns the part of c that ends with s, or nil. c may be nil.
func (c *chain) find(s *statement) *chain {
	for c != nil && c.statement != s {
		c = c.before
	}
	return c
}

// isLost reports whether the servers of dc1 have published s, and have lost it.
func (w *world) isLost(s *statement) bool {
	return w.lost.find(s) != nil && w.dcs[dc1].committed.chain.find(s) == nil
}

// showStatement stands for Agent.ReportDivergence at these servers. It reports whether one of them has passed the report on. A statement from
// before the last rollback has no signatures, like one that an earlier build has stored.
func (w *world) showStatement(n node, s *statement, provenBy set[ca], servers set[node]) bool {
	for server := range (servers & w.honest()).all {
		if w.hasLeader(server) && w.isCurrent(server) && w.isMember(server, n, provenBy) {
			w.leaveBehind(n.dc(), s, w.lost.find(s))
			return true
		}
	}
	return false
}

// leaveBehind stands for Publisher.LeaveBehind. shown may be nil.
func (w *world) leaveBehind(dc dcID, lost *statement, shown *chain) {
	d := &w.dcs[dc]
	due := func() *statement {
		if !w.obeys(jumpAfterRollback) {
			shown = nil
		}
		return afterRollback(rollback{d.committed.chain.statement, lost, shown, !d.hasBranched && w.obeys(branchAfterRollback), w.lastBranch + 1})
	}
	if d.committed.chain.find(lost) != nil || due() == nil {
		return
	}
	w.publishAll(dc)
	if next := due(); next != nil {
		w.lastBranch++
		d.hasBranched = d.hasBranched || next.Number == d.committed.chain.Number+1
		w.commit(dc, func(l *log) { l.draft = next })
		w.publishAll(dc)
	}
}

type rollback struct {
	newest, lost *statement
	shown        *chain
	mayBranch    bool
	branch       int // also the time
}

// afterRollback stands for Publisher.afterRollback.
var afterRollback = memoize(func(r rollback) *statement {
	var shown *wire.SignedStatement
	if r.shown != nil {
		shown = new(signedBy(r.shown.Statement, r.shown.signers))
	}
	var next *roster.Statement
	if id := strconv.Itoa(r.branch); r.newest.Admits(shown) {
		next = r.newest.Jump(shown, id, time.Unix(int64(r.branch)*wire.RestoreJump, 0))
	} else if r.mayBranch {
		next = r.newest.BranchOff(r.lost.Ref(), id)
	}
	if next == nil {
		return nil
	}
	return statementOf(next.Text)
})

// thiefShowsStatement lets a stolen machine whose revocation was lost show the first lost statement, which may be from before its eviction.
func (w *world) thiefShowsStatement() {
	first := w.lost
	for first != nil && first.before != nil && w.isLost(first.before.statement) {
		first = first.before
	}
	for n := range (w.thief.stolen & nodesIn[dc1]).all {
		if first != nil {
			w.showStatement(n, first.statement, w.thief.issuers, w.withStatus(running)&allServers&nodesIn[dc1])
		}
	}
}

// replay is the lie for which the thief needs no key, because statements are public.
var replay = &lie{"replays the lost statements", func(l liar, current *statement) []wire.SignedStatement {
	return l.lost.missing(current)
}}

// checkNoReplay runs before a client follows a replay. The package comment says when it cannot know better. After a join token, it always can.
func (w *world) checkNoReplay(n node) {
	d, own := &w.dcs[dc1], w.agents[n].statement
	couldKnow := d.leader != nobody && w.reachable(n).has(d.leader) && d.committed.chain.Branch != own.Branch && w.lost.Branch == own.Branch
	if w.agents[n].hasRejoined || couldKnow {
		w.note(memberIsReplayed)
	}
}

// hasLostNothing reports whether the servers could always have led a member forward: most of them have signed its statement, and trust has
// changed neither before the rollback nor since.
func (w *world) hasLostNothing(n node) bool {
	own, newest := w.lost.find(w.agents[n].statement), w.dcs[dc1].committed.chain
	isAsAtStart := func(s *statement) bool {
		first := w.start.dcs[dc1].committed.chain
		return s.revoked == first.revoked && s.cas == first.cas && s.key == first.key
	}
	return own != nil && (own.signers&newest.servers).len() >= newest.Majority() && isAsAtStart(own.statement) && isAsAtStart(newest.statement)
}
