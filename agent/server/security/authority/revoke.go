package authority

import (
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Trust returns the fingerprint of what a member trusts: CAs, and certificates that they have
// issued and that were not revoked. The members renew their certificate when the servers announce
// another one, and get both.
func Trust(t tlsutil.Trust, revoked []*wire.Revocation) string {
	if len(revoked) == 0 {
		return t.Fingerprint()
	}
	sum := sha256.Sum256([]byte(t.Fingerprint() + RevocationsID(revoked)))
	return hex.EncodeToString(sum[:8])
}

// RevocationsID returns a text that is the same for equal lists of revocations.
func RevocationsID(revoked []*wire.Revocation) string {
	var lines []string
	for _, r := range revoked {
		lines = append(lines, fmt.Sprintf("%q %d", wire.Fold(r.Node), r.Time.UnixNano()))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// Revoked returns a function that reports whether the certificate of an agent has been revoked.
// It knows an agent by the node name in its certificate. dc and domain are those of the cluster.
func Revoked(list []*wire.Revocation, dc, domain string) func(*x509.Certificate) bool {
	times := make(map[string]time.Time, len(list))
	for _, r := range list {
		times[wire.Fold(r.Node)] = r.Time
	}
	return func(cert *x509.Certificate) bool {
		if len(times) == 0 {
			return false
		}
		if s, is := tlsutil.ClientOfConsul(cert); is && !times[wire.Fold(s.Node)].IsZero() {
			return true // like every certificate from auto_encrypt, it is that of no member
		}
		for _, role := range []tlsutil.Role{tlsutil.RoleClient, tlsutil.RoleServer} {
			at, ok := times[wire.Fold(NodeName(cert, role, dc, domain))]
			if ok && !tlsutil.MemberSince(cert).After(at) {
				return true
			}
		}
		return false
	}
}
