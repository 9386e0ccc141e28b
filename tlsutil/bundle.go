package tlsutil

import (
	"bytes"
	"crypto"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// maxBundleCerts limits the number of blocks in a PEM file.
const maxBundleCerts = 1024

// ErrOnlyKey is returned for a file that should contain a certificate but contains a
// private key.
var ErrOnlyKey = errors.New("the file contains no CERTIFICATE block, only a private key")

var errNoCertificate = errors.New("the file contains no CERTIFICATE block (it must be PEM)")

// ParseCertificates returns the certificates in a PEM bundle, in order. It ignores other blocks, damaged blocks (CleanPEM names them),
// and the text between blocks. It returns an error if there is no certificate, or one that cannot be parsed.
func ParseCertificates(b []byte) ([]*x509.Certificate, error) {
	parsed, err := parseBundle(b)
	if len(parsed.parseErrs) > 0 {
		return nil, parsed.parseErrs[0]
	}
	return parsed.certs, err
}

// bundle has the blocks of a PEM file. Each block is in one of the lists.
type bundle struct {
	certs     []*x509.Certificate
	parseErrs []error    // for the certificates that cannot be parsed
	others    []pemBlock // damaged blocks, and blocks of other types
}

// parseBundle is like ParseCertificates, but continues after a certificate that cannot be parsed. The error is about the bundle as a
// whole: it has no certificate block, or too many blocks.
func parseBundle(b []byte) (parsed bundle, err error) {
	blocks := pemBlocks(b)
	if len(blocks) > maxBundleCerts {
		return parsed, fmt.Errorf("more than %d certificates in one bundle", maxBundleCerts)
	}
	for _, block := range blocks {
		if !block.isCertificate() {
			parsed.others = append(parsed.others, block)
		} else if c, err := x509.ParseCertificate(block.Bytes); err != nil {
			number := len(parsed.certs) + len(parsed.parseErrs) + 1
			parsed.parseErrs = append(parsed.parseErrs, fmt.Errorf("line %d: certificate %d of the bundle: %w", block.line, number, err))
		} else {
			parsed.certs = append(parsed.certs, c)
		}
	}
	if len(parsed.others) < len(blocks) {
		return parsed, nil
	}
	if i := slices.IndexFunc(blocks, func(b pemBlock) bool { return b.Type == "CERTIFICATE" && b.damage == cutOff }); i >= 0 {
		return parsed, fmt.Errorf("the file contains no complete CERTIFICATE block: %s (line %d)", cutOff, blocks[i].line)
	}
	if slices.ContainsFunc(blocks, pemBlock.isKey) {
		return parsed, ErrOnlyKey
	}
	return parsed, withFirstBlock(errNoCertificate, blocks)
}

// withFirstBlock adds to an error about a missing block what the file contains instead.
func withFirstBlock(err error, blocks []pemBlock) error {
	if len(blocks) == 0 {
		return err
	}
	return fmt.Errorf("%w: %w", err, blocks[0].unused())
}

// ErrEncryptedKey is returned for a private key that has a password.
var ErrEncryptedKey = errors.New("the private key is encrypted, and an agent cannot ask for its password; " +
	"remove the password: openssl pkey -in OLD_FILE -out NEW_FILE")

// ParseKey returns the first private key in a PEM bundle, in the format PKCS #8, SEC 1 or
// PKCS #1. Its errors do not contain parts of the key.
func ParseKey(b []byte) (crypto.Signer, error) {
	blocks := pemBlocks(b)
	for _, block := range blocks {
		if !block.isKey() {
			continue
		}
		if block.Type == "ENCRYPTED PRIVATE KEY" || strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED") { // RFC 1421, 4.6.1.1
			return nil, ErrEncryptedKey
		}
		key, err := parseKeyDER(block.Bytes)
		if err != nil {
			return nil, whyUnparsable(block.Bytes)
		}
		s, ok := key.(crypto.Signer)
		if !ok {
			return nil, whyUnparsable(block.Bytes)
		}
		return s, nil
	}
	return nil, withFirstBlock(errors.New("the file contains no private key block (it must be PEM)"), blocks)
}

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

var errOtherKey = errors.New("the key does not match the certificate")

// parseKeyPair returns the certificate that belongs to the key, with its chain. certPEM may contain the certificate and its
// chain in any order, and also the key. Certificates that cannot be parsed are left out of the chain, because peers
// would refuse a chain that contains them.
func parseKeyPair(certPEM, keyPEM []byte) (_ *tls.Certificate, intermediates []*x509.Certificate, err error) {
	parsed, err := parseBundle(certPEM)
	if err != nil {
		return nil, nil, err
	}
	certs, parseErrs := parsed.certs, parsed.parseErrs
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
		return nil, nil, fmt.Errorf("%w (subject %q)", errOtherKey, certs[0].Subject.CommonName)
	}
	leaf := certs[index]
	cert := &tls.Certificate{PrivateKey: key, Leaf: leaf, Certificate: [][]byte{leaf.Raw}}
	intermediates = slices.Delete(certs, index, index+1)
	for _, c := range intermediates {
		cert.Certificate = append(cert.Certificate, c.Raw)
	}
	return cert, intermediates, nil
}

// unusedBlocks returns an error for each block of a cert_file or key_file that has no part in cert. cert is nil if the two files
// do not make a pair: only the damaged blocks are named then.
func unusedBlocks(b []byte, cert *tls.Certificate) (unused []error) {
	blocks := pemBlocks(b)
	for _, block := range blocks[:min(len(blocks), maxBundleCerts)] {
		if block.damage != "" {
			unused = append(unused, block.unused())
		} else if cert != nil && !block.isPartOf(cert) {
			reason := block.unused()
			if _, err := x509.ParseCertificate(block.Bytes); err != nil && block.isCertificate() {
				reason = fmt.Errorf("line %d: the certificate is not used: %w", block.line, err)
			}
			unused = append(unused, reason)
		}
	}
	return unused
}

// isPartOf reports whether the block has the key of cert, or a certificate of its chain.
func (b pemBlock) isPartOf(cert *tls.Certificate) bool {
	if b.isKey() {
		key, err := parseKeyDER(b.Bytes)
		ours, ok := cert.PrivateKey.(interface{ Equal(crypto.PrivateKey) bool })
		return err == nil && ok && ours.Equal(key)
	}
	isCurveOfKey := b.Type == "EC PARAMETERS" // OpenSSL writes this before a key
	return isCurveOfKey || slices.ContainsFunc(cert.Certificate, func(der []byte) bool { return bytes.Equal(der, b.Bytes) })
}
