package encryption

import (
	"fmt"
	"slices"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// A gossip pool becomes encrypted in steps, along a "ladder" of postures: plain, ready, sending, strict. This file judges which members
// make the next step unsafe (blocks), and which members cannot exchange gossip now (damage). A "key" here is always the fingerprint of a
// gossip key. What is known about an agent (its row) comes from its report or, without a report, from its gossip tag.

// pool is a gossip pool and its members.
type pool struct {
	kind, dc string
	members  []*member
	hosts    hosts

	// The fields below index only the members that are alive and whose rows are up to date. Lists keep the order of the field members.

	plainSenders []*member // members that send plaintext
	refusers     []*member // members that refuse plaintext
	encrypters   []*member // members that encrypt what they send

	keys    []string             // the primary keys, each once
	withKey map[string][]*member // by primary key

	encryptWith     map[string]int // number of encrypters, by primary key
	firstEncrypters []*member      // the first maxListed encrypters of each primary key

	knownRings []*member                 // members whose whole keyring is known
	holders    map[string]int            // for each key, the number of members in knownRings that hold it
	lacking    map[string]group[*member] // cache of membersLacking
}

func newPool(kind, dc string) *pool {
	return &pool{
		kind: kind, dc: dc, hosts: hosts{},
		withKey: map[string][]*member{}, encryptWith: map[string]int{}, holders: map[string]int{}, lacking: map[string]group[*member]{},
	}
}

// add adds a member. Members must be added in the order of agent.index.
func (p *pool) add(m *member) {
	p.members = append(p.members, m)
	p.hosts.add(m.agent)
	if !m.affectsOthers() {
		return
	}
	if m.sendsPlaintext() {
		p.plainSenders = append(p.plainSenders, m)
	}
	if m.refuses {
		p.refusers = append(p.refusers, m)
	}
	if m.key != "" {
		if len(p.withKey[m.key]) == 0 {
			p.keys = append(p.keys, m.key)
		}
		p.withKey[m.key] = append(p.withKey[m.key], m)
	}
	if m.posture >= tlsutil.Sending {
		p.encrypters = append(p.encrypters, m)
		p.encryptWith[m.key]++
		if p.encryptWith[m.key] <= maxListed {
			p.firstEncrypters = append(p.firstEncrypters, m)
		}
	}
	if m.posture != tlsutil.Unknown && m.ringIsKnown() {
		p.knownRings = append(p.knownRings, m)
		for _, key := range m.ring() {
			p.holders[key]++
		}
	}
}

// member is an agent, with its settings for one kind of traffic: the gossip of a pool, or RPC.
type member struct {
	*agent
	posture tlsutil.Posture
	// refuses is true if the agent accepts only encrypted gossip, whatever its posture.
	refuses       bool
	key           string // the primary key
	otherKeys     []string
	lastPlaintext *wire.EncryptionSeen // when the agent last accepted plaintext
}

func newMember(a *agent, posture string, refuses bool, key string, otherKeys []string, lastPlaintext *wire.EncryptionSeen) *member {
	p := tlsutil.ParsePosture(posture)
	return &member{a, p, refuses || p == tlsutil.Strict, key, otherKeys, lastPlaintext}
}

// poolsOf returns the LAN pool of each datacenter and, if any agent is in it, the WAN
// pool. agents are sorted by datacenter.
func poolsOf(agents []*agent) []*pool {
	var out []*pool
	wan := newPool("WAN", "")
	federated := false
	for _, a := range agents {
		if a.Datacenter == "" { // the row for all other datacenters, which could not be asked
			wan.add(&member{agent: a, posture: tlsutil.Unknown})
			continue
		}
		if len(out) == 0 || out[len(out)-1].dc != a.Datacenter {
			out = append(out, newPool("LAN", a.Datacenter))
		}
		out[len(out)-1].add(newMember(a, a.Gossip, a.RefusesGossip, a.Key, a.OtherKeys, a.PlaintextGossip))
		if a.Node == "" || a.Server { // a row without a node stands for a whole datacenter whose agents are unknown
			m := newMember(a, a.GossipWAN, a.RefusesGossipWAN, a.KeyWAN, a.OtherWAN, nil)
			if a.Report != nil && a.Report.WAN != nil {
				m.lastPlaintext = a.Report.WAN.LastPlaintext
			}
			// A server whose report has no WAN pool is not in one. A server without a report may be.
			if a.GossipWAN != "" || a.Report == nil {
				wan.add(m)
			}
			federated = federated || a.GossipWAN != ""
		}
	}
	if federated {
		out = append(out, wan)
	}
	return out
}

// sendsPlaintext returns whether the member is known to send plaintext.
func (m *member) sendsPlaintext() bool {
	return m.posture == tlsutil.Plain || m.posture == tlsutil.Ready
}

// holds returns whether the member can decrypt gossip that is encrypted with key, and
// whether that answer is certain.
func (m *member) holds(key string) (holds, certain bool) {
	if m.key == key || slices.Contains(m.otherKeys, key) {
		return true, true
	}
	return false, m.ringIsKnown()
}

func (m *member) lacks(key string) bool {
	holds, certain := m.holds(key)
	return !holds && certain
}

// ringIsKnown reports whether the row has the member's whole keyring. A tag has only the primary key, and a shortened report may
// lack some keys.
func (m *member) ringIsKnown() bool {
	wholeReport := m.Report != nil && !m.Report.Cut
	return m.posture == tlsutil.Plain || wholeReport
}

// ring returns the known keys of the member, each once.
func (m *member) ring() []string {
	keys := append([]string{m.key}, m.otherKeys...)
	slices.Sort(keys)
	return slices.Compact(keys)
}

// fetchesKeyLater reports whether the member is down, and will get the current gossip key from the servers when it comes back.
func (m *member) fetchesKeyLater() bool { return !m.alive && m.CertIssued }

// judge returns the step that the pool has reached, and whether the next one is safe. Gossip can never skip a step, because each step
// needs all members at the previous one.
func (p *pool) judge() wire.EncryptionLadder {
	l := judgeLadder(p.members, gossipSettings, p.blocks)
	l.Traffic, l.Pool, l.Datacenter = "gossip", p.kind, p.dc
	return l
}

// blocks returns the members that make it unsafe to take the step to nextPosture. With stepTaken, the live members have already
// taken it, and blocks returns the members that have not.
//
//   - The step to ready is always safe. An agent that is ready still sends plaintext,
//     accepts both, and loses nothing. Only the key can be wrong: all agents that have
//     one must have the same.
//   - The step to sending is safe once ALL agents are ready and hold the key that the
//     others send with. An agent without that key cannot read the first agent that
//     encrypts. This includes agents that are down, because they come back with their
//     old settings. An agent that sends plaintext but already refuses it must accept it
//     again first: as soon as it encrypts, it would be strict, which is too early.
//   - The step to strict is safe once ALL agents encrypt what they send, because the
//     first strict agent ignores those that do not. If a member accepted plaintext a
//     moment ago, some agent still sends it, whatever the agents report.
func (p *pool) blocks(nextPosture tlsutil.Posture, state stepState) []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	for _, m := range p.members {
		if m.posture == tlsutil.Unknown {
			if nextPosture != tlsutil.Ready { // the step to ready is safe whatever this member does
				out = append(out, m.finding("%s", m.unknownReason("can decrypt")))
			}
			continue
		}
		if m.TagMayLag {
			if !p.tagPermits(m, nextPosture, state) {
				out = append(out, m.finding("%s", m.silentReason()))
			}
			continue
		}
		lacksPreviousStep := m.posture < nextPosture-1
		if nextPosture >= tlsutil.Sending && lacksPreviousStep {
			out = append(out, m.finding("%s", behindReason(m)))
			continue
		}
		if m.posture == tlsutil.Plain { // it has no key that could be wrong
			continue
		}
		if key, keyUsers := p.missingKey(m); key != "" && !m.fetchesKeyLater() {
			if _, certain := m.holds(key); certain {
				out = append(out, m.finding("it has key %s but not %s, which %s", m.key, key, subject(keyUsers, "has", "have")))
			} else {
				out = append(out, m.finding("its key is %s, and %s %s: it is unknown whether it also has that one",
					m.key, subject(keyUsers, "has", "have"), key))
			}
		}
		if nextPosture == tlsutil.Sending && m.posture == tlsutil.Ready && m.refuses {
			if behind := without(p.plainSenders, m); behind.size > 0 {
				out = append(out, m.finding("it already refuses plaintext, which %s: take this step there first",
					behind.subject("still sends", "still send")))
			}
		}
		// If the members are strict already, the plaintext may be from before that step, and does not count.
		if nextPosture == tlsutil.Strict && state == stepPending && IsRecent(m.lastPlaintext) {
			out = append(out, m.plaintextFinding(m.lastPlaintext, "gossip", p.hosts))
		}
	}
	return out
}

