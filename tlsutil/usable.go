package tlsutil

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"
)

// This file finds the certificates that can be loaded, and with which handshakes fail.

// The sizes of RSA keys with which crypto/tls works.
const (
	minRSABits = 1024
	maxRSABits = 8192 // of a peer
)

// rsaBits returns the size of an RSA key. Other keys are never too short.
func rsaBits(pub any) int {
	if k, ok := pub.(*rsa.PublicKey); ok {
		return k.N.BitLen()
	}
	return math.MaxInt
}

// checkKey returns an error if no handshake can be signed with the key of a certificate.
func checkKey(leaf *x509.Certificate) error {
	ec, _ := leaf.PublicKey.(*ecdsa.PublicKey)
	if rsaBits(leaf.PublicKey) < minRSABits || ec != nil && ec.Curve == elliptic.P224() {
		return fmt.Errorf("TLS cannot work with this key (%s): make a certificate with an ECDSA key on P-256, or an RSA key of 2048 bits", keyType(leaf.PublicKey))
	}
	return checkApprovedKey(leaf)
}

// refusal returns why the peers that use this stanza refuse its certificate, or nil. An agent without peers works
// all the same, so this does not keep it from starting. m is nil if the stanza could not be loaded.
func (c Config) refusal(name string, s Stanza, m *material, now time.Time) stanzaErrors {
	if m == nil || m.cert == nil || s.Issued {
		return nil
	}
	var usages []x509.ExtKeyUsage
	if name == rpcName && c.Server && m.settings.VerifyOutgoing || name != rpcName && c.ServesHTTPS {
		usages = append(usages, x509.ExtKeyUsageServerAuth)
	}
	if name == rpcName && m.settings.VerifyIncoming && m.settings.VerifyOutgoing {
		usages = append(usages, x509.ExtKeyUsageClientAuth)
	}
	leaf, roots := m.cert.Leaf, m.pool
	if name != rpcName { // we do not know whom the clients trust
		roots = Pool(leaf)
	}
	for _, usage := range usages {
		err := verifyCerts(leaf, m.intermediates, roots, now, usage)
		var invalid x509.CertificateInvalidError
		switch weak := []x509.SignatureAlgorithm{x509.MD5WithRSA, x509.SHA1WithRSA, x509.ECDSAWithSHA1}; {
		case errors.As(err, &invalid) && invalid.Reason == x509.IncompatibleUsage:
			err = errors.New("its extended key usage lacks " + map[x509.ExtKeyUsage]string{x509.ExtKeyUsageServerAuth: "serverAuth", x509.ExtKeyUsageClientAuth: "clientAuth"}[usage])
		case slices.Contains(weak, leaf.SignatureAlgorithm) && !bytes.Equal(leaf.RawIssuer, leaf.RawSubject):
			err = fmt.Errorf("it is signed with %s", leaf.SignatureAlgorithm)
		case leaf.PublicKeyAlgorithm == x509.RSA && rsaBits(leaf.PublicKey) > maxRSABits:
			err = fmt.Errorf("its key has more than %d bits", maxRSABits)
		}
		if err != nil {
			return stanzaErrors{{name, "cert_file", fmt.Errorf("peers refuse %s: %w; make a new certificate (tls cert create)", s.CertFile, err)}}
		}
	}
	return nil
}
