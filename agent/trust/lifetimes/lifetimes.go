// Package lifetimes decides how long certificates last, and for how long a member can renew one that has expired.
package lifetimes

import (
	"cmp"
	"time"
)

const (
	// BaseTTL is the default lifetime of a certificate in Consul. Agents renew on the schedule of such a certificate, even if theirs lasts longer.
	BaseTTL = 72 * time.Hour
	// memberTTL lets agents go on answering DNS queries and stale reads while the servers have no quorum, and so renew no certificate.
	memberTTL = 30 * 24 * time.Hour
	// defaultAbsence is the default of Settings.RenewExpiredFor.
	defaultAbsence = 30 * 24 * time.Hour
)

// Settings has a server's settings for the lifetimes of certificates. A zero field is not set.
type Settings struct {
	CertificateTTL  time.Duration // authority.certificate_ttl, which applies to all certificates
	LeafCertTTL     time.Duration // Consul's setting, which does not apply to members
	RenewExpiredFor time.Duration // authority.renew_expired_for
}

// Leaf returns the lifetime of the certificates that Consul issues too: for services, auto_encrypt and auto_config.
func (s Settings) Leaf() time.Duration { return cmp.Or(s.CertificateTTL, s.LeafCertTTL, BaseTTL) }

// Member returns the lifetime of a member's certificate. It never ends after the time in which the certificate can be renewed.
func (s Settings) Member() time.Duration {
	return cmp.Or(s.CertificateTTL, min(memberTTL, s.memberRenewableFor()))
}

// Absence returns how long a member can stay away.
func (s Settings) Absence() time.Duration { return cmp.Or(s.RenewExpiredFor, defaultAbsence) }

// MemberGrace returns for how long after its expiry a member's certificate with this lifetime can be renewed without a row in the roster.
// A lifetime beyond BaseTTL is a reserve for outages of the servers, and does not let a member stay away any longer.
func (s Settings) MemberGrace(lifetime time.Duration) time.Duration {
	return max(0, min(s.Absence(), s.memberRenewableFor()-lifetime))
}

// RenewableFor returns for how long after its issue any certificate can be used or renewed.
func (s Settings) RenewableFor() time.Duration {
	return max(s.memberRenewableFor(), s.Leaf()+s.Absence())
}

func (s Settings) memberRenewableFor() time.Duration {
	return cmp.Or(s.CertificateTTL, BaseTTL) + s.Absence()
}
