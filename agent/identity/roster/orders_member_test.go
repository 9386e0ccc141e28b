package roster_test

import (
	"fmt"
	"slices"

	"lictor/agent/identity/enroll"
	"lictor/agent/identity/roster"
	"lictor/rpc/wire"
)

// This file models the members for TestAllOrders, and what the thief tells them. It stands for the packages identity and enroll.

type status uint8

const (
	outside   status = iota // not admitted yet, or stolen
	off                     // stopped
	cutOff                  // runs, but learns nothing until it catches up
	connected               // learns each change at once
)

// member is an agent with its files.
type member struct {
	trust     *roster.Trust
	cas       set[ca]
	issuer    ca // of its certificate
	gossipKey gossipKey
	status    status
	wasMisled bool // only in memory
}

func (m *member) runs() bool { return m.status == cutOff || m.status == connected }

func (w *world) stop(n node) {
	if m := &w.members[n]; m.runs() {
		m.status, m.wasMisled = off, false
		if n == w.leader {
			w.step = step{}
		}
	}
}

func (w *world) start(n node) {
	if m := &w.members[n]; m.status == off {
		m.status = cutOff
	}
}

func (w *world) disconnect(n node) {
	if m := &w.members[n]; m.status == connected {
		m.status = cutOff
	}
}

// isBack reports whether a member works with the real servers, and has no fork to which the thief could take it back.
func (w *world) isBack(n node) bool {
	m := &w.members[n]
	return m.status == connected && m.trust.Current == w.chain.newest && len(m.trust.Forks) == 0
}

// queryPlan stands for Keeper.followRoster, and for the renewal after a change of the CAs.
func (w *world) queryPlan(n node) {
	if m := &w.members[n]; m.status == connected {
		w.follow(m, exchange{serversAnswer: true, serversVouch: true})
		m.cas, m.issuer = w.cas, w.signer
	}
}

// queryThief is a query for the plan that reaches the thief. Its handshake accepts all stored CAs.
func (w *world) queryThief(n node, l *lie) {
	if m := &w.members[n]; m.runs() && m.cas&w.forgeableCAs() != 0 {
		m.status = cutOff
		w.follow(m, exchange{lie: l, thiefVouches: w.takesThiefForServer(m) || !w.obeys(checkPlanSender)})
	}
}

func (w *world) forgeableCAs() set[ca]              { return w.loot.caKeys | setOf(thiefCA) }
func (w *world) takesThiefForServer(m *member) bool { return w.serverCAs(m)&w.forgeableCAs() != 0 }

// serverCAs stands for Survey.TargetFor. It returns the CAs whose certificates prove to m that a peer is a server.
func (w *world) serverCAs(m *member) set[ca] {
	cas := casIn(m.trust.Current)
	if !w.obeys(vouchByStatedCAs) {
		cas.listed |= m.cas
	}
	return cas.listed &^ cas.retired
}

var casIn = memoize(func(s *roster.Statement) (cas struct{ listed, retired set[ca] }) {
	listed := roster.Fingerprints(s.CAs)
	for c := range thiefCA + 1 {
		if slices.Contains(listed, caID(c)) {
			cas.listed |= setOf(c)
		}
		if s.Retires(caID(c)) {
			cas.retired |= setOf(c)
		}
	}
	return cas
})

// network says which messages arrive during one attempt to catch up.
type network struct {
	lie          *lie // the thief's answer, which arrives first; nil if he is silent
	onlyThief    bool
	losesRenewal bool
}

// catchUp stands for Keeper.catchUp.
func (w *world) catchUp(n node, net network) {
	m := &w.members[n]
	if !m.runs() || w.isBack(n) && net.lie == nil {
		return
	}
	m.status = cutOff
	servers := w.runningServers()
	if net.onlyThief {
		servers = 0
	}
	w.survey(m, servers, net.lie)
	if net.losesRenewal {
		return
	}
	if allServers.has(n) { // a server issues its own certificate
		m.cas, m.issuer = w.cas, w.signer
	}
	if w.isBehind(m) {
		sources, mayHaveNewerKey := w.sources(m, servers&^setOf(n), net.lie)
		w.renew(n, sources, mayHaveNewerKey)
	}
	if servers != 0 && w.cas.has(m.issuer) && m.cas.has(w.signer) && m.gossipKey == w.gossipKey {
		m.status = connected
	}
}

// maxRounds stands for the timeout of a survey.
const maxRounds = 4

// survey stands for Survey.Run. It does not stop early at a conclusive answer, so the thief has one more chance.
func (w *world) survey(m *member, servers set[node], l *lie) {
	for range maxRounds {
		before := m.trust
		x := exchange{lie: l, thiefVouches: l != nil && w.takesThiefForServer(m), serversAnswer: servers != 0}
		for server := range servers.all {
			x.serversVouch = x.serversVouch || w.serverCAs(m).has(w.members[server].issuer)
		}
		if w.follow(m, x); m.trust == before {
			return
		}
	}
}

// isBehind stands for the condition in catchUp.sources.
func (w *world) isBehind(m *member) bool {
	s := m.trust.Current
	return m.wasMisled || s.MissesGossipKey(keyID(m.gossipKey), nil) || s.Outdates(caIDs(m.cas))
}

