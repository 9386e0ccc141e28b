package tlsutil

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file finds defects in our own certificates and CAs. No defect keeps the agent from starting: both sides of a
// connection verify each other, so a bad certificate makes connections fail, but never makes them less safe.

// defects are the problems of the certificate and the CAs of one stanza.
type defects struct {
	stanza string
	// breaking defects make connections fail, assuming that peers have the same verify settings as this agent. A reload
	// that would bring the first of them is refused.
	breaking stanzaErrors
	// unusual defects break no connection with these settings.
	unusual stanzaErrors
	// asClient defects break outgoing connections to servers that require a certificate. Configurator.Prepare does not refuse
	// new settings for these defects, because a reload tests those connections.
	asClient stanzaErrors
}

// add adds a defect about a configuration key, unless err is nil. The defect is breaking if breaks is true, and unusual otherwise.
func (d *defects) add(key string, err error, breaks bool) {
	if breaks {
		d.addBreaking(key, err)
	} else if err != nil {
		d.unusual = append(d.unusual, stanzaError{d.stanza, key, err})
	}
}

// addBreaking adds a defect that would break connections, unless err is nil.
func (d *defects) addBreaking(key string, err error) {
	if err != nil {
		d.breaking = append(d.breaking, stanzaError{d.stanza, key, err})
	}
}

// rpcDefects returns the defects of the stanza for internal RPC. m is nil if the stanza could not be loaded.
func (c Config) rpcDefects(m *material, now time.Time) defects {
	d, s := defects{stanza: rpcName}, c.InternalRPC
	if m == nil {
		return d
	}
	verifyIncoming, verifyOutgoing := m.settings.VerifyIncoming, m.settings.VerifyOutgoing
	if verifyIncoming || verifyOutgoing {
		d.addBreaking(s.caKey(), m.checkCAs(now))
	}
	if m.cert == nil || s.Issued { // the servers accept a certificate that they have issued: see Stanza.Issued
		return d
	}
	// If peers have our verify settings, they verify our certificate when they call this server (verify_outgoing), and when this
	// agent calls them over TLS (verify_incoming).
	verifiedAsServer := c.Server && verifyOutgoing
	verifiedAsClient := verifyIncoming && verifyOutgoing
	d.addValidity(s, m, now, verifyIncoming || verifyOutgoing)
	d.add("cert_file", m.checkSigner(s, now), verifiedAsServer)
	d.add("cert_file", c.checkServerName(s, m), s.VerifyServerHostname)
	if verifiedAsServer {
		d.addBreaking("cert_file", m.checkUsage(s, x509.ExtKeyUsageServerAuth))
	}
	if verifiedAsClient {
		if err := m.checkUsage(s, x509.ExtKeyUsageClientAuth); err != nil {
			d.asClient = stanzaErrors{{rpcName, "cert_file", err}}
		}
	}
	if verifiedAsServer || verifiedAsClient {
		d.addBreaking("cert_file", m.checkAlgorithms(s))
	}
	return d
}

// httpsDefects returns the defects of the stanza for HTTPS. It does not check the signer, because the CAs of HTTPS
// clients are unknown here. m is nil if the stanza could not be loaded.
func (c Config) httpsDefects(m *material, now time.Time) defects {
	d, s := defects{stanza: httpsName}, c.HTTPS
	if m == nil {
		return d
	}
	if c.ServesHTTPS && s.VerifyIncoming {
		d.addBreaking(s.caKey(), m.checkCAs(now))
	}
	if m.cert == nil || s.Issued {
		return d
	}
	d.addValidity(s, m, now, c.ServesHTTPS)
	if c.ServesHTTPS {
		d.addBreaking("cert_file", m.checkUsage(s, x509.ExtKeyUsageServerAuth))
		d.addBreaking("cert_file", m.checkAlgorithms(s))
	}
	return d
}

