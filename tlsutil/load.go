package tlsutil

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file loads a Config: it reads the files that each stanza names, parses them, and collects all errors.

// material is a stanza after loading: the parsed certificates, keys and settings of one protocol. It is immutable.
type material struct {
	pool          *x509.CertPool // nil without a CA
	cas           []*x509.Certificate
	configuredCAs []*x509.Certificate // those of cas that are not from the servers
	skippedCAs    []error             // why other certificates of ca_file or ca_path are not in cas
	unusedBlocks  stanzaErrors        // of cert_file and key_file; the errors do not name the stanza
	cert          *tls.Certificate    // nil without a certificate
	intermediates []*x509.Certificate // the certificates that follow the leaf in cert
	chain         certChain           // of cert; see buildChain
	previous      *tls.Certificate    // the certificate that cert replaces, presented until cert is valid; see keepPreviousUntilValid
	suites        []uint16
	keyExchanges  []tls.CurveID // see Stanza.KeyExchanges
	settings      Settings
	now           func() time.Time    // see Config.Clock
	issuers       []*x509.Certificate // see Stanza.Issuers
}

// load reads and checks one stanza. name is its name in the configuration, such as "tls.internal_rpc"; errors contain it. If
// there is any error, the material is nil.
func (c Config) load(name string, s Stanza, now time.Time) (*material, stanzaErrors) {
	// verify_server_hostname implies verify_outgoing. Otherwise the agent would connect in plaintext (CVE-2018-19653).
	verifyOutgoing := s.VerifyOutgoing || s.VerifyServerHostname
	m := &material{now: c.Clock, settings: Settings{
		VerifyIncoming:       s.VerifyIncoming,
		VerifyOutgoing:       verifyOutgoing,
		VerifyServerHostname: s.VerifyServerHostname,
		RequirePostQuantum:   s.RequirePostQuantum,
		CipherSuites:         strings.Join(s.CipherSuites, ","),
	}}
	var errs stanzaErrors
	fail := func(key string, err error) { errs = append(errs, stanzaError{name, key, err}) }

	var err error
	m.settings.MinVersion = tlsVersions[s.MinVersion]
	if m.settings.MinVersion == 0 {
		fail("tls_min_version", fmt.Errorf("unknown version %.32q: use TLS_AUTO, TLSv1_0, TLSv1_1, TLSv1_2 or TLSv1_3", s.MinVersion))
	}
	m.suites, err = ParseCipherSuites(s.CipherSuites)
	if err != nil {
		fail("tls_cipher_suites", err)
	} else if len(m.suites) > 0 && m.settings.MinVersion == tls.VersionTLS13 {
		fail("tls_cipher_suites", errors.New("has no effect with tls_min_version = TLSv1_3: remove it"))
	}
	if err := s.CheckCurves(); err != nil {
		fail("tls_ecdh_curves", err)
	}
	s.checkFIPSSettings(fail)
	m.permitKeyExchanges(s)
	m.loadCA(s, fail)
	m.loadCert(s, fail)
	m.addClusterCAs(s.MemberCAFile)
	if len(s.Issuers) > 0 {
		m.issuers, err = ParseCertificates(s.Issuers)
		if err != nil {
			fail("cert_file", fmt.Errorf("the CA of the certificate from the servers: %w", err))
		}
	}

	// The verify settings need a CA, and verify_incoming also needs a certificate. These checks are skipped after another error,
	// because that error may be why the CA or the certificate is missing.
	if m.pool == nil && len(errs) == 0 {
		for _, v := range []struct {
			on  bool
			key string
		}{
			{s.VerifyIncoming, "verify_incoming"},
			{s.VerifyServerHostname, "verify_server_hostname"},
			{s.VerifyOutgoing, "verify_outgoing"},
		} {
			if v.on {
				fail(v.key, errors.New("is true, but there is no CA to verify with: set ca_file or ca_path"))
			}
		}
	}
	if s.VerifyIncoming && m.cert == nil && len(errs) == 0 {
		fail("verify_incoming", errors.New("is true, but this agent has no certificate itself: set cert_file and key_file"))
	}
	if len(errs) > 0 {
		return nil, errs
	}
	m.completeChain(now)
	c.summarize(m)
	return m, nil
}

// completeChain adds the intermediate CAs to our certificate that are only among our CAs, and not in cert_file.
func (m *material) completeChain(now time.Time) {
	if m.cert == nil {
		return
	}
	for _, ca := range MissingIntermediates(m.ownCerts(), m.cas, now) {
		m.intermediates, m.cert.Certificate = append(m.intermediates, ca), append(m.cert.Certificate, ca.Raw)
	}
}

