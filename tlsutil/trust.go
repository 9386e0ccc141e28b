package tlsutil

import (
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"slices"
	"strings"
	"time"
)

// Trust lists the CAs for internal RPC, and says which of them signed the agent's own
// certificate. Each CA is identified by the first 16 hexadecimal digits of the SHA-256 of
// its public key. A CA that is renewed with the same key therefore keeps its identifier.
type Trust struct {
	Signer string // "" without a certificate or a CA, or if no CA verifies the certificate
	// Older are other CAs that verify the certificate, because they have signed Signer: see
	// CrossSign.
	Older []string
	CAs   []string
	// Issuer is the CA that has signed a certificate of auto_encrypt. Only the servers need to trust it.
	Issuer string
}

// Trust returns the current CAs for internal RPC.
func (c *Configurator) Trust() Trust {
	m := c.state.Load().rpc
	var t Trust
	for _, ca := range m.cas {
		t.CAs = append(t.CAs, caFingerprint(ca))
	}
	for i, ca := range m.signers() {
		if i == 0 {
			t.Signer = caFingerprint(ca)
		} else {
			t.Older = append(t.Older, caFingerprint(ca))
		}
	}
	if ca := m.issuer(); ca != nil {
		t.Issuer = caFingerprint(ca)
	}
	return t
}

// Fingerprint returns a short hash of t. Two agents have the same one if they trust the same CAs
// and have their certificates from the same CA.
func (t Trust) Fingerprint() string {
	cas := slices.Sorted(slices.Values(t.CAs))
	sum := sha256.Sum256([]byte(t.Signer + " " + strings.Join(slices.Compact(cas), " ")))
	return hex.EncodeToString(sum[:8])
}

// TrustIn returns the Trust of an agent whose certificate is from the CA signer, and that
// trusts cas. Both are in PEM.
func TrustIn(signer, cas []byte) (t Trust, err error) {
	if t.Signer, err = CAFingerprint(signer); err != nil {
		return t, err
	}
	certs, err := ParseCertificates(cas)
	for _, ca := range certs {
		t.CAs = append(t.CAs, caFingerprint(ca))
	}
	return t, err
}

// IssuerHash returns the PublicKeyHash of the CA that signed the agent's certificate of auto_encrypt. It returns an error
// if there is no such CA.
func (c *Configurator) IssuerHash() ([sha256.Size]byte, error) {
	ca := c.state.Load().rpc.issuer()
	if ca == nil {
		return [sha256.Size]byte{}, ErrNoCertificate
	}
	return PublicKeyHash(ca.PublicKey)
}

// issuer returns the CA of Stanza.Issuers that has signed our certificate, or nil.
func (m *material) issuer() *x509.Certificate {
	for _, ca := range m.issuers {
		if m.cert != nil && m.cert.Leaf.CheckSignatureFrom(ca) == nil {
			return ca
		}
	}
	return nil
}

// SignerHash returns the PublicKeyHash of the CA that signed the agent's certificate for
// internal RPC. It returns an error if there is no such CA.
func (c *Configurator) SignerHash() ([sha256.Size]byte, error) {
	cas := c.state.Load().rpc.signers()
	if len(cas) == 0 {
		return [sha256.Size]byte{}, ErrNoCertificate
	}
	return PublicKeyHash(cas[0].PublicKey)
}

// signers returns the CAs that verify our certificate, first the one that signed it. It returns
// nil without a certificate or a CA.
func (m *material) signers() (cas []*x509.Certificate) {
	if m.cert == nil || m.pool == nil {
		return nil
	}
	chains, err := m.cert.Leaf.Verify(x509.VerifyOptions{
		Roots: m.pool, Intermediates: Pool(m.intermediates...), CurrentTime: time.Now(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
	})
	if err != nil {
		return nil
	}
	slices.SortStableFunc(chains, func(a, b []*x509.Certificate) int { return cmp.Compare(len(a), len(b)) })
	for _, chain := range chains {
		cas = append(cas, chain[len(chain)-1])
	}
	return cas
}

// HasName reports whether the agent's certificate for internal RPC or that for HTTPS
// holds for a DNS name.
func (c *Configurator) HasName(name string) bool {
	st := c.state.Load()
	for _, m := range []*material{st.rpc, st.https} {
		if m.cert != nil && m.cert.Leaf.VerifyHostname(name) == nil {
			return true
		}
	}
	return false
}

func caFingerprint(ca *x509.Certificate) string {
	sum := sha256.Sum256(ca.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:8])
}

// CAFingerprint returns the identifier that Trust has for a CA. ca is its certificate in PEM.
func CAFingerprint(ca []byte) (string, error) {
	certs, err := ParseCertificates(ca)
	if err != nil {
		return "", err
	}
	return caFingerprint(certs[0]), nil
}
