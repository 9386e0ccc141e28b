package tlsutil

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"lictor/plural"
)

// Stanza has the TLS settings of one protocol: internal RPC or HTTPS. If CAPEM or CertPEM
// is set, it is used in place of the files.
type Stanza struct {
	CAFile, CAPath, CertFile, KeyFile string
	CAPEM, CertPEM, KeyPEM            []byte
	// MoreCAs are trusted besides those in the files, in PEM. Issued means that the servers
	// have issued CertPEM and accept it, although the CAs here may not verify it
	// (auto_encrypt). One of Issuers has signed it; these CAs are not trusted.
	MoreCAs, Issuers                                     []byte
	Issued                                               bool
	MinVersion                                           string
	CipherSuites                                         []string
	VerifyIncoming, VerifyOutgoing, VerifyServerHostname bool
	// RequirePostQuantum refuses connections whose key exchange a quantum computer could break.
	RequirePostQuantum bool
	// Curves are the key exchanges of tls_ecdh_curves, as ParseCurves returns them. Nil means Go's default.
	Curves []tls.CurveID
}

// Config has the settings for a Configurator.
type Config struct {
	InternalRPC, HTTPS Stanza
	Datacenter, Domain string
	Server             bool
	ServesHTTPS        bool // the HTTPS port is open
	// Thresholds say when to warn about certificates that expire. Nil means DefaultThresholds.
	Thresholds *Thresholds
	// Clock returns the time at which certificates must be valid. Nil means time.Now.
	Clock func() time.Time
}

// Settings are the loaded settings of one protocol.
type Settings struct {
	HasCA, HasCert                                       bool
	VerifyIncoming, VerifyOutgoing, VerifyServerHostname bool
	RequirePostQuantum                                   bool
	MinVersion                                           uint16
	CipherSuites                                         string // as configured; "" means Go's default
	Curves                                               string // as in tls_ecdh_curves; "" means Go's default
	OnlyPostQuantum, OnlyClassical                       bool   // all key exchanges that are permitted are of this kind
	CertRole                                             Role
	CertNotAfter, CANotAfter                             time.Time // zero if there is no certificate or CA
	// Material is a hash of the certificate and the CAs. It changes when one of them does.
	Material [sha256.Size]byte
}

// versions are the values of tls_min_version.
var versions = map[string]uint16{
	"": tls.VersionTLS12, "TLS_AUTO": tls.VersionTLS12,
	"TLSv1_0": tls.VersionTLS10, "TLSv1_1": tls.VersionTLS11, "TLSv1_2": tls.VersionTLS12, "TLSv1_3": tls.VersionTLS13,
	"tls10": tls.VersionTLS10, "tls11": tls.VersionTLS11, "tls12": tls.VersionTLS12, "tls13": tls.VersionTLS13,
}

