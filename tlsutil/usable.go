package tlsutil

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"fmt"
	"math"
	"slices"
)

// This file detects keys that parse, but would fail every TLS handshake. The agent, validate and Inspect all ask these functions.

// The sizes of RSA keys with which crypto/tls works.
const (
	minRSABits = 1024
	maxRSABits = 8192 // the largest key that crypto/tls accepts from a peer
)

// rsaBits returns the size of an RSA key. For other keys it returns math.MaxInt, so that they pass every minimum.
func rsaBits(pub any) int {
	if k, ok := pub.(*rsa.PublicKey); ok {
		return k.N.BitLen()
	}
	return math.MaxInt
}

// isP224 reports whether pub is an ECDSA key on the curve P-224, which crypto/tls does not support.
func isP224(pub any) bool {
	ec, _ := pub.(*ecdsa.PublicKey)
	return ec != nil && ec.Curve == elliptic.P224()
}

// hasSupportedKey reports whether crypto/tls and crypto/x509 know the type of the key in a certificate.
func hasSupportedKey(cert *x509.Certificate) bool {
	return slices.Contains([]x509.PublicKeyAlgorithm{x509.RSA, x509.ECDSA, x509.Ed25519, x509.MLDSA}, cert.PublicKeyAlgorithm)
}

// checkKey returns an error if no handshake can be signed with the key of a certificate. An agent does not load such a certificate.
func checkKey(leaf *x509.Certificate) error {
	if !hasSupportedKey(leaf) || rsaBits(leaf.PublicKey) < minRSABits || isP224(leaf.PublicKey) {
		return unusableKey(keyType(leaf))
	}
	return checkFIPSKey(leaf)
}

func unusableKey(kind string) error {
	return fmt.Errorf("TLS cannot work with this key (%s): create a certificate with a P-256 ECDSA key or a 2048-bit RSA key", kind)
}

// checkCAKey returns an error if crypto/x509 verifies no signature of a CA. An agent skips such a CA.
func checkCAKey(ca *x509.Certificate) error {
	switch {
	case !hasSupportedKey(ca):
		return fmt.Errorf("CA %.64q has a type of key that is not supported (%s)", ca.Subject.CommonName, keyType(ca))
	case rsaBits(ca.PublicKey) < minRSABits:
		return fmt.Errorf("CA %.64q has a key that is too weak for TLS (%s)", ca.Subject.CommonName, keyType(ca))
	}
	return checkFIPSKey(ca)
}

// checkAlgorithms returns an error if peers refuse the signature or the key of a certificate that an agent can load.
func checkAlgorithms(leaf *x509.Certificate) error {
	weak := []x509.SignatureAlgorithm{x509.MD5WithRSA, x509.SHA1WithRSA, x509.ECDSAWithSHA1}
	switch {
	case slices.Contains(weak, leaf.SignatureAlgorithm) && !IsSelfSigned(leaf):
		return fmt.Errorf("it is signed with %s", leaf.SignatureAlgorithm)
	case hasOversizedKey(leaf):
		return fmt.Errorf("its key is longer than %d bits", maxRSABits)
	}
	return nil
}
