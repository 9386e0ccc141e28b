package tlsutil

import (
	"crypto/fips140"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
)

// In FIPS 140-3 mode, crypto/tls silently ignores versions, cipher suites and curves that are not approved. This file
// refuses settings that name them, so that the configuration matches what is in use.

// fipsRSABits is the minimum size of an RSA key in FIPS 140-3 mode.
const fipsRSABits = 2048

func notApproved(subject, advice string) error {
	return fmt.Errorf("%s is not approved in FIPS 140-3 mode: %s", subject, advice)
}

// checkFIPSSettings calls fail for each setting of s that FIPS 140-3 mode excludes, if that mode is on.
func (s Stanza) checkFIPSSettings(fail func(key string, err error)) {
	if !fips140.Enabled() {
		return
	}
	if minVersion, known := tlsVersions[s.MinVersion]; known && minVersion < tls.VersionTLS12 {
		fail("tls_min_version", notApproved(s.MinVersion, "use TLSv1_2 or TLSv1_3"))
	}
	for _, name := range s.CipherSuites {
		if _, known := cipherSuiteIDs[name]; known && !strings.Contains(name, "_GCM_") {
			fail("tls_cipher_suites", notApproved(name, "list only GCM suites"))
		}
	}
	if slices.Contains(s.Curves, tls.X25519) {
		fail("tls_ecdh_curves", notApproved("X25519", "use X25519MLKEM768, P-256, P-384 or P-521"))
	}
}

// checkFIPSKey returns an error if FIPS 140-3 mode is on, and excludes the key of a certificate.
func checkFIPSKey(c *x509.Certificate) error {
	isWeak := rsaBits(c.PublicKey) < fipsRSABits || isP224(c.PublicKey) // rsaBits is math.MaxInt for a key that is not RSA
	if fips140.Enabled() && isWeak {
		key := fmt.Sprintf("the key of %.64q (%s)", c.Subject.CommonName, keyType(c))
		return notApproved(key, "use ECDSA on P-256, or RSA with 2048 bits")
	}
	return nil
}

// fipsApprovedChains returns the chains that have only approved keys, or an error if there is none. crypto/tls makes this check only for
// the chains that it builds itself.
func fipsApprovedChains(chains [][]*x509.Certificate) (approved [][]*x509.Certificate, err error) {
	for _, chain := range chains {
		if err = checkFIPSChain(chain); err == nil {
			approved = append(approved, chain)
		}
	}
	if len(approved) == 0 {
		return nil, err
	}
	return approved, nil
}

// checkFIPSChain returns the error of checkFIPSKey for the first key in chain that is not approved.
func checkFIPSChain(chain []*x509.Certificate) error {
	for _, c := range chain {
		if err := checkFIPSKey(c); err != nil {
			return err
		}
	}
	return nil
}

// checkFIPSRequest returns an error if FIPS 140-3 mode is on, and a request is signed with SHA-1.
// With fips140=only, crypto/x509 would panic when it checks that signature.
func checkFIPSRequest(r *x509.CertificateRequest) error {
	withSHA1 := []x509.SignatureAlgorithm{x509.SHA1WithRSA, x509.ECDSAWithSHA1, x509.DSAWithSHA1}
	if fips140.Enabled() && slices.Contains(withSHA1, r.SignatureAlgorithm) {
		return notApproved("a certificate request that is signed with SHA-1", "sign it with SHA-256")
	}
	return nil
}
