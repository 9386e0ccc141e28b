package tlsutil

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"maps"
	"slices"
	"time"
)

// Description has the public facts of a certificate.
type Description struct {
	Subject, Issuer     string
	Fingerprint         string // SHA-256 of the certificate, as in Inspect
	KeyID               string // identifies its public key, as in Trust
	SignerID            string // KeyID of the CA that has signed it; "" if unknown
	Key, Signature      string // algorithms
	NotBefore, NotAfter time.Time
	Issued              bool // issued by the cluster's servers; the agent renews it
}

// Describe describes a certificate. It looks for its signer among cas.
func Describe(cert *x509.Certificate, cas ...*x509.Certificate) Description {
	sum := sha256.Sum256(cert.Raw)
	d := Description{
		Subject: clipText(cert.Subject.String()), Issuer: clipText(cert.Issuer.String()), Fingerprint: hex.EncodeToString(sum[:]),
		KeyID: caFingerprint(cert), Key: keyType(cert.PublicKey), Signature: cert.SignatureAlgorithm.String(),
		NotBefore: cert.NotBefore.UTC(), NotAfter: cert.NotAfter.UTC(), Issued: isIssued(cert),
	}
	for _, ca := range cas {
		if slices.Equal(cert.RawIssuer, ca.RawSubject) && cert.CheckSignatureFrom(ca) == nil {
			d.SignerID = caFingerprint(ca)
			break
		}
	}
	return d
}

// Inventory lists the certificates, CAs and algorithms that one protocol uses and permits.
type Inventory struct {
	Chain        []Description // our certificate, followed by its intermediates
	CAs          []Description // all trusted CAs, including those of other datacenters
	MinVersion   string
	CipherSuites []string // nil means Go's default
	KeyExchanges []string // nil means Go's default
}

// Inventory returns the current inventory of HTTPS or of internal RPC.
func (c *Configurator) Inventory(https bool) Inventory {
	st := c.state.Load()
	m, cas := st.https, st.https.cas
	if !https {
		m, cas = st.rpc, slices.Concat(st.rpc.cas, st.callers.cas)
		for _, dc := range slices.Sorted(maps.Keys(st.datacenters)) {
			cas = append(cas, st.datacenters[dc].cas...)
		}
	}
	inv := Inventory{MinVersion: tls.VersionName(m.settings.MinVersion)}
	for _, id := range m.suites {
		inv.CipherSuites = append(inv.CipherSuites, tls.CipherSuiteName(id))
	}
	for _, id := range m.keyExchanges {
		inv.KeyExchanges = append(inv.KeyExchanges, id.String())
	}
	for i, ca := range cas {
		if !slices.ContainsFunc(cas[:i], ca.Equal) {
			inv.CAs = append(inv.CAs, Describe(ca, ca))
		}
	}
	if m.cert == nil {
		return inv
	}
	chain := append([]*x509.Certificate{m.cert.Leaf}, m.intermediates...)
	for _, cert := range chain {
		inv.Chain = append(inv.Chain, Describe(cert, slices.Concat(cas, m.issuers, chain)...))
	}
	return inv
}
