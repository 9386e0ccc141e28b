package tlsutil

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/mldsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"time"
)

// This file is for agents that get their certificate from the cluster. A new agent has no certificate, and an agent that
// was down for a long time has an expired one. Such agents connect to the servers in a special way: the server asks for a
// certificate but does not require one, and the agent trusts only the servers of the cluster that it wants to join.

// PublicKeyHash returns the SHA-256 hash of a public key (of its SubjectPublicKeyInfo).
func PublicKeyHash(pub crypto.PublicKey) (sum [sha256.Size]byte, err error) {
	der, err := x509.MarshalPKIXPublicKey(pub)
	if err != nil {
		return sum, err
	}
	return sha256.Sum256(der), nil
}

// NewRequest makes a private key, and a request for a certificate in DER. The request has no names, because the servers
// choose the names.
func NewRequest() (keyPEM, request []byte, err error) {
	key, keyPEM, err := newKey()
	if err != nil {
		return nil, nil, err
	}
	request, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	return keyPEM, request, err
}

// RequestedKey returns the public key in a certificate request. It returns an error if the
// sender of the request does not have the private key, or if the key is weak.
func RequestedKey(request []byte) (crypto.PublicKey, error) {
	r, err := x509.ParseCertificateRequest(request)
	if err != nil {
		return nil, errMalformedRequest
	}
	switch k := r.PublicKey.(type) {
	case *ecdsa.PublicKey, ed25519.PublicKey, *mldsa.PublicKey: // crypto/x509 knows only curves that are strong enough
	case *rsa.PublicKey:
		if bits := k.N.BitLen(); bits < 2048 || bits > 8192 { // large keys take a long time to check
			return nil, fmt.Errorf("an RSA key must be 2048 to 8192 bits, not %d", bits)
		}
	default:
		return nil, errors.New("this type of key is not supported")
	}
	if err := checkFIPSRequest(r); err != nil {
		return nil, err
	}
	if err := r.CheckSignature(); err != nil {
		return nil, errors.New("the certificate request is not signed with its own key")
	}
	return r.PublicKey, nil
}

// KeyProof returns a certificate for a private key in PEM, followed by the key. The
// certificate is signed with that key and has no names, so it gives no rights. An agent that
// presents it in a TLS handshake proves that it has the key: see CheckKeyProof.
func KeyProof(keyPEM []byte) ([]byte, error) {
	key, err := ParseKey(keyPEM)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	t := &x509.Certificate{SerialNumber: big.NewInt(1), NotBefore: now, NotAfter: now.Add(day)}
	der, err := x509.CreateCertificate(rand.Reader, t, t, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return slices.Concat(encode("CERTIFICATE", der), keyPEM), nil
}

// CheckKeyProof returns an error if an agent asks for a certificate for another key than the one that it has used in the
// TLS handshake. Without this check, an attacker could send a copy of the request of another agent. chain is what the agent
// has presented.
func CheckKeyProof(chain []*x509.Certificate, request []byte) error {
	r, err := x509.ParseCertificateRequest(request)
	if err != nil {
		return errMalformedRequest
	}
	if len(chain) == 0 || !bytes.Equal(chain[0].RawSubjectPublicKeyInfo, r.RawSubjectPublicKeyInfo) {
		return errors.New("the agent has not proved in the TLS handshake that it has the key of its certificate request")
	}
	return nil
}

var errMalformedRequest = errors.New("the certificate request is malformed")

// IssueForKey is like IssueCertificate, for an agent that keeps its private key to itself.
// It returns the certificate in PEM.
func IssueForKey(ca *Pair, pub crypto.PublicKey, r CertRequest) ([]byte, error) {
	t, err := r.template()
	if err != nil {
		return nil, err
	}
	return sign(ca, t, pub, r.lifetime())
}

// JoinTarget is the cluster that an agent wants to join, as far as the agent knows it.
type JoinTarget struct {
	CAHash             [sha256.Size]byte // PublicKeyHash of the cluster's CA
	Datacenter, Domain string
	KeyExchanges       []tls.CurveID // the key exchanges that the agent permits for RPC: see Stanza.KeyExchanges
	// AnyCA accepts a server of any CA, whatever its hash is. The connection then protects against eavesdroppers, but not against
	// an attacker who can change traffic. AnyCA is for an agent that knows no CA, and would trust its servers over plaintext too.
	AnyCA bool
	// AcceptsHostNames also accepts a certificate that names no role, as RPC does without verify_server_hostname.
	AcceptsHostNames bool
	// IsRevoked reports whether the certificate of a server has been revoked. It may be nil.
	IsRevoked func(*x509.Certificate) bool
	// OtherCAs are the hashes of further CAs that are trusted like CAHash. A cluster has several CAs during a CA rotation.
	OtherCAs [][sha256.Size]byte
	// Key is the KeyID that the certificate of the server must have. With "", it may have any.
	Key string
}

// Config returns the settings for a connection to a server of the cluster. The connection verifies that one of the CAs has
// signed the server's certificate, and that the certificate has the server name. A client agent therefore cannot
// impersonate a server.
//
// certAndKey is the certificate that the agent presents, with its key, in PEM. It may be nil.
func (t JoinTarget) Config(certAndKey []byte) (*tls.Config, error) {
	var cert *tls.Certificate
	if certAndKey != nil {
		var err error
		cert, _, err = parseKeyPair(certAndKey, certAndKey)
		if err != nil {
			return nil, err
		}
	}
	return t.config(cert, t.verify), nil
}

// config returns settings that present cert, which may be nil, and let verify judge the chain of the server.
func (t JoinTarget) config(cert *tls.Certificate, verify func([]*x509.Certificate) error) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS12,
		CurvePreferences:     t.KeyExchanges,
		InsecureSkipVerify:   true, // VerifyConnection verifies the server instead
		VerifyConnection:     func(cs tls.ConnectionState) error { return verify(cs.PeerCertificates) },
		GetClientCertificate: clientCertGetter(cert),
	}
}