// tagPermits reports whether the tag of m, which may be out of date, shows that m does not block the step to nextPosture.
//
// A tag with another key than the pool's proves little, because m may have changed its key since. Such a tag blocks a step that is
// still to be taken, but does not count against a step already taken.
func (p *pool) tagPermits(m *member, nextPosture tlsutil.Posture, state stepState) bool {
	otherKey, _ := p.missingKey(m)
	mayLackKey := m.posture != tlsutil.Plain && otherKey != "" && !m.fetchesKeyLater()
	switch {
	case nextPosture >= tlsutil.Sending && m.posture < nextPosture-1: // m lacks the previous step
		return false
	case nextPosture == tlsutil.Sending && m.posture == tlsutil.Ready && m.refuses: // m would become strict too early
		return false
	}
	return state == stepTaken || !mayLackKey
}

// comesBack says why an agent that is down blocks a step.
const comesBack = "it will come back with its old configuration (force-leave it if it does not come back)"

// unknownReason explains why an agent with an unknown posture blocks a step. requirement is what the step requires of the agent.
func (a *agent) unknownReason(requirement string) string {
	switch {
	case a.Node == "":
		return a.silentReason()
	case !a.alive:
		return "it is down, and its encryption is unknown: " + comesBack
	}
	return "it is unknown whether it " + requirement + ": " + a.silentReason()
}

