package tlsutil

import (
	"crypto/tls"
	"time"
)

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