// sources stands for catchUp.sources. The thief claims to be at the member's statement.
func (w *world) sources(m *member, servers set[node], l *lie) (sources []node, mayHaveNewerKey bool) {
	found := enroll.Findings{Trust: *m.trust}
	answer := func(n node, reply wire.StatementsReply) {
		a := enroll.Answer{Addr: n.String(), StatementsReply: reply}
		a.KeyID = keyOf(n).id
		found.Answers, sources = append(found.Answers, a), append(sources, n)
	}
	if l != nil {
		answer(w.stolen, wire.StatementsReply{Newest: m.trust.Current.Ref()})
	}
	for server := range servers.all {
		newest := w.chain.newest
		isOutdated := casIn(newest).listed != w.cas || newest.GossipKey != keyID(w.members[server].gossipKey)
		answer(server, wire.StatementsReply{Newest: newest.Ref(), Outdated: isOutdated})
	}
	witnesses, mayHaveNewerKey := found.Witnesses(), found.MayBeOlderThan(keyID(m.gossipKey))
	hasRetiredCA := slices.ContainsFunc(caIDs(m.cas), m.trust.Current.Retires)
	if len(witnesses) > 0 && mayHaveNewerKey && !hasRetiredCA {
		return nil, true
	}
	return slices.DeleteFunc(sources, func(n node) bool {
		return len(witnesses) > 0 && !slices.ContainsFunc(witnesses, func(a enroll.Answer) bool { return a.Addr == n.String() })
	}), mayHaveNewerKey
}

// renew stands for catchUp.renew and Keeper.takeGossipKeys.
func (w *world) renew(n node, sources []node, mayHaveNewerKey bool) {
	m := &w.members[n]
	for _, source := range sources {
		if source == w.stolen {
			if w.renewAtThief(n) {
				return
			}
			continue
		}
		// A server that is late is about to issue itself a certificate from the signer.
		if !w.serverCAs(m).has(w.signer) && !w.serverCAs(m).has(w.members[source].issuer) || !w.mayRenew(n, source) {
			continue
		}
		m.cas, m.issuer, m.wasMisled = w.cas, w.signer, false
		if offered := w.members[source].gossipKey; keyID(offered) == m.trust.Current.GossipKey && !mayHaveNewerKey {
			m.gossipKey = offered
		}
		return
	}
}

// renewAtThief gives a member a certificate from the thief's own CA. He adds the real signer, so that the member's CAs look up to date.
func (w *world) renewAtThief(n node) (ok bool) {
	m := &w.members[n]
	if !m.runs() || !w.takesThiefForServer(m) {
		return false
	}
	m.cas, m.issuer, m.wasMisled, m.status = setOf(thiefCA, w.signer), thiefCA, false, cutOff
	if m.trust.Current.GossipKey == keyID(thiefKey) {
		m.gossipKey = thiefKey
	}
	return true
}

// exchange is one round of answers to a member. The honest servers all make the same offer, so it counts once.
type exchange struct {
	lie                                       *lie
	thiefVouches, serversAnswer, serversVouch bool

	// world.follow fills in the fields below.
	trust *roster.Trust
	chain *chain
	thief node
}

func (w *world) follow(m *member, x exchange) {
	x.trust, x.chain, x.thief = m.trust, w.chain, w.stolen
	result := outcomeOf(x)
	m.trust, m.wasMisled = result.trust, m.wasMisled || result.wasMisled
	if !w.obeys(rememberForks) {
		m.trust = intern(m.trust.Settled())
	}
}

type outcome struct {
	trust     *roster.Trust
	wasMisled bool
}

var outcomeOf = memoize(func(x exchange) outcome {
	var offers []roster.Offer
	if x.lie != nil {
		offers = append(offers, roster.Offer{Statements: x.lie.tell(x), FromServer: x.thiefVouches})
	}
	if x.serversAnswer {
		offers = append(offers, roster.Offer{Statements: missingFrom(x.chain.published, x.trust.Known()), FromServer: x.serversVouch})
	}
	next, wasMisled := x.trust.Follow(offers...)
	return outcome{intern(next), wasMisled}
})

var trusts = map[string]*roster.Trust{}

// intern returns the same pointer for equal values.
func intern(t roster.Trust) *roster.Trust {
	key := t.Current.Hash
	for _, fork := range t.Forks {
		key += fmt.Sprintln(fork.At.Hash, fork.Took)
	}
	if trusts[key] == nil {
		trusts[key] = &roster.Trust{Forks: t.Forks, Current: parseStatement(t.Current.Text)}
	}
	return trusts[key]
}

// lie is an answer of the thief. He knows all real statements, because they are public.
type lie struct {
	name string
	tell func(exchange) []wire.SignedStatement
}

var lies = []*lie{
	{"forges the next statement", func(x exchange) []wire.SignedStatement { return forged(forgery{x.trust.Current, x.thief}) }},
	{"forges another chain", func(x exchange) []wire.SignedStatement { return forged(forgery{nil, x.thief}) }},
	{"replays the first statement", func(x exchange) []wire.SignedStatement { return x.chain.published[:1] }},
	{"skips to the newest statement", func(x exchange) []wire.SignedStatement { return x.chain.published[len(x.chain.published)-1:] }},
	{"strips the signatures", func(x exchange) (stripped []wire.SignedStatement) {
		for _, s := range missingFrom(x.chain.published, x.trust.Known()) {
			stripped = append(stripped, wire.SignedStatement{Text: s.Text})
		}
		return stripped
	}},
}

type forgery struct {
	after *roster.Statement
	thief node
}

var forged = memoize(func(f forgery) []wire.SignedStatement {
	if s := forgeAfter(f.after, f.thief); s != nil {
		return list(signedBy(s, f.thief))
	}
	return nil // the member follows the thief already
})
