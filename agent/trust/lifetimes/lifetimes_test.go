package lifetimes_test

import (
	"testing"
	"time"

	"lictor/agent/trust/lifetimes"
)

func TestLifetimes(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	for name, row := range map[string]struct {
		settings lifetimes.Settings
		// comesBack is how long after its issue a member's certificate can be renewed without a row.
		member, leaf, comesBack, retention time.Duration
	}{
		"the defaults":            {lifetimes.Settings{}, 30 * day, 3 * day, 33 * day, 33 * day},
		"a short certificate_ttl": {lifetimes.Settings{CertificateTTL: day, LeafCertTTL: 9 * day}, day, day, 31 * day, 31 * day},
		"a long certificate_ttl":  {lifetimes.Settings{CertificateTTL: 90 * day}, 90 * day, 90 * day, 120 * day, 120 * day},
		"a short leaf_cert_ttl":   {lifetimes.Settings{LeafCertTTL: time.Hour}, 30 * day, time.Hour, 33 * day, 33 * day},
		"a long leaf_cert_ttl":    {lifetimes.Settings{LeafCertTTL: 90 * day}, 30 * day, 90 * day, 33 * day, 120 * day},
		"a short absence":         {lifetimes.Settings{RenewExpiredFor: day}, 4 * day, 3 * day, 4 * day, 4 * day},
		"a long absence":          {lifetimes.Settings{RenewExpiredFor: 90 * day}, 30 * day, 3 * day, 93 * day, 93 * day},
	} {
		l := row.settings
		got := [...]time.Duration{l.Member(), l.Leaf(), l.Member() + l.MemberGrace(l.Member()), l.RenewableFor()}
		if want := [...]time.Duration{row.member, row.leaf, row.comesBack, row.retention}; got != want {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
	// Certificates that were issued under other settings.
	for lifetime, want := range map[time.Duration]time.Duration{time.Hour: 30 * day, 3 * day: 30 * day, 365 * day: 0} {
		if got := (lifetimes.Settings{}).MemberGrace(lifetime); got != want {
			t.Errorf("a certificate for %s can be renewed for %s after its expiry, want %s", lifetime, got, want)
		}
	}
}
