package tlsutil

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file verifies the certificates of peers against the current CAs, during a handshake and again later on open
// connections.

// verifyPeer verifies that one of m's CAs signed the peer's chain, and that the chain is valid now for usage. It also refuses
// some kinds of certificates, whichever CA has signed them. If name is not "", the peer's certificate must have that name.
func (m *material) verifyPeer(cs *tls.ConnectionState, usage x509.ExtKeyUsage, name string) error {
	if len(cs.PeerCertificates) == 0 {
		return Diagnosis{KindNoCert, "the peer presented no certificate", "set cert_file and key_file on the peer"}.Err()
	}
	// The cluster's CA also signs certificates that must not be accepted here:
	//   - No peer may present the certificate of a service, or one that the CA has issued to a server of Consul. Both
	//     checkAgentCert and checkMemberCert refuse these.
	//   - A server that we dial may not present a certificate from auto_encrypt, or one that Consul has issued to a client agent. Only
	//     checkMemberCert refuses these.
	checkKind := checkAgentCert
	if usage == x509.ExtKeyUsageServerAuth { // the peer must be a server
		checkKind = checkMemberCert
	}
	if err := checkKind(cs.PeerCertificates[0]); err != nil {
		return err
	}
	if m.pool == nil {
		return Diagnosis{KindCA, "there is no CA to verify the peer against", "set ca_file or ca_path here"}.Err()
	}
	leaf, now := cs.PeerCertificates[0], m.now()
	var err error
	if !m.stillVerified(cs.VerifiedChains, now) {
		err = verifyCerts(leaf, cs.PeerCertificates[1:], m.pool, now, usage)
	}
	if err == nil && name != "" {
		err = leaf.VerifyHostname(name)
	}
	if err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: cs.PeerCertificates, Err: err}
	}
	return nil
}

// stillVerified reports whether one of the chains that the handshake verified is still
// valid: its root is one of our CAs, and no certificate in it has expired. It does not
// check signatures again, because they do not change.
func (m *material) stillVerified(chains [][]*x509.Certificate, now time.Time) bool {
	invalid := func(c *x509.Certificate) bool { return validAt(c, now) != nil }
	return slices.ContainsFunc(chains, func(chain []*x509.Certificate) bool {
		root := chain[len(chain)-1]
		return slices.ContainsFunc(m.cas, root.Equal) && !slices.ContainsFunc(chain, invalid)
	})
}

// maxIntermediates limits the intermediate certificates between a peer's certificate and our CA. Without a limit, an
// unauthenticated peer could present a hundred certificates that each look like the issuer of its leaf. Checking all
// their signatures takes a third of a second.
const maxIntermediates = 8

// possibleIssuers returns at most maxIntermediates of the candidates: by name, the issuers of leaf, their issuers, and so on. Other
// certificates do not count toward the limit, because a cert_file may include the whole CA bundle of a company.
func possibleIssuers(leaf *x509.Certificate, candidates []*x509.Certificate) []*x509.Certificate {
	found := []*x509.Certificate{leaf}
	for i := 0; i < len(found); i++ {
		for _, ca := range candidates {
			hasRoom := len(found[1:]) < maxIntermediates
			if hasRoom && bytes.Equal(ca.RawSubject, found[i].RawIssuer) && !slices.ContainsFunc(found, ca.Equal) {
				found = append(found, ca)
			}
		}
	}
	return found[1:]
}

// verifyCerts verifies that one of the roots signed leaf, directly or through intermediates in
// chain, and that all certificates are valid at the time now.
func verifyCerts(leaf *x509.Certificate, chain []*x509.Certificate, roots *x509.CertPool, now time.Time, usage x509.ExtKeyUsage) error {
	_, err := verifyChains(leaf, chain, roots, now, usage)
	return err
}

// verifyChains is like verifyCerts, and returns the chains that it has found.
func verifyChains(
	leaf *x509.Certificate, chain []*x509.Certificate, roots *x509.CertPool, now time.Time, usage x509.ExtKeyUsage,
) ([][]*x509.Certificate, error) {
	inter := Pool(possibleIssuers(leaf, chain)...)
	chains, err := leaf.Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: inter, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage},
	})
	if err != nil {
		return nil, err
	}
	return chains, checkFIPSChains(chains)
}

// ValidAsClient reports whether a server that has these CAs in PEM would accept our certificate for RPC at a given time. If
// cas has no usable CA, it assumes that the server has our CAs.
func (c *Configurator) ValidAsClient(cas []byte, verifyAt time.Time) bool {
	m := c.state.Load().rpc
	roots := m.pool
	if certs, _, err := parseCAs(cas); err == nil {
		roots = Pool(certs...)
	}
	return m.cert != nil && roots != nil && verifyCerts(m.cert.Leaf, m.intermediates, roots, verifyAt, x509.ExtKeyUsageClientAuth) == nil
}

