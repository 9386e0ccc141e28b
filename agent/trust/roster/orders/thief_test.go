package orders

import (
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// This file models the thief. He takes every secret that any server would give him, at once: a further secret never harms him, so the
// search needs no histories in which he holds back. With a stolen server, he can also answer the members.

type thiefState struct {
	lie        *lie // what he answers to all members; nil while he is silent or blocked
	stolen     set[node]
	caKeys     set[ca]
	issuers    set[ca] // of the certificates that he has
	gossipKeys set[gossipKey]
}

// steal gives the thief a machine with all its files.
func (w *world) steal(n node) {
	a, t := &w.agents[n], &w.thief
	if a.status == absent {
		return
	}
	t.stolen, t.issuers, t.gossipKeys = t.stolen|setOf(n), t.issuers|setOf(a.issuer), t.gossipKeys|a.keyring.keys
	if n.isServer() {
		t.caKeys |= a.cas | a.log.cas
	}
	w.lose(n)
	w.forgetPromises()
}

func (t *thiefState) forgeableCAs() set[ca] { return t.caKeys | setOf(thiefCA) }

// collectLoot asks all servers for a renewal, the key of the CA and the next gossip key: with each stolen key, and with a forged certificate.
func (w *world) collectLoot() {
	t := &w.thief
	for server := range (w.withStatus(running) & allServers).all {
		a := &w.agents[server]
		if a.keyring.keys&^t.gossipKeys == 0 && t.issuers.has(a.log.signer) && (t.caKeys == 0 || t.caKeys.has(a.log.signer)) {
			continue // the server has nothing new
		}
		passesAsServer := t.caKeys&a.cas != 0 && w.isRosterOpen(server) && w.serves(server, true)
		passes := passesAsServer
		for n := range (t.stolen & nodesIn[server.dc()]).all {
			if w.serves(server, n.isServer()) && w.isMember(server, n, t.issuers) {
				passes, passesAsServer = true, passesAsServer || n.isServer()
			}
		}
		if passes {
			t.issuers, t.gossipKeys = t.issuers|setOf(a.log.signer), t.gossipKeys|a.keyring.keys
		}
		if passesAsServer {
			t.caKeys |= setOf(a.log.signer)
		}
		if t.caKeys&a.log.remoteCAs == 0 || !w.serves(server, false) {
			continue
		}
		// He poses as a server of the other datacenter: see Manager.giveGossipKey and Driver.giveWANKeys.
		if c := a.log.keyChange; c.phase != wire.KeysSettled && t.gossipKeys&a.keyring.keys != 0 {
			t.gossipKeys |= a.keyring.keys & setOf(c.key)
		}
		if a.log.remote.servers&t.stolen != 0 {
			t.gossipKeys |= setOf(a.keyring.primary)
		}
	}
}

// liar is the thief as he answers in a survey. He knows the real chain, because it is public.
type liar struct {
	lie          *lie // nil if he does not answer
	real, lost   *chain
	keys         set[node] // of the stolen servers
	forgeableCAs set[ca]
}

// liarIn returns the thief as n meets him when it asks the servers of a datacenter.
func (w *world) liarIn(dc dcID, n node) liar {
	t := &w.thief
	switch keys := t.stolen & allServers & nodesIn[dc]; {
	case t.lie == replay && dc == dc1 && w.lost != nil && !n.isServer():
		return liar{t.lie, w.dcs[dc].committed.chain, w.lost, keys, t.forgeableCAs()}
	case t.lie != replay && t.lie != nil && keys != 0:
		return liar{t.lie, w.dcs[dc].committed.chain, nil, keys, t.forgeableCAs()}
	}
	return liar{}
}

// reply returns the answer to a member at current. The thief always says that he has a leader. He confirms his own statements.
func (l liar) reply(current *statement) wire.StatementsReply {
	reply := wire.StatementsReply{Newest: current.Ref(), HasLeader: true}
	if !current.isForged() {
		reply.Statements = l.lie.tell(l, current)
	}
	if last := roster.Last(reply.Statements); last != nil {
		reply.Newest = last.Ref()
	}
	return reply
}

type lie struct {
	name string
	tell func(l liar, current *statement) []wire.SignedStatement
}

var lies = []*lie{
	{"says that nothing has changed", func(liar, *statement) []wire.SignedStatement { return nil }},
	{"forges the next statement", func(l liar, current *statement) []wire.SignedStatement { return l.forge(current, 0) }},
	{"forges the second statement", func(l liar, _ *statement) []wire.SignedStatement { return l.forge(l.real.first(), 0) }},
	{"forges a restore", func(l liar, current *statement) []wire.SignedStatement {
		return l.forge(nil, current.Number+wire.RestoreJump)
	}},
	{"replays the first statement", func(l liar, _ *statement) []wire.SignedStatement { return list(signedBy(l.real.first().Statement, 0)) }},
	{"strips the signatures", func(l liar, current *statement) (stripped []wire.SignedStatement) {
		for _, s := range l.real.missing(current) {
			stripped = append(stripped, wire.SignedStatement{Text: s.Text})
		}
		return stripped
	}},
}

// forge returns a statement after last, which may be nil. It names only the thief's own key, CA and gossip key.
func (l liar) forge(last *statement, minNumber uint64) []wire.SignedStatement {
	f := facts{last: last, chainID: "forged", minNumber: minNumber, open: noEvictions, voters: setOf(thief), cas: setOf(thiefCA), signer: thiefCA}
	f.keyrings[thief] = onlyKey(thiefKey)
	return list(signedBy(nextStatement(f).Statement, l.keys))
}

// renewAtThief gives a member a certificate from the thief's CA. He claims to be at the member's statement. It reports whether the member
// has taken him for a server.
func (w *world) renewAtThief(n node) bool {
	a := &w.agents[n]
	if w.thief.caKeys == 0 || a.statement.serverCAs(a.cas)&w.thief.forgeableCAs() == 0 {
		return false
	}
	a.cas, a.issuer = setOf(thiefCA), thiefCA
	if w.takeRevocations(n, a.statement, 0); a.status == running {
		w.takeGossipKeys(n, onlyKey(thiefKey))
	}
	return true
}

// sendRevocations is the thief's answer to a query for the plan. An ordinary connection accepts all stored CAs.
func (w *world) sendRevocations(n node, revoked set[node]) {
	if a := &w.agents[n]; a.status == running && w.thief.caKeys != 0 && a.cas&w.thief.forgeableCAs() != 0 {
		w.takeRevocations(n, a.statement, revoked)
	}
}
