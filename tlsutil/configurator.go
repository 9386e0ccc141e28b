package tlsutil

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

// ErrNoCertificate is returned if TLS needs a certificate and none is configured.
var ErrNoCertificate = errors.New("tlsutil: no certificate is configured (cert_file, key_file)")

// Configurator makes tls.Configs. Its settings can be replaced while it is in use. The
// tls.Configs for incoming connections then use the new settings at the next handshake. All
// methods may be called from several goroutines at the same time.
type Configurator struct {
	log   hclog.Logger
	state atomic.Pointer[state]

	peers     peerCerts
	issuers   issuers
	isRevoked atomic.Pointer[func(*x509.Certificate) bool] // nil until RefuseRevoked is called
	changed   chan struct{}                                // receives a value when WatchExpiry should check the certificates again
}

// state is a complete and valid set of settings. It is immutable.
type state struct {
	cfg        Config
	warnings   warnings
	rpc, https *material
	clients    *material // rpc, with the CAs of AcceptClients
	callers    *material // clients, with the CAs of TrustDatacenters; for incoming connections
	// datacenters has, for each other datacenter, rpc with the CAs of its servers.
	datacenters map[string]*material
	inRPC       *tls.Config // for incoming connections; nil without a certificate
	inHTTPS     *tls.Config
	inHTTP1     *tls.Config // inHTTPS without HTTP/2
}

// New loads and checks all files that cfg names. If there are several problems, the error
// has one line for each, with the key and the file. It does not contain the contents of
// files.
func New(cfg Config, log hclog.Logger) (*Configurator, error) {
	if log == nil {
		log = hclog.NewNullLogger()
	}
	st, err := newState(cfg)
	if err != nil {
		return nil, err
	}
	for _, w := range st.warnings.lasting() { // WatchExpiry logs the warnings about expiry
		log.Warn(w)
	}
	c := &Configurator{log: log, changed: make(chan struct{}, 1)}
	c.state.Store(st)
	c.logMaterial(st)
	return c, nil
}

func newState(cfg Config) (*state, error) {
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	st := &state{cfg: cfg}
	var err error
	if st.rpc, st.https, st.warnings, err = cfg.loadAll(cfg.Clock()); err != nil {
		return nil, err
	}
	st.trust(nil, nil)
	if st.inHTTPS = st.https.incoming(); st.inHTTPS != nil {
		st.inHTTP1 = st.inHTTPS.Clone()
		st.inHTTP1.NextProtos = []string{"http/1.1"}
		st.inHTTPS.NextProtos = []string{"h2", "http/1.1"}
	}
	return st, nil
}

// incoming returns the tls.Config for incoming connections, or nil without a certificate.
//
// Session tickets are off. A resumed session would not be verified again, even if the CA
// has changed (CVE-2025-68121). Connections between agents live long, so resumption would
// save little.
func (m *material) incoming() *tls.Config {
	if m.cert == nil {
		return nil
	}
	tc := &tls.Config{
		Certificates:           []tls.Certificate{*m.cert},
		MinVersion:             m.settings.MinVersion,
		CipherSuites:           m.suites,
		CurvePreferences:       m.keyExchanges,
		SessionTicketsDisabled: true,
		Time:                   m.now,
	}
	if m.settings.VerifyIncoming {
		tc.ClientAuth = tls.RequireAndVerifyClientCert
		tc.ClientCAs = m.pool
	}
	return tc
}

// logMaterial logs which certificates have been loaded.
func (c *Configurator) logMaterial(st *state) {
	for _, p := range []struct {
		name string
		m    *material
	}{{"internal_rpc", st.rpc}, {"https", st.https}} {
		if p.m.cert == nil {
			continue
		}
		id := identityOf(p.m.cert.Leaf, st.cfg.Datacenter, st.cfg.Domain)
		c.log.Debug("certificate loaded", "for", p.name, "certificate", id.String(), "key", keyType(p.m.cert.Leaf.PublicKey))
	}
}

// Update replaces the settings. It loads and checks the new ones first. If there is an
// error, the old settings stay in use.
func (c *Configurator) Update(cfg Config) error {
	r, err := c.Prepare(cfg)
	if err != nil {
		return err
	}
	return r.Apply()
}

// Replacement has settings that are loaded and checked, but not in use yet. A reload
// prepares them, and applies them when all other parts of the agent can change too.
type Replacement struct {
	c         *Configurator
	old, next *state
}

// Prepare loads and checks all files that cfg names, as New does. Nothing changes until
// Apply is called.
func (c *Configurator) Prepare(cfg Config) (*Replacement, error) {
	next, err := newState(cfg)
	if err != nil {
		return nil, err
	}
	return &Replacement{c, c.state.Load(), next}, nil
}

// Trial returns a Configurator with the new settings, for connections that test them before Apply.
func (r *Replacement) Trial() *Configurator {
	t := &Configurator{log: hclog.NewNullLogger(), changed: make(chan struct{}, 1)}
	t.isRevoked.Store(r.c.isRevoked.Load())
	r.c.issuers.mu.Lock()
	t.issuers.cas, t.issuers.datacenters = r.c.issuers.cas, r.c.issuers.datacenters
	r.c.issuers.mu.Unlock()
	t.store(r.next)
	return t
}

