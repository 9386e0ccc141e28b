package encryption

import (
	"maps"
	"slices"
	"time"

	"lictor/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// rpcTraffic is the RPC traffic between the agents: between clients and servers of one
// datacenter, and between the servers of all datacenters.
type rpcTraffic struct {
	agents []*agent
	now    time.Time
}

// judge applies the rules of blocks to the next step.
func (r *rpcTraffic) judge() wire.EncryptionLadder {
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

// blocks returns the agents that make it unsafe to take the step to next.
//
//   - The step to ready is always safe. Loading a certificate changes nothing until a
//     peer asks for it.
//   - The step to sending is safe once every server has a valid certificate for
//     server.<datacenter>.<domain>, by a CA that every agent trusts. An agent that dials
//     only TLS cannot call other servers, and this step also turns on
//     verify_server_hostname. Clients are not checked, because no agent dials them.
//   - The step to strict is safe once every agent, client or server, has a valid
//     certificate by a CA that every server trusts. A strict server accepts no other
//     callers. The agents need not dial TLS already: a Lictor agent with a certificate
//     uses it when a server refuses plaintext. So a cluster may go from ready to strict
//     at once. An agent with an unknown posture may be of another kind that does not do
//     this, so it blocks the step.
func (r *rpcTraffic) blocks(next tlsutil.Posture) []wire.EncryptionFinding {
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
		if s := a.PlaintextRPC; next == tlsutil.Strict && !a.refuses && IsRecent(s) && s.From != "" && !r.certifiedAt(s.From) {
			f := a.plaintextFinding(s, "RPC", r.agents)
			f.Why += ", and no agent at that address has a certificate"
			out = append(out, f)
		}
	}
	return out
}

// Refuses says why a server would refuse an agent if it required certificates. It returns "" if it
// would not. The rules are those of blocks.
func Refuses(server, caller wire.EncryptionRow, now time.Time) string {
	r := &rpcTraffic{agents: newAgents([]wire.EncryptionRow{server, caller}), now: now}
	for _, f := range r.blocks(tlsutil.Strict) {
		if f.Node == caller.Node {
			return f.Why
		}
	}
	return ""
}

// strangers returns the agents that talk with a, match, and do not trust the CA of a's
// certificate. It leaves out agents that do not report which CAs they trust.
func (r *rpcTraffic) strangers(a *agent, match func(*agent) bool) []*agent {
	if a.CA == "" {
		return nil
	}
	return r.othersThat(a, func(o *agent) bool { return len(o.Trusts) > 0 && match(o) && !o.accepts(a) })
}

// accepts returns whether the agent trusts a CA that verifies the certificate of o.
func (a *agent) accepts(o *agent) bool {
	return slices.ContainsFunc(a.Trusts, func(ca string) bool { return ca == o.CA || slices.Contains(o.OlderCAs, ca) })
}

// talk returns whether two agents call each other. Within a datacenter, at least one of
// the two is a server. Between datacenters, both are.
func (r *rpcTraffic) talk(a, b *agent) bool {
	if a.Datacenter == b.Datacenter {
		return a.Server || b.Server
	}
	return a.Server && b.Server
}

// certifiedAt returns whether an agent with a certificate is at addr.
func (r *rpcTraffic) certifiedAt(addr string) bool {
	return slices.ContainsFunc(r.agents, func(a *agent) bool { return a.host() == addr && !a.CertNotAfter.IsZero() })
}

// damage returns what fails now because some agents took a step too early, or because of
// a bad certificate.
func (r *rpcTraffic) damage() []wire.EncryptionFinding {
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

// othersThat returns the live agents that talk with a and match.
func (r *rpcTraffic) othersThat(a *agent, match func(*agent) bool) []*agent {
	return filter(r.agents, func(o *agent) bool { return o != a && o.alive && r.talk(a, o) && match(o) })
}

// withoutPostQuantum returns the agents that are connected to servers without a post-quantum key
// exchange, as the servers report it, and those that permit none.
func (r *rpcTraffic) withoutPostQuantum() []wire.EncryptionFinding {
	servers := map[string][]*agent{} // by the address of the peer
	for _, a := range r.agents {
		if a.Report == nil {
			continue
		}
		for _, addr := range a.Report.RPC.WithoutPostQuantum {
			servers[addr] = append(servers[addr], a)
		}
	}
	out := []wire.EncryptionFinding{} // JSON would show nil as null
	for _, a := range r.agents {
		if a.Report != nil && a.Report.RPC.OnlyClassical {
			out = append(out, a.finding("its tls_ecdh_curves has no post-quantum key exchange"))
			delete(servers, a.host())
		} else if with := servers[a.host()]; a.Node != "" && len(with) > 0 {
			out = append(out, a.finding("its RPC with %s has no post-quantum key exchange", agentNames(with)))
			delete(servers, a.host())
		}
	}
	for _, addr := range slices.Sorted(maps.Keys(servers)) {
		out = append(out, wire.EncryptionFinding{Node: addr, Why: "its RPC with " + agentNames(servers[addr]) + " has no post-quantum key exchange"})
	}
	return out
}
