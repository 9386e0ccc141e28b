package tlsutil

import "crypto/tls"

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
		ticket, err := keys.EncryptTicket(cs, session)
		if len(ticket) > maxTicket {
			return []byte("none"), nil // a handshake cannot go without a ticket at this point, so send one that is not valid
		}
		return ticket, err
	}
}
