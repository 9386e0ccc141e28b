package tlsutil

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/fips140"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
)

// In FIPS 140-3 mode, crypto/tls silently leaves out what is not approved. This file refuses the
// settings that name such things, so that the configuration says what is in use.

// fipsRSABits is the least size of an RSA key in FIPS 140-3 mode.
const fipsRSABits = 2048

func notApproved(what, instead string) error {
	return fmt.Errorf("%s is not approved in FIPS 140-3 mode: %s", what, instead)
}

// checkApproved calls fail for each setting of s that FIPS 140-3 mode excludes, if that is on.
func (s Stanza) checkApproved(fail func(key string, err error)) {
	if !fips140.Enabled() {
		return
	}
	if least, known := versions[s.MinVersion]; known && least < tls.VersionTLS12 {
		fail("tls_min_version", notApproved(s.MinVersion, "use TLSv1_2 or TLSv1_3"))
	}
	for _, name := range s.CipherSuites {
		if _, known := suites[name]; known && !strings.Contains(name, "_GCM_") {
			fail("tls_cipher_suites", notApproved(name, "name only suites with GCM"))
		}
	}
	if slices.Contains(s.Curves, tls.X25519) {
		fail("tls_ecdh_curves", notApproved("X25519", "use X25519MLKEM768, P-256, P-384 or P-521"))
	}
}

// checkApprovedKey returns an error if FIPS 140-3 mode is on, and excludes the key of a certificate.
func checkApprovedKey(c *x509.Certificate) error {
	ec, _ := c.PublicKey.(*ecdsa.PublicKey)
	if fips140.Enabled() && (rsaBits(c.PublicKey) < fipsRSABits || ec != nil && ec.Curve == elliptic.P224()) {
		return notApproved(fmt.Sprintf("the key of %.64q (%s)", c.Subject.CommonName, keyType(c.PublicKey)), "use ECDSA on P-256, or RSA with 2048 bits")
	}
	return nil
}

// checkApprovedChains returns an error if each chain has a key that checkApprovedKey refuses. crypto/tls
// does this only for the chains that it verifies itself.
func checkApprovedChains(chains [][]*x509.Certificate) (err error) {
	for _, chain := range chains {
		if !slices.ContainsFunc(chain, func(c *x509.Certificate) bool { err = checkApprovedKey(c); return err != nil }) {
			return nil
		}
	}
	return err
}

// checkApprovedRequest returns an error if FIPS 140-3 mode is on, and a request is signed with SHA-1.
// With fips140=only, crypto/x509 would panic when it checks that signature.
func checkApprovedRequest(r *x509.CertificateRequest) error {
	if fips140.Enabled() && slices.Contains([]x509.SignatureAlgorithm{x509.SHA1WithRSA, x509.ECDSAWithSHA1, x509.DSAWithSHA1}, r.SignatureAlgorithm) {
		return notApproved("a certificate request that is signed with SHA-1", "sign it with SHA-256")
	}
	return nil
}
