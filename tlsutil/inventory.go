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

// This file describes the certificates, CAs and algorithms that the agent uses, for reports to operators. The descriptions
// contain no secrets.

// Description has the public facts of a certificate.
type Description struct {
	Subject, Issuer     string
	Fingerprint         string // SHA-256 of the whole certificate, in hexadecimal
	KeyID               string // the first 16 hexadecimal digits of the SHA-256 of the certificate's public key
	SignerID            string // KeyID of the CA that has signed the certificate; "" if unknown
	Key, Signature      string // the algorithms, such as "ECDSA P-256" and "ECDSA-SHA256"
	NotBefore, NotAfter time.Time
	Issued              bool // issued by the cluster's servers; the agent renews it
}

// Describe describes a certificate. It sets SignerID if one of cas has signed the certificate.
func Describe(cert *x509.Certificate, cas ...*x509.Certificate) Description {
	sum := sha256.Sum256(cert.Raw)
	d := Description{
		Subject: clipText(cert.Subject.String()), Issuer: clipText(cert.Issuer.String()), Fingerprint: hex.EncodeToString(sum[:]),
		KeyID: publicKeyID(cert), Key: keyType(cert), Signature: cert.SignatureAlgorithm.String(),
		NotBefore: cert.NotBefore.UTC(), NotAfter: cert.NotAfter.UTC(), Issued: isClusterIssued(cert),
	}
	for _, ca := range cas {
		if slices.Equal(cert.RawIssuer, ca.RawSubject) && cert.CheckSignatureFrom(ca) == nil {
			d.SignerID = publicKeyID(ca)
			break
		}
	}
	return d
}

// Inventory lists the certificates, CAs and algorithms that one protocol uses and permits.
type Inventory struct {
	Chain        []Description // our certificate, followed by its intermediates
	CAs          []Description // all trusted CAs, including those of other datacenters; the unused part of a large ca_file comes last
	MinVersion   string
	CipherSuites []string // nil means Go's default
	KeyExchanges []string // nil means Go's default
}

// Inventory returns the current inventory of internal RPC.
func (c *Configurator) Inventory() Inventory {
	st := c.state.Load()
	// A server also trusts extra CAs for client agents and for the servers of other datacenters. st.callers has the CAs for incoming
	// connections, and st.datacenters has the CAs for outgoing connections. The lists overlap.
	cas := slices.Concat(st.rpc.cas, st.callers.cas)
	for _, dc := range slices.Sorted(maps.Keys(st.datacenters)) {
		cas = append(cas, st.datacenters[dc].cas...)
	}
	return st.rpc.inventory(cas)
}

// InventoryHTTPS returns the current inventory of HTTPS.
func (c *Configurator) InventoryHTTPS() Inventory {
	m := c.state.Load().https
	return m.inventory(m.cas)
}

// inventory describes m, with cas as the CAs that it trusts. It skips duplicates in cas.
func (m *material) inventory(cas []*x509.Certificate) Inventory {
	inv := Inventory{MinVersion: tls.VersionName(m.settings.MinVersion)}
	for _, id := range m.suites {
		inv.CipherSuites = append(inv.CipherSuites, tls.CipherSuiteName(id))
	}
	for _, id := range m.keyExchanges {
		inv.KeyExchanges = append(inv.KeyExchanges, id.String())
	}
	var chain, issuers []*x509.Certificate
	if m.cert != nil {
		chain, issuers = m.ownCerts(), issuersAbove(m.ownCerts(), cas)
	}
	fromCluster := slices.DeleteFunc(slices.Clone(cas), func(ca *x509.Certificate) bool { return slices.ContainsFunc(m.configuredCAs, ca.Equal) })
	for _, ca := range withoutDuplicates(slices.Concat(issuers, fromCluster, cas)) {
		inv.CAs = append(inv.CAs, Describe(ca, ca)) // a root CA is its own signer
	}
	for _, cert := range chain {
		inv.Chain = append(inv.Chain, Describe(cert, slices.Concat(cas, m.issuers, chain)...))
	}
	return inv
}
