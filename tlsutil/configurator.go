package tlsutil

import (
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/netip"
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
	trust atomic.Pointer[cachedTrust]

	peers      peerCerts
	extraCAs   extraCAs
	formerCAs  atomic.Pointer[[]*x509.Certificate]          // nil until PresentFormerCAs is called
	isRevoked  atomic.Pointer[func(*x509.Certificate) bool] // nil until RefuseRevoked is called
	serverKeys atomic.Pointer[serverKeys]                   // nil until LimitServers is called
	setupWith  atomic.Pointer[func(netip.Addr) Setup]       // nil until UseSetup is called
	changed    chan struct{}                                // receives a value when WatchExpiry should check the certificates again
}

// state is a complete and valid set of settings. It is immutable.
//
// A server trusts more CAs for some kinds of peers than its configuration names: see extraCAs. So state has several copies of the
// material (the parsed certificates, keys and settings) for RPC, which differ only in their CAs. If there are no extra CAs, the
// fields clients and callers are the same pointer as rpc.
type state struct {
	cfg         Config
	warnings    warnings
	ownExpiries []expiring // see OwnExpiries
	rpc, https  *material
	clients     *material // rpc, plus the CAs of AcceptClients
	callers     *material // clients, plus the CAs of TrustDatacenters; verifies incoming connections
	// datacenters has an entry for each other datacenter: rpc, plus the CAs of that datacenter's servers.
	datacenters   map[string]*material
	incomingRPC   *tls.Config // for incoming connections; nil without a certificate
	incomingHTTPS *tls.Config
	incomingHTTP1 *tls.Config // incomingHTTPS without HTTP/2
}

// New loads and checks all files that cfg names. If there are several problems, the error has one line for each, with
// the configuration key and the file name, but never the contents of a file. A certificate that peers refuse, for
// example an expired one, causes a warning and no error: see Check.
func New(cfg Config, log hclog.Logger) (*Configurator, error) {
	if log == nil {
		log = hclog.NewNullLogger()
	}
	st, err := newState(cfg, &state{})
	if err != nil {
		return nil, err
	}
	for _, w := range st.warnings.withoutExpiry() { // WatchExpiry logs the warnings about expiry
		log.Warn(w)
	}
	c := &Configurator{log: log, changed: make(chan struct{}, 1)}
	c.state.Store(st)
	c.logMaterial(st)
	return c, nil
}

// newState loads cfg. current is the state that the result will replace; at the start it is empty.
func newState(cfg Config, current *state) (*state, error) {
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	st, err := cfg.loadAll(current, cfg.Clock())
	if err != nil {
		return nil, err
	}
	st.ownExpiries = st.listOwnExpiries()
	// The state begins without extra CAs; Configurator.store adds them. The call is needed to set clients, callers and incomingRPC.
	st.addExtraCAs(nil, nil)
	st.incomingHTTPS = st.https.incoming()
	if st.incomingHTTPS != nil {
		issueTickets(st.incomingHTTPS)
		st.incomingHTTP1 = st.incomingHTTPS.Clone()
		st.incomingHTTP1.NextProtos = []string{"http/1.1"}
		st.incomingHTTPS.NextProtos = []string{"h2", "http/1.1"}
	}
	return st, nil
}

// incoming returns the tls.Config for incoming connections, or nil without a certificate.
//
// Session tickets are off, because connections between agents live long. The HTTPS API turns them on: see resume.go.
func (m *material) incoming() *tls.Config {
	if m.cert == nil {
		return nil
	}
	tc := &tls.Config{
		GetCertificate:         m.serverCertificate,
		MinVersion:             m.settings.MinVersion,
		CipherSuites:           m.suites,
		CurvePreferences:       m.keyExchanges,
		SessionTicketsDisabled: true,
		Time:                   m.now,
	}
	if m.settings.VerifyIncoming {
		// crypto/tls builds the chains, because only then does its alert tell the peer about an unknown CA or an expired certificate. The
		// verifier judges these chains: see Configurator.incoming.
		tc.ClientAuth = tls.RequireAndVerifyClientCert
		tc.ClientCAs = m.pool
		if m.caNamesBytes() > maxCANamesBytes { // crypto/tls would send them all, so the verifier builds the chains instead
			tc.ClientAuth, tc.ClientCAs = tls.RequireAnyClientCert, nil
		}
	}
	return tc
}

