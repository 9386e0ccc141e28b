package encryption

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"lictor/internal/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the rules of Judge in their simplest form, which compares all pairs of agents. It knows no tags that lag.

// JudgePairwise returns the parts of a verdict that depend on pairs of agents.
func JudgePairwise(rows []wire.EncryptionRow, now time.Time) (v wire.EncryptionVerdict) {
	agents := newAgents(rows)
	for _, p := range pairwisePools(agents) {
		v.Ladders = append(v.Ladders, p.judge())
		v.Damage = append(v.Damage, p.damage()...)
	}
	r := &pairwiseRPC{agents: agents, now: now}
	v.Ladders = append(v.Ladders, r.judge())
	v.Damage = append(v.Damage, r.damage()...)
	apart, rest := pairwiseTroubles(agents, v.Damage)
	v.Damage = append(v.Damage, apart...)
	for _, a := range agents {
		a.broken = a.isIn(v.Damage)
	}
	v.Warnings = append(warnings(agents, now, majorityTime(rows, now)), rest...)
	v.Damage, v.Warnings = limitFindings(v.Damage), limitFindings(v.Warnings)
	return v
}

type pairwisePool struct {
	kind, dc string
	members  []*member
	agents   []*agent
}

func (p *pairwisePool) add(m *member) {
	p.members, p.agents = append(p.members, m), append(p.agents, m.agent)
}

type pairwiseRPC struct {
	agents []*agent
	now    time.Time
}

