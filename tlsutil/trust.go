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
	// Signer is the CA that has signed our certificate. It is "" without a certificate or a CA, and if no CA verifies
	// the certificate, not even a root in cert_file.
	Signer string
	// Older are other CAs that verify our certificate, because they have cross-signed Signer: see CrossSign.
	Older []string
	// CAs are all CAs that this agent trusts.
	CAs []string
	// Issuer is the CA that has signed our certificate from auto_encrypt. Only the servers need to trust that CA.
	Issuer string
}

// Trust returns the current CAs for internal RPC.
func (c *Configurator) Trust() Trust {
	m := c.state.Load().rpc
	cached, inputs := c.trust.Load(), m.clockInputs()
	if cached == nil || cached.material != m || !slices.Equal(cached.clockInputs, inputs) {
		cached = &cachedTrust{m.trust(), m, inputs}
		c.trust.Store(cached)
	}
	t := cached.Trust
	t.Older, t.CAs = slices.Clone(t.Older), slices.Clone(t.CAs)
	return t
}

// ConfiguredCAs returns the CAs in the ca_file of a member, as Trust identifies them. It returns nil without Stanza.MemberCAFile.
func (c *Configurator) ConfiguredCAs() (list []string) {
	st := c.state.Load()
	if st.cfg.InternalRPC.MemberCAFile == "" {
		return nil
	}
	for _, ca := range st.rpc.configuredCAs {
		list = append(list, publicKeyID(ca))
	}
	return list
}

// cachedTrust caches the result of Trust, which is called every few seconds and has to verify signatures. The cache is
// valid until the settings change, or a certificate becomes valid or expires.
type cachedTrust struct {
	Trust
	material    *material
	clockInputs []bool // see clockInputs
}

// clockInputs returns the inputs of material.trust that depend on the clock. The first element says whether m.cert is presented:
// until a new certificate becomes valid, the agent presents the previous one. The remaining elements say whether each certificate
// and CA is valid. The result is part of the cache key.
func (m *material) clockInputs() []bool {
	if m.cert == nil {
		return nil
	}
	now := m.now()
	valid := []bool{m.presentedAt(now) == m.cert}
	for _, cert := range slices.Concat([]*x509.Certificate{m.cert.Leaf}, m.intermediates, m.cas) {
		valid = append(valid, validAt(cert, now) == nil)
	}
	return valid
}

// trust computes the result of Configurator.Trust, without the cache.
func (m *material) trust() Trust {
	var t Trust
	for _, ca := range m.cas {
		t.CAs = append(t.CAs, publicKeyID(ca))
	}
	signers := m.signers()
	if signers == nil && m.hasForeignCert() {
		// None of our CAs has signed the certificate. cert_file may contain the root CA that has signed it.
		roots := slices.DeleteFunc(slices.Clone(m.intermediates), func(c *x509.Certificate) bool { return !IsSelfSigned(c) })
		signers = m.signersIn(Pool(roots...))
	}
	for i, ca := range signers {
		if i == 0 {
			t.Signer = publicKeyID(ca)
		} else {
			t.Older = append(t.Older, publicKeyID(ca))
		}
	}
	if ca := m.issuer(); ca != nil {
		t.Issuer = publicKeyID(ca)
	}
	return t
}

// Fingerprint returns a short hash of t. Two agents have the same fingerprint if they trust the same CAs and have their
// certificates from the same CA.
func (t Trust) Fingerprint() string {
	cas := slices.Sorted(slices.Values(t.CAs))
	sum := sha256.Sum256([]byte(t.Signer + " " + strings.Join(slices.Compact(cas), " ")))
	return hex.EncodeToString(sum[:8])
}

// TrustIn returns the Trust of an agent whose certificate is signed by signerCA, and that trusts trustedCAs. Both are in
// PEM.
func TrustIn(signerCA, trustedCAs []byte) (t Trust, err error) {
	t.Signer, err = CAFingerprint(signerCA)
	if err != nil {
		return t, err
	}
	certs, err := ParseCertificates(trustedCAs)
	for _, ca := range certs {
		t.CAs = append(t.CAs, publicKeyID(ca))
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
func (m *material) signers() []*x509.Certificate { return m.signersIn(m.pool) }

// signersIn is like signers, for the CAs in roots. It returns nil if our certificate is not valid now. There is one
// exception: while the previous certificate is still presented, the new one is verified for the time at which it
// becomes valid.
func (m *material) signersIn(roots *x509.CertPool) (cas []*x509.Certificate) {
	if m.cert == nil || roots == nil {
		return nil
	}
	now := m.now()
	if m.presentedAt(now) != m.cert {
		now = m.validFrom()
	}
	chains, err := verifyChains(m.cert.Leaf, m.intermediates, roots, now, x509.ExtKeyUsageAny)
	if err != nil {
		return nil
	}
	// The shortest chain ends at the CA that has signed the certificate. Longer chains lead through cross-signed certificates.
	slices.SortStableFunc(chains, func(a, b []*x509.Certificate) int { return cmp.Compare(len(a), len(b)) })
	for _, chain := range chains {
		cas = append(cas, chain[len(chain)-1])
	}
	return cas
}

// ValidAsClient reports whether a server that has these CAs in PEM would accept our certificate for RPC at a given time. If
// cas has no usable CA, it assumes that the server has our CAs.
func (c *Configurator) ValidAsClient(cas []byte, verifyAt time.Time) bool {
	m := c.state.Load().rpc
	roots := m.pool
	if certs, _, err := parseCAs(cas); err == nil {
		roots = Pool(certs...)
	}
	return m.cert != nil && roots != nil && verifyCerts(m.cert.Leaf, m.intermediates, roots, verifyAt, clientAuth) == nil
}

// HasName reports whether the agent's certificate for internal RPC or its certificate for HTTPS is valid for a DNS name.
func (c *Configurator) HasName(name string) bool {
	st := c.state.Load()
	for _, m := range []*material{st.rpc, st.https} {
		if m.cert != nil && m.cert.Leaf.VerifyHostname(name) == nil {
			return true
		}
	}
	return false
}

// publicKeyID returns a short hash of the public key of a certificate. Trust identifies CAs by this hash.
func publicKeyID(cert *x509.Certificate) string {
	return FingerprintOfHash(sha256.Sum256(cert.RawSubjectPublicKeyInfo))
}

// CAFingerprint returns the identifier that Trust has for a CA. ca is its certificate in PEM.
func CAFingerprint(ca []byte) (string, error) {
	certs, err := ParseCertificates(ca)
	if err != nil {
		return "", err
	}
	return publicKeyID(certs[0]), nil
}
