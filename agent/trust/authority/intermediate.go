package authority

import (
	"bytes"
	"crypto/x509"
	"slices"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file knows the two levels of a CA from Consul. All datacenters have the root of the primary datacenter, which alone has the root's key.
// Each secondary datacenter signs with an intermediate CA, which the primary has issued, and which cannot sign further CAs.

// IsSecondary reports whether root is a secondary datacenter's record of the CA.
func IsSecondary(root *wire.CARoot) bool {
	certs, err := tlsutil.ParseCertificates(root.Bundle())
	return err == nil && slices.ContainsFunc(certs, func(c *x509.Certificate) bool {
		return c.MaxPathLenZero && !bytes.Equal(c.RawSubjectPublicKeyInfo, certs[0].RawSubjectPublicKeyInfo)
	})
}

// SigningCert returns the certificate with whose key this server signs for root: the root's own, or the intermediate of a secondary datacenter.
func (a *Authority) SigningCert(root *wire.CARoot) (*x509.Certificate, error) {
	caPEM, err := a.find(root.ID)
	if err != nil {
		return nil, err
	}
	return tlsutil.ParseCA(caPEM)
}

// IssueIntermediate returns the intermediate CA for a secondary datacenter, in PEM. request is a certificate request in PEM.
func (a *Authority) IssueIntermediate(root *wire.CARoot, request string, lifetime time.Duration) ([]byte, error) {
	caPEM, err := a.useKeyPair(root.ID)
	if err != nil {
		return nil, err
	}
	return tlsutil.SignIntermediate(&tlsutil.Pair{Cert: caPEM, Key: caPEM}, request, TrustDomain(ClusterID(root)), lifetime)
}

// withChain appends the intermediate certificates of root to cert, which the key in caPEM has signed. Peers need them to reach the root, or
// an older CA that has cross-signed the root.
func withChain(cert, caPEM []byte, root *wire.CARoot) ([]byte, error) {
	if len(root.IntermediateCerts) == 0 {
		return cert, nil
	}
	chain := [][]byte{cert}
	if IsSecondary(root) { // TLS wants the issuer next, and Consul lists it after cross-signed roots and earlier intermediates
		signer, err := tlsutil.ParseCA(caPEM)
		if err != nil {
			return nil, err
		}
		chain = append(chain, []byte(certPEM(signer)))
	}
	for _, intermediate := range root.IntermediateCerts {
		chain = append(chain, []byte(intermediate))
	}
	return tlsutil.MergeCAs(chain...)
}
