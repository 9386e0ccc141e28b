package encryption

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"lictor/internal/text/plural"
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
	l := judgeLadder(members, rpcSettings, func(nextPosture tlsutil.Posture, _ stepState) []wire.EncryptionFinding { return r.blocks(nextPosture) })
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
			out = append(out, a.finding("%s", a.expired()))
		}
		if a.Server && a.Certificate != "server" {
			out = append(out, a.finding("it is a server and its certificate is not a server certificate (role %s): "+
				"it must have the name server.%s.<domain> (lictor secure gives it one)", a.Certificate, a.Datacenter))
		}
		// At sending, all peers verify the certificate of a, which is a server here. At strict, the servers verify their callers.
		willVerify := func(o *agent) bool { return nextPosture == tlsutil.Sending || o.Server }
		if distrusting := r.distrustingPeers(a, willVerify); len(distrusting) > 0 {
			out = append(out, a.finding("%s not trust its certificate's CA (%s)", subject(distrusting, "does", "do"), a.CA))
		}
		if a.signerIsUnknown() && a.CertNotAfter.After(r.now) {
			out = append(out, a.finding("its own ca_file does not verify its certificate, so it is unknown which agents accept it: "+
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
	return r.matchingPeers(a, func(o *agent) bool { return match(o) && o.distrusts(a) && a.mustSuit(o) })
}

// markOddCAs sets hasOddCA. The servers of a datacenter vote, and its clients break a tie.
func markOddCAs(agents []*agent) {
	voters := filter(agents, func(a *agent) bool { return a.affectsOthers() && a.rpc != tlsutil.Unknown && len(a.Trusts) > 0 })
	for _, a := range filter(voters, func(a *agent) bool { return a.Server }) {
		var servers, clients int // the votes against a, less those for it
		for _, o := range voters {
			if o.Datacenter != a.Datacenter {
				continue
			}
			vote := -1
			if o != a && o.rpc >= tlsutil.Sending && o.distrusts(a) {
				vote = 1
			}
			if o.Server {
				servers += vote
			} else {
				clients += vote
			}
		}
		a.hasOddCA = cmp.Or(servers, clients) > 0
	}
}

// mustSuit reports whether it counts against the agent that peer distrusts its CA. A peer with an odd CA has a finding of its own.
func (a *agent) mustSuit(peer *agent) bool { return a.hasOddCA || !peer.hasOddCA }

// distrusts reports whether the agent is known not to accept the CA of the certificate of peer.
func (a *agent) distrusts(peer *agent) bool {
	return peer.CA != "" && len(a.Trusts) > 0 && !a.accepts(peer)
}

// signerIsUnknown reports whether the agent lists the CAs that it trusts, but cannot tell which CA has signed its own certificate.
func (a *agent) signerIsUnknown() bool {
	return a.Report != nil && len(a.Trusts) > 0 && a.CA == "" && !a.CertIssued
}

// accepts returns whether the agent trusts a CA that verifies the certificate of peer.
func (a *agent) accepts(peer *agent) bool {
	verifies := func(ca string) bool { return ca == peer.CA || slices.Contains(peer.OlderCAs, ca) }
	acceptsAsClient := !peer.Server && a.Report != nil && slices.ContainsFunc(a.Report.ClientCAs, verifies)
	return acceptsAsClient || slices.ContainsFunc(a.Trusts, verifies)
}

// damage returns what fails now because some agents took a step too early, or because of
// a bad certificate.
func (r *rpcTraffic) damage() []wire.EncryptionFinding {
	var out []wire.EncryptionFinding
	for _, a := range r.agents {
		if a.rpc == tlsutil.Unknown || a.TagMayLag {
			continue
		}
		if why := a.rpcDamage(r.matchingPeers(a, func(*agent) bool { return true }), r.now); why != "" {
			out = append(out, a.finding("%s", why))
		}
	}
	return out
}

// rpcDamage returns the first reason why the agent's RPC with its peers fails, with its advice, or "".
func (a *agent) rpcDamage(peers []*agent, now time.Time) string {
	requiresCertificate := func(o *agent) bool { return o.Server && o.refuses }
	dialsOnlyTLS := func(o *agent) bool { return a.Server && o.rpc >= tlsutil.Sending }
	verifiers := filter(peers, func(o *agent) bool { return requiresCertificate(o) || dialsOnlyTLS(o) })
	switch {
	case len(verifiers) == 0:
		return ""
	case a.CertNotAfter.IsZero():
		advice := a.advice("give it a certificate (ca_file, cert_file, key_file)")
		if refusers := filter(verifiers, requiresCertificate); len(refusers) > 0 {
			return fmt.Sprintf("it has no certificate, and %s its RPC; %s", subject(refusers, "refuses", "refuse"), advice)
		}
		return fmt.Sprintf("it has no certificate, and %s only TLS: calls to it fail; %s", subject(verifiers, "dials", "dial"), advice)
	case a.CertNotAfter.Before(now):
		advice := "renew it (lictor tls cert renew)"
		if link := ExpiringLink(a.EncryptionRow); link != tlsutil.LinkOwn {
			advice = link.Advice(a.CertIssued)
		} else if a.CertIssued {
			advice = "it renews the certificate automatically when it reaches a server"
		}
		return fmt.Sprintf("%s: %s it; %s", a.expired(), subject(verifiers, "refuses", "refuse"), advice)
	}
	nameVerifiers := filter(verifiers, func(o *agent) bool { return dialsOnlyTLS(o) && o.VerifyServerHostname })
	if a.Certificate != "server" && len(nameVerifiers) > 0 {
		return fmt.Sprintf("its certificate is not a server certificate (role %s), and %s host names: calls to it fail; %s", a.Certificate,
			subject(nameVerifiers, "verifies", "verify"), a.advice("give it a new one (lictor tls cert create -server)"))
	}
	verifiers = filter(verifiers, a.mustSuit)
	distrusting := filter(verifiers, func(o *agent) bool {
		hasOwnFinding := !o.Server && a.affectsOthers() && a.refuses && a.distrusts(o) // a client that has another CA altogether
		return o.distrusts(a) && !hasOwnFinding
	})
	if len(distrusting) == 0 {
		return ""
	}
	advice := "if that CA is yours, add it to ca_file there"
	const fromClusterCA = " a certificate from the cluster's CA, and that CA in ca_file"
	isOddClient := !a.Server && len(distrusting) == len(verifiers)
	isMutual := func(o *agent) bool { return o.Datacenter == a.Datacenter && a.distrusts(o) }
	if isOddClient || a.hasOddCA {
		advice = a.advice("give it" + fromClusterCA)
	} else if slices.ContainsFunc(distrusting, isMutual) {
		advice = "give the agent with the wrong CA" + fromClusterCA
	}
	return fmt.Sprintf("%s not trust its certificate's CA (%s), and %s RPC with it; %s",
		subject(distrusting, "does", "do"), a.CA, plural.Pick(len(distrusting), "refuses", "refuse"), advice)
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
			out = append(out, a.finding("its tls_ecdh_curves contains no post-quantum key exchange"))
			delete(servers, a.host())
		} else if peerServers := servers[a.host()]; a.Node != "" && len(peerServers) > 0 {
			out = append(out, a.finding("its RPC with %s does not use a post-quantum key exchange", agentNames(peerServers)))
			delete(servers, a.host())
		}
	}
	// The remaining addresses belong to no known agent.
	for _, addr := range slices.Sorted(maps.Keys(servers)) {
		why := "its RPC with " + agentNames(servers[addr]) + " does not use a post-quantum key exchange"
		out = append(out, wire.EncryptionFinding{Node: addr, Why: why})
	}
	return out
}
