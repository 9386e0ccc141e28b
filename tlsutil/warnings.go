package tlsutil

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"lictor/internal/text/plural"
)

// This file finds weak settings and certificates that expire soon. See defects.go for certificates that break
// connections.

// Check returns every error that New would return. It also returns an error for each certificate or CA that breaks
// connections at the time now; New only warns about those. The warnings are about unusual settings and future problems,
// such as a certificate that expires soon, or a key file that other users can read.
func Check(cfg Config, now time.Time) (warnings []string, err error) {
	st, err := cfg.loadAll(&state{}, now)
	w := st.warnings
	return slices.Concat(w.settings, w.expiry), errors.Join(append([]error{err}, w.broken...)...)
}

// warnings are the problems of a configuration that do not keep the agent from starting.
type warnings struct {
	settings []string // unusual or weak settings
	expiry   []string // certificates that expire soon, and CAs that are not valid
	broken   []error  // certificates and CAs with which connections fail
}

// withoutExpiry returns all warnings except those about expiry, which WatchExpiry logs.
func (w warnings) withoutExpiry() []string { return slices.Concat(w.settings, errorTexts(w.broken)) }

// warnings returns the warnings about one stanza, such as tls.https. m has the loaded certificates and settings of the
// stanza, and is nil if loading has failed.
func (c Config) warnings(name string, s Stanza, m *material, now time.Time) (settings, expiry stanzaErrors) {
	if m == nil {
		return nil, nil
	}
	warn := func(list *stanzaErrors, key, format string, args ...any) {
		*list = append(*list, stanzaError{name, key, fmt.Errorf(format, args...)})
	}
	expiresIn := func(cert *x509.Certificate) (days string, isSoon bool) {
		timeLeft := cert.NotAfter.Sub(now)
		return plural.Count(int(timeLeft/day), "day"), timeLeft >= 0 && timeLeft < c.thresholds().Soon()
	}
	needed := m.neededCA()
	for _, ca := range m.cas {
		if days, isSoon := expiresIn(ca); ca == needed && isSoon {
			warn(&expiry, s.caKey(), "CA %.64q expires in %s; %s", ca.Subject.CommonName, days, m.caAdvice())
		}
		if err := validAt(ca, now); err != nil && (ca == needed || now.Before(ca.NotBefore)) {
			warn(&expiry, s.caKey(), "CA %.64q: %w%s", ca.Subject.CommonName, err, m.adviceIfExpired(ca, now))
		}
	}
	for _, reason := range m.skippedCAs {
		warn(&settings, s.caKey(), "%w; the agent trusts the other CAs", reason)
	}
	for _, e := range m.unusedBlocks {
		warn(&settings, e.key, "%w", e.err)
	}
	if m.settings.MinVersion < tls.VersionTLS12 {
		warn(&settings, "tls_min_version", "allows old versions of TLS, which are not secure")
	}
	if m.cert == nil {
		return settings, expiry
	}
	end := m.chain.ending()
	if days, isSoon := expiresIn(end.cert); isSoon && end.link != LinkCA && !m.hasIssuedCert() { // the CA has its warning above
		warn(&expiry, "cert_file", "%s expires in %s; %s", end.link.Of(s.certName()), days, end.link.Advice(m.hasIssuedCert()))
	}
	if err := checkKeyMode(s.KeyFile); err != nil {
		warn(&settings, "key_file", "%w", err)
	}
	return settings, expiry
}

// adviceIfExpired returns the advice to append to the warning about an invalid CA. A CA that is not valid yet gets no advice.
func (m *material) adviceIfExpired(ca *x509.Certificate, now time.Time) string {
	if now.After(ca.NotAfter) {
		return "; " + m.caAdvice()
	}
	return ""
}

// checkKeyMode returns an error if other users have access to a key file. The file's group may read it: a file that
// root owns and the agent reads through its group is safer than a file that the agent owns.
func checkKeyMode(file string) error {
	const unsafeBits = 0o027 // write access for the group, and any access for others
	info, err := os.Stat(file)
	if err != nil || runtime.GOOS == "windows" || info.Mode().Perm()&unsafeBits == 0 {
		return nil
	}
	return fmt.Errorf("other users can read or change %s (mode %#o): "+
		"make the agent's user or group its owner, and run chmod g-w,o= on it",
		file, info.Mode().Perm())
}

// validAt returns an error if the certificate is not valid at the time now. The error
// contains the certificate's date and now, so that a wrong clock can be noticed.
func validAt(c *x509.Certificate, now time.Time) error {
	const layout = time.RFC3339
	switch {
	case now.After(c.NotAfter):
		return fmt.Errorf("expired at %s (now %s)", c.NotAfter.UTC().Format(layout), now.UTC().Format(layout))
	case now.Before(c.NotBefore):
		return fmt.Errorf("not valid before %s (now %s)", c.NotBefore.UTC().Format(layout), now.UTC().Format(layout))
	}
	return nil
}