// ErrOtherCluster means that a server belongs to another cluster than the one to join.
var ErrOtherCluster = errors.New("this server belongs to another cluster: " +
	"its certificate is not from the CA that the join token names. If the CA has changed since, create a new token")

// verify judges the chain of a server, which must include the CA: the agent knows only its hash. The errors are for an operator who
// lets an agent join.
func (t JoinTarget) verify(chain []*x509.Certificate) error {
	if t.Key != "" && t.Key != KeyIDOf(chain[0]) {
		return errors.New("a different server is now responding at this address")
	}
	server := claim{as: asJoinTarget, chain: chain[:1:1], datacenter: t.Datacenter}
	if role, _ := roleOf(chain[0].DNSNames, t.Datacenter, t.Domain); role == RoleNone && t.AcceptsHostNames {
		server.as = asHostJoinTarget
	}
	for _, cert := range chain[1:] {
		if t.trusts(cert) {
			server.cas = append(server.cas, cert)
		} else { // as an intermediate, a trusted CA would only add chains to verify
			server.chain = append(server.chain, cert)
		}
	}
	v := verifier{st: &state{cfg: Config{Datacenter: t.Datacenter, Domain: t.Domain}}, now: time.Now(), isRevoked: t.IsRevoked}
	err := v.check(server)
	if errors.Is(err, errNoCA) {
		return ErrOtherCluster
	}
	if unverified, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		if invalid := validAt(chain[0], v.now); invalid != nil {
			return fmt.Errorf("the server's certificate is not valid: %w: compare the clocks of the two machines", invalid)
		}
		return fmt.Errorf("%w (%w)", ErrOtherCluster, unverified.Err)
	}
	return err
}

// trusts reports whether a certificate that the server has sent is one of the CAs of t.
func (t JoinTarget) trusts(cert *x509.Certificate) bool {
	hash, err := PublicKeyHash(cert.PublicKey)
	return err == nil && cert.IsCA && (t.AnyCA || hash == t.CAHash || slices.Contains(t.OtherCAs, hash))
}

// IsJoinTarget reports whether an agent that knows only the CA with this PublicKeyHash would accept our certificate as a server
// certificate. That agent would not accept a wildcard, a certificate from another CA, or a revoked one.
func (c *Configurator) IsJoinTarget(ca [sha256.Size]byte) bool {
	st := c.state.Load()
	if st.rpc.cert == nil {
		return false
	}
	target := JoinTarget{CAHash: ca, Datacenter: st.cfg.Datacenter, Domain: st.cfg.Domain, IsRevoked: c.isRevokedCert}
	return c.MatchesTarget(target, st.rpc.ownCerts())
}

// MatchesTarget reports whether a connection with target.Config would accept a server with this chain now. The chain is that of an ordinary
// handshake, which has no CA. Our CAs fill that gap, and count only if target trusts them.
func (c *Configurator) MatchesTarget(target JoinTarget, chain []*x509.Certificate) bool {
	return len(chain) > 0 && target.verify(slices.Concat(chain, c.state.Load().rpc.cas)) == nil
}

