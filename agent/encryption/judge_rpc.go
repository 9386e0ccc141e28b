package encryption

import (
	"maps"
	"slices"
	"time"

	"lictor/internal/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file judges the ladder of RPC: which agents make the next step unsafe (blocks), and which calls fail now (damage).

// rpcTraffic is the RPC traffic between the agents: between clients and servers of one
// datacenter, and between the servers of all datacenters.
type rpcTraffic struct {
	agents []*agent
	now    time.Time
	hosts  hosts
	// The live agents that talk with a client or with a server of each datacenter.
	peersOfClients, peersOfServers map[string][]*agent
	// certified has the host addresses of the agents that have a certificate.
	certified map[string]bool
}

func newRPCTraffic(agents []*agent, now time.Time) *rpcTraffic {
	r := &rpcTraffic{
		agents: agents, now: now, hosts: hosts{},
		peersOfClients: map[string][]*agent{}, peersOfServers: map[string][]*agent{}, certified: map[string]bool{},
	}
	for _, a := range agents {
		r.hosts.add(a)
		if !a.CertNotAfter.IsZero() {
			r.certified[a.host()] = true
		}
		if a.Server && a.affectsOthers() {
			r.peersOfClients[a.Datacenter] = append(r.peersOfClients[a.Datacenter], a)
		}
		if _, listed := r.peersOfServers[a.Datacenter]; a.Server && !listed {
			isPeer := func(o *agent) bool { return o.Server || o.Datacenter == a.Datacenter }
			r.peersOfServers[a.Datacenter] = filter(agents, func(o *agent) bool { return o.affectsOthers() && isPeer(o) })
		}
	}
	return r
}

// judge applies the rules of blocks to the next step.
func (r *rpcTraffic) judge() wire.EncryptionLadder {
	var members []*member
	for _, a := range r.agents {
		members = append(members, &member{agent: a, posture: a.rpc})
	}
	l := judgeLadder(members, rpcSettings, func(nextPosture tlsutil.Posture, _ bool) []wire.EncryptionFinding { return r.blocks(nextPosture) })
	l.Traffic = "rpc"
	// Unlike gossip, RPC may go from ready to strict at once: see blocks.
	if l.SafeTo == tlsutil.Sending.String() && len(r.blocks(tlsutil.Strict)) == 0 {
		l.SafeTo = tlsutil.Strict.String()
	}
	return l
}

// blocks returns the agents that make it unsafe to take the step to nextPosture.
//
//   - The step to ready is always safe. Loading a certificate changes nothing until a
//     peer asks for it.
//   - The step to sending is safe once every server has a valid certificate for
//     server.<datacenter>.<domain>, by a CA that every agent trusts. An agent that dials
//     only TLS cannot call a server without a certificate. The name matters because this
//     step also turns on verify_server_hostname. Clients are not checked, because no
//     agent dials them.
//   - The step to strict is safe once every agent, client or server, has a valid
//     certificate by a CA that every server trusts. A strict server accepts no other
//     callers. The agents need not dial TLS already: a Lictor agent with a certificate
//     uses it when a server refuses plaintext. So a cluster may go from ready to strict
//     at once. An agent with an unknown posture may run another program that does not
//     switch to TLS, so it blocks the step.
func (r *rpcTraffic) blocks(nextPosture tlsutil.Posture) []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	for _, a := range r.agents {
		isClient := !a.Server && a.Node != ""
		neverDialled := nextPosture == tlsutil.Sending && isClient
		if nextPosture == tlsutil.Ready || neverDialled {
			continue
		}
		switch {
		case a.rpc == tlsutil.Unknown:
			out = append(out, a.finding("%s", a.unknownReason("has a certificate")))
			continue
		case a.TagMayLag && a.CertNotAfter.Before(r.now): // also if it has announced no certificate
			out = append(out, a.finding("it is unknown whether it has a valid certificate: %s", a.silentReason()))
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
			out = append(out, a.finding("it is a server and its certificate is not for one (role %s): "+
				"it must have the name server.%s.<domain> (lictor secure gives it one)", a.Certificate, a.Datacenter))
		}
		// At sending, all peers verify the certificate of a, which is a server here. At strict, the servers verify their callers.
		willVerify := func(o *agent) bool { return nextPosture == tlsutil.Sending || o.Server }
		if distrusting := r.distrustingPeers(a, willVerify); len(distrusting) > 0 {
			out = append(out, a.finding("%s not trust the CA of its certificate (%s)", subject(distrusting, "does", "do"), a.CA))
		}
		if a.signerIsUnknown() && a.CertNotAfter.After(r.now) {
			out = append(out, a.finding("its own ca_file does not verify its certificate, so it is not known who accepts it: "+
				"if another CA has signed it, append that CA's certificate to its cert_file"))
		}
		plaintext := a.PlaintextRPC
		hasCallerWithoutCertificate := IsRecent(plaintext) && plaintext.From != "" && !r.certified[plaintext.From]
		if nextPosture == tlsutil.Strict && !a.refuses && hasCallerWithoutCertificate {
			f := a.plaintextFinding(plaintext, "RPC", r.hosts)
			f.Why += ", and no agent at that address has a certificate"
			out = append(out, f)
		}
	}
	return out
}