// Identify returns the identity in the peer's certificate, if the current CAs verify it. If the certificate is missing, invalid
// or revoked, or if cs is nil (plaintext), Identify returns the zero Identity, which has no role. If the certificate's CA is not
// trusted for the role that the certificate names, the identity has the names but no role.
func (c *Configurator) Identify(cs *tls.ConnectionState) Identity {
	st := c.state.Load()
	if cs == nil || len(cs.PeerCertificates) == 0 || st.callers.pool == nil {
		return Identity{}
	}
	if st.callers.verifyPeer(cs, x509.ExtKeyUsageClientAuth, "") != nil || c.CheckRevoked(cs.PeerCertificates) != nil {
		return Identity{}
	}
	id := identityOf(cs.PeerCertificates[0], st.cfg.Datacenter, st.cfg.Domain)
	// A client certificate from Consul's CA has its role in the SPIFFE ID, not in a DNS name.
	subject, fromConsul := ClientOfConsul(cs.PeerCertificates[0])
	isConsulClient := fromConsul && id.Role == RoleNone && strings.EqualFold(subject.Datacenter, st.cfg.Datacenter)
	if isConsulClient {
		id.Role, id.Datacenter = RoleClient, strings.ToLower(subject.Datacenter)
	}
	if !st.issuerMayGrant(id, cs) {
		id.Role, id.Datacenter = RoleNone, ""
		return id.withoutExtraRoles()
	}
	// Only certificates from our own CAs can get further roles from wildcards or addresses. st.rpc has only our CAs. st.callers,
	// which has verified the peer above, also has the CAs of AcceptClients and of TrustDatacenters.
	fromOurCA := st.rpc.verifyPeer(cs, x509.ExtKeyUsageClientAuth, "") == nil
	if !fromOurCA {
		return id.withoutExtraRoles()
	}
	id.AddrRoles = id.addrRoles(st.cfg.Domain, st.rpc)
	return id
}

// Recheck returns an error if the current settings would refuse a connection that is
// already open. dc is the datacenter of the server, for an outgoing connection. cs is nil
// for a plaintext connection.
func (c *Configurator) Recheck(cs *tls.ConnectionState, incoming bool, dc string) error {
	if err := c.recheckRevoked(cs); err != nil {
		return err
	}
	st := c.state.Load()
	m := st.forServersOf(dc)
	if incoming {
		m = st.callers
	}
	return m.recheck(cs, incoming, ServerName(dc, st.cfg.Domain))
}

// RecheckHTTPS is like Recheck, for a connection to the HTTPS API.
func (c *Configurator) RecheckHTTPS(cs *tls.ConnectionState) error {
	if err := c.recheckRevoked(cs); err != nil {
		return err
	}
	m := c.state.Load().https
	// If the API requires a certificate, the certificate must prove membership of the cluster. verifyPeer alone would
	// accept a certificate from auto_encrypt.
	if m.settings.VerifyIncoming && cs != nil && len(cs.PeerCertificates) > 0 {
		if err := checkMemberCert(cs.PeerCertificates[0]); err != nil {
			return err
		}
	}
	const incoming = true
	return m.recheck(cs, incoming, "")
}

// recheck checks an open connection against m. serverName is the name that the peer of an outgoing connection must have if
// verify_server_hostname is on.
func (m *material) recheck(cs *tls.ConnectionState, incoming bool, serverName string) error {
	mustVerify, setting, usage := m.settings.VerifyOutgoing, "verify_outgoing", x509.ExtKeyUsageServerAuth
	if incoming {
		mustVerify, setting, usage = m.settings.VerifyIncoming, "verify_incoming", x509.ExtKeyUsageClientAuth
	}
	requiredName := "" // any name
	if !incoming && m.settings.VerifyServerHostname {
		requiredName = serverName
	}
	switch {
	// The limits on the key exchange and on the version apply to every TLS connection, even if no certificate is required.
	case cs != nil && m.checkKeyExchange(cs) != nil:
		return m.checkKeyExchange(cs)
	case cs != nil && cs.Version < m.settings.MinVersion:
		reason := fmt.Sprintf("the connection uses %s, but tls_min_version is now %s",
			tls.VersionName(cs.Version), tls.VersionName(m.settings.MinVersion))
		return Diagnosis{KindVersion, reason, ""}.Err()
	case !mustVerify:
		return nil
	case cs == nil:
		return Diagnosis{KindPlaintext, fmt.Sprintf("the connection is plaintext, but %s is now on", setting), ""}.Err()
	}
	return m.verifyPeer(cs, usage, requiredName)
}