// behindReason explains what a member that is behind still does.
func behindReason(m *member) string {
	what := "it still sends plaintext"
	if m.posture == tlsutil.Plain {
		what = "it has no key yet"
	}
	if !m.alive {
		return "it is down, and last reported " + m.posture.String() + ": " + comesBack
	}
	return what + " (" + m.posture.String() + ")"
}

// missingKey returns the primary key of other members that m is not known to hold, and those members. It returns "" if there is no
// such key.
func (p *pool) missingKey(m *member) (key string, keyUsers []*member) {
	for _, key := range p.keys {
		if holds, _ := m.holds(key); !holds {
			return key, p.withKey[key]
		}
	}
	return "", nil
}

// unreadableSenders returns the members that encrypt with a key that m certainly lacks.
func (p *pool) unreadableSenders(m *member) (g group[*member]) {
	if !m.ringIsKnown() {
		return g
	}
	// Count without a pass over the members: all that encrypt, minus those whose key m has.
	g.size = len(p.encrypters)
	for _, key := range m.ring() {
		g.size -= p.encryptWith[key]
	}
	g.first = firstMatches(p.firstEncrypters, func(o *member) bool { return m.lacks(o.key) })
	return g
}

// membersLacking returns the members that certainly lack a key.
func (p *pool) membersLacking(key string) group[*member] {
	g, known := p.lacking[key]
	if !known {
		g.first = firstMatches(p.knownRings, func(o *member) bool { return o.lacks(key) })
		g.size = len(p.knownRings) - p.holders[key]
		p.lacking[key] = g
	}
	return g
}

// damage returns what fails now because some agents took a step too early. Each finding
// is about an agent that has not taken the step yet, and names the agents that have.
func (p *pool) damage() []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	traffic := "gossip"
	if p.kind == "WAN" {
		traffic = "WAN gossip"
	}
	for _, m := range p.members {
		if m.posture == tlsutil.Unknown || m.TagMayLag {
			continue
		}
		prefix := ""
		if !m.alive {
			out = append(out, p.downReasons(m, traffic)...)
			prefix = "it last reported " + m.posture.String() + ": "
		}
		if why := m.gossipDamage(traffic, without(p.encrypters, m), without(p.refusers, m), p.unreadableSenders(m)); why != "" {
			out = append(out, m.finding("%s%s", prefix, why))
		}
	}
	return out
}

// gossipDamage returns the first reason why m cannot gossip with other members, with its advice, or "". Of those members, encrypters
// encrypt what they send, refusers refuse plaintext, and unreadable encrypt with a key that m lacks.
func (m *member) gossipDamage(traffic string, encrypters, refusers, unreadable group[*member]) string {
	advice := m.advice
	if isAboutOtherDatacenter := traffic != "gossip"; isAboutOtherDatacenter { // otherwise the LAN pool has the finding that counts
		advice = func(byHand string) string { return byHand }
	}
	switch {
	case m.posture == tlsutil.Plain && encrypters.size > 0:
		return fmt.Sprintf("it has no key, and cannot read the encrypted %s of %s; %s",
			traffic, encrypters.names(), advice("give it the key (encrypt)"))
	case unreadable.size > 0:
		return fmt.Sprintf("it does not have the key that %s (%s), and cannot read that %s; %s",
			unreadable.subject("encrypts with", "encrypt with"), unreadable.first[0].key, traffic, advice("give it the key (encrypt)"))
	case m.sendsPlaintext() && refusers.size > 0:
		return fmt.Sprintf("it sends plaintext, and %s its %s; %s",
			refusers.subject("refuses", "refuse"), traffic, advice("bring it to sending (encrypt, encrypt_verify_outgoing = true)"))
	}
	return ""
}

// downReasons explains why a member may only seem to be down: it refuses what others send, or
// they cannot read what it sends.
func (p *pool) downReasons(m *member, traffic string) []wire.EncryptionFinding {
	if m.refuses {
		if behind := without(p.plainSenders, m); behind.size > 0 {
			return []wire.EncryptionFinding{m.finding("other agents see it as down, perhaps because it refuses plaintext, which %s; "+
				"if it is running, bring %s to sending",
				behind.subject("sends", "send"), behind.names())}
		}
	}
	if m.posture < tlsutil.Sending || m.fetchesKeyLater() {
		return nil
	}
	membersWithoutKey := p.membersLacking(m.key)
	if membersWithoutKey.size == 0 {
		return nil
	}
	return []wire.EncryptionFinding{m.finding("other agents see it as down, perhaps because %s not have key %s and cannot read its %s",
		membersWithoutKey.subject("does", "do"), m.key, traffic)}
}
