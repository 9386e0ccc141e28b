package tlsutil

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/mldsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"strings"
)

// This file names the types of keys, including those that crypto/x509 does not parse. It also has the types that a new CA may get.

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

// caCurves are the curves for the keys of new CAs, by their size in bits.
var caCurves = map[int]elliptic.Curve{256: elliptic.P256(), 384: elliptic.P384(), 521: elliptic.P521()}

// CheckKeyType returns an error if CreateCA cannot make a key with this CARequest.KeyType and KeyBits.
func CheckKeyType(kind string, bits int) error {
	switch kind {
	case "", "ec":
		if bits != 0 && caCurves[bits] == nil {
			return fmt.Errorf("an ec key must be 256, 384 or 521 bits, not %d", bits)
		}
	case "rsa":
		if bits != 0 && bits != 2048 && bits != 3072 && bits != 4096 {
			return fmt.Errorf("an rsa key must be 2048, 3072 or 4096 bits, not %d", bits)
		}
	default:
		return fmt.Errorf("the key type must be ec or rsa, not %.16q", kind)
	}
	return nil
}

// key returns the private key of the new CA, also in PEM. It generates a key unless the request has one.
func (r CARequest) key() (crypto.Signer, []byte, error) {
	if len(r.Key) > 0 {
		key, err := ParseKey(r.Key)
		return key, r.Key, err
	}
	if err := CheckKeyType(r.KeyType, r.KeyBits); err != nil {
		return nil, nil, err
	}
	if r.KeyType == "rsa" {
		key, err := rsa.GenerateKey(rand.Reader, cmp.Or(r.KeyBits, 2048))
		if err != nil {
			return nil, nil, err
		}
		return key, encode("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(key)), nil
	}
	key, err := ecdsa.GenerateKey(caCurves[cmp.Or(r.KeyBits, 256)], rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	der, err := x509.MarshalECPrivateKey(key)
	return key, encode("EC PRIVATE KEY", der), err
}
