package tlsutil

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// This file lets a running cluster change its CA. The old CA cross-signs the new CA. Agents that know only the old CA
// can then verify certificates from the new CA.

// CrossSign returns a certificate for newCA that is signed by oldCA, in PEM. An agent that presents a certificate from
// newCA must also present this cross-signed certificate.
func CrossSign(oldCA *Pair, newCA []byte) ([]byte, error) {
	certs, err := ParseCertificates(newCA)
	if err != nil {
		return nil, err
	}
	ca := certs[0]
	if !ca.IsCA {
		return nil, fmt.Errorf("%.64q is not a CA certificate", ca.Subject.CommonName)
	}
	return signCA(oldCA, ca.PublicKey, &x509.Certificate{
		RawSubject: ca.RawSubject, ExtraExtensions: subjectExtensions(ca), NotBefore: ca.NotBefore, NotAfter: ca.NotAfter,
	})
}

// signCA returns the certificate of a CA below parent, in PEM, for the key pub and the template t. It is valid only while parent is.
func signCA(parent *Pair, pub crypto.PublicKey, t *x509.Certificate) ([]byte, error) {
	parentCert, parentKey, err := parseSigner(parent)
	if err != nil {
		return nil, err
	}
	name, now := parentCert.Subject.CommonName, time.Now()
	if err := validAt(parentCert, now); err != nil {
		return nil, fmt.Errorf("CA %.64q: %w", name, err)
	}
	if parentCert.MaxPathLenZero {
		return nil, fmt.Errorf("the CA %.64q is not allowed to sign another CA (the path length in its certificate is 0)", name)
	}
	t.BasicConstraintsValid, t.IsCA = true, true
	if t.NotBefore.Before(parentCert.NotBefore) {
		t.NotBefore = parentCert.NotBefore
	}
	cert, err := createCertificate(t, pub, parentCert, parentKey)
	if err != nil {
		return nil, err
	}
	if err := verifyCerts(cert, nil, Pool(parentCert), now, x509.ExtKeyUsageAny); err != nil {
		return nil, fmt.Errorf("the CA %.64q cannot sign the new one: %w", name, err)
	}
	return encode("CERTIFICATE", cert.Raw), nil
}

// Trusts reports whether this agent accepts certificates from a CA for internal RPC: the CA is one of our CAs, or one of our
// CAs has cross-signed it. ca is the certificate of the CA in PEM, followed by the certificates from CrossSign.
func (c *Configurator) Trusts(ca []byte) bool {
	m := c.state.Load().rpc
	return trusts(ca, m.cas, m.pool, m.now())
}

// TrustsCA is like Configurator.Trusts, for an agent that has these CAs.
func TrustsCA(ca []byte, cas []*x509.Certificate, now time.Time) bool {
	return trusts(ca, cas, Pool(cas...), now)
}

func trusts(ca []byte, cas []*x509.Certificate, pool *x509.CertPool, now time.Time) bool {
	certs, err := ParseCertificates(ca)
	if err != nil {
		return false
	}
	caCert, crossCerts := certs[0], certs[1:]
	if slices.ContainsFunc(cas, caCert.Equal) {
		return true
	}
	return pool != nil && slices.ContainsFunc(crossCerts, func(cross *x509.Certificate) bool {
		hasKeyOfCA := bytes.Equal(cross.RawSubjectPublicKeyInfo, caCert.RawSubjectPublicKeyInfo)
		return hasKeyOfCA && verifyCerts(cross, crossCerts, pool, now, x509.ExtKeyUsageAny) == nil
	})
}

// MergeCAs returns the certificates in several PEM bundles, each of them once.
func MergeCAs(bundles ...[]byte) ([]byte, error) {
	var all []*x509.Certificate
	var out []byte
	for _, b := range bundles {
		if len(b) == 0 {
			continue
		}
		certs, err := ParseCertificates(b)
		if err != nil {
			return nil, err
		}
		for _, c := range certs {
			if !slices.ContainsFunc(all, c.Equal) {
				all = append(all, c)
				out = append(out, encode("CERTIFICATE", c.Raw)...)
			}
		}
	}
	if out == nil {
		return nil, errors.New("there is no CA")
	}
	return out, nil
}