func pairwisePools(agents []*agent) []pairwisePool {
	var out []pairwisePool
	wan := pairwisePool{kind: "WAN"}
	federated := false
	for _, a := range agents {
		if a.Datacenter == "" { // the row for all other datacenters, which could not be asked
			wan.add(&member{agent: a, posture: tlsutil.Unknown})
			continue
		}
		n := slices.IndexFunc(out, func(p pairwisePool) bool { return p.dc == a.Datacenter })
		if n < 0 {
			n = len(out)
			out = append(out, pairwisePool{kind: "LAN", dc: a.Datacenter})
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

func (p *pairwisePool) judge() wire.EncryptionLadder {
	l := judgeLadder(p.members, gossipSettings, p.blocks)
	l.Traffic, l.Pool, l.Datacenter = "gossip", p.kind, p.dc
	return l
}

func (p *pairwisePool) blocks(next tlsutil.Posture, isPending bool) []wire.EncryptionFinding {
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
		if key, from := p.missing(m); key != "" && !m.fetchesKeyLater() {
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
		if next == tlsutil.Strict && isPending && IsRecent(m.lastPlaintext) {
			out = append(out, m.pairwisePlaintext(m.lastPlaintext, "gossip", p.agents))
		}
	}
	return out
}

func (p *pairwisePool) missing(m *member) (key string, from []*member) {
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

func (p *pairwisePool) damage() []wire.EncryptionFinding {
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

func (p *pairwisePool) downReasons(m *member, where string) []wire.EncryptionFinding {
	if m.refuses {
		if behind := p.othersThat(m, (*member).sendsPlaintext); len(behind) > 0 {
			return []wire.EncryptionFinding{m.finding("other agents see it as down, perhaps because it refuses plaintext, which %s; if it runs, set encrypt_verify_incoming = false on %s",
				subject(behind, "sends", "send"), m.name())}
		}
	}
	if m.posture < tlsutil.Sending || m.fetchesKeyLater() {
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

func (p *pairwisePool) othersThat(m *member, match func(*member) bool) []*member {
	return filter(p.members, func(o *member) bool { return o != m && o.alive && match(o) })
}

func (r *pairwiseRPC) judge() wire.EncryptionLadder {
	var members []*member
	for _, a := range r.agents {
		members = append(members, &member{agent: a, posture: a.rpc})
	}
	l := judgeLadder(members, rpcSettings, func(next tlsutil.Posture, _ bool) []wire.EncryptionFinding { return r.blocks(next) })
	l.Traffic = "rpc"
	if l.SafeTo == tlsutil.Sending.String() && len(r.blocks(tlsutil.Strict)) == 0 {
		l.SafeTo = tlsutil.Strict.String()
	}
	return l
}

func (r *pairwiseRPC) blocks(next tlsutil.Posture) []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	for _, a := range r.agents {
		if next == tlsutil.Ready || next == tlsutil.Sending && !a.Server && a.Node != "" {
			continue
		}
		switch {
		case a.rpc == tlsutil.Unknown:
			out = append(out, a.finding("%s", a.unknownReason("has a certificate")))
			continue
		case a.CertNotAfter.IsZero() && !a.alive:
			out = append(out, a.finding("it is down, and last reported no certificate: %s", comesBack))
			continue
		case a.CertNotAfter.IsZero():
			out = append(out, a.finding("it has no certificate"))
			continue
		}
		if a.CertNotAfter.Before(r.now) {
			out = append(out, a.finding("its certificate expired on %s", day(a.CertNotAfter)))
		}
		if a.Server && a.Certificate != "server" {
			out = append(out, a.finding("it is a server and its certificate is not for one (role %s): it must have the name server.%s.<domain> (lictor secure gives it one)", a.Certificate, a.Datacenter))
		}
		if strangers := r.strangers(a, func(o *agent) bool { return next == tlsutil.Sending || o.Server }); len(strangers) > 0 {
			out = append(out, a.finding("%s not trust the CA of its certificate (%s)", subject(strangers, "does", "do"), a.CA))
		}
		if a.signerIsUnknown() && a.CertNotAfter.After(r.now) {
			out = append(out, a.finding("its own ca_file does not verify its certificate, so it is not known who accepts it: "+
				"if another CA has signed it, append that CA's certificate to its cert_file"))
		}
		if s := a.PlaintextRPC; next == tlsutil.Strict && !a.refuses && IsRecent(s) && s.From != "" && !r.certifiedAt(s.From) {
			f := a.pairwisePlaintext(s, "RPC", r.agents)
			f.Why += ", and no agent at that address has a certificate"
			out = append(out, f)
		}
	}
	return out
}

func (r *pairwiseRPC) strangers(a *agent, match func(*agent) bool) []*agent {
	if a.CA == "" {
		return nil
	}
	return r.othersThat(a, func(o *agent) bool { return len(o.Trusts) > 0 && match(o) && !o.accepts(a) })
}

func (r *pairwiseRPC) talk(a, b *agent) bool {
	if a.Datacenter == b.Datacenter {
		return a.Server || b.Server
	}
	return a.Server && b.Server
}

func (r *pairwiseRPC) certifiedAt(addr string) bool {
	return slices.ContainsFunc(r.agents, func(a *agent) bool { return a.host() == addr && !a.CertNotAfter.IsZero() })
}

func (r *pairwiseRPC) damage() []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	for _, a := range r.agents {
		if a.rpc == tlsutil.Unknown {
			continue
		}
		refusers := r.othersThat(a, func(o *agent) bool { return o.Server && o.refuses })
		diallers := r.othersThat(a, func(o *agent) bool { return a.Server && o.rpc >= tlsutil.Sending })
		switch {
		case a.CertNotAfter.IsZero():
			if len(refusers) > 0 {
				out = append(out, a.finding("it has no certificate, and %s its RPC; set verify_incoming = false on %s, or give %s a certificate",
					subject(refusers, "refuses", "refuse"), agentNames(refusers), a.name()))
			}
			if len(diallers) > 0 {
				out = append(out, a.finding("it has no certificate, and %s only TLS: calls to it fail; give %s a certificate, or put %s back to ready",
					subject(diallers, "dials", "dial"), a.name(), agentNames(diallers)))
			}
			continue
		case a.CertNotAfter.Before(r.now):
			all := slices.Concat(refusers, filter(diallers, func(o *agent) bool { return !o.Server || !o.refuses })) // each once
			if len(all) > 0 {
				out = append(out, a.finding("its certificate expired on %s: %s it", day(a.CertNotAfter), subject(all, "refuses", "refuse")))
			}
			continue
		}
		if a.Server && a.Certificate != "server" {
			if verifiers := r.othersThat(a, func(o *agent) bool { return o.rpc >= tlsutil.Sending && o.VerifyServerHostname }); len(verifiers) > 0 {
				out = append(out, a.finding("its certificate is not a server's (role %s), and %s host names: calls to it fail",
					a.Certificate, subject(verifiers, "verifies", "verify")))
			}
		}
		strangers := r.strangers(a, func(o *agent) bool { return o.rpc >= tlsutil.Sending && a.Server || o.refuses && o.Server })
		if len(strangers) > 0 {
			out = append(out, a.finding("%s not trust the CA of its certificate (%s), and %s RPC with it", subject(strangers, "does", "do"), a.CA, plural.Pick(len(strangers), "refuses", "refuse")))
		}
	}
	return out
}

func (r *pairwiseRPC) othersThat(a *agent, match func(*agent) bool) []*agent {
	return filter(r.agents, func(o *agent) bool { return o != a && o.alive && r.talk(a, o) && match(o) })
}

func (a *agent) pairwisePlaintext(s *wire.EncryptionSeen, traffic string, known []*agent) wire.EncryptionFinding {
	from := cmp.Or(s.From, "an agent")
	at := filter(known, func(o *agent) bool { return o.Node != "" && o.host() == s.From })
	if s.From != "" && len(at) == 1 { // behind NAT, several agents may have one address
		from = at[0].Node + " (" + s.From + ")"
	}
	f := a.finding("it got plaintext %s %s from %s", traffic, ago(s), from)
	f.EndsInSeconds = int64(recentPeriod/time.Second) + 1 - max(s.AgoSeconds, 0)
	return f
}

func pairwiseTroubles(agents []*agent, damage []wire.EncryptionFinding) (apart, rest []wire.EncryptionFinding) {
	for _, a := range agents {
		if a.Report == nil {
			continue
		}
		for _, t := range a.Report.Troubles {
			if !IsRecent(t.Last) {
				continue
			}
			when := ago(t.Last)
			if t.Last.From != "" {
				when += " from " + t.Last.From
			}
			known := slices.ContainsFunc(agents, func(o *agent) bool { return o.host() == t.Peer && o.isIn(damage) })
			with := strings.TrimSpace(t.Node + " " + t.Peer)
			if t.Apart && t.Traffic == "rpc" {
				apart = append(apart, a.finding("its RPC fails with every server. With %s, it last failed %s: %s", with, when, t.Reason))
			} else if t.Apart && !known {
				apart = append(apart, a.finding("its gossip with %s failed, and it does not see that agent as alive (last %s): %s", with, when, t.Reason))
			} else {
				rest = append(rest, a.finding("%s with %s failed (%s, last %s): %s", t.Traffic, with, plural.Count(t.Count, "time"), when, t.Reason))
			}
		}
	}
	return apart, rest
}

func (a *agent) isIn(damage []wire.EncryptionFinding) bool {
	return slices.ContainsFunc(damage, func(f wire.EncryptionFinding) bool { return f.Node == a.Node && f.Datacenter == a.Datacenter })
}