// maxCANamesBytes limits the names of CAs in the request for a client's certificate. Java refuses a message of more than 32 KB, and Go one
// of more than 64 KB.
const maxCANamesBytes = 30 << 10

func (m *material) caNamesBytes() (n int) {
	const lengthPrefix = 2
	for _, ca := range m.cas {
		n += lengthPrefix + len(ca.RawSubject)
	}
	return n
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
		c.log.Debug("certificate loaded", "for", p.name, "certificate", id.String(), "key", keyType(p.m.cert.Leaf))
	}
}

// RPC returns the current settings for internal RPC.
func (c *Configurator) RPC() Settings { return c.state.Load().rpc.settings }

// HTTPS returns the current settings for the HTTPS API.
func (c *Configurator) HTTPS() Settings { return c.state.Load().https.settings }

// IncomingRPC returns the tls.Config for incoming connections to the RPC port. It returns
// ErrNoCertificate if no certificate is configured.
func (c *Configurator) IncomingRPC() (*tls.Config, error) {
	return c.incoming((*state).incomingRPCGate, func(st *state, _ *tls.ClientHelloInfo) *tls.Config { return st.incomingRPC })
}

// IncomingHTTPS returns the tls.Config for incoming connections to the HTTPS API. It returns
// ErrNoCertificate if no certificate is configured.
//
// A connection has PeerCertificates only if they were verified. It may lack VerifiedChains even then: see maxCANamesBytes.
func (c *Configurator) IncomingHTTPS() (*tls.Config, error) {
	return c.incoming((*state).incomingHTTPSGate, func(st *state, client *tls.ClientHelloInfo) *tls.Config {
		if st.incomingHTTPS != nil && !st.https.permitsHTTP2(client) {
			return st.incomingHTTP1
		}
		return st.incomingHTTPS
	})
}

// incoming returns a tls.Config that calls selectConfig with the current state at each handshake, and admits the peers that pass the
// gate of that state.
func (c *Configurator) incoming(
	gateOf func(*state) gate, selectConfig func(*state, *tls.ClientHelloInfo) *tls.Config,
) (*tls.Config, error) {
	current := func(client *tls.ClientHelloInfo) (*tls.Config, error) {
		st := c.state.Load()
		tc := selectConfig(st, client).Clone()
		if tc == nil {
			return nil, ErrNoCertificate
		}
		tc.VerifyConnection = func(cs tls.ConnectionState) error { return c.verifier(st).admit(gateOf(st), &cs) }
		if tc.UnwrapSession != nil {
			tc.UnwrapSession = c.verifier(st).unlessOutdated(tc.UnwrapSession)
		}
		return tc, nil
	}
	outer, err := current(&tls.ClientHelloInfo{})
	if err != nil {
		return nil, err
	}
	outer.GetConfigForClient = current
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
	g := st.outgoingRPCGate(dc)
	if !g.verifies {
		return nil, nil
	}
	return c.outgoing(st, g.claim), nil
}

// VerifyingRPC returns the tls.Config for a connection to a server in datacenter dc that verifies the
// server's chain and its name, whatever the verify settings are.
func (c *Configurator) VerifyingRPC(dc string) (*tls.Config, error) {
	st := c.state.Load()
	if st.forServersOf(dc).pool == nil {
		return nil, errors.New("tlsutil: no CA is configured (ca_file, ca_path)")
	}
	return c.outgoing(st, st.verifyingRPCGate(dc).claim), nil
}

