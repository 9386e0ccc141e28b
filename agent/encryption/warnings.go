package encryption

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"lictor/internal/text/plural"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// maxClockOffset is how far an agent's clock may differ before a warning. Collecting the
// agents' reports alone takes a few seconds.
const maxClockOffset = 2 * time.Minute

// warnings returns the problems other than damage, which is traffic that fails now. Certificates are compared with now, and the
// agents' clocks with referenceTime (see majorityTime).
func warnings(agents []*agent, now, referenceTime time.Time) (out []wire.EncryptionFinding) {
	for _, a := range agents {
		if !a.TagMayLag { // an outdated gossip tag may have the date of an earlier certificate
			out = append(out, a.expiry("its certificate", ExpiringLink(a.EncryptionRow), a.CertNotAfter, a.CertIssued, now)...)
		}
		if a.skipsHostname() {
			out = append(out, a.finding("it does not verify servers' host names (verify_server_hostname), "+
				"so anyone with a client certificate can impersonate a server"))
		}
		if !a.alive && a.Node != "" && !a.strict() {
			switch {
			case a.Gossip == "", a.mayBeAheadOfTag():
				out = append(out, a.finding("it is down, and its encryption is unknown: force-leave it if it does not come back"))
			case a.broken:
				out = append(out, a.finding("other agents see it as down, but it may be running: fix what is broken, "+
					"and force-leave it only if it still does not come back"))
			default:
				out = append(out, a.finding("it is down, and last reported gossip %s, RPC %s: force-leave it if it does not come back",
					a.Gossip, cmp.Or(a.RPC, "unknown")))
			}
		}
		if a.PlainAPI {
			location := "to the network"
			if a.Report != nil && len(plainAPI(a.Report)) > 0 {
				location = "on " + strings.Join(plainAPI(a.Report), ", ")
			}
			out = append(out, a.finding("it serves the API in plaintext %s: set addresses.http (or client_addr) to 127.0.0.1, "+
				"or ports.http = -1 with ports.https, or run lictor secure %s", location, CloseHTTP))
		}
		if a.Report == nil {
			continue
		}
		if offset := a.Report.Clock.Sub(referenceTime); !a.Report.Clock.IsZero() && offset.Abs() > maxClockOffset {
			out = append(out, a.finding("its clock is %s off, so it may accept expired certificates, or refuse valid ones",
				offset.Abs().Round(time.Second)))
		}
		for _, c := range a.Report.Certificates {
			if what := otherCertificates[c.Kind]; what != "" && !a.repeatsWarning(c, now) {
				out = append(out, a.expiry(what, tlsutil.Link(c.Link), c.NotAfter, c.Issued, now)...)
			}
		}
	}
	return out
}

// otherCertificates describes the kinds of certificates in a report, besides the agent's certificate for RPC.
var otherCertificates = map[string]string{
	"https": "its HTTPS certificate", "ca": trustedCA, "peer": "a certificate that a peer presented",
}

const trustedCA = "a CA that it trusts"

// ExpiringLink returns the link of an agent's chain that expires at CertNotAfter. Gossip tags do not tell, so it is the certificate itself
// for an agent that has sent no report.
func ExpiringLink(r *wire.EncryptionRow) tlsutil.Link {
	if r.Report != nil {
		if c := rpcCertificate(r.Report); c != nil {
			return tlsutil.Link(c.Link)
		}
	}
	return tlsutil.LinkOwn
}

// repeatsWarning reports whether the warning about the agent's certificate for RPC already names the CA with which c expires.
func (a *agent) repeatsWarning(c wire.EncryptionCertificate, now time.Time) bool {
	link := ExpiringLink(a.EncryptionRow)
	isWarned := !a.CertIssued || a.CertNotAfter.Before(now)
	return isWarned && link != tlsutil.LinkOwn && tlsutil.Link(c.Link) == link && c.NotAfter.Equal(a.CertNotAfter)
}

// expiry returns a warning if a certificate has stopped working, or if an operator has to act soon. link is the part of its chain that
// expires at notAfter, which is zero if there is no certificate. renewsItself means that the agent renews the certificate itself.
func (a *agent) expiry(description string, link tlsutil.Link, notAfter time.Time, renewsItself bool, now time.Time) []wire.EncryptionFinding {
	advice := ""
	if link != tlsutil.LinkOwn { // a renewal would not help
		advice = "; " + link.Advice(a.CertIssued && (renewsItself || description == trustedCA))
	}
	if description != trustedCA {
		description = link.Of(description)
	}
	switch {
	case notAfter.IsZero():
	case notAfter.Before(now):
		return []wire.EncryptionFinding{a.finding("%s expired on %s%s", description, day(notAfter), advice)}
	case notAfter.Sub(now) < Thresholds(a.EncryptionRow).Soon() && !renewsItself:
		daysLeft := plural.Count(DaysLeft(notAfter, now), "day")
		return []wire.EncryptionFinding{a.finding("%s expires in %s, on %s%s", description, daysLeft, day(notAfter), advice)}
	}
	return nil
}

// expired says which link of the agent's certificate for RPC has expired, and when.
func (a *agent) expired() string {
	return ExpiringLink(a.EncryptionRow).Of("its certificate") + " expired on " + day(a.CertNotAfter)
}

// majorityTime returns the time according to most agents. That is the local time, given as now, unless at least three agents
// report their clocks, and most of them agree on another time: then the clock of this machine is wrong.
func majorityTime(rows []wire.EncryptionRow, now time.Time) time.Time {
	var offsets []time.Duration
	for i := range rows {
		if r := rows[i].Report; r != nil && !r.Clock.IsZero() {
			offsets = append(offsets, r.Clock.Sub(now))
		}
	}
	if len(offsets) < 3 {
		return now
	}
	slices.Sort(offsets)
	median := offsets[len(offsets)/2]
	agree := filter(offsets, func(offset time.Duration) bool { return (offset - median).Abs() <= maxClockOffset })
	if median.Abs() <= maxClockOffset || len(agree) <= len(offsets)/2 {
		return now
	}
	return now.Add(median)
}

func day(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// Thresholds returns how long before their expiry an agent's certificates cause a warning: as that agent reports, or else the default.
func Thresholds(r *wire.EncryptionRow) tlsutil.Thresholds {
	t := tlsutil.DefaultThresholds()
	if r.Report != nil && r.Report.Thresholds != nil {
		t.WarningDays, t.CriticalDays = r.Report.Thresholds.WarningDays, r.Report.Thresholds.CriticalDays
	}
	return t
}

// DaysLeft returns the number of whole days until t. It is negative once t has passed.
func DaysLeft(t, now time.Time) int {
	left := t.Sub(now)
	days := int(left / (24 * time.Hour))
	if left < 0 && left%(24*time.Hour) != 0 {
		days--
	}
	return days
}
