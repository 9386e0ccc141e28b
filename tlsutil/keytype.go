package tlsutil

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/mldsa"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"strings"
)

// This file names the types of keys, including those that crypto/x509 does not parse.

// keyType returns the type and size of the key in a certificate, such as "RSA 2048 bits".
func keyType(cert *x509.Certificate) string {
	switch k := cert.PublicKey.(type) {
	case *ecdsa.PublicKey:
		return "ECDSA " + k.Curve.Params().Name
	case *rsa.PublicKey:
		return fmt.Sprintf("RSA %d bits", k.N.BitLen())
	case ed25519.PublicKey:
		return "Ed25519"
	case *mldsa.PublicKey:
		return k.Parameters().String()
	}
	var info struct{ Algorithm pkix.AlgorithmIdentifier }
	_, _ = asn1.Unmarshal(cert.RawSubjectPublicKeyInfo, &info) // crypto/x509 has parsed it before
	if name, ok := unsupportedKeyTypes[info.Algorithm.Algorithm.String()]; ok {
		return name
	}
	return "unknown type " + clipText(info.Algorithm.Algorithm.String())
}

// KeyTypeAndBits describes the key in a certificate as the fields PrivateKeyType and PrivateKeyBits of the API do. The name of an ML-DSA
// key contains its parameter set, which is not a number of bits.
func KeyTypeAndBits(cert *x509.Certificate) (kind string, bits int) {
	switch k := cert.PublicKey.(type) {
	case *ecdsa.PublicKey:
		return "ec", k.Params().BitSize
	case *rsa.PublicKey:
		return "rsa", k.N.BitLen()
	case ed25519.PublicKey:
		return "ed25519", 8 * len(k)
	}
	return strings.ToLower(keyType(cert)), 0
}

// unsupportedKeyTypes has the names of the keys that OpenSSL creates and crypto/tls cannot use, by their object identifiers.
var unsupportedKeyTypes = map[string]string{
	"1.2.840.113549.1.1.10": "RSA-PSS",
	"1.2.840.10040.4.1":     "DSA",
	"1.3.101.110":           "X25519",
	"1.3.101.111":           "X448",
	"1.3.101.113":           "Ed448",
}

// isMLDSA reports whether an object identifier is that of ML-DSA-44, ML-DSA-65 or ML-DSA-87 (RFC 9881).
func isMLDSA(oid string) bool {
	return oid == "2.16.840.1.101.3.4.3.17" || oid == "2.16.840.1.101.3.4.3.18" || oid == "2.16.840.1.101.3.4.3.19"
}

// The tags that begin the forms of an ML-DSA private key that crypto/x509 refuses (RFC 9881, section 6).
const (
	expandedKeyOnly    = 0x04
	seedAndExpandedKey = 0x30
)

var (
	errExpandedKey = errors.New("the ML-DSA private key is in OpenSSL's default format, with the seed and the expanded key, " +
		"but only the seed is supported; convert it: openssl pkey -provparam ml-dsa.output_formats=seed-only -in OLD_FILE -out NEW_FILE")
	errNoSeed = errors.New("the ML-DSA private key lacks its seed, which cannot be recovered; " +
		"create a new key: openssl genpkey -algorithm ML-DSA-65 -provparam ml-dsa.output_formats=seed-only -out NEW_FILE")
)

// whyUnparsable returns the error for a private key that crypto/x509 refuses. Unlike the errors of that package, it never quotes the key.
func whyUnparsable(der []byte) error {
	var pkcs8 struct {
		Version   int
		Algorithm pkix.AlgorithmIdentifier
		Key       []byte
	}
	if _, err := asn1.Unmarshal(der, &pkcs8); err == nil && len(pkcs8.Key) > 0 {
		switch oid := pkcs8.Algorithm.Algorithm.String(); {
		case unsupportedKeyTypes[oid] != "":
			return unusableKey(unsupportedKeyTypes[oid])
		case isMLDSA(oid) && pkcs8.Key[0] == seedAndExpandedKey:
			return errExpandedKey
		case isMLDSA(oid) && pkcs8.Key[0] == expandedKeyOnly:
			return errNoSeed
		}
	}
	return errors.New("the private key is damaged or of an unknown type")
}
