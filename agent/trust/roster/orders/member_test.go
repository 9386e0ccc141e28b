package orders

import "lictor/agent/trust/roster"

// This file models an agent: how it starts, follows its server, and catches up. It stands for package agent/trust.

func (w *world) stop(n node) {
	if a := &w.agents[n]; a.status == running {
		a.status, a.slow, a.caughtUp, a.needsSurvey, a.wasRecovered = off, false, false, false, false
	}
}

// resume stands for resume.go. Its survey does not wait for silent servers, and it leaves the gossip key to the running agent.
func (w *world) resume(n node) {
	if a := &w.agents[n]; a.status == off {
		w.renewIfBehind(n, w.survey(n, impatient))
		a.status = running
	}
}

// restartWithToken stands for resume.go with a new join token, which the operator has created at the leader.
func (w *world) restartWithToken(n node) {
	a, leader := &w.agents[n], w.dcs[n.dc()].leader
	l := w.agents[leader].log
	w.stop(n)
	found := w.survey(n, impatient)
	switch namesDroppedCA := a.statement.retired.has(l.signer); {
	case namesDroppedCA && (found.witnesses != 0 || !w.obeys(tokenResetsTrust)):
		w.renewIfBehind(n, found)
	case a.statement == l.chain.statement && w.isMember(leader, n, a.provenBy()) || !w.obeys(tokenResetsTrust):
		a.takeCertificate(l)
	default:
		w.join(n, leader)
	}
	a.status = running
}

// join replaces the files of an agent by those that come with a join token. The model does not give the agent a new identity key.
func (w *world) join(n, leader node) {
	if former := w.agents[n].statement; former != nil && w.obeys(branchBeforeJoin) {
		w.leaveBehind(n.dc(), former, nil)
	}
	w.commit(n.dc(), func(l *log) { l.rows, l.diverged = l.rows|setOf(n), l.diverged&^setOf(n) })
	a, l := &w.agents[n], w.agents[leader].log
	a.statement, a.revoked, a.keyring = l.chain.statement, l.revoked, w.agents[leader].keyring
	a.hasRejoined = w.lost != nil
	a.takeCertificate(l)
}

// store is the only place in which an agent changes its statement by itself.
func (w *world) store(n node, s *statement) {
	a := &w.agents[n]
	if s.Number < a.statement.Number {
		w.note(numberGoesDown)
	}
	if !n.isServer() && w.isLost(a.statement) {
		w.checkTrustStays(a.statement, s)
	} else if !n.isServer() && w.isLost(s) {
		w.checkNoReplay(n)
	}
	a.statement = s
}

// The query for the plan: watch.go and statements.go.

// planServer returns the server that answers the queries of n for the plan, or nobody. A server asks itself.
func (w *world) planServer(n node) node {
	servers := setOf(n)
	if !n.isServer() {
		servers = w.reachable(n) & allServers & nodesIn[n.dc()]
	}
	for server := range servers.all {
		if w.hasLeader(server) && (server == n || w.shakeHands(n, server)) {
			return server
		}
	}
	return nobody
}

// work does the duties that need no survey.
func (w *world) work(n node) {
	a := &w.agents[n]
	if server := w.planServer(n); server != nobody {
		w.takePlan(n, server)
	}
	if a.slow {
		return
	}
	if n.isServer() && a.caughtUp && a.log.chain.Number >= a.statement.Number { // Issuer.RenewSelf
		a.takeCertificate(a.log)
		w.takeRevocations(n, a.log.chain.statement, a.log.revoked)
	}
	if a.keyring.primary == a.statement.key && w.obeys(dropRemovedKeys) { // Reconciler.oldKeysDuty
		a.keyring.keys &^= a.statement.removedKeys
	}
}

// takePlan stands for planWatch.round, and for the duties that follow from its answer.
func (w *world) takePlan(n, server node) {
	a, l := &w.agents[n], w.agents[server].log
	if a.wasRecovered && w.obeys(recoveryResetsTrust) {
		a.statement = l.chain.statement
	}
	a.wasRecovered = false
	if a.statement != l.chain.statement {
		w.store(n, statementAfter(planAnswer{a.statement, l.chain, n == server}))
	}
	if a.statement != l.chain.statement {
		if a.needsSurvey = a.needsSurvey || l.chain.Number > a.statement.Number; w.obeys(requireSameStatement) {
			return
		}
	}
	w.takeRevocations(n, a.statement, l.revoked)
	if a.slow || !w.hasLeader(server) {
		return
	}
	mustEnlist := l.diverged.has(n) || !l.rows.has(n)
	if mustEnlist && a.statement == l.chain.statement && w.isMember(server, n, a.provenBy()) {
		w.commit(n.dc(), func(l *log) { l.rows, l.diverged = l.rows|setOf(n), l.diverged&^setOf(n) })
	}
	if n != server && (a.cas != l.cas || a.issuer != l.signer) {
		w.renewAt(n, server)
	}
	// followKeys. To fetch the new key, the agent must prove that it has one of the server's keys.
	c := l.keyChange
	if a.keyring.keys.has(c.key) || w.leaderHasKey(n.dc(), c.key) && w.leadersKeyring(n.dc()).keys.has(a.keyring.primary) {
		a.keyring = c.appliedTo(a.keyring)
	}
}