// suites are the cipher suites that may be configured, for TLS 1.2 and older. All of them have
// forward secrecy.
var suites = map[string]uint16{
	"TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	"TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256":       tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
	"TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384":       tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
	"TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA":          tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA,
	"TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA":          tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA,
	"TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256":   tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	"TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256":         tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	"TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384":         tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	"TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA":            tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA,
	"TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA":            tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA,

	// The names of Consul 1.7.
	"TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	"TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305":   tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

// ParseCipherSuites parses the names in a value of tls_cipher_suites.
func ParseCipherSuites(names []string) ([]uint16, error) {
	var ids []uint16
	for _, n := range names {
		id, ok := suites[n]
		if !ok {
			return nil, fmt.Errorf("unknown or unsafe cipher suite %.64q", n)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// material is a loaded stanza. It is immutable.
type material struct {
	pool          *x509.CertPool // nil without a CA
	cas           []*x509.Certificate
	leftOut       []error             // why other certificates of ca_file or ca_path are not in cas
	cert          *tls.Certificate    // nil without a certificate
	intermediates []*x509.Certificate // those that follow the leaf in cert
	suites        []uint16
	keyExchanges  []tls.CurveID // see Stanza.KeyExchanges
	settings      Settings
	now           func() time.Time    // see Config.Clock
	issuers       []*x509.Certificate // see Stanza.Issuers
}

// load reads and checks one stanza. name is the stanza's key, such as "tls.internal_rpc";
// errors contain it.
func (c Config) load(name string, s Stanza, now time.Time) (*material, stanzaErrors) {
	m := &material{now: c.Clock, settings: Settings{
		VerifyIncoming:       s.VerifyIncoming,
		VerifyOutgoing:       s.VerifyOutgoing || s.VerifyServerHostname, // CVE-2018-19653
		VerifyServerHostname: s.VerifyServerHostname,
		RequirePostQuantum:   s.RequirePostQuantum,
		CipherSuites:         strings.Join(s.CipherSuites, ","),
	}}
	var errs stanzaErrors
	fail := func(key string, err error) { errs = append(errs, stanzaError{name, key, err}) }

	var err error
	if m.settings.MinVersion = versions[s.MinVersion]; m.settings.MinVersion == 0 {
		fail("tls_min_version", fmt.Errorf("unknown version %.32q: use TLS_AUTO, TLSv1_0, TLSv1_1, TLSv1_2 or TLSv1_3", s.MinVersion))
	}
	if m.suites, err = ParseCipherSuites(s.CipherSuites); err != nil {
		fail("tls_cipher_suites", err)
	} else if len(m.suites) > 0 && m.settings.MinVersion == tls.VersionTLS13 {
		fail("tls_cipher_suites", errors.New("has no effect with tls_min_version = TLSv1_3: remove it"))
	}
	if err := s.CheckCurves(); err != nil {
		fail("tls_ecdh_curves", err)
	}
	s.checkApproved(fail)
	m.permitKeyExchanges(s)
	m.loadCA(s, fail)
	m.loadCert(s, fail)
	if len(s.Issuers) > 0 {
		if m.issuers, err = ParseCertificates(s.Issuers); err != nil {
			fail("cert_file", fmt.Errorf("the CA of the certificate from the servers: %w", err))
		}
	}

	if m.pool == nil && len(errs) == 0 {
		for _, v := range []struct {
			on  bool
			key string
		}{{s.VerifyIncoming, "verify_incoming"}, {s.VerifyServerHostname, "verify_server_hostname"}, {s.VerifyOutgoing, "verify_outgoing"}} {
			if v.on {
				fail(v.key, errors.New("is true, but there is no CA to verify with: set ca_file or ca_path"))
			}
		}
	}
	if s.VerifyIncoming && m.cert == nil && len(errs) == 0 {
		fail("verify_incoming", errors.New("is true, but this agent has no certificate itself: set cert_file and key_file"))
	}
	if len(errs) == 0 {
		c.checkOurCert(name, s, m, now, fail)
	}
	if len(errs) == 0 {
		m.checkCAs(s, now, fail)
	}
	if len(errs) > 0 {
		return nil, errs
	}
	m.settings.HasCA, m.settings.HasCert = m.pool != nil, m.cert != nil
	m.settings.Material = m.digest()
	if m.cert != nil {
		m.settings.CertNotAfter = m.cert.Leaf.NotAfter
		m.settings.CertRole = c.ourRole(m.cert.Leaf)
	}
	for _, ca := range m.cas {
		if m.settings.CANotAfter.IsZero() || ca.NotAfter.Before(m.settings.CANotAfter) {
			m.settings.CANotAfter = ca.NotAfter
		}
	}
	return m, nil
}

// ourRole returns the role that this agent's certificate gives it. A certificate for servers and clients gives it
// the one that it has.
func (c Config) ourRole(leaf *x509.Certificate) Role {
	role, _ := roleOf(leaf.DNSNames, c.Datacenter, c.Domain)
	agent := RoleClient
	if c.Server {
		agent = RoleServer
	}
	if fits(leaf, role, c.Datacenter, c.Domain).Has(agent) {
		return agent
	}
	return role
}

// stanzaError is an error or a warning about one key of a stanza.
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

// with returns es and others. An error that is in both, because both stanzas inherit the
// same value, is returned once. It does not name a stanza, because the file may contain
// neither.
func (es stanzaErrors) with(others stanzaErrors) []error {
	var all []error
	same := func(a stanzaError) func(stanzaError) bool {
		return func(b stanzaError) bool { return a.key == b.key && a.err.Error() == b.err.Error() }
	}
	for _, e := range es {
		if slices.ContainsFunc(others, same(e)) {
			e.name = ""
		}
		all = append(all, e)
	}
	for _, e := range others {
		if !slices.ContainsFunc(es, same(e)) {
			all = append(all, e)
		}
	}
	return all
}

func texts(errs []error) (list []string) {
	for _, err := range errs {
		list = append(list, err.Error())
	}
	return list
}

// rpcName is the key of the stanza for internal RPC. Its certificate must be signed by its
// own CA, because all agents use the same CA.
const rpcName = "tls.internal_rpc"

const httpsName = "tls.https"

// checkOurCert adds an error if no other agent would accept this agent's certificate.
func (c Config) checkOurCert(name string, s Stanza, m *material, now time.Time, fail func(string, error)) {
	if m.cert == nil {
		return
	}
	leaf := m.cert.Leaf
	if err := validAt(leaf, now); err != nil {
		if now.After(leaf.NotAfter) {
			err = fmt.Errorf("%w: renew it (tls cert renew)", err)
		}
		fail("cert_file", fmt.Errorf("%s: %w", s.CertFile, err))
		return
	}
	if name != rpcName || m.pool == nil || s.Issued {
		return
	}
	if err := verifyCerts(leaf, m.intermediates, m.pool, now, x509.ExtKeyUsageAny); err != nil {
		for _, ca := range m.cas {
			if invalid := validAt(ca, now); invalid != nil && leaf.CheckSignatureFrom(ca) == nil {
				fail(s.caKey(), fmt.Errorf("CA %.64q: %w", ca.Subject.CommonName, invalid))
				return
			}
		}
		if len(m.leftOut) > 0 {
			err = fmt.Errorf("%w; this does not count: %w", err, m.leftOut[0])
		}
		fail("cert_file", fmt.Errorf("%s is not signed by the CA in %s%s: %w", s.CertFile, s.CAFile, s.CAPath, err))
		return
	}
	if err := c.checkServerName(name, s, m); err != nil && s.VerifyServerHostname {
		fail("cert_file", err)
	}
}

// checkCAs adds an error if verification is on and no CA is valid at the moment: this agent
// would then refuse every other agent.
func (m *material) checkCAs(s Stanza, now time.Time, fail func(string, error)) {
	if len(m.cas) == 0 || !m.settings.VerifyIncoming && !m.settings.VerifyOutgoing {
		return
	}
	if !slices.ContainsFunc(m.cas, func(ca *x509.Certificate) bool { return validAt(ca, now) == nil }) {
		fail(s.caKey(), fmt.Errorf("CA %.64q: %w", m.cas[0].Subject.CommonName, validAt(m.cas[0], now)))
	}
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

func (m *material) loadCA(s Stanza, fail func(string, error)) {
	var err error
	switch {
	case s.CAPEM != nil:
		if m.cas, m.leftOut, err = parseCAs(s.CAPEM); err != nil {
			fail("ca", fmt.Errorf("in memory: %w", err))
		}
	case s.CAFile != "" || s.CAPath != "":
		if m.cas, m.leftOut, err = ReadCAs(s.CAFile, s.CAPath); err != nil {
			fail(s.caKey(), err)
		}
	}
	if len(s.MoreCAs) > 0 {
		more, _, err := parseCAs(s.MoreCAs)
		if err != nil {
			fail(s.caKey(), fmt.Errorf("from the servers: %w", err))
		}
		m.cas = append(m.cas, slices.DeleteFunc(more, func(ca *x509.Certificate) bool { return slices.ContainsFunc(m.cas, ca.Equal) })...)
	}
	if len(m.cas) > 0 {
		m.pool = Pool(m.cas...)
	}
}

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
		if certPEM, errCert = ReadPEM(s.CertFile); errCert != nil {
			fail("cert_file", errCert)
		}
		if keyPEM, errKey = ReadPEM(s.KeyFile); errKey != nil {
			fail("key_file", errKey)
		}
		if errCert != nil || errKey != nil {
			return
		}
	}
	cert, intermediates, err := pair(certPEM, keyPEM)
	if err == nil {
		err = checkKey(cert.Leaf)
	}
	if err != nil {
		fail("cert_file", fmt.Errorf("%s with key_file %s: %w", s.CertFile, s.KeyFile, err))
		return
	}
	m.cert, m.intermediates = cert, intermediates
}

// Check returns every error that New would return at the time now, and one for a certificate that
// peers refuse, about which New only warns. It also returns warnings about problems that do not stop
// the agent, such as certificates that expire soon, or a key file that other users can read.
func Check(cfg Config, now time.Time) (warnings []string, err error) {
	_, _, w, err := cfg.loadAll(now)
	return slices.Concat(w.settings, w.expiry), errors.Join(append([]error{err}, w.refused...)...)
}

// loadAll loads and checks both stanzas. If there is an error, it still returns the
// warnings about a stanza that could be loaded.
func (c Config) loadAll(now time.Time) (rpc, https *material, w warnings, err error) {
	rpc, rpcErrs := c.load(rpcName, c.InternalRPC, now)
	https, httpsErrs := c.load(httpsName, c.HTTPS, now)
	rpcSettings, rpcExpiry := c.warnings(rpcName, c.InternalRPC, rpc, now)
	httpsSettings, httpsExpiry := c.warnings(httpsName, c.HTTPS, https, now)
	w = warnings{
		settings: texts(rpcSettings.with(httpsSettings)), expiry: texts(rpcExpiry.with(httpsExpiry)),
		refused: c.refusal(rpcName, c.InternalRPC, rpc, now).with(c.refusal(httpsName, c.HTTPS, https, now)),
	}
	return rpc, https, w, errors.Join(rpcErrs.with(httpsErrs)...)
}

// warnings are about settings, about certificates that expire soon, and about those that peers refuse.
type warnings struct {
	settings, expiry []string
	refused          []error
}

// lasting returns the warnings that do not depend on the time.
func (w warnings) lasting() []string { return slices.Concat(w.settings, texts(w.refused)) }

// caKey returns the key that names the CA.
func (s Stanza) caKey() string {
	if s.CAFile == "" && s.CAPath != "" {
		return "ca_path"
	}
	return "ca_file"
}

// warnings returns the warnings about one stanza. m is nil if the stanza could not be loaded.
func (c Config) warnings(name string, s Stanza, m *material, now time.Time) (settings, expiry stanzaErrors) {
	if m == nil {
		return nil, nil
	}
	warn := func(to *stanzaErrors, key, format string, args ...any) {
		*to = append(*to, stanzaError{name, key, fmt.Errorf(format, args...)})
	}
	for _, ca := range m.cas {
		if err := validAt(ca, now); err != nil {
			warn(&expiry, s.caKey(), "CA %.64q: %w: remove it from the file", ca.Subject.CommonName, err)
		} else if left := ca.NotAfter.Sub(now); left < c.thresholds().Soon() {
			warn(&expiry, s.caKey(), "CA %.64q expires in %s", ca.Subject.CommonName, plural.Count(int(left.Hours()/24), "day"))
		}
	}
	for _, why := range m.leftOut {
		warn(&settings, s.caKey(), "%w; the agent trusts the other CAs", why)
	}
	if m.settings.MinVersion < tls.VersionTLS12 {
		warn(&settings, "tls_min_version", "allows old versions of TLS, which are not secure")
	}
	if m.cert == nil {
		return settings, expiry
	}
	if left := m.cert.Leaf.NotAfter.Sub(now); left < c.thresholds().Soon() && !isIssued(m.cert.Leaf) {
		warn(&expiry, "cert_file", "%s expires in %s", s.CertFile, plural.Count(int(left.Hours()/24), "day"))
	}
	if err := c.checkServerName(name, s, m); err != nil {
		warn(&settings, "cert_file", "%w", err)
	}
	if s.KeyFile != "" && runtime.GOOS != "windows" {
		if st, err := os.Stat(s.KeyFile); err == nil && st.Mode().Perm()&0o077 != 0 {
			warn(&settings, "key_file", "other users can read %s (mode %#o): run chmod 600 on it", s.KeyFile, st.Mode().Perm())
		}
	}
	return settings, expiry
}

// checkServerName returns an error if this agent is a server and its certificate does not
// have the name of a server. Agents with verify_server_hostname would refuse it.
func (c Config) checkServerName(name string, s Stanza, m *material) error {
	if name != rpcName || !c.Server || c.ourRole(m.cert.Leaf) == RoleServer {
		return nil
	}
	return fmt.Errorf("%s has no name %s, so agents with verify_server_hostname refuse this server: run lictor secure, or make a certificate with tls cert create -server", s.CertFile, ServerName(c.Datacenter, c.Domain))
}

// validAt returns an error if the certificate is not valid at the time now. The error
// contains the certificate's date and now, so that a wrong clock can be noticed.
func validAt(c *x509.Certificate, now time.Time) error {
	const layout = time.RFC3339
	switch {
	case now.After(c.NotAfter):
		return fmt.Errorf("expired at %s (now %s)", c.NotAfter.UTC().Format(layout), now.UTC().Format(layout))
	case now.Before(c.NotBefore):
		return fmt.Errorf("not valid before %s (now %s)", c.NotBefore.UTC().Format(layout), now.UTC().Format(layout))
	}
	return nil
}