// Known reports whether agents that have the CAs from before the change accept our new certificate.
// It returns true if there was no CA before, or if there is no certificate now.
func (r *Replacement) Known() bool {
	before, next := r.old.rpc, r.next.rpc
	return before.pool == nil || next.cert == nil || verifyCerts(next.cert.Leaf, next.intermediates, before.pool, next.now(), x509.ExtKeyUsageAny) == nil
}

// Warnings returns what Check finds in the new settings.
func (r *Replacement) Warnings() []string {
	return append(r.next.warnings.lasting(), r.next.warnings.expiry...)
}

// RPC returns the new settings for internal RPC.
func (r *Replacement) RPC() Settings { return r.next.rpc.settings }

// HTTPS returns the new settings for the HTTPS API.
func (r *Replacement) HTTPS() Settings { return r.next.https.settings }

// Apply replaces the settings of the Configurator. It never returns an error.
func (r *Replacement) Apply() error { return r.c.use(r.next) }

// Undo brings the settings back that Apply has replaced. It never returns an error.
func (r *Replacement) Undo() error { return r.c.use(r.old) }

func (c *Configurator) use(st *state) error {
	c.store(st)
	c.logMaterial(st)
	c.wakeWatcher()
	return nil
}

// RPC returns the current settings for internal RPC.
func (c *Configurator) RPC() Settings { return c.state.Load().rpc.settings }

// HTTPS returns the current settings for the HTTPS API.
func (c *Configurator) HTTPS() Settings { return c.state.Load().https.settings }

// IncomingRPC returns the tls.Config for incoming connections to the RPC port. It returns
// ErrNoCertificate if no certificate is configured.
func (c *Configurator) IncomingRPC() (*tls.Config, error) {
	return c.incoming(func(st *state, _ *tls.ClientHelloInfo) *tls.Config { return st.inRPC })
}

// IncomingHTTPS returns the tls.Config for incoming connections to the HTTPS API. It returns
// ErrNoCertificate if no certificate is configured.
func (c *Configurator) IncomingHTTPS() (*tls.Config, error) {
	return c.incoming(func(st *state, client *tls.ClientHelloInfo) *tls.Config {
		if st.inHTTPS != nil && !st.https.permitsHTTP2(client) {
			return st.inHTTP1
		}
		return st.inHTTPS
	})
}

// incoming returns a tls.Config that calls choose with the current state at each handshake.
func (c *Configurator) incoming(choose func(*state, *tls.ClientHelloInfo) *tls.Config) (*tls.Config, error) {
	current := choose(c.state.Load(), &tls.ClientHelloInfo{})
	if current == nil {
		return nil, ErrNoCertificate
	}
	outer := current.Clone()
	outer.GetConfigForClient = func(client *tls.ClientHelloInfo) (*tls.Config, error) {
		if tc := choose(c.state.Load(), client); tc != nil {
			return c.withRevocations(tc), nil
		}
		return nil, ErrNoCertificate
	}
	return outer, nil
}

// OutgoingRPC returns the tls.Config for a connection to a server in datacenter dc. It
// returns nil and no error if verify_outgoing is off: the caller should then connect in
// plaintext, and use FallbackRPC if the server refuses plaintext.
//
// The connection always verifies the server's chain. If verify_server_hostname is on, it
// also verifies the name server.<dc>.<domain>. It presents our certificate even if the
// server does not list our CA, so that the server can log why it refuses us.
func (c *Configurator) OutgoingRPC(dc string) (*tls.Config, error) {
	st := c.state.Load()
	m := st.servers(dc)
	if !m.settings.VerifyOutgoing {
		return nil, nil
	}
	if m.settings.VerifyServerHostname {
		return c.VerifyingRPC(dc)
	}
	return c.withRevocations(m.chainOnly(m.outgoing())), nil
}

// VerifyingRPC returns the tls.Config for a connection to a server in datacenter dc that verifies the
// server's chain and its name, whatever the verify settings are.
func (c *Configurator) VerifyingRPC(dc string) (*tls.Config, error) {
	st := c.state.Load()
	m := st.servers(dc)
	if m.pool == nil {
		return nil, errors.New("tlsutil: no CA is configured (ca_file, ca_path)")
	}
	tc := m.outgoing()
	tc.ServerName = ServerName(dc, st.cfg.Domain)
	return c.withRevocations(tc), nil
}

// FallbackRPC returns the tls.Config for a server that refuses plaintext although
// OutgoingRPC returned nil. The connection verifies the server's chain, as with
// verify_outgoing. FallbackRPC returns nil if no certificate or no CA is configured.
func (c *Configurator) FallbackRPC() *tls.Config {
	m := c.state.Load().rpc
	if m.cert == nil || m.pool == nil {
		return nil
	}
	return c.withRevocations(m.chainOnly(m.outgoing()))
}