// FallbackRPC returns the tls.Config for a server that refuses plaintext although
// OutgoingRPC returned nil. The connection verifies the server's chain, as with
// verify_outgoing. FallbackRPC returns nil if no certificate or no CA is configured.
func (c *Configurator) FallbackRPC() *tls.Config {
	st := c.state.Load()
	if st.rpc.cert == nil || st.rpc.pool == nil {
		return nil
	}
	return c.outgoing(st, claim{as: asServer, datacenter: st.cfg.Datacenter})
}

// outgoing returns the tls.Config for a connection to a server whose chain must support the claim.
func (c *Configurator) outgoing(st *state, server claim) *tls.Config {
	m := st.rpc
	return &tls.Config{
		ServerName:           server.host,
		MinVersion:           m.settings.MinVersion,
		CipherSuites:         m.suites,
		CurvePreferences:     m.keyExchanges,
		Time:                 m.now,
		GetClientCertificate: m.clientCertificate,
		InsecureSkipVerify:   true, // the verifier judges the server instead
		VerifyConnection: func(cs tls.ConnectionState) error {
			presented := server // a copy, because several handshakes may share this tls.Config
			presented.chain = cs.PeerCertificates
			return c.verifier(st).check(presented)
		},
	}
}

// permitsHTTP2 reports whether the connection to a client may use HTTP/2. With TLS 1.2, HTTP/2 forbids some cipher
// suites (RFC 9113, 9.2.2 and appendix A), and clients and servers close a connection that uses one. So HTTP/2 is
// offered only if the handshake will choose a permitted suite.
func (m *material) permitsHTTP2(client *tls.ClientHelloInfo) bool {
	if slices.Contains(client.SupportedVersions, tls.VersionTLS13) {
		return true
	}
	// The name of a suite says which type of key it needs. Ed25519 keys use the suites for ECDSA.
	keyInName := "_ECDSA_"
	if _, ok := m.presentedAt(m.now()).Leaf.PublicKey.(*rsa.PublicKey); ok {
		keyInName = "_RSA_"
	}
	for name, id := range cipherSuiteIDs {
		// One common AEAD suite is enough, because crypto/tls prefers AEAD to CBC.
		isAEAD := !strings.Contains(name, "_CBC_")
		isEnabled := len(m.suites) == 0 || slices.Contains(m.suites, id)
		if isAEAD && isEnabled && strings.Contains(name, keyInName) && slices.Contains(client.CipherSuites, id) {
			return slices.Contains(client.SupportedVersions, tls.VersionTLS12)
		}
	}
	return false
}

// CheckConfig returns the tls.Config for the connection of a health check. If c is nil, it
// uses the system's CAs. If c is not nil (enable_agent_tls_for_checks), it uses the CA and
// the certificate of internal RPC, and also trusts the CAs of auto_encrypt, as Consul does.
// If serverName is "", the caller must set ServerName in the result.
//
// If skipVerify is set (tls_skip_verify in the check), the connection does not verify the
// server. This applies only to that check.
func CheckConfig(c *Configurator, serverName string, skipVerify bool) *tls.Config {
	tc := &tls.Config{ServerName: serverName, MinVersion: tls.VersionTLS12, InsecureSkipVerify: skipVerify}
	if c == nil {
		return tc
	}
	m := c.state.Load().rpc
	tc.RootCAs, tc.GetClientCertificate = m.withCAs(m.issuers).pool, m.clientCertificate
	// tls_min_version can lower the minimum, so that old services can be checked. It never raises the minimum above TLS 1.2.
	tc.MinVersion = min(tc.MinVersion, m.settings.MinVersion)
	return tc
}

// UnverifiedConfig returns a tls.Config that accepts any server, and presents no certificate. It is for a connection that only looks at the
// server's certificate, and sends nothing.
func UnverifiedConfig() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: true}
}
