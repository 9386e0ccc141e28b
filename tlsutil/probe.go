package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
)

// This file supports probes: test connections that find out which TLS settings and which certificate a server has. A probe
// has two steps. Its handshake accepts any certificate (ProbeConfig), so that a bad certificate can be reported too.
// Afterwards, Judge says which verify settings would have accepted the certificate.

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

// ProbeConfig returns the tls.Config for a connection that only tests a server, as rpcprobe.Run does. The connection does
// not verify the server, so the caller must not send anything secret. The caller can verify the server's chain with
// Judge.
func (c *Configurator) ProbeConfig(o ProbeOptions) *tls.Config {
	m := c.currentMaterial(o.HTTPS)
	tc := &tls.Config{
		InsecureSkipVerify: true,
		Time:               m.now,
		VerifyConnection:   func(cs tls.ConnectionState) error { o.OnServerCert(cs); return nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			o.OnCertRequest()
			if !o.PresentCert || m.cert == nil {
				return &tls.Certificate{}, nil // crypto/tls then sends no certificate
			}
			// Present the same certificate as a real connection: m.cert, or the previous certificate while m.cert is not
			// valid yet.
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

// currentMaterial returns the loaded certificate, CAs and settings for HTTPS or for internal RPC.
func (c *Configurator) currentMaterial(https bool) *material {
	st := c.state.Load()
	if https {
		return st.https
	}
	return st.rpc
}

// Judgement has the result of verify_incoming, verify_outgoing and verify_server_hostname for one certificate. A field is
// nil if the setting would accept the certificate, and otherwise has the reason for the refusal.
type Judgement struct{ Incoming, Outgoing, Hostname error }

// Judge verifies a chain three times, with our CAs for internal RPC: as verify_incoming, verify_outgoing and verify_server_hostname
// would, even if these settings are off. The leaf is the first certificate. serverName is the name that verify_server_hostname requires.
func (c *Configurator) Judge(certs []*x509.Certificate, serverName string) Judgement {
	return c.verifier(c.state.Load()).judge(certs, rpcPurposes, serverName)
}

// JudgeHTTPS is like Judge, with our CAs for HTTPS.
func (c *Configurator) JudgeHTTPS(certs []*x509.Certificate, serverName string) Judgement {
	return c.verifier(c.state.Load()).judge(certs, httpsPurposes, serverName)
}

// judgedPurposes are the purposes of one protocol that a Judgement covers.
type judgedPurposes struct{ client, server, namedServer purpose }

var (
	rpcPurposes   = judgedPurposes{asCaller, asServer, asNamedServer}
	httpsPurposes = judgedPurposes{asHTTPSClient, asHTTPSServer, asNamedHTTPSServer}
)

func (v verifier) judge(certs []*x509.Certificate, p judgedPurposes, serverName string) Judgement {
	// If serverName belongs to another datacenter, the CAs of that datacenter are trusted too.
	_, dc := roleOf([]string{serverName}, v.st.cfg.Datacenter, v.st.cfg.Domain)
	check := func(as purpose) error { return v.check(claim{as: as, chain: certs, datacenter: dc, host: serverName}) }

	j := Judgement{Incoming: check(p.client), Outgoing: check(p.server)}
	j.Hostname = j.Outgoing // verify_server_hostname implies verify_outgoing
	if j.Outgoing == nil {
		j.Hostname = check(p.namedServer)
	}
	return j
}

// JudgeMemberAPI is like Judgement.Outgoing, for the HTTPS API of a member. Programs verify that certificate, and agents do not. So it may be
// from the cluster's CA, from any configured CA, or from one of the system's.
func (c *Configurator) JudgeMemberAPI(certs []*x509.Certificate) error {
	v := c.verifier(c.state.Load())
	err := v.check(claim{as: asMemberAPI, chain: certs})
	if err == nil || len(certs) == 0 || !isClusterIssued(certs[0]) {
		return err
	}
	if checkMemberCert(certs[0]) == errAutoEncrypt {
		return Diagnosis{KindRole, errAutoEncrypt.Error(),
			"set tls.https.cert_file and tls.https.key_file on it (lictor tls cert create -client)"}.Err()
	}
	if _, isUnknownCA := errors.AsType[x509.UnknownAuthorityError](err); isUnknownCA && !v.st.cfg.Server {
		return Diagnosis{KindCA, "this agent does not know the CA that issued it", "run the command on a server"}.Err()
	}
	return err
}

// JudgeOurs calls Judge for this agent's own certificate for internal RPC. The result shows which verify settings would
// accept the certificate on another agent with the same CAs. Without a certificate, every result is ErrNoCertificate.
func (c *Configurator) JudgeOurs() Judgement {
	st := c.state.Load()
	if st.rpc.cert == nil {
		return Judgement{ErrNoCertificate, ErrNoCertificate, ErrNoCertificate}
	}
	return c.Judge(st.rpc.ownCerts(), ServerName(st.cfg.Datacenter, st.cfg.Domain))
}
