package authority

import (
	"cmp"
	"time"
)

// This file says how long certificates last.

const (
	// BaseTTL is the default lifetime of a certificate in Consul. Agents renew on the schedule of such a certificate, even if theirs lasts longer.
	BaseTTL = 72 * time.Hour
	// memberTTL lets agents go on answering DNS queries and stale reads while the servers have no quorum, and so renew no certificate.
	memberTTL = 30 * 24 * time.Hour
	// defaultAbsence is the default of Lifetimes.RenewExpiredFor.
	defaultAbsence = 30 * 24 * time.Hour
)

// Lifetimes has a server's settings for the lifetimes of certificates. A zero field is not set.
type Lifetimes struct {
	CertificateTTL  time.Duration // authority.certificate_ttl, which applies to all certificates
	LeafCertTTL     time.Duration // Consul's setting, which does not apply to members
	RenewExpiredFor time.Duration // authority.renew_expired_for
}

// Leaf returns the lifetime of the certificates that Consul issues too: for services, auto_encrypt and auto_config.
func (l Lifetimes) Leaf() time.Duration { return cmp.Or(l.CertificateTTL, l.LeafCertTTL, BaseTTL) }

// Member returns the lifetime of a member's certificate. It never ends after the time in which the certificate can be renewed.
func (l Lifetimes) Member() time.Duration {
	return cmp.Or(l.CertificateTTL, min(memberTTL, l.memberRenewableFor()))
}

// Absence returns how long a member can stay away.
func (l Lifetimes) Absence() time.Duration { return cmp.Or(l.RenewExpiredFor, defaultAbsence) }

// MemberGrace returns for how long after its expiry a member's certificate with this lifetime can be renewed without a row in the roster.
// A lifetime beyond BaseTTL is a reserve for outages of the servers, and does not let a member stay away any longer.
func (l Lifetimes) MemberGrace(lifetime time.Duration) time.Duration {
	return max(0, min(l.Absence(), l.memberRenewableFor()-lifetime))
}

// RenewableFor returns for how long after its issue any certificate can be used or renewed.
func (l Lifetimes) RenewableFor() time.Duration {
	return max(l.memberRenewableFor(), l.Leaf()+l.Absence())
}

func (l Lifetimes) memberRenewableFor() time.Duration {
	return cmp.Or(l.CertificateTTL, BaseTTL) + l.Absence()
}
