package tlsutil

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"slices"
	"time"
)

// Stanza has the TLS settings of one protocol: one block of the configuration, tls.internal_rpc or tls.https. If CAPEM
// or CertPEM is set, it is used in place of the files.
type Stanza struct {
	CAFile, CAPath, CertFile, KeyFile string
	CAPEM, CertPEM, KeyPEM            []byte
	// MoreCAs are trusted in addition to the CAs in the files, in PEM.
	MoreCAs []byte
	// MemberCAFile has the CAs that a member has got with CertFile, if the operator has set CAFile or CAPath. Those that belong to its
	// cluster are trusted too.
	MemberCAFile string
	// Issuers are CAs in PEM, one of which has signed CertPEM. They are trusted only for health checks.
	Issuers []byte
	// Issued means that the servers have issued CertPEM (auto_encrypt). The servers accept that
	// certificate, although the CAs of this stanza may not verify it.
	Issued bool

	MinVersion                                           string
	CipherSuites                                         []string
	VerifyIncoming, VerifyOutgoing, VerifyServerHostname bool
	// RequirePostQuantum refuses connections whose key exchange a quantum computer could break.
	RequirePostQuantum bool
	// Curves are the key exchanges of tls_ecdh_curves, as ParseCurves returns them. Nil means Go's default.
	Curves []tls.CurveID
}

// Config has the settings for a Configurator.
type Config struct {
	InternalRPC, HTTPS Stanza
	Datacenter, Domain string
	Server             bool
	ServesHTTPS        bool // the HTTPS port is open
	// Thresholds say when to warn about certificates that expire. Nil means DefaultThresholds.
	Thresholds *Thresholds
	// Clock returns the time at which certificates must be valid. Nil means time.Now.
	Clock func() time.Time
}

// Settings are the loaded settings of one protocol.
type Settings struct {
	HasCA, HasCert                                       bool
	VerifyIncoming, VerifyOutgoing, VerifyServerHostname bool
	RequirePostQuantum                                   bool
	MinVersion                                           uint16
	CipherSuites                                         string // as configured; "" means Go's default
	Curves                                               string // as in tls_ecdh_curves; "" means Go's default
	OnlyPostQuantum, OnlyClassical                       bool   // all permitted key exchanges are of this kind
	CertRole                                             Role
	CertFromAutoEncrypt                                  bool
	// CertNotAfter is when the first link of the certificate's chain expires. CANotAfter is when the certificate's CA expires or, if
	// that is not among the CAs, the last of them. They are zero without a certificate or a CA.
	CertNotAfter, CANotAfter time.Time
	// Material is a hash of the certificate and the CAs. It changes whenever the certificate or a CA changes.
	Material [sha256.Size]byte

	certificate [sha256.Size]byte // a hash of the certificate with its intermediates
}

// DialsLike reports whether an outgoing handshake presents and offers the same with both settings. The CAs may differ: Configurator.Recheck
// tells whether they accept the peer of a connection.
func (s Settings) DialsLike(other Settings) bool {
	s.VerifyIncoming, s.Material = other.VerifyIncoming, other.Material
	s.CertNotAfter, s.CANotAfter = other.CertNotAfter, other.CANotAfter // both depend on the CAs
	return s == other
}

// tlsVersions are the values of tls_min_version.
var tlsVersions = map[string]uint16{
	"": tls.VersionTLS12, "TLS_AUTO": tls.VersionTLS12,
	"TLSv1_0": tls.VersionTLS10, "TLSv1_1": tls.VersionTLS11, "TLSv1_2": tls.VersionTLS12, "TLSv1_3": tls.VersionTLS13,
	"tls10": tls.VersionTLS10, "tls11": tls.VersionTLS11, "tls12": tls.VersionTLS12, "tls13": tls.VersionTLS13,
}

// cipherSuiteIDs are the cipher suites that may be configured, for TLS 1.2 and older. All of them have
// forward secrecy.
var cipherSuiteIDs = map[string]uint16{
	"TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	"TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256":       tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
	"TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384":       tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
	"TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA":          tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA,
	"TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA":          tls.TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA,
	"TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256":   tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	"TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256":         tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	"TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384":         tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	"TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA":            tls.TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA,
	"TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA":            tls.TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA,

	// Consul 1.7 names two of the suites above without the suffix _SHA256.
	"TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305": tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
	"TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305":   tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

// ParseCipherSuites parses the names in a value of tls_cipher_suites.
func ParseCipherSuites(names []string) ([]uint16, error) {
	var ids []uint16
	for _, n := range names {
		id, ok := cipherSuiteIDs[n]
		if !ok {
			return nil, fmt.Errorf("unknown or unsafe cipher suite %.64q", n)
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// certName and caName return how a message refers to the certificate and to the CAs.
func (s Stanza) certName() string { return cmp.Or(s.CertFile, "the certificate") }
func (s Stanza) caName() string   { return cmp.Or(s.CAFile, s.CAPath, "memory") }

// caKey returns the configuration key that names the CAs.
func (s Stanza) caKey() string {
	if s.CAFile == "" && s.CAPath != "" {
		return "ca_path"
	}
	return "ca_file"
}

// Posture is an agent's level of encryption for one kind of traffic, RPC or gossip. A higher posture is stricter, so
// postures can be compared. A cluster goes up one posture at a time: agents with neighbouring postures can always talk
// to each other.
type Posture uint8

// The postures, lowest first.
const (
	Unknown Posture = iota
	Plain           // sends and accepts plaintext only
	Ready           // sends plaintext, accepts both
	Sending         // sends encrypted, accepts both
	Strict          // sends and accepts encrypted only
)

var postureNames = []string{"", "plain", "ready", "sending", "strict"}

// String returns the name of the posture, or "" for Unknown.
func (p Posture) String() string { return postureNames[p] }

// ParsePosture returns the posture with this name, or Unknown if there is none.
func ParsePosture(name string) Posture { return Posture(max(0, slices.Index(postureNames, name))) }

// Posture returns the posture of the protocol to which the settings belong.
func (s Settings) Posture() Posture {
	switch {
	case s.VerifyOutgoing && s.VerifyIncoming:
		return Strict
	case s.VerifyOutgoing:
		return Sending
	case s.HasCert:
		return Ready
	}
	return Plain
}
