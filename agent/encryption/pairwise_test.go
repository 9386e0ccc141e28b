package encryption

import (
	"cmp"
	"slices"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the rules of Judge in their simplest form, which compares all pairs of agents. It knows no tags that lag.

// JudgePairwise returns the parts of a verdict that depend on pairs of agents.
func JudgePairwise(rows []wire.EncryptionRow, now time.Time) (v wire.EncryptionVerdict) {
	agents := newAgents(rows)
	markManaged(agents, nil)
	markOddCAs(agents)
	for _, p := range pairwisePools(agents) {
		v.Ladders = append(v.Ladders, p.judge())
		v.Damage = append(v.Damage, p.damage()...)
	}
	r := &pairwiseRPC{agents: agents, now: now}
	v.Ladders = append(v.Ladders, r.judge())
	var rest []wire.EncryptionFinding
	v.Damage, rest = findCauses(agents, v.Damage, r.damage())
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

func (p *pairwisePool) blocks(next tlsutil.Posture, state stepState) []wire.EncryptionFinding {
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
				out = append(out, m.finding("it already refuses plaintext, which %s: take this step there first",
					subject(behind, "still sends", "still send")))
			}
		}
		// After the last step, the plaintext may have been accepted before it.
		if next == tlsutil.Strict && state == stepPending && IsRecent(m.lastPlaintext) {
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
		refusers := p.othersThat(m, func(o *member) bool { return o.refuses })
		encrypters := p.othersThat(m, func(o *member) bool { return o.posture >= tlsutil.Sending })
		lacks := p.othersThat(m, func(o *member) bool {
			holds, certain := m.holds(o.key)
			return o.posture >= tlsutil.Sending && !holds && certain
		})
		if why := m.gossipDamage(where, groupOf(encrypters), groupOf(refusers), groupOf(lacks)); why != "" {
			out = append(out, m.finding("%s%s", seen, why))
		}
	}
	return out
}

func (p *pairwisePool) downReasons(m *member, where string) []wire.EncryptionFinding {
	if m.refuses {
		if behind := p.othersThat(m, (*member).sendsPlaintext); len(behind) > 0 {
			return []wire.EncryptionFinding{m.finding("other agents see it as down, perhaps because it refuses plaintext, which %s; if it is running, bring %s to sending",
				subject(behind, "sends", "send"), agentNames(behind))}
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
	l := judgeLadder(members, rpcSettings, func(next tlsutil.Posture, _ stepState) []wire.EncryptionFinding { return r.blocks(next) })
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
			out = append(out, a.finding("it is a server and its certificate is not a server certificate (role %s): it must have the name server.%s.<domain> (lictor secure gives it one)", a.Certificate, a.Datacenter))
		}
		if distrusting := r.distrusting(a, func(o *agent) bool { return next == tlsutil.Sending || o.Server }); len(distrusting) > 0 {
			out = append(out, a.finding("%s not trust its certificate's CA (%s)", subject(distrusting, "does", "do"), a.CA))
		}
		if a.signerIsUnknown() && a.CertNotAfter.After(r.now) {
			out = append(out, a.finding("its own ca_file does not verify its certificate, so it is unknown which agents accept it: "+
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

func (r *pairwiseRPC) distrusting(a *agent, match func(*agent) bool) []*agent {
	if a.CA == "" {
		return nil
	}
	return r.othersThat(a, func(o *agent) bool { return len(o.Trusts) > 0 && match(o) && !o.accepts(a) && a.mustSuit(o) })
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
		if why := a.rpcDamage(r.othersThat(a, func(*agent) bool { return true }), r.now); why != "" {
			out = append(out, a.finding("%s", why))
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
	f := a.finding("it received plaintext %s %s from %s", traffic, ago(s), from)
	f.EndsInSeconds = int64(recentPeriod/time.Second) + 1 - max(s.AgoSeconds, 0)
	return f
}
