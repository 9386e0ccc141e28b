package encryption

import (
	"slices"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// pool is a gossip pool and its members.
type pool struct {
	kind, dc string
	members  []*member
	agents   []*agent // of the members
}

func (p *pool) add(m *member) { p.members, p.agents = append(p.members, m), append(p.agents, m.agent) }

// member is an agent, with its settings for one kind of traffic: the gossip of a pool, or RPC.
type member struct {
	*agent
	posture tlsutil.Posture
	// refuses is true if the agent accepts only encrypted gossip, whatever its posture.
	refuses       bool
	key           string
	otherKeys     []string
	lastPlaintext *wire.EncryptionSeen // when the agent last accepted it
}

func newMember(a *agent, posture string, refuses bool, key string, otherKeys []string, lastPlaintext *wire.EncryptionSeen) *member {
	p := tlsutil.ParsePosture(posture)
	return &member{a, p, refuses || p == tlsutil.Strict, key, otherKeys, lastPlaintext}
}

// poolsOf returns the LAN pool of each datacenter and, if any agent is in it, the WAN
// pool.
func poolsOf(agents []*agent) []pool {
	var out []pool
	wan := pool{kind: "WAN"}
	federated := false
	for _, a := range agents {
		if a.Datacenter == "" { // the row for all other datacenters, which could not be asked
			wan.add(&member{agent: a, posture: tlsutil.Unknown})
			continue
		}
		n := slices.IndexFunc(out, func(p pool) bool { return p.dc == a.Datacenter })
		if n < 0 {
			n = len(out)
			out = append(out, pool{kind: "LAN", dc: a.Datacenter})
		}
		out[n].add(newMember(a, a.Gossip, a.RefusesGossip, a.Key, a.OtherKeys, a.PlaintextGossip))
		if a.Node == "" || a.Server {
			m := newMember(a, a.GossipWAN, a.RefusesGossipWAN, a.KeyWAN, a.OtherWAN, nil)
			if a.Report != nil && a.Report.WAN != nil {
				m.lastPlaintext = a.Report.WAN.LastPlaintext
			}
			// A server whose report has no WAN pool is not in one.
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
	// A tag has only the primary key, and a report that was cut may lack some keys.
	return false, m.posture == tlsutil.Plain || m.Report != nil && !m.Report.Cut
}

// catchesUp reports whether the member is down, and gets the present key from the servers when it comes back.
func (m *member) catchesUp() bool { return !m.alive && m.CertIssued }

// judge applies the rules of blocks to the pool's next step. It is never safe to go further than that, because the step
// after it needs all members at this one.
func (p *pool) judge() wire.EncryptionLadder {
	l := judgeLadder(p.members, gossipSettings, p.blocks)
	l.Traffic, l.Pool, l.Datacenter = "gossip", p.kind, p.dc
	return l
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
	for _, m := range p.members {
		if m.posture == tlsutil.Unknown {
			if next != tlsutil.Ready {
				out = append(out, m.finding("%s", m.unknownReason("can decrypt")))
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
				out = append(out, m.finding("it has key %s but not %s, which %s", m.key, key, subject(from, "has", "have")))
			} else {
				out = append(out, m.finding("its key is %s, and %s %s: it is unknown whether it also has that one", m.key, subject(from, "has", "have"), key))
			}
		}
		if next == tlsutil.Sending && m.posture == tlsutil.Ready && m.refuses {
			if behind := p.othersThat(m, (*member).sendsPlaintext); len(behind) > 0 {
				out = append(out, m.finding("it already refuses plaintext, which %s: set encrypt_verify_incoming = false on it first",
					subject(behind, "still sends", "still send")))
			}
		}
		// After the last step, the plaintext may have been accepted before it.
		if next == tlsutil.Strict && toTake && IsRecent(m.lastPlaintext) {
			out = append(out, m.plaintextFinding(m.lastPlaintext, "gossip", p.agents))
		}
	}
	return out
}

// comesBack says why an agent that is down blocks a step.
const comesBack = "it will come back with its old configuration (force-leave it if it does not come back)"

// unknownReason explains why an agent with an unknown posture blocks a step. needed is what the step needs of it.
func (a *agent) unknownReason(needed string) string {
	switch {
	case a.Node == "":
		return a.silentReason()
	case !a.alive:
		return "it is down, and its encryption is unknown: " + comesBack
	}
	return "it is unknown whether it " + needed + ": " + a.silentReason()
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

// missing returns a key that m does not hold but other members encrypt with, or will, and
// the members that have it. It returns "" if m lacks no key.
func (p *pool) missing(m *member) (key string, from []*member) {
	for _, o := range p.members {
		if o.key == "" || !o.alive {
			continue
		}
		if holds, _ := m.holds(o.key); !holds && (key == "" || key == o.key) {
			key = o.key
			from = append(from, o)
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
	for _, m := range p.members {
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
				out = append(out, m.finding("%sit sends plaintext, and %s its %s; set encrypt_verify_incoming = false on %s, or bring %s to sending",
					seen, subject(ahead, "refuses", "refuse"), where, agentNames(ahead), m.name()))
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
			out = append(out, m.finding("%sit does not have the key that %s (%s), and cannot read that %s; give %s the key, with the keyring command or in its configuration",
				seen, subject(lacks, "encrypts with", "encrypt with"), lacks[0].key, where, m.name()))
		}
	}
	return out
}

// downReasons explains why a member may only seem to be down: it refuses what others send, or
// they cannot read what it sends.
func (p *pool) downReasons(m *member, where string) []wire.EncryptionFinding {
	if m.refuses {
		if behind := p.othersThat(m, (*member).sendsPlaintext); len(behind) > 0 {
			return []wire.EncryptionFinding{m.finding("other agents see it as down, perhaps because it refuses plaintext, which %s; if it runs, set encrypt_verify_incoming = false on %s",
				subject(behind, "sends", "send"), m.name())}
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
	return []wire.EncryptionFinding{m.finding("other agents see it as down, perhaps because %s not have key %s and cannot read its %s",
		subject(cannot, "does", "do"), m.key, where)}
}

// othersThat returns the live agents of the pool, except m, that match.
func (p *pool) othersThat(m *member, match func(*member) bool) []*member {
	return filter(p.members, func(o *member) bool { return o != m && o.alive && match(o) })
}
