package encryption

import (
	"slices"

	"lictor/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// pool is a gossip pool and its members.
type pool struct {
	kind, dc string
	members  []member
}

// member is an agent, with its settings for one pool.
type member struct {
	*agent
	posture tlsutil.Posture
	// refuses is true if the agent accepts only encrypted gossip, whatever its posture.
	refuses       bool
	key           string
	otherKeys     []string
	lastPlaintext *wire.EncryptionSeen // when the agent last accepted it
}

// poolsOf returns the LAN pool of each datacenter and, if any agent is in it, the WAN
// pool.
func poolsOf(agents []agent) []pool {
	var out []pool
	wan := pool{kind: "WAN"}
	federated := false
	for i := range agents {
		a := &agents[i]
		if a.Datacenter == "" { // the row for all other datacenters, which could not be asked
			wan.members = append(wan.members, member{agent: a, posture: tlsutil.Unknown})
			continue
		}
		n := slices.IndexFunc(out, func(p pool) bool { return p.dc == a.Datacenter })
		if n < 0 {
			n = len(out)
			out = append(out, pool{kind: "LAN", dc: a.Datacenter})
		}
		m := member{agent: a, posture: tlsutil.ParsePosture(a.Gossip), key: a.Key, otherKeys: a.OtherKeys, lastPlaintext: a.PlaintextGossip}
		m.refuses = a.RefusesGossip || m.posture == tlsutil.Strict
		out[n].members = append(out[n].members, m)
		if a.Node == "" || a.Server {
			m.posture, m.key, m.otherKeys = tlsutil.ParsePosture(a.GossipWAN), a.KeyWAN, a.OtherWAN
			m.refuses, m.lastPlaintext = a.RefusesGossipWAN || m.posture == tlsutil.Strict, nil
			if a.Report != nil && a.Report.WAN != nil {
				m.lastPlaintext = a.Report.WAN.LastPlaintext
			}
			// A server whose report has no WAN pool is not in one.
			if a.GossipWAN != "" || !a.asked {
				wan.members = append(wan.members, m)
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
	// A tag has only the primary key, and a report that was cut may lack some keys.
	return false, m.posture == tlsutil.Plain || m.asked && !m.Report.Cut
}

// catchesUp reports whether the member is down, and gets the present key from the servers when it comes back.
func (m *member) catchesUp() bool { return !m.alive && m.CertIssued }

// judge applies the rules of blocks to the pool's next step.
func (p *pool) judge() wire.EncryptionLadder {
	l := wire.EncryptionLadder{Traffic: "gossip", Pool: p.kind, Datacenter: p.dc, Agents: p.agentCount()}
	step := p.step()
	l.Step = step.String()
	if step == tlsutil.Unknown || step == tlsutil.Strict {
		l.Blocks = p.blocks(step, false)
		return l
	}
	next := step + 1
	l.Next, l.Settings = next.String(), gossipSettings[next]
	for i := range p.members {
		if p.members[i].posture >= next {
			l.AtNext++
		}
	}
	l.Blocks = p.blocks(next, true)
	if l.Safe = len(l.Blocks) == 0; l.Safe {
		l.SafeTo = l.Next // never further than one step, because the step after it needs all members at this one
	}
	return l
}

func (p *pool) agentCount() (n int) {
	for i := range p.members {
		if p.members[i].Node != "" {
			n++
		}
	}
	return n
}

// step returns the lowest known posture of the members that are alive.
func (p *pool) step() tlsutil.Posture {
	step := tlsutil.Unknown
	for i := range p.members {
		if m := &p.members[i]; m.alive && m.posture != tlsutil.Unknown && (step == tlsutil.Unknown || m.posture < step) {
			step = m.posture
		}
	}
	return step
}

// blocks returns the members that make it unsafe to take the step to next. If toTake is
// false, the live members have already taken it, and blocks returns the members that have
// not.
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
func (p *pool) blocks(next tlsutil.Posture, toTake bool) []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	for i := range p.members {
		m := &p.members[i]
		if m.posture == tlsutil.Unknown {
			if next != tlsutil.Ready {
				out = append(out, m.finding("%s", unknownReason(m)))
			}
			continue
		}
		if next >= tlsutil.Sending && m.posture < next-1 {
			out = append(out, m.finding("%s", behindReason(m)))
			continue
		}
		if m.posture == tlsutil.Plain {
			continue
		}
		if key, from := p.missing(m); key != "" && !m.catchesUp() {
			if _, certain := m.holds(key); certain {
				out = append(out, m.finding("it has key %s but not %s, which %s %s", m.key, key, agentNames(from), plural.Pick(len(from), "has", "have")))
			} else {
				out = append(out, m.finding("its key is %s, and %s %s %s: it is unknown whether it also has that one", m.key, agentNames(from), plural.Pick(len(from), "has", "have"), key))
			}
		}
		if next == tlsutil.Sending && m.posture == tlsutil.Ready && m.refuses {
			if behind := p.othersThat(m, (*member).sendsPlaintext); len(behind) > 0 {
				out = append(out, m.finding("it already refuses plaintext, which %s still %s: set encrypt_verify_incoming = false on it first",
					agentNames(behind), plural.Pick(len(behind), "sends", "send")))
			}
		}
		if next < tlsutil.Strict || !toTake {
			continue // after the last step, the plaintext may have been accepted before it
		}
		if f, ok := m.plaintextFinding(m.lastPlaintext, "gossip", p.agents()); ok {
			out = append(out, f)
		}
	}
	return out
}

func (p *pool) agents() (out []agent) {
	for i := range p.members {
		out = append(out, *p.members[i].agent)
	}
	return out
}

// unknownReason explains why a member with an unknown posture blocks a step.
func unknownReason(m *member) string {
	switch {
	case m.Node == "":
		return m.silentReason()
	case !m.alive:
		return "it is down, and its encryption is unknown: it will come back with its old configuration (force-leave it if it does not come back)"
	}
	return "it is unknown whether it can decrypt: " + m.silentReason()
}

// behindReason explains what a member that is behind still does.
func behindReason(m *member) string {
	what := "it still sends plaintext"
	if m.posture == tlsutil.Plain {
		what = "it has no key yet"
	}
	if !m.alive {
		return "it is down, and last reported " + m.posture.String() + ": it will come back with its old configuration (force-leave it if it does not come back)"
	}
	return what + " (" + m.posture.String() + ")"
}

// missing returns a key that m does not hold but other members encrypt with, or will, and
// the members that have it. It returns "" if m lacks no key.
func (p *pool) missing(m *member) (key string, from []*agent) {
	for i := range p.members {
		o := &p.members[i]
		if o.key == "" || !o.alive {
			continue
		}
		if holds, _ := m.holds(o.key); !holds && (key == "" || key == o.key) {
			key = o.key
			from = append(from, o.agent)
		}
	}
	return key, from
}

// damage returns what fails now because some agents took a step too early. Each finding
// is about an agent that has not taken the step yet, and names the agents that have.
func (p *pool) damage() []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	where := "gossip"
	if p.kind == "WAN" {
		where = "WAN gossip"
	}
	for i := range p.members {
		m := &p.members[i]
		if m.posture == tlsutil.Unknown {
			continue
		}
		seen := ""
		if !m.alive {
			out = append(out, p.downReasons(m, where)...)
			seen = "it last reported " + m.posture.String() + ": "
		}
		if m.sendsPlaintext() {
			if ahead := p.othersThat(m, func(o *member) bool { return o.refuses }); len(ahead) > 0 {
				out = append(out, m.finding("%sit sends plaintext, and %s %s its %s; set encrypt_verify_incoming = false on %s, or bring %s to sending",
					seen, agentNames(ahead), plural.Pick(len(ahead), "refuses", "refuse"), where, agentNames(ahead), m.name()))
			}
		}
		if m.posture == tlsutil.Plain {
			if ahead := p.othersThat(m, func(o *member) bool { return o.posture >= tlsutil.Sending }); len(ahead) > 0 {
				out = append(out, m.finding("%sit has no key, and cannot read the encrypted %s of %s; put %s back to ready, or give %s the key",
					seen, where, agentNames(ahead), agentNames(ahead), m.name()))
			}
			continue
		}
		lacks := p.othersThat(m, func(o *member) bool {
			holds, certain := m.holds(o.key)
			return o.posture >= tlsutil.Sending && !holds && certain
		})
		if len(lacks) > 0 {
			out = append(out, m.finding("%sit does not have the key that %s %s (%s), and cannot read that %s; give %s the key, with the keyring command or in its configuration",
				seen, agentNames(lacks), plural.Pick(len(lacks), "encrypts with", "encrypt with"), p.keyOf(lacks[0]), where, m.name()))
		}
	}
	return out
}

// downReasons explains why a member may only seem to be down: it refuses what others send, or
// they cannot read what it sends.
func (p *pool) downReasons(m *member, where string) []wire.EncryptionFinding {
	if m.refuses {
		if behind := p.othersThat(m, (*member).sendsPlaintext); len(behind) > 0 {
			return []wire.EncryptionFinding{m.finding("other agents see it as down, perhaps because it refuses plaintext, which %s %s; if it runs, set encrypt_verify_incoming = false on %s",
				agentNames(behind), plural.Pick(len(behind), "sends", "send"), m.name())}
		}
	}
	if m.posture < tlsutil.Sending || m.catchesUp() {
		return nil
	}
	cannot := p.othersThat(m, func(o *member) bool {
		holds, certain := o.holds(m.key)
		return o.posture != tlsutil.Unknown && !holds && certain
	})
	if len(cannot) == 0 {
		return nil
	}
	return []wire.EncryptionFinding{m.finding("other agents see it as down, perhaps because %s %s not have key %s and cannot read its %s",
		agentNames(cannot), plural.Pick(len(cannot), "does", "do"), m.key, where)}
}

// othersThat returns the live agents of the pool, except m, that match.
func (p *pool) othersThat(m *member, match func(*member) bool) []*agent {
	var out []*agent
	for i := range p.members {
		if o := &p.members[i]; o.agent != m.agent && o.alive && match(o) {
			out = append(out, o.agent)
		}
	}
	return out
}

func (p *pool) keyOf(a *agent) string {
	for i := range p.members {
		if p.members[i].agent == a {
			return p.members[i].key
		}
	}
	return ""
}