// addValidity adds a defect if our certificate has expired or is not valid yet. A certificate that is not valid yet breaks
// nothing if it becomes valid within Backdate (the tolerated clock skew), or if the previous certificate is presented until
// then.
func (d *defects) addValidity(s Stanza, m *material, now time.Time, verifiedByPeers bool) {
	if validityStart := m.validFrom(); now.Before(validityStart) {
		breaks := verifiedByPeers && m.previous == nil && validityStart.Sub(now) > Backdate
		d.add("cert_file", m.explainNotYetValid(s, now), breaks)
	} else {
		d.add("cert_file", m.checkExpiry(s, now), verifiedByPeers)
	}
}

// checkCAs returns an error if no CA is valid now or within Backdate (the tolerated clock skew). This agent would then
// refuse every peer.
func (m *material) checkCAs(now time.Time) error {
	usable := func(ca *x509.Certificate) bool {
		return validAt(ca, now) == nil || validAt(ca, now.Add(Backdate)) == nil
	}
	if len(m.cas) == 0 || slices.ContainsFunc(m.cas, usable) {
		return nil
	}
	ca := m.neededCA()
	return fmt.Errorf("CA %.64q: %w: this agent refuses every peer%s", ca.Subject.CommonName, validAt(ca, now), m.adviceIfExpired(ca, now))
}

// buildChain returns the chain of our certificate. Other functions check the dates and usages of this chain.
func (m *material) buildChain() certChain {
	return longestChain(m.cert.Leaf, m.intermediates, m.cas, hasSigned)
}

// IsSelfSigned reports whether a certificate names itself as its issuer. It does not check the signature. The key IDs tell a root from the
// cross-certificate between two CAs with the same name.
func IsSelfSigned(cert *x509.Certificate) bool {
	return isNamedIssuer(cert, cert) && !namesOtherKey(cert, cert)
}

// checkTimes returns an error about the first certificate of our chain that is not valid at the time now.
func (m *material) checkTimes(s Stanza, now time.Time) error {
	if err := validAt(m.cert.Leaf, now); err != nil {
		return fmt.Errorf("%s: %w", s.certName(), err)
	}
	for _, ca := range m.chain.certs[1:] {
		if err := checkIssuerTime(s, ca, now); err != nil {
			return err
		}
	}
	return nil
}

// checkIssuerTime returns an error if a CA above our certificate is not valid at the time now.
func checkIssuerTime(s Stanza, ca *x509.Certificate, now time.Time) error {
	if err := validAt(ca, now); err != nil {
		return fmt.Errorf("%s: its CA %.64q: %w", s.certName(), ca.Subject.CommonName, err)
	}
	return nil
}

// checkExpiry returns an error if our certificate or an intermediate has expired. It names the link that has expired first, which may be
// the CA. If only the CA has expired, checkSigner reports that: peers may have a renewed copy of it.
func (m *material) checkExpiry(s Stanza, now time.Time) error {
	if m.checkTimes(s, now) == nil {
		return nil
	}
	end := m.chain.ending()
	invalid := checkIssuerTime(s, end.cert, now)
	if end.link == LinkOwn {
		invalid = m.checkTimes(s, now)
	}
	return fmt.Errorf("%w: peers that verify it will refuse it; %s", invalid, end.link.Advice(m.hasIssuedCert()))
}

// explainNotYetValid returns the error for a chain that is not valid yet. It must be called only for such a chain.
func (m *material) explainNotYetValid(s Stanza, now time.Time) error {
	if m.previous != nil {
		return fmt.Errorf("%w: until then, the agent keeps using its current certificate", m.checkTimes(s, now))
	}
	return fmt.Errorf("%w: until then, peers that verify it will refuse it; compare this machine's clock with the CA's",
		m.checkTimes(s, now))
}

// verifiedBy returns the chains from our certificate to one of the roots. If our own chain is not valid at the time
// now, verifiedBy uses the nearest time at which it is, so that wrong dates do not hide other defects.
func (m *material) verifiedBy(roots *x509.CertPool, now time.Time, usage x509.ExtKeyUsage) ([][]*x509.Certificate, error) {
	verifyAt := now
	for _, cert := range m.chain.certs {
		if verifyAt.After(cert.NotAfter) {
			verifyAt = cert.NotAfter
		}
	}
	if validityStart := m.validFrom(); verifyAt.Before(validityStart) {
		verifyAt = validityStart
	}
	return verifyChains(m.cert.Leaf, m.intermediates, roots, verifyAt, usage)
}