// Refuses says why a server would refuse caller if the server required certificates. It returns "" if caller would be accepted. The rules
// are those of rpcTraffic.blocks.
func Refuses(server, caller wire.EncryptionRow, now time.Time) string {
	r := newRPCTraffic(newAgents([]wire.EncryptionRow{server, caller}), now)
	for _, f := range r.blocks(tlsutil.Strict) {
		if f.Node == caller.Node {
			return f.Why
		}
	}
	return ""
}

// distrustingPeers returns the RPC peers of an agent that match, and that do not trust the CA of its certificate. It leaves out agents
// that do not report which CAs they trust.
func (r *rpcTraffic) distrustingPeers(a *agent, match func(*agent) bool) []*agent {
	if a.CA == "" {
		return nil
	}
	return r.matchingPeers(a, func(o *agent) bool { return len(o.Trusts) > 0 && match(o) && !o.accepts(a) })
}

// signerIsUnknown reports whether the agent lists the CAs that it trusts, but cannot tell which CA has signed its own certificate.
func (a *agent) signerIsUnknown() bool {
	return a.Report != nil && len(a.Trusts) > 0 && a.CA == "" && !a.CertIssued
}

// accepts returns whether the agent trusts a CA that verifies the certificate of peer.
func (a *agent) accepts(peer *agent) bool {
	return slices.ContainsFunc(a.Trusts, func(ca string) bool { return ca == peer.CA || slices.Contains(peer.OlderCAs, ca) })
}

// damage returns what fails now because some agents took a step too early, or because of
// a bad certificate.
func (r *rpcTraffic) damage() []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	for _, a := range r.agents {
		if a.rpc == tlsutil.Unknown || a.TagMayLag {
			continue
		}
		// refusers are the servers that require a certificate from this agent. diallers are the agents that call this agent only over
		// TLS.
		refusers := r.matchingPeers(a, func(o *agent) bool { return o.Server && o.refuses })
		diallers := r.matchingPeers(a, func(o *agent) bool { return a.Server && o.rpc >= tlsutil.Sending })
		switch {
		case a.CertNotAfter.IsZero(): // it has no certificate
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
			verifiers := r.matchingPeers(a, func(o *agent) bool { return o.rpc >= tlsutil.Sending && o.VerifyServerHostname })
			if len(verifiers) > 0 {
				out = append(out, a.finding("its certificate is not a server's (role %s), and %s host names: calls to it fail",
					a.Certificate, subject(verifiers, "verifies", "verify")))
			}
		}
		distrusting := r.distrustingPeers(a, func(o *agent) bool {
			verifiesAsCaller := o.rpc >= tlsutil.Sending && a.Server
			verifiesAsServer := o.refuses && o.Server
			return verifiesAsCaller || verifiesAsServer
		})
		if len(distrusting) > 0 {
			out = append(out, a.finding("%s not trust the CA of its certificate (%s), and %s RPC with it",
				subject(distrusting, "does", "do"), a.CA, plural.Pick(len(distrusting), "refuses", "refuse")))
		}
	}
	return out
}

// matchingPeers returns the live RPC peers of an agent that match. Within a datacenter, two agents are peers if at least one is a
// server. Between datacenters, both must be servers.
func (r *rpcTraffic) matchingPeers(a *agent, match func(*agent) bool) []*agent {
	peers := r.peersOfClients[a.Datacenter]
	if a.Server {
		peers = r.peersOfServers[a.Datacenter]
	}
	return filter(peers, func(o *agent) bool { return o != a && match(o) })
}

// withoutPostQuantum returns the agents whose connections to servers have no post-quantum key exchange, according to the servers.
// It also returns the agents whose settings permit none.
func (r *rpcTraffic) withoutPostQuantum() []wire.EncryptionFinding {
	servers := map[string][]*agent{} // for each address, the servers that have such a connection with it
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
		} else if peerServers := servers[a.host()]; a.Node != "" && len(peerServers) > 0 {
			out = append(out, a.finding("its RPC with %s has no post-quantum key exchange", agentNames(peerServers)))
			delete(servers, a.host())
		}
	}
	// The remaining addresses belong to no known agent.
	for _, addr := range slices.Sorted(maps.Keys(servers)) {
		why := "its RPC with " + agentNames(servers[addr]) + " has no post-quantum key exchange"
		out = append(out, wire.EncryptionFinding{Node: addr, Why: why})
	}
	return out
}
