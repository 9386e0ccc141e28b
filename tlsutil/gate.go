package tlsutil

import (
	"crypto/tls"
	"fmt"
	"time"
)

// This file says what the settings require of a connection. An incoming handshake and the later checks of an open connection ask the
// same question, so they cannot disagree.

// gate is what the settings require of one kind of connection.
type gate struct {
	m        *material
	setting  string // the verify setting for this direction
	verifies bool   // the setting is on
	claim    claim  // without the peer's chain
}

func (st *state) incomingRPCGate() gate {
	return gate{st.rpc, "verify_incoming", st.rpc.settings.VerifyIncoming, claim{as: asCaller}}
}

func (st *state) incomingHTTPSGate() gate {
	return gate{st.https, "verify_incoming", st.https.settings.VerifyIncoming, claim{as: asHTTPSClient}}
}

func (st *state) outgoingRPCGate(dc string) gate {
	s := st.rpc.settings
	if s.VerifyServerHostname {
		return gate{st.rpc, "verify_outgoing", s.VerifyOutgoing, st.namedServerClaim(dc)}
	}
	return gate{st.rpc, "verify_outgoing", s.VerifyOutgoing, claim{as: asServer, datacenter: dc}}
}

// verifyingRPCGate requires the server's chain and name, whatever the verify settings are.
func (st *state) verifyingRPCGate(dc string) gate {
	return gate{m: st.rpc, setting: "verify_outgoing", verifies: true, claim: st.namedServerClaim(dc)}
}

// namedServerClaim returns the claim that a peer which we have dialed has the name of a server of the datacenter dc, without its chain.
func (st *state) namedServerClaim(dc string) claim {
	return claim{as: asNamedServer, datacenter: dc, host: ServerName(dc, st.cfg.Domain)}
}

// admit judges the peer of a TLS connection. If the settings require no certificate, it still refuses a revoked one.
func (v verifier) admit(g gate, cs *tls.ConnectionState) error {
	if !g.verifies {
		return v.checkRevoked(cs.PeerCertificates)
	}
	g.claim.chain, g.claim.verified = cs.PeerCertificates, cs.VerifiedChains
	return v.check(g.claim)
}

// Recheck returns an error if the current settings would refuse a new connection like one that is already open. dc is the datacenter of
// the server, for an outgoing connection. cs is nil for a plaintext connection. It refuses an expired certificate: see OpenSince.
func (c *Configurator) Recheck(cs *tls.ConnectionState, dir Direction, dc string) error {
	return c.OpenSince(time.Time{}).Recheck(cs, dir, dc)
}

// RecheckVerifying is like Recheck, for a connection that was dialed with VerifyingRPC.
func (c *Configurator) RecheckVerifying(cs *tls.ConnectionState, dc string) error {
	return c.OpenSince(time.Time{}).RecheckVerifying(cs, dc)
}

// RecheckHTTPS is like Recheck, for a connection to the HTTPS API.
func (c *Configurator) RecheckHTTPS(cs *tls.ConnectionState) error {
	st := c.state.Load()
	return c.verifier(st).recheck(st.incomingHTTPSGate(), cs)
}

// recheck is like admit, and also checks what crypto/tls enforces in a handshake. cs is nil for a plaintext connection.
func (v verifier) recheck(g gate, cs *tls.ConnectionState) error {
	switch {
	case cs == nil && g.verifies:
		return Diagnosis{KindPlaintext, fmt.Sprintf("the connection is plaintext, but %s is now on", g.setting), ""}.Err()
	case cs == nil:
		return nil
	}
	// The limits on the key exchange and on the version apply to every TLS connection, even if no certificate is required.
	if err := g.m.checkKeyExchange(cs); err != nil {
		return err
	}
	if minVersion := g.m.settings.MinVersion; cs.Version < minVersion {
		reason := fmt.Sprintf("the connection uses %s, but tls_min_version is now %s",
			tls.VersionName(cs.Version), tls.VersionName(minVersion))
		return Diagnosis{KindVersion, reason, ""}.Err()
	}
	return v.admit(g, cs)
}

// OpenConn judges an open RPC connection between agents by the current settings and revocations, except that it accepts a certificate
// or a CA that has expired since the handshake.
//
// Closing such a connection would do more harm than good. The agent still gossips, so its node stays healthy, and it could no longer report
// that a service has died. A stolen certificate is revoked, or its CA is replaced: both still end the connection.
type OpenConn struct {
	c     *Configurator
	since time.Time
}

// OpenSince returns the judge for a connection whose handshake ended at the given time, by the clock of Now. With the zero time, all
// certificates must be valid now.
func (c *Configurator) OpenSince(handshake time.Time) OpenConn { return OpenConn{c, handshake} }

func (o OpenConn) verifier() verifier {
	v := o.c.verifier(o.c.state.Load())
	v.openSince = o.since
	return v
}

// Recheck is like Configurator.Recheck.
func (o OpenConn) Recheck(cs *tls.ConnectionState, dir Direction, dc string) error {
	v := o.verifier()
	if dir == Incoming {
		return v.recheck(v.st.incomingRPCGate(), cs)
	}
	return v.recheck(v.st.outgoingRPCGate(dc), cs)
}

// RecheckVerifying is like Configurator.RecheckVerifying.
func (o OpenConn) RecheckVerifying(cs *tls.ConnectionState, dc string) error {
	v := o.verifier()
	return v.recheck(v.st.verifyingRPCGate(dc), cs)
}

// Identify is like Configurator.Identify.
func (o OpenConn) Identify(cs *tls.ConnectionState) Identity {
	if cs == nil {
		return Identity{}
	}
	return o.verifier().identifyConn(cs)
}
