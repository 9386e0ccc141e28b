package tlsutil

import (
	"crypto/tls"
	"time"
)

// This file handles a renewed certificate that is not valid yet, because the CA's clock is ahead. The tool that renews
// the certificate reloads the agent only once, so that reload must succeed. Handshakes use the previous certificate
// until the new one becomes valid, provided that the previous one does not expire earlier.

// validFrom returns the time from which our certificate and its intermediates are valid.
func (m *material) validFrom() (start time.Time) {
	for _, cert := range m.chain.certs {
		if cert.NotBefore.After(start) {
			start = cert.NotBefore
		}
	}
	return start
}

// keepPreviousUntilValid sets m.previous to the certificate that is presented now, if m's certificate is not valid yet.
// Both m and the material that it replaces may be nil.
func (m *material) keepPreviousUntilValid(replaced *material, now time.Time) {
	if m == nil || replaced == nil || m.cert == nil || !now.Before(m.validFrom()) {
		return
	}
	cert := replaced.presentedAt(now)
	bridgesGap := cert != nil && validAt(cert.Leaf, now) == nil && !cert.Leaf.NotAfter.Before(m.validFrom())
	if bridgesGap {
		m.previous = cert
	}
}

// presentedAt returns the certificate for a handshake at the time now, or nil if there is none.
func (m *material) presentedAt(now time.Time) *tls.Certificate {
	if m.previous != nil && now.Before(m.validFrom()) {
		return m.previous
	}
	return m.cert
}

// serverCertificate is for tls.Config.GetCertificate. m must have a certificate.
func (m *material) serverCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	return m.presentedAt(m.now()), nil
}

// clientCertificate is for tls.Config.GetClientCertificate.
func (m *material) clientCertificate(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
	return clientCertGetter(m.presentedAt(m.now()))(request)
}
