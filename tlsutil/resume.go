package tlsutil

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"slices"
)

// This file lets clients of the HTTPS API resume their TLS sessions. A proxy such as nginx opens a connection for each request, and a
// resumed handshake needs no signature.
//
// A ticket never admits a client that a full handshake would refuse. The verifier judges the client's certificate again, with the
// present time and revocations: see Configurator.incoming. And the keys of the tickets belong to one state, so that no ticket outlives
// the settings under which it was issued (compare CVE-2025-68121).

// maxTicket limits the size of a ticket, which contains the client's certificates. The client sends it back in its first message, which
// must stay below the limits of TLS libraries.
const maxTicket = 12 << 10

// issueTickets turns session tickets on in tc and its clones, with new keys. The keys exist only in memory. crypto/tls adds a new one each
// day, and drops it after a week.
func issueTickets(tc *tls.Config) {
	keys := &tls.Config{Time: tc.Time} // each clone of tc would create its own keys
	tc.SessionTicketsDisabled = false
	tc.UnwrapSession = keys.DecryptTicket
	tc.WrapSession = func(cs tls.ConnectionState, session *tls.SessionState) ([]byte, error) {
		session.Extra = nil // a resumed session gets a new ticket
		for _, cert := range cs.PeerCertificates {
			session.Extra = append(session.Extra, cert.Raw) // for unlessOutdated: crypto/tls hides its own copy
		}
		ticket, err := keys.EncryptTicket(cs, session)
		if len(ticket) > maxTicket {
			return []byte("none"), nil // a handshake cannot go without a ticket at this point, so send one that is not valid
		}
		return ticket, err
	}
}

// unwrapFunc is the type of tls.Config.UnwrapSession.
type unwrapFunc = func(ticket []byte, cs tls.ConnectionState) (*tls.SessionState, error)

// unlessOutdated returns a variant of unwrap that ignores a ticket whose certificates have been revoked or have expired. The client then
// gets a full handshake, in which it can present its new certificate. If the session were resumed and refused, the client would try the same
// ticket again.
func (v verifier) unlessOutdated(unwrap unwrapFunc) unwrapFunc {
	return func(ticket []byte, cs tls.ConnectionState) (*tls.SessionState, error) {
		session, err := unwrap(ticket, cs)
		if session == nil {
			return nil, err
		}
		chain, err := x509.ParseCertificates(bytes.Join(session.Extra, nil))
		hasExpired := func(cert *x509.Certificate) bool { return v.now.After(cert.NotAfter) }
		if err != nil || v.checkRevoked(chain) != nil || slices.ContainsFunc(chain, hasExpired) {
			return nil, nil
		}
		return session, nil
	}
}