// ownCerts returns our certificate, followed by its intermediates. m must have a certificate.
func (m *material) ownCerts() []*x509.Certificate {
	return slices.Concat([]*x509.Certificate{m.cert.Leaf}, m.intermediates)
}

// summarize sets the fields of m that are derived from its certificate and its CAs.
func (c Config) summarize(m *material) {
	m.settings.HasCA, m.settings.HasCert = m.pool != nil, m.cert != nil
	m.settings.Material = m.digest()
	if m.cert != nil {
		m.chain = m.buildChain()
		m.settings.certificate = sha256.Sum256(slices.Concat(m.cert.Certificate...))
		m.settings.CertNotAfter = m.chain.ending().notAfter()
		m.settings.CertRole = c.ourRole(m.cert.Leaf)
		m.settings.CertFromAutoEncrypt = checkMemberCert(m.cert.Leaf) == errAutoEncrypt
	}
	if ca := m.neededCA(); ca != nil {
		m.settings.CANotAfter = ca.NotAfter
	}
}

// ourRole returns the role that our certificate gives this agent. If the certificate is valid for both servers and
// clients, the result is the role that the agent runs in.
func (c Config) ourRole(leaf *x509.Certificate) Role {
	role, _ := roleOf(leaf.DNSNames, c.Datacenter, c.Domain)
	runsAs := RoleClient
	if c.Server {
		runsAs = RoleServer
	}
	if matchingRoles(leaf, role, c.Datacenter, c.Domain).Has(runsAs) {
		return runsAs
	}
	return role
}

// digest returns the hash for Settings.Material.
func (m *material) digest() (sum [sha256.Size]byte) {
	h := sha256.New()
	for _, ca := range m.cas {
		h.Write(ca.Raw)
	}
	if m.cert != nil {
		h.Write([]byte("certificate"))
		for _, raw := range m.cert.Certificate {
			h.Write(raw)
		}
	}
	h.Sum(sum[:0])
	return sum
}

// loadCA loads the CAs of s into m. It calls fail with the configuration key of each error.
func (m *material) loadCA(s Stanza, fail func(string, error)) {
	var err error
	switch {
	case s.CAPEM != nil:
		m.cas, m.skippedCAs, err = parseCAs(s.CAPEM)
		if err != nil {
			fail("ca", fmt.Errorf("in %s: %w", s.caName(), err))
		}
	case s.CAFile != "" || s.CAPath != "":
		m.cas, m.skippedCAs, err = ReadCAs(s.CAFile, s.CAPath)
		if err != nil {
			fail(s.caKey(), err)
		}
	}
	m.configuredCAs = slices.Clip(m.cas)
	if len(s.MoreCAs) > 0 {
		moreCAs, _, err := parseCAs(s.MoreCAs)
		if err != nil {
			fail(s.caKey(), fmt.Errorf("from the servers: %w", err))
		}
		isLoaded := func(ca *x509.Certificate) bool { return slices.ContainsFunc(m.cas, ca.Equal) }
		m.cas = append(m.cas, slices.DeleteFunc(moreCAs, isLoaded)...)
	}
	if len(m.cas) > 0 {
		m.pool = Pool(m.cas...)
	}
}

// addClusterCAs adds those CAs in file that have signed our certificate, or name its trust domain. The other ones are from the configuration
// of a server, and must not outlast their removal from ours.
func (m *material) addClusterCAs(file string) {
	if file == "" || m.cert == nil {
		return
	}
	leaf := m.cert.Leaf
	cas, _, _ := readCAFile(file) // the next renewal replaces a damaged file
	for _, ca := range cas {
		namesTrustDomain := len(ca.URIs) == 1 && len(leaf.URIs) == 1 && ca.URIs[0].Host == leaf.URIs[0].Host
		if !slices.ContainsFunc(m.cas, ca.Equal) && (namesTrustDomain || leaf.CheckSignatureFrom(ca) == nil) {
			m.cas = append(m.cas, ca)
			m.pool = Pool(m.cas...)
		}
	}
}

