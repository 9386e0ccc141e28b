package tlsutil

import "net/netip"

// This file chooses the one piece of advice for a refusal between two agents, for RPC and for gossip. The advice always raises the
// weaker agent, and never lowers the stronger one.

// Setup says where the agents of a cluster get their keys and certificates, as far as this agent knows.
type Setup uint8

// The setups.
const (
	SetupByHand  Setup = iota // from their own configuration, or they have none
	SetupManaged              // from the servers, and so does this agent
	SetupOutside              // from the servers, but this agent does not
)

// Side says which of two agents lacks the right key, certificate or setting.
type Side uint8

// The sides.
const (
	SideNone   Side = iota // the cause is something else, such as an address or a clock
	SideHere               // this agent
	SidePeer               // the other agent
	SideEither             // the two differ, and this agent cannot tell which one is wrong
)

// Advice returns what an operator should do. byHand is the advice for SetupByHand, and for SideNone.
func (s Setup) Advice(lacking Side, byHand string) string {
	const (
		withToken = " with a join token (on a server: lictor join-token create, with -server if it is a server)"
		inPlace   = ", instead of its own keys and certificates"
		// A peer may be an outsider or a stolen machine, and a token would let it in.
		startPeer = "if that machine is yours and was not evicted, start it"
	)
	switch {
	case s == SetupByHand || lacking == SideNone:
		return byHand
	case s == SetupOutside:
		return "start this agent" + withToken + inPlace
	case lacking == SideHere:
		return "if this persists, start this agent" + withToken
	case lacking == SidePeer:
		return startPeer + withToken + inPlace
	}
	return "if this persists, one of the two agents has the wrong keys; " + startPeer + withToken
}

// UseSetup tells Advise how to find the setup that applies between this agent and a peer. Without it, that is SetupByHand.
func (c *Configurator) UseSetup(setupWith func(peer netip.Addr) Setup) { c.setupWith.Store(&setupWith) }

// Advise returns the diagnosis of a connection of internal RPC, with the fix that suits the cluster. c may be nil.
func (c *Configurator) Advise(d Diagnosis, peer netip.Addr, dir Direction) Diagnosis {
	if c == nil {
		return d
	}
	setupWith, cert := c.setupWith.Load(), c.state.Load().rpc.cert
	lacking := lackingSide(d, dir == Incoming, cert != nil)
	if setupWith == nil || lacking == SideNone {
		return d
	}
	setup := (*setupWith)(peer)
	// "lictor secure" keeps good certificates that an operator has made. Only that operator can repair them.
	if keepsOwnCert := setup == SetupManaged && cert != nil && !isClusterIssued(cert.Leaf); !keepsOwnCert {
		d.Fix = setup.Advice(lacking, d.Fix)
	}
	return d
}

// lackingSide returns the side that would get from the servers what it lacks. hasCert says whether this agent has a certificate.
func lackingSide(d Diagnosis, incoming, hasCert bool) Side {
	switch {
	case d.Fix == "", d.Err() == errRevoked: // the owner of a revoked certificate may be a thief
		return SideNone
	case d.Kind == KindNoTLS && incoming && !hasCert:
		return SideHere
	}
	caller, unclear := SideHere, SideEither
	if incoming { // a server has what its cluster has decided
		caller, unclear = SidePeer, SidePeer
	}
	switch d.Kind {
	case KindPlaintext, KindNoCert:
		return caller
	case KindCA, KindName, KindUsage, KindRole, KindRefused, KindClosed:
		return unclear
	}
	return SideNone
}
