package tlsutil

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
)

// This file is about the identity key of a member: the key of its certificate, which it keeps across renewals. Servers also sign
// the cluster's trust statements with it.

// KeyID returns the ID of a public key in DER: its PublicKeyHash in hexadecimal.
func KeyID(publicKey []byte) string {
	sum := sha256.Sum256(publicKey)
	return hex.EncodeToString(sum[:])
}

// KeyIDOf returns the KeyID of the public key in a certificate.
func KeyIDOf(cert *x509.Certificate) string { return KeyID(cert.RawSubjectPublicKeyInfo) }

// FingerprintOf is CAFingerprint for a parsed certificate.
func FingerprintOf(ca *x509.Certificate) string { return publicKeyID(ca) }

// FingerprintOfHash is CAFingerprint for a PublicKeyHash.
func FingerprintOfHash(hash [sha256.Size]byte) string { return hex.EncodeToString(hash[:8]) }

// RequestFor is like NewRequest, for the private key in a PEM file. It returns that key alone, without other parts of the file.
func RequestFor(file []byte) (keyPEM, request []byte, err error) {
	key, err := ParseKey(file)
	if err != nil {
		return nil, nil, err
	}
	ecKey, ok := key.(*ecdsa.PrivateKey)
	if !ok {
		return nil, nil, errNoIdentityKey
	}
	der, err := x509.MarshalECPrivateKey(ecKey)
	if err != nil {
		return nil, nil, err
	}
	request, err = x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	return encode("EC PRIVATE KEY", der), request, err
}

var errNoIdentityKey = errors.New("the private key is not an identity key, which is an ECDSA key that the agent has made")

// Chain returns our certificate for RPC, followed by its intermediates, or nil if there is none.
func (c *Configurator) Chain() []*x509.Certificate {
	m := c.state.Load().rpc
	if m.cert == nil {
		return nil
	}
	return slices.Concat([]*x509.Certificate{m.cert.Leaf}, m.intermediates)
}

// statementContext begins the text that is signed for a statement. The same key signs TLS handshakes, in which a peer chooses
// a part of the text. But no such text begins with these bytes, because the peer chooses at most the first 32.
var statementContext = strings.Repeat("Lictor trust statement\x00", 3)

func statementDigest(text string) []byte {
	sum := sha256.Sum256([]byte(statementContext + text))
	return sum[:]
}

// SignStatement signs the text of a trust statement with the key of our certificate for RPC.
func (c *Configurator) SignStatement(text string) ([]byte, error) {
	m := c.state.Load().rpc
	if m.cert == nil {
		return nil, ErrNoCertificate
	}
	key, ok := m.cert.PrivateKey.(*ecdsa.PrivateKey)
	if !ok {
		return nil, errNoIdentityKey
	}
	return key.Sign(rand.Reader, statementDigest(text), crypto.SHA256)
}

// IsStatementSignature reports whether SignStatement has made signature for text, with the private key of publicKey, which is in DER.
func IsStatementSignature(publicKey []byte, text string, signature []byte) bool {
	parsed, err := x509.ParsePKIXPublicKey(publicKey)
	key, ok := parsed.(*ecdsa.PublicKey)
	return err == nil && ok && ecdsa.VerifyASN1(key, statementDigest(text), signature)
}

// Answerer describes the peer of a connection with the settings of ConfigForAnyServer.
type Answerer struct {
	KeyID    string // the peer has proved that it has this key, if the handshake has succeeded
	IsTarget bool   // the settings of Config would have accepted the peer
	Revoked  bool
}

// ConfigForAnyServer is like Config, but the connection succeeds with every server, and presents no certificate. The handshake fills in
// peer. Use the result for one connection, and only to fetch data that proves itself.
func (t JoinTarget) ConfigForAnyServer(peer *Answerer) *tls.Config {
	return t.config(nil, func(chain []*x509.Certificate) error {
		*peer = Answerer{KeyID: KeyIDOf(chain[0]), IsTarget: t.verify(chain) == nil, Revoked: t.IsRevoked != nil && t.IsRevoked(chain[0])}
		return nil
	})
}

// WithCAs returns t for the servers that have a certificate from one of cas. With none, no server matches.
func (t JoinTarget) WithCAs(cas []*x509.Certificate) JoinTarget {
	t.CAHash, t.OtherCAs = [sha256.Size]byte{}, nil
	for _, ca := range cas {
		t.OtherCAs = append(t.OtherCAs, sha256.Sum256(ca.RawSubjectPublicKeyInfo))
	}
	return t
}

// JoinTargetIn returns the JoinTarget for the servers of a datacenter, without CAs, and with our domain and key exchanges.
func (c *Configurator) JoinTargetIn(dc string) JoinTarget {
	st := c.state.Load()
	return JoinTarget{Datacenter: dc, Domain: st.cfg.Domain, KeyExchanges: st.rpc.keyExchanges}
}

// OutgoingJoining is like t.Config, and presents our certificate for RPC.
func (c *Configurator) OutgoingJoining(t JoinTarget) *tls.Config {
	return t.config(c.state.Load().rpc.cert, t.verify)
}
