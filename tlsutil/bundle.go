package tlsutil

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"slices"
	"strings"

	"lictor/internal/textfile"
)

// Limits on the size of PEM files.
const (
	maxBundleBytes = 4 << 20
	maxBundleCerts = 1024
)

// ReadPEM returns the content of a file with certificates or keys. It returns an error if the file is empty or
// too large.
func ReadPEM(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if st.IsDir() {
		return nil, fmt.Errorf("%s is a folder", path)
	}
	if st.Size() > maxBundleBytes {
		return nil, fmt.Errorf("%s has %d bytes; a PEM file may have at most %d", path, st.Size(), maxBundleBytes)
	}
	b, err := io.ReadAll(f)
	if err == nil && len(b) == 0 {
		err = fmt.Errorf("%s: %w", path, textfile.ErrEmpty)
	}
	return textfile.Decode(b), err
}

// ErrOnlyKey is returned for a file that should contain a certificate but contains a
// private key.
var ErrOnlyKey = errors.New("the file has no CERTIFICATE block, only a private key")

var errNoCertificate = errors.New("the file has no CERTIFICATE block (it must be PEM)")

// ParseCertificates returns the certificates in a PEM bundle, in order. It ignores other
// blocks and the text between blocks, and accepts CRLF line ends. It returns an error if
// there is no certificate, or one that cannot be parsed.
func ParseCertificates(b []byte) ([]*x509.Certificate, error) {
	certs, parseErrs, err := parseBundle(b)
	if len(parseErrs) > 0 {
		return nil, parseErrs[0]
	}
	return certs, err
}

// pemBlocks returns the blocks of a PEM bundle.
func pemBlocks(b []byte) iter.Seq[*pem.Block] {
	return func(yield func(*pem.Block) bool) {
		block, rest := pem.Decode(bytes.ReplaceAll(b, []byte("\r\n"), []byte("\n")))
		for block != nil && yield(block) {
			block, rest = pem.Decode(rest)
		}
	}
}

// parseBundle is like ParseCertificates, but continues after a certificate that cannot be parsed, and returns its error in
// parseErrs. err is about the bundle as a whole: it has no certificate block, or too many.
func parseBundle(b []byte) (certs []*x509.Certificate, parseErrs []error, err error) {
	hasKey := false
	for block := range pemBlocks(b) {
		if block.Type != "CERTIFICATE" {
			hasKey = hasKey || isKeyBlock(block)
			continue
		}
		number := len(certs) + len(parseErrs) + 1
		if number > maxBundleCerts {
			return nil, nil, fmt.Errorf("more than %d certificates in one bundle", maxBundleCerts)
		}
		if c, err := x509.ParseCertificate(block.Bytes); err != nil {
			parseErrs = append(parseErrs, fmt.Errorf("certificate %d of the bundle: %w", number, err))
		} else {
			certs = append(certs, c)
		}
	}
	switch {
	case len(certs)+len(parseErrs) > 0:
		return certs, parseErrs, nil
	case bytes.Contains(b, []byte("-----BEGIN CERTIFICATE-----")):
		return nil, nil, errors.New("the file has no CERTIFICATE block that is whole: it is cut off or damaged")
	case hasKey:
		return nil, nil, ErrOnlyKey
	}
	return nil, nil, errNoCertificate
}

var errEncryptedKey = errors.New("the private key is encrypted, and an agent cannot ask for its password; " +
	"write the key without one: openssl pkey -in OLD_FILE -out NEW_FILE")

// ParseKey returns the first private key in a PEM bundle, in the format PKCS #8, SEC 1 or
// PKCS #1. Its errors do not contain parts of the key.
func ParseKey(b []byte) (crypto.Signer, error) {
	for block := range pemBlocks(b) {
		if !isKeyBlock(block) {
			continue
		}
		if block.Type == "ENCRYPTED PRIVATE KEY" || strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED") { // RFC 1421, 4.6.1.1
			return nil, errEncryptedKey
		}
		key, err := parseKeyDER(block.Bytes)
		if err != nil {
			return nil, errors.New("the private key is damaged or of an unknown type")
		}
		s, ok := key.(crypto.Signer)
		if !ok {
			return nil, errors.New("the private key cannot sign")
		}
		return s, nil
	}
	return nil, errors.New("the file has no private key block (it must be PEM)")
}

func isKeyBlock(block *pem.Block) bool { return strings.HasSuffix(block.Type, "PRIVATE KEY") }

// parseKeyDER tries each format, as crypto/tls does. The type of the PEM block does not tell the format: some tools write PKCS #8
// under "RSA PRIVATE KEY", or PKCS #1 under "PRIVATE KEY".
func parseKeyDER(der []byte) (any, error) {
	if key, err := x509.ParseECPrivateKey(der); err == nil {
		return key, nil
	}
	if key, err := x509.ParsePKCS1PrivateKey(der); err == nil {
		return key, nil
	}
	return x509.ParsePKCS8PrivateKey(der)
}

// publicKey is implemented by all public keys of the standard library.
type publicKey interface{ Equal(crypto.PublicKey) bool }

// parseKeyPair returns the certificate that belongs to the key, with its chain. certPEM may contain the certificate and its
// chain in any order, and also the key. Certificates that cannot be parsed are left out of the chain, because peers
// would refuse a chain that contains them.
func parseKeyPair(certPEM, keyPEM []byte) (_ *tls.Certificate, intermediates []*x509.Certificate, err error) {
	certs, parseErrs, err := parseBundle(certPEM)
	if err != nil {
		return nil, nil, err
	}
	key, err := ParseKey(keyPEM)
	if err != nil {
		return nil, nil, fmt.Errorf("key: %w", err)
	}
	pub, ok := key.Public().(publicKey)
	if !ok {
		return nil, nil, errors.New("key: this type of key is not supported")
	}
	index := slices.IndexFunc(certs, func(c *x509.Certificate) bool { return pub.Equal(c.PublicKey) })
	// If no certificate matches the key, the matching one may be among those that could not be parsed.
	if index < 0 && len(parseErrs) > 0 {
		return nil, nil, parseErrs[0]
	}
	if index < 0 {
		return nil, nil, fmt.Errorf("the key does not belong to the certificate (subject %q)", certs[0].Subject.CommonName)
	}
	leaf := certs[index]
	cert := &tls.Certificate{PrivateKey: key, Leaf: leaf, Certificate: [][]byte{leaf.Raw}}
	intermediates = slices.Delete(certs, index, index+1)
	for _, c := range intermediates {
		cert.Certificate = append(cert.Certificate, c.Raw)
	}
	return cert, intermediates, nil
}

// keyType returns the type and size of a public key, such as "RSA 2048 bits".
func keyType(pub any) string {
	switch k := pub.(type) {
	case *ecdsa.PublicKey:
		return "ECDSA " + k.Curve.Params().Name
	case *rsa.PublicKey:
		return fmt.Sprintf("RSA %d bits", k.N.BitLen())
	case ed25519.PublicKey:
		return "Ed25519"
	}
	return fmt.Sprintf("%T", pub)
}