// checkSigner returns an error if our own CAs do not verify our certificate. That is a mistake if all agents have the
// same ca_file. It is intended if one CA signs the servers and another CA signs the clients.
func (m *material) checkSigner(s Stanza, now time.Time) error {
	if m.pool == nil {
		return nil
	}
	_, err := m.verifiedBy(m.pool, now, x509.ExtKeyUsageAny)
	if err == nil {
		return nil
	}
	// If one of our CAs has signed the chain but is not valid now, report its dates as the cause.
	if ca := m.chain.root; ca != nil {
		if invalid := checkIssuerTime(s, ca, now); invalid != nil {
			return fmt.Errorf("%w%s", invalid, m.adviceIfExpired(ca, now))
		}
	}
	if len(m.skippedCAs) > 0 {
		err = fmt.Errorf("%w; this was ignored: %w", err, m.skippedCAs[0])
	}
	return fmt.Errorf("%s is not signed by the CA in %s, so only agents with another CA accept it "+
		"(if an intermediate CA signed it, that certificate must follow it in the file): %w", s.certName(), s.caName(), err)
}

// HasForeignCert reports whether the stanza has a foreign certificate: it has a certificate and CAs, and none of these
// CAs has signed the certificate. It returns false if the files cannot be read.
func (s Stanza) HasForeignCert() bool {
	var m material
	ignore := func(string, error) {}
	m.loadCA(s, ignore)
	m.loadCert(s, ignore)
	return m.hasForeignCert()
}

func (m *material) hasForeignCert() bool {
	return m.pool != nil && m.cert != nil && m.buildChain().root == nil
}

// checkServerName returns an error if this agent is a server and its certificate lacks the server name.
func (c Config) checkServerName(s Stanza, m *material) error {
	if !c.Server || c.ourRole(m.cert.Leaf) == RoleServer {
		return nil
	}
	return fmt.Errorf("%s does not contain the name %s, so agents with verify_server_hostname refuse this server: "+
		"run lictor secure, or create a certificate with tls cert create -server%s",
		s.certName(), ServerName(c.Datacenter, c.Domain), placeFlags(c.Datacenter, c.Domain))
}

// placeFlags returns the flags of "tls cert create" for a datacenter and a domain, each after a space. It leaves out the defaults.
func placeFlags(dc, domain string) (flags string) {
	if dc != "" && !strings.EqualFold(dc, "dc1") {
		flags += " -dc=" + dc
	}
	if domain != "" && !strings.EqualFold(domain, "consul") {
		flags += " -domain=" + domain
	}
	return flags
}

var usageNames = map[x509.ExtKeyUsage]string{x509.ExtKeyUsageServerAuth: "serverAuth", x509.ExtKeyUsageClientAuth: "clientAuth"}

// checkUsage returns an error if the extensions of our chain do not permit a usage, whichever CA the peer trusts.
func (m *material) checkUsage(s Stanza, usage x509.ExtKeyUsage) error {
	// The last certificate of our own chain serves as the root, so that the result does not depend on any CA.
	_, err := m.verifiedBy(Pool(m.chain.certs[len(m.chain.certs)-1]), m.validFrom(), usage)
	invalid, _ := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case err == nil:
		return nil
	case invalid.Reason == x509.Expired: // checkExpiry reports that
		return nil
	case invalid.Reason == x509.IncompatibleUsage:
		err = errors.New("its extended key usage lacks " + usageNames[usage])
	}
	return peersRefuse(s, err)
}

// checkAlgorithms returns an error if crypto/tls refuses the signature or the key of our certificate.
func (m *material) checkAlgorithms(s Stanza) error {
	if err := checkAlgorithms(m.cert.Leaf); err != nil {
		return peersRefuse(s, err)
	}
	return nil
}

func peersRefuse(s Stanza, why error) error {
	return fmt.Errorf("peers refuse %s: %w; create a new certificate (tls cert create, with -server or -client)", s.certName(), why)
}