// IncomingJoining returns the settings for connections of agents that join or renew their
// certificate. The server asks for a certificate, but does not verify it: see IdentifyMember.
// It sends its CA with its own certificate, because a new agent knows only the hash of the
// CA. IncomingJoining returns ErrNoCertificate if no certificate is configured.
func (c *Configurator) IncomingJoining() (*tls.Config, error) {
	m := c.state.Load().rpc
	if m.cert == nil {
		return nil, ErrNoCertificate
	}
	cert := *m.presentedAt(m.now())
	chain, err := x509.ParseCertificates(slices.Concat(cert.Certificate...))
	if err != nil {
		return nil, err
	}
	issuers := issuersAbove(chain, m.cas) // the other CAs prove nothing, and a handshake has no room for a large ca_file
	cert.Certificate = slices.Clone(cert.Certificate)
	for _, ca := range slices.Concat(issuers, c.formerCAsBeyond(m.intermediates)) {
		if !slices.ContainsFunc(cert.Certificate, func(raw []byte) bool { return bytes.Equal(raw, ca.Raw) }) {
			cert.Certificate = append(cert.Certificate, ca.Raw)
		}
	}
	withoutCertRequest := &tls.Config{
		Certificates:           []tls.Certificate{cert},
		MinVersion:             max(m.settings.MinVersion, tls.VersionTLS12),
		CurvePreferences:       m.keyExchanges,
		CipherSuites:           m.suites,
		SessionTicketsDisabled: true,
		Time:                   m.now,
	}
	withCertRequest := withoutCertRequest.Clone()
	withCertRequest.ClientAuth = tls.RequestClientCert
	// A client agent of Consul 1.7 that has no certificate yet crashes if the server asks for one. Such an old release can be
	// recognized, because its ClientHello lacks the extension extendedMasterSecret. So a peer without that extension is not asked.
	// No certificate is missed that way: only Lictor's agents present one here, and they always send the extension.
	withCertRequest.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !slices.Contains(hello.Extensions, extendedMasterSecret) {
			return withoutCertRequest, nil
		}
		return nil, nil // nil keeps withCertRequest
	}
	return withCertRequest, nil
}

// PresentFormerCAs makes IncomingJoining send these CAs too, in place of those of an earlier call. They are in PEM, and may be none. An
// agent whose join token names such a CA can then verify this server through a cross-signature. This server does not trust them.
func (c *Configurator) PresentFormerCAs(cas []byte) (err error) {
	var certs []*x509.Certificate
	if len(cas) > 0 {
		if certs, err = ParseCertificates(cas); err != nil {
			return err
		}
	}
	c.formerCAs.Store(&certs)
	return nil
}

// formerCAsBeyond returns the CAs of PresentFormerCAs whose keys a chain lacks. A peer takes any certificate with the key for that CA, and
// looks at no more than maxIntermediates.
func (c *Configurator) formerCAsBeyond(chain []*x509.Certificate) []*x509.Certificate {
	cas := c.formerCAs.Load()
	if cas == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(*cas), func(ca *x509.Certificate) bool {
		return slices.ContainsFunc(chain, func(link *x509.Certificate) bool {
			return bytes.Equal(link.RawSubjectPublicKeyInfo, ca.RawSubjectPublicKeyInfo)
		})
	})
}

// extendedMasterSecret is the number of an extension of TLS (RFC 7627).
const extendedMasterSecret = 23

// ErrTooLate means that a certificate can no longer be renewed. Agents recognize the error by its text.
var ErrTooLate = errors.New("the certificate expired too long ago")

// IdentifyMember returns the identity in the certificate of an agent that connects with the settings of IncomingJoining.
// The certificate may have expired, but not longer ago than gracePeriod. A certificate from auto_encrypt proves nothing,
// and gives an error.
func (c *Configurator) IdentifyMember(chain []*x509.Certificate, gracePeriod time.Duration) (Identity, error) {
	st := c.state.Load()
	chains, err := c.verifier(st).verify(claim{as: asRenewingMember, chain: chain, grace: gracePeriod})
	unverified, isUnverified := errors.AsType[*tls.CertificateVerificationError](err)
	switch {
	case errors.Is(err, errNoPeerCert):
		return Identity{}, errors.New("the agent presented no certificate")
	case errors.Is(err, errNoCA):
		return Identity{}, errors.New("this server has no CA to verify the certificate against")
	case isUnverified:
		return Identity{}, fmt.Errorf("the certificate is not from this cluster: %w", unverified.Err)
	case err != nil:
		return Identity{}, err
	}
	id, _ := st.identify(chains)
	return id, nil
}

// Roots returns the CAs that this agent trusts for internal RPC, in PEM.
func (c *Configurator) Roots() []byte { return encodeCAs(c.state.Load().rpc.cas) }

// ConfiguredRoots is like Roots, without the CAs that the agent has only from the servers.
func (c *Configurator) ConfiguredRoots() []byte { return encodeCAs(c.state.Load().rpc.configuredCAs) }

func encodeCAs(cas []*x509.Certificate) (out []byte) {
	for _, ca := range cas {
		out = append(out, encode("CERTIFICATE", ca.Raw)...)
	}
	return out
}

// clientCertGetter returns a GetClientCertificate that presents cert, or no certificate if cert is nil.
func clientCertGetter(cert *tls.Certificate) func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	return func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return cmp.Or(cert, &tls.Certificate{}), nil
	}
}
