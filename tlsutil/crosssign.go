package tlsutil

import (
	"bytes"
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
	oldCert, oldKey, err := parseSigner(oldCA)
	if err != nil {
		return nil, err
	}
	certs, err := ParseCertificates(newCA)
	if err != nil {
		return nil, err
	}
	ca, now := certs[0], time.Now()
	switch {
	case !ca.IsCA:
		return nil, fmt.Errorf("%.64q is not a CA certificate", ca.Subject.CommonName)
	case validAt(oldCert, now) != nil:
		return nil, fmt.Errorf("CA %.64q: %w", oldCert.Subject.CommonName, validAt(oldCert, now))
	case oldCert.MaxPathLenZero:
		return nil, fmt.Errorf("the CA %.64q is not allowed to sign another CA (the path length in its certificate is 0)",
			oldCert.Subject.CommonName)
	}
	t := &x509.Certificate{
		RawSubject: ca.RawSubject, ExtraExtensions: subjectExtensions(ca),
		NotBefore: ca.NotBefore, NotAfter: ca.NotAfter, BasicConstraintsValid: true, IsCA: true,
	}
	if t.NotBefore.Before(oldCert.NotBefore) {
		t.NotBefore = oldCert.NotBefore
	}
	cross, err := createCertificate(t, ca.PublicKey, oldCert, oldKey)
	if err != nil {
		return nil, err
	}
	if err := verifyCerts(cross, nil, Pool(oldCert), now, x509.ExtKeyUsageAny); err != nil {
		return nil, fmt.Errorf("the CA %.64q cannot sign the new one: %w", oldCert.Subject.CommonName, err)
	}
	return encode("CERTIFICATE", cross.Raw), nil
}

// Trusts reports whether this agent accepts certificates from a CA for internal RPC: the CA is one of our CAs, or one of our
// CAs has cross-signed it. ca is the certificate of the CA in PEM, followed by the certificates from CrossSign.
func (c *Configurator) Trusts(ca []byte) bool {
	certs, err := ParseCertificates(ca)
	if err != nil {
		return false
	}
	m := c.state.Load().rpc
	caCert, crossCerts := certs[0], certs[1:]
	if slices.ContainsFunc(m.cas, caCert.Equal) {
		return true
	}
	return m.pool != nil && slices.ContainsFunc(crossCerts, func(cross *x509.Certificate) bool {
		hasKeyOfCA := bytes.Equal(cross.RawSubjectPublicKeyInfo, caCert.RawSubjectPublicKeyInfo)
		return hasKeyOfCA && verifyCerts(cross, crossCerts, m.pool, m.now(), x509.ExtKeyUsageAny) == nil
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
