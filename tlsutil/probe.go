package tlsutil

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"slices"
	"strings"
)

// ProbeOptions are the options of ProbeConfig.
type ProbeOptions struct {
	HTTPS bool // use the certificate and CA for HTTPS, not those for internal RPC
	// OurVersions offers only the TLS versions, cipher suites and key exchanges that our settings allow. If it is
	// false, the connection offers every version and cipher suite that Go supports, to find out what the server uses.
	OurVersions bool
	PresentCert bool // present our certificate if the server asks for one
	// OnServerCert is called with the server's certificates, before the server gets ours.
	// OnCertRequest is called if the server asks for a certificate. Both are called on the
	// goroutine of the handshake, and must be set.
	OnServerCert  func(tls.ConnectionState)
	OnCertRequest func()
}

// ProbeConfig returns the tls.Config for a connection that only tests a server, as rpc.Probe does. The connection does
// not verify the server, so the caller must not send anything secret. The caller can verify the server's chain with
// Judge.
func (c *Configurator) ProbeConfig(o ProbeOptions) *tls.Config {
	m := c.material(o.HTTPS)
	tc := &tls.Config{
		InsecureSkipVerify: true,
		Time:               m.now,
		VerifyConnection:   func(cs tls.ConnectionState) error { o.OnServerCert(cs); return nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			o.OnCertRequest()
			if !o.PresentCert || m.cert == nil {
				return &tls.Certificate{}, nil
			}
			return m.presentedAt(m.now()), nil
		},
	}
	if o.OurVersions {
		tc.MinVersion, tc.CipherSuites, tc.CurvePreferences = m.settings.MinVersion, m.suites, m.keyExchanges
		return tc
	}
	tc.MinVersion = tls.VersionTLS10
	for _, s := range slices.Concat(tls.CipherSuites(), tls.InsecureCipherSuites()) {
		tc.CipherSuites = append(tc.CipherSuites, s.ID)
	}
	return tc
}

// material returns the current settings for HTTPS or for internal RPC.
func (c *Configurator) material(https bool) *material {
	st := c.state.Load()
	if https {
		return st.https
	}
	return st.rpc
}

// Judgement has the result of verify_incoming, verify_outgoing and verify_server_hostname
// for one certificate. Nil means that the setting would accept it.
type Judgement struct{ Incoming, Outgoing, Hostname error }

// Judge returns whether each of our verify settings would accept a chain, even if the
// setting is off. The leaf is the first certificate. name is the name that
// verify_server_hostname requires.
func (c *Configurator) Judge(certs []*x509.Certificate, https bool, name string) Judgement {
	m, cs := c.material(https), &tls.ConnectionState{PeerCertificates: certs}
	// If name is that of a server in another datacenter, the CAs of that datacenter count too.
	if st := c.state.Load(); !https {
		if _, dc := roleOf([]string{name}, st.cfg.Datacenter, st.cfg.Domain); dc != "" {
			m = st.forServersOf(dc)
		}
	}
	return Judgement{
		Incoming: m.verifyPeer(cs, x509.ExtKeyUsageClientAuth, ""),
		Outgoing: m.verifyPeer(cs, x509.ExtKeyUsageServerAuth, ""),
		Hostname: m.verifyPeer(cs, x509.ExtKeyUsageServerAuth, name),
	}
}

// JudgeOurs returns whether the verify settings of another agent with the same CA would
// accept our certificate for internal RPC. Without a certificate, every result is
// ErrNoCertificate.
func (c *Configurator) JudgeOurs() Judgement {
	st := c.state.Load()
	if st.rpc.cert == nil {
		return Judgement{ErrNoCertificate, ErrNoCertificate, ErrNoCertificate}
	}
	certs := append([]*x509.Certificate{st.rpc.cert.Leaf}, st.rpc.intermediates...)
	const https = false
	return c.Judge(certs, https, ServerName(st.cfg.Datacenter, st.cfg.Domain))
}

// ServerName returns the name that the certificate of a server in datacenter dc must have.
// If dc is "", it means the agent's own datacenter.
func (c *Configurator) ServerName(dc string) string {
	cfg := c.state.Load().cfg
	return ServerName(cmp.Or(dc, cfg.Datacenter), cfg.Domain)
}

// RoleText returns the role that the names in a certificate give: "server of dc1", "client
// of dc1", "CA" or "none". It does not verify the certificate.
func (c *Configurator) RoleText(cert *x509.Certificate) string {
	return describeRole(cert, strings.TrimSuffix(c.state.Load().cfg.Domain, "."))
}
