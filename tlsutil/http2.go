package tlsutil

import (
	"crypto/rsa"
	"crypto/tls"
	"slices"
	"strings"
)

// permitsHTTP2 reports whether the connection to a client may use HTTP/2. With TLS 1.2, HTTP/2 forbids some cipher
// suites (RFC 9113, 9.2.2 and appendix A), and clients and servers close a connection that uses one. So HTTP/2 is
// offered only if the handshake will choose a permitted suite.
func (m *material) permitsHTTP2(client *tls.ClientHelloInfo) bool {
	if slices.Contains(client.SupportedVersions, tls.VersionTLS13) {
		return true
	}
	// The name of a suite says which type of key it needs. Ed25519 keys use the suites for ECDSA.
	keyInName := "_ECDSA_"
	if _, ok := m.presentedAt(m.now()).Leaf.PublicKey.(*rsa.PublicKey); ok {
		keyInName = "_RSA_"
	}
	for name, id := range cipherSuiteIDs {
		// One common AEAD suite is enough, because crypto/tls prefers AEAD to CBC.
		isAEAD := !strings.Contains(name, "_CBC_")
		isEnabled := len(m.suites) == 0 || slices.Contains(m.suites, id)
		if isAEAD && isEnabled && strings.Contains(name, keyInName) && slices.Contains(client.CipherSuites, id) {
			return slices.Contains(client.SupportedVersions, tls.VersionTLS12)
		}
	}
	return false
}
