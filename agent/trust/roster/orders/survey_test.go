package orders

import (
	"slices"

	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file models the calls of enroll.Survey. roster.Decide and enroll.Findings judge the answers, which have real signatures.

// patience says whether a survey has waited for roster.Patience. A server that is silent stays so for the whole survey.
type patience bool

const impatient, hasWaited patience = false, true

// question is all that the result of a survey depends on.
type question struct {
	dc           dcID // the one that is asked
	current      *statement
	cas          set[ca]
	revoked      set[node]
	patience     patience
	isDatacenter bool

	// world.ask fills in the fields below.
	self    node
	servers [nodeCount]serverView
	liar    liar
	without rules
}

func (q *question) obeys(r rules) bool { return q.without&r == 0 }

// serverView is what Roster.Statements shows of a server.
type serverView struct {
	chain               *chain // nil if the server does not answer
	provenBy            set[ca]
	outdated, hasLeader bool
}

// findings stands for enroll.Findings. The sets do not have the caller.
type findings struct {
	statement                                              *statement
	answered, atStatement, witnesses, dissenters, diverged set[node]
}

// ask lets n ask all servers of a datacenter.
func (w *world) ask(n node, q question) findings {
	q.self, q.liar = n, w.liarIn(q.dc, n)
	q.without = w.without & (decideOnce | trustStatedServers) // other rules would only split the cache
	for server := range (w.reachable(n) & allServers & nodesIn[q.dc]).all {
		a := &w.agents[server]
		c := a.log.chain
		q.servers[server] = serverView{c, a.provenBy(), c.cas != a.log.cas || c.key != a.keyring.primary, w.hasLeader(server)}
	}
	found := runSurvey(q)
	w.excuseIfMisled(n, &q, found)
	return found
}

// runSurvey stands for Survey.Run.
var runSurvey = memoize(func(q question) findings {
	current, real := q.current, enroll.Findings{}
	for before := (*statement)(nil); current != before; {
		before, real.Answers = current, q.askServers(current)
		var offers []roster.Offer
		for _, a := range real.Answers {
			offers = append(offers, roster.Offer{
				Statements: a.Statements, Newest: a.Newest, HasLeader: a.HasLeader, Key: a.KeyID, FromServer: a.IsTarget,
			})
		}
		asker := roster.Asker{HasWaited: bool(q.patience), IsDatacenter: q.isDatacenter}
		real.Statement, real.Undecided = roster.Decide(current.Statement, offers, asker)
		if !q.obeys(decideOnce) && q.liar.lie != nil && !current.isForged() { // a proof for an earlier statement overrules the decision
			if first := q.liar.real.first().Statement; roster.Follow(first, offers[0]) != first {
				real.Statement = roster.Follow(first, offers[0])
			}
		}
		current = statementOf(real.Statement.Text)
	}
	real.Answers = slices.DeleteFunc(real.Answers, func(a enroll.Answer) bool { return a.Addr == q.self.String() })
	atStatement := slices.DeleteFunc(slices.Clone(real.Answers), func(a enroll.Answer) bool { return a.Newest != current.Ref() })
	return findings{
		current, sendersOf(real.Answers), sendersOf(atStatement),
		sendersOf(real.Witnesses()), sendersOf(real.Dissenters()), sendersOf(real.Diverged()),
	}
})

func sendersOf(answers []enroll.Answer) set[node] {
	return setWhere(nobody, func(n node) bool {
		return slices.ContainsFunc(answers, func(a enroll.Answer) bool { return a.Addr == n.String() })
	})
}

// askServers stands for Survey.askServers.
func (q *question) askServers(current *statement) []enroll.Answer {
	answers := q.askAll(current, current.serverCAs(0))
	isStated := func(a enroll.Answer) bool { return !a.Revoked && current.HasServer(a.KeyID) }
	offersInVain := func(a enroll.Answer) bool { return !a.IsTarget && len(a.Statements) > 0 }
	if slices.ContainsFunc(answers, isStated) || !slices.ContainsFunc(answers, offersInVain) {
		return answers
	}
	return q.askAll(current, current.serverCAs(q.cas))
}

// askAll returns the answers of one round, with those of the thief first. A certificate from one of cas proves a server.
func (q *question) askAll(current *statement, cas set[ca]) (answers []enroll.Answer) {
	add := func(key node, provenBy set[ca], reply wire.StatementsReply) {
		a := enroll.Answer{Addr: key.String(), StatementsReply: reply}
		a.KeyID, a.Revoked = keyOf(key).id, q.revoked.has(key) && !(current.servers.has(key) && q.obeys(trustStatedServers))
		a.IsTarget = cas&provenBy != 0 && !a.Revoked
		answers = append(answers, a)
	}
	if q.liar.lie != nil {
		for key := range (q.liar.keys&current.servers | setOf(thief)).all {
			add(key, q.liar.forgeableCAs, q.liar.reply(current))
		}
	}
	for n, s := range q.servers {
		if s.chain != nil {
			add(node(n), s.provenBy, wire.StatementsReply{
				Statements: s.chain.missing(current), Newest: s.chain.Ref(), Outdated: s.outdated, HasLeader: s.hasLeader,
			})
		}
	}
	return answers
}

// serverCAs stands for Survey.TargetFor. It returns the CAs that prove a server to an agent at s that has stored these CAs.
func (s *statement) serverCAs(stored set[ca]) set[ca] { return (stored | s.cas) &^ s.retired }