// askStaleServer is a query for the plan within the ten seconds in which a server answers without a leader.
func (w *world) askStaleServer(n, server node) {
	if w.agents[n].status == running && w.reachable(n).has(server) && w.agents[server].caughtUp && w.shakeHands(n, server) {
		w.takePlan(n, server)
	}
}

type planAnswer struct {
	current  *statement
	chain    *chain
	isOwnLog bool
}

// statementAfter stands for Reconciler.followStatements.
var statementAfter = memoize(func(p planAnswer) *statement {
	offered := p.chain.missing(p.current)
	if p.isOwnLog {
		return statementOf(roster.FollowLog(p.current.Statement, offered).Text)
	}
	return statementOf(roster.Follow(p.current.Statement, roster.Offer{Statements: offered, FromServer: true}).Text)
})

// takeRevocations stands for revocations.applyList, and for the same check in a renewal. s is the statement of the sender.
func (w *world) takeRevocations(n node, s *statement, offered set[node]) {
	a := &w.agents[n]
	if offered != a.revoked && (s.AcceptsRevocations(revocationsOf(offered), revocationsOf(a.revoked)) || !w.obeys(matchRevocations)) {
		w.checkRevocationsStay(n, offered)
		a.revoked = offered
	}
}

func (d *disk) takeCertificate(l *log) { d.cas, d.issuer = l.cas, l.signer }

// refusedBy stands for the revocations in Survey.TargetFor. They do not apply to the servers in the statement.
func (w *world) refusedBy(n node) set[node] {
	a := &w.agents[n]
	if !w.obeys(trustStatedServers) {
		return a.revoked
	}
	return a.revoked &^ a.statement.servers
}

// renewAt stands for Agent.RenewFrom at an honest server. It reports whether the agent has stored the answer.
func (w *world) renewAt(n, server node) bool {
	a, s := &w.agents[n], &w.agents[server]
	acceptsServer := a.statement.serverCAs(a.cas)&s.provenBy() != 0 && !w.refusedBy(n).has(server)
	isAtOtherStatement := s.log.chain.statement != a.statement && w.obeys(requireSameStatement)
	if !acceptsServer || !w.serves(server, n.isServer()) || !w.isMember(server, n, a.provenBy()) || isAtOtherStatement {
		return false
	}
	a.takeCertificate(s.log)
	w.takeRevocations(n, s.log.chain.statement, s.log.revoked)
	return true
}

// Catching up: catchup.go and catchup_duty.go.

// hasReasonToAsk stands for catchUpState.check. A thief who runs can give a reason at any time, with a packet under an unknown gossip key.
func (w *world) hasReasonToAsk(n node) bool {
	a, server := &w.agents[n], w.planServer(n)
	isCutOff := server == nobody || w.agents[server].log.chain.statement != a.statement
	return isCutOff || a.needsSurvey || w.missesGossipKey(n) || w.meetsOtherKey(n) || w.thief.lie != nil
}

func (w *world) meetsOtherKey(n node) bool {
	for peer := range (w.reachable(n) & nodesIn[n.dc()]).all {
		if !w.agents[n].keyring.keys.has(w.agents[peer].keyring.primary) {
			return true
		}
	}
	return false
}

// missesGossipKey stands for Reconciler.missesGossipKey.
func (w *world) missesGossipKey(n node) bool {
	a := &w.agents[n]
	return a.keyring.primary != a.statement.key && a.statement.MissesGossipKey(keyID(a.keyring.primary), w.isIsolated(n))
}

// isIsolated stands for Reconciler.isIsolated.
func (w *world) isIsolated(n node) bool {
	needed := w.agents[n].statement.Majority()
	if n.isServer() {
		needed = max(needed-1, 1)
	}
	return (w.gossipPeers(n) & allServers &^ setOf(n)).len() < needed
}