// outgoing returns the settings that all outgoing connections share.
func (m *material) outgoing() *tls.Config {
	return &tls.Config{
		RootCAs:              m.pool,
		MinVersion:           m.settings.MinVersion,
		CipherSuites:         m.suites,
		CurvePreferences:     m.keyExchanges,
		Time:                 m.now,
		GetClientCertificate: presenting(m.cert),
	}
}

// presenting returns a GetClientCertificate that presents cert, or no certificate if that is nil.
func presenting(cert *tls.Certificate) func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	return func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return cmp.Or(cert, &tls.Certificate{}), nil
	}
}

// chainOnly makes tc verify the peer's chain, but not its name. crypto/tls cannot do that, so
// chainOnly turns its verification off and verifies the chain in VerifyConnection.
func (m *material) chainOnly(tc *tls.Config) *tls.Config {
	tc.InsecureSkipVerify = true
	tc.VerifyConnection = func(cs tls.ConnectionState) error {
		return m.verifyPeer(&cs, x509.ExtKeyUsageServerAuth, "")
	}
	return tc
}

// verifyPeer verifies that one of our CAs signed the peer's chain and that it is valid now.
// If name is not "", the peer's certificate must have that name.
func (m *material) verifyPeer(cs *tls.ConnectionState, usage x509.ExtKeyUsage, name string) error {
	if len(cs.PeerCertificates) == 0 {
		return Diagnosis{KindNoCert, "the peer presented no certificate", "set cert_file and key_file on the peer"}.Err()
	}
	acceptable := forAgents
	if usage == x509.ExtKeyUsageServerAuth { // the peer must be a server
		acceptable = forMembers
	}
	if err := acceptable(cs.PeerCertificates[0]); err != nil {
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

// maxIntermediates is how many certificates of a chain may be between a peer's certificate and
// our CA. Without a limit, a stranger could present a hundred that each look like the issuer of
// the first. To check all their signatures takes a third of a second.
const maxIntermediates = 8

// verifyCerts verifies that one of the roots signed leaf, directly or through intermediates in
// chain, and that all certificates are valid at the time now.
func verifyCerts(leaf *x509.Certificate, chain []*x509.Certificate, roots *x509.CertPool, now time.Time, usage x509.ExtKeyUsage) error {
	inter := Pool(chain[:min(len(chain), maxIntermediates)]...)
	chains, err := leaf.Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: inter, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage},
	})
	if err != nil {
		return err
	}
	return checkApprovedChains(chains)
}

// Identify returns the identity in the peer's certificate, if the current CA verifies it.
// If there is no valid certificate, or if cs is nil (plaintext), it returns the zero
// Identity, which has no role.
func (c *Configurator) Identify(cs *tls.ConnectionState) Identity {
	st := c.state.Load()
	if cs == nil || len(cs.PeerCertificates) == 0 || st.callers.pool == nil {
		return Identity{}
	}
	if st.callers.verifyPeer(cs, x509.ExtKeyUsageClientAuth, "") != nil || c.CheckRevoked(cs.PeerCertificates) != nil {
		return Identity{}
	}
	id := identityOf(cs.PeerCertificates[0], st.cfg.Datacenter, st.cfg.Domain)
	if s, is := ClientOfConsul(cs.PeerCertificates[0]); is && id.Role == RoleNone && strings.EqualFold(s.Datacenter, st.cfg.Datacenter) {
		id.Role, id.Datacenter = RoleClient, strings.ToLower(s.Datacenter)
	}
	if !st.mayHave(id, cs) {
		id.Role, id.Datacenter, id.Fits = RoleNone, "", 0
		return id
	}
	if st.rpc.verifyPeer(cs, x509.ExtKeyUsageClientAuth, "") == nil {
		id.AddrRoles = id.addrRoles(st.cfg.Domain, st.rpc.settings.VerifyServerHostname)
	} else {
		id.Fits = RolesOf(id.Role)
	}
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
	m := st.servers(dc)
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
	if m.settings.VerifyIncoming && cs != nil && len(cs.PeerCertificates) > 0 {
		if err := forMembers(cs.PeerCertificates[0]); err != nil {
			return err
		}
	}
	return m.recheck(cs, true, "")
}

func (m *material) recheck(cs *tls.ConnectionState, incoming bool, name string) error {
	required, key, usage := m.settings.VerifyOutgoing, "verify_outgoing", x509.ExtKeyUsageServerAuth
	if incoming {
		required, key, usage, name = m.settings.VerifyIncoming, "verify_incoming", x509.ExtKeyUsageClientAuth, ""
	} else if !m.settings.VerifyServerHostname {
		name = ""
	}
	switch {
	case cs != nil && m.checkKeyExchange(cs) != nil: // even if no certificate is required
		return m.checkKeyExchange(cs)
	case cs != nil && cs.Version < m.settings.MinVersion:
		return Diagnosis{KindVersion, fmt.Sprintf("the connection uses %s, but tls_min_version is now %s", tls.VersionName(cs.Version), tls.VersionName(m.settings.MinVersion)), ""}.Err()
	case !required:
		return nil
	case cs == nil:
		return Diagnosis{KindPlaintext, fmt.Sprintf("the connection is plaintext, but %s is now on", key), ""}.Err()
	}
	return m.verifyPeer(cs, usage, name)
}