// loadCert loads the certificate and the private key of s into m, if s has any. It calls fail as loadCA does.
func (m *material) loadCert(s Stanza, fail func(string, error)) {
	certPEM, keyPEM := s.CertPEM, s.KeyPEM
	if certPEM == nil {
		switch {
		case s.CertFile == "" && s.KeyFile == "":
			return
		case s.KeyFile == "":
			fail("key_file", fmt.Errorf("is missing: cert_file is %s", s.CertFile))
			return
		case s.CertFile == "":
			fail("cert_file", fmt.Errorf("is missing: key_file is %s", s.KeyFile))
			return
		}
		var errCert, errKey error
		certPEM, errCert = ReadPEM(s.CertFile)
		if errCert != nil {
			fail("cert_file", errCert)
		}
		keyPEM, errKey = ReadPEM(s.KeyFile)
		if errKey != nil {
			fail("key_file", errKey)
		}
		if errCert != nil || errKey != nil {
			return
		}
	}
	cert, intermediates, err := parseKeyPair(certPEM, keyPEM)
	if err == nil {
		err = checkKey(cert.Leaf)
	}
	nameUnused := func(key, file string, content []byte) {
		for _, reason := range unusedBlocks(content, cert) {
			m.unusedBlocks = append(m.unusedBlocks, stanzaError{key: key, err: fmt.Errorf("%s: %w", file, reason)})
		}
	}
	nameUnused("cert_file", s.certName(), certPEM)
	if !bytes.Equal(keyPEM, certPEM) {
		nameUnused("key_file", cmp.Or(s.KeyFile, "the key"), keyPEM)
	}
	if errors.Is(err, errOtherKey) && len(m.unusedBlocks) > 0 { // the matching block may be the damaged one
		err = fmt.Errorf("%w; %w", err, m.unusedBlocks[0].err)
	}
	if err != nil {
		fail("cert_file", fmt.Errorf("%s with key_file %s: %w", s.CertFile, s.KeyFile, err))
		return
	}
	m.cert, m.intermediates = cert, intermediates
}

// loadAll loads and checks both stanzas. current is the state that the result will replace. After an error, the result
// still has the warnings about a stanza that could be loaded.
func (c Config) loadAll(current *state, now time.Time) (*state, error) {
	rpc, rpcErrs := c.load(rpcName, c.InternalRPC, now)
	https, httpsErrs := c.load(httpsName, c.HTTPS, now)
	rpc.keepPreviousUntilValid(current.rpc, now)
	https.keepPreviousUntilValid(current.https, now)

	rpcSettingWarnings, rpcExpiryWarnings := c.warnings(rpcName, c.InternalRPC, rpc, now)
	httpsSettingWarnings, httpsExpiryWarnings := c.warnings(httpsName, c.HTTPS, https, now)
	rpcDefects, httpsDefects := c.rpcDefects(rpc, now), c.httpsDefects(https, now)
	unusual := slices.Concat(rpcSettingWarnings.merge(httpsSettingWarnings), rpcDefects.unusual.merge(httpsDefects.unusual))
	w := warnings{
		settings: errorTexts(unusual),
		expiry:   errorTexts(rpcExpiryWarnings.merge(httpsExpiryWarnings)),
		broken:   slices.Concat(rpcDefects.breaking, rpcDefects.asClient).merge(httpsDefects.breaking),
	}
	return &state{cfg: c, warnings: w, rpc: rpc, https: https}, errors.Join(rpcErrs.merge(httpsErrs)...)
}

// stanzaError is an error or a warning about one configuration key of a stanza.
type stanzaError struct {
	name, key string // name is "" if both stanzas inherit the value
	err       error
}

func (e stanzaError) Error() string {
	if e.name == "" {
		return fmt.Sprintf("%s: %s", e.key, e.err)
	}
	return fmt.Sprintf("%s.%s: %s", e.name, e.key, e.err)
}

func (e stanzaError) Unwrap() error { return e.err }

type stanzaErrors []stanzaError

// merge returns the errors of es and of otherErrs. An error that is in both lists, because both stanzas inherit the same
// value, is returned once. That error names no stanza, because the configuration file may contain neither stanza.
func (es stanzaErrors) merge(otherErrs stanzaErrors) []error {
	var all []error
	isSameAs := func(a stanzaError) func(stanzaError) bool {
		return func(b stanzaError) bool { return a.key == b.key && a.err.Error() == b.err.Error() }
	}
	for _, e := range es {
		if slices.ContainsFunc(otherErrs, isSameAs(e)) {
			e.name = ""
		}
		all = append(all, e)
	}
	for _, e := range otherErrs {
		if !slices.ContainsFunc(es, isSameAs(e)) {
			all = append(all, e)
		}
	}
	return all
}

func errorTexts(errs []error) (list []string) {
	for _, err := range errs {
		list = append(list, err.Error())
	}
	return list
}

// The names of the stanzas in the configuration.
const (
	rpcName   = "tls.internal_rpc"
	httpsName = "tls.https"
)
