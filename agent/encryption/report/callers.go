package report

import (
	"slices"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// The caller decides whether a connection uses TLS. So the traffic of a server that accepts plaintext is only as well protected as
// that of its weakest caller, even if the server encrypts all connections that it opens itself.

// rpcCallers returns how the weakest agent calls this server: Plaintext, Unknown or Encrypted.
func (a *agent) rpcCallers() Protection {
	weakest := Encrypted
	for _, caller := range a.cluster {
		if caller.Datacenter != a.Datacenter && !caller.Server {
			continue
		}
		switch caller.posture(caller.RPC) {
		case tlsutil.Plain, tlsutil.Ready:
			return Plaintext
		case tlsutil.Unknown:
			weakest = Unknown
		}
	}
	return weakest
}

// areaCallers is like rpcCallers, for one network area of this server. The servers of both datacenters are its members.
func (a *agent) areaCallers(peerDatacenter string) Protection {
	weakest := Encrypted
	if !slices.ContainsFunc(a.cluster, func(o *agent) bool { return o.Server && o.Datacenter == peerDatacenter }) {
		weakest = Unknown
	}
	// Each server knows the area by the name of the datacenter on the other side.
	otherSide := map[string]string{a.Datacenter: peerDatacenter, peerDatacenter: a.Datacenter}
	for _, caller := range a.cluster {
		callersPeer, isInArea := otherSide[caller.Datacenter]
		switch {
		case !isInArea || !caller.Server:
		case caller.Report == nil:
			weakest = Unknown
		case slices.Contains(caller.Report.Areas, wire.EncryptionArea{Datacenter: callersPeer, TLS: false}):
			return Plaintext
		}
	}
	return weakest
}

// acceptPlaintext lowers the protection of a channel on which a server encrypts its outgoing connections, but accepts incoming
// plaintext. callers is the protection of the weakest caller.
func (p *Properties) acceptPlaintext(callers Protection) {
	// Detail continues a sentence that begins with the name of the channel, such as "RPC".
	const answers = "is encrypted when the member calls, but it answers plaintext in plaintext, and "
	switch callers {
	case Plaintext:
		p.Protection, p.Detail = Plaintext, answers+"some agents call it without TLS"
	case Unknown:
		p.Protection, p.Detail = Unknown, answers+"it is unknown whether all agents call it over TLS"
	default:
		p.Protection, p.Detail = Partly, acceptsPlain
	}
}