// catchUp stands for Reconciler.catchUp.
func (w *world) catchUp(n node, p patience) {
	a := &w.agents[n]
	if a.status != running || a.slow || !w.hasReasonToAsk(n) {
		return
	}
	found := w.survey(n, p)
	if w.showStatement(n, a.statement, a.provenBy(), found.dissenters) {
		found = w.survey(n, p)
		a.told = a.told || w.isLost(a.statement) && found.dissenters&w.honest() != 0 // by lictor health
	}
	w.renewIfBehind(n, found)
	a.needsSurvey = a.needsSurvey && found.witnesses == 0
	a.told = a.told || found.diverged&w.honest() != 0
}

// survey stands for catchUp.survey.
func (w *world) survey(n node, p patience) findings {
	a := &w.agents[n]
	found := w.ask(n, question{dc: n.dc(), current: a.statement, cas: a.cas, revoked: a.revoked, patience: p})
	w.store(n, found.statement)
	return found
}

// renewIfBehind stands for catchUp.sources and catchUp.renew.
func (w *world) renewIfBehind(n node, found findings) {
	a := &w.agents[n]
	isRunning := a.status == running
	isBehind := outdates(casAt{a.statement, a.cas}) || w.differsFromAll(n, found.witnesses) || isRunning && w.missesGossipKey(n)
	sources := found.witnesses
	if sources == 0 { // sourcesWithoutStatement
		sources, isBehind = found.atStatement, isBehind || isRunning && w.meetsOtherKey(n)
		if !w.obeys(requireSameStatement) {
			sources = found.answered
		}
	}
	if !isBehind {
		return
	}
	// The thief says that he has a leader, and answers first.
	if before := a.disk; sources&^w.honest() != 0 && w.renewAtThief(n) && a.disk != before {
		return
	}
	for _, hasLeader := range list(true, false) {
		for server := range (sources & w.honest()).all {
			before := a.disk
			if w.hasLeader(server) == hasLeader && w.renewAt(n, server) && isRunning {
				w.takeGossipKeys(n, w.agents[server].keyring)
			}
			if a.disk != before {
				return
			}
		}
	}
}

type casAt struct {
	statement *statement
	cas       set[ca]
}

var outdates = memoize(func(c casAt) bool { return c.statement.Outdates(caIDs(c.cas)) })

// differsFromAll stands for catchUp.differsFromAll.
func (w *world) differsFromAll(n node, witnesses set[node]) (differs bool) {
	a := &w.agents[n]
	for server := range (witnesses & w.honest()).all {
		if s := &w.agents[server]; s.caughtUp {
			if s.log.cas == a.cas && s.log.signer == a.issuer && s.log.revoked == a.revoked {
				return false
			}
			differs = true
		}
	}
	return differs
}

// takeGossipKeys stands for Reconciler.takeGossipKeys.
func (w *world) takeGossipKeys(n node, offered keyring) {
	a := &w.agents[n]
	if a.statement.PrefersGossipKey(keyID(offered.primary), keyID(a.keyring.primary), w.isIsolated(n)) {
		if mayBeAhead := a.keyring.keys.has(offered.primary) && !a.statement.ReplacesGossipKey(keyID(a.keyring.primary)); mayBeAhead {
			offered.keys |= a.keyring.keys
		}
		a.keyring = offered
	}
}

// The servers' side: package certificates.

// isCurrent stands for Issuer.checkCurrent.
func (w *world) isCurrent(server node) bool {
	a := &w.agents[server]
	isBehindStatement := a.log.chain.Number < a.statement.Number && w.obeys(refuseWhileBehind)
	trustsDroppedCA := a.caughtUp && a.cas&^a.log.cas != 0
	return !isBehindStatement && !trustsDroppedCA
}

// serves stands for the checks of Issuer.renew that do not depend on the caller's key.
func (w *world) serves(server node, callerIsServer bool) bool {
	servesClients := w.agents[server].caughtUp && (w.hasLeader(server) || !w.obeys(refuseWithoutLeader))
	return w.isCurrent(server) && (callerIsServer || servesClients)
}

// isRosterOpen stands for Issuer.checkRosterOpen.
func (w *world) isRosterOpen(server node) bool {
	return len(w.agents[server].log.open.stolenCAs) == 0 || !w.obeys(closeRoster)
}

// isMember stands for Issuer.identify. The caller has the key of n, and certificates that these CAs verify.
func (w *world) isMember(server, n node, provenBy set[ca]) bool {
	a := &w.agents[server]
	if a.log.rows.has(n) {
		return roster.IsMember(rowOf(n), revocationsOf(a.log.revoked))
	}
	return w.isRosterOpen(server) && a.cas&provenBy != 0 && !roster.IsRevoked(rowOf(n), revocationsOf(a.log.revoked))
}
