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

// Trust returns a fingerprint of the CAs that a member trusts and of the revocations that it knows. When the servers announce a
// different fingerprint, members renew their certificates, and so get the current CAs and revocations.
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
	return strings.Join(slices.Compact(lines), "\n")
}

// RevocationsFingerprint is a short form of RevocationsID. It is never "".
func RevocationsFingerprint(revoked []*wire.Revocation) string {
	sum := sha256.Sum256([]byte(RevocationsID(revoked)))
	return hex.EncodeToString(sum[:16])
}

// Revoked returns a function that reports whether the certificate of an agent has been revoked.
// dc and domain are those of the cluster.
//
// A revocation applies to every certificate with one of its keys. For certificates whose keys have no row in the roster, it also applies by
// the node name, if the owner became a member at or before the time of the revocation. So a node that has joined again is accepted.
func Revoked(list []*wire.Revocation, dc, domain string) func(*x509.Certificate) bool {
	times, keys := make(map[string]time.Time, len(list)), map[string]bool{}
	for _, r := range list {
		if name := wire.Fold(r.Node); r.Time.After(times[name]) {
			times[name] = r.Time
		}
		for _, key := range r.Keys {
			keys[key] = true
		}
	}
	return func(cert *x509.Certificate) bool {
		if len(times) == 0 {
			return false
		}
		if keys[tlsutil.KeyIDOf(cert)] {
			return true
		}
		if s, fromConsul := tlsutil.ClientOfConsul(cert); fromConsul && !times[wire.Fold(s.Node)].IsZero() {
			// A server of Consul has issued this certificate. It has no join time, so every revocation of its node applies.
			return true
		}
		for _, role := range []tlsutil.Role{tlsutil.RoleClient, tlsutil.RoleServer} {
			revokedAt, ok := times[wire.Fold(NodeName(cert, role, dc, domain))]
			if ok && !tlsutil.MemberSince(cert).After(revokedAt) {
				return true
			}
		}
		return false
	}
}
