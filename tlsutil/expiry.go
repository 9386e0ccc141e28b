package tlsutil

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
)

// Expiry says when a certificate expires.
type Expiry struct {
	Kind     string // "rpc", "https" or "ca" for our own certificates, "peer" for those of others
	Subject  string // the first DNS name, or the common name
	Peer     string // the address that last presented it; "" for our own
	Role     string // "server of dc1", "client of dc1", "CA", "none"
	Issuer   string
	NotAfter time.Time
	Serial   string // hexadecimal
	Issued   bool   // by the servers of the cluster; the agent renews it, so only its end is worth a warning
}

const day = 24 * time.Hour

// Thresholds say how many days before the end of a certificate the agent logs it
// (telemetry.certificate). 0 means never. A certificate that has expired is always logged.
type Thresholds struct{ InfoDays, WarningDays, CriticalDays int }

// DefaultThresholds returns the thresholds of an agent that has no others.
func DefaultThresholds() Thresholds {
	return Thresholds{InfoDays: 90, WarningDays: 30, CriticalDays: 7}
}

// Soon returns the remaining time below which a certificate is worth a warning.
func (t Thresholds) Soon() time.Duration {
	return time.Duration(max(t.WarningDays, t.CriticalDays)) * day
}

// expired is the remaining time of a certificate that has just expired. It is valid until the end of
// its last second.
const expired = -time.Second

// stages returns the remaining times at which WatchExpiry logs a line, the shortest first. The last
// day has a warning of its own.
func (t Thresholds) stages() []time.Duration {
	stages := []time.Duration{expired, min(day, t.Soon())}
	for _, days := range []int{t.CriticalDays, t.WarningDays, t.InfoDays} {
		stages = append(stages, time.Duration(days)*day)
	}
	slices.Sort(stages)
	return slices.DeleteFunc(stages, func(left time.Duration) bool { return left == 0 })
}

// stage returns the last stage that a certificate with this remaining time has reached, if there is one.
func (t Thresholds) stage(left time.Duration) (time.Duration, bool) {
	for _, stage := range t.stages() {
		if left <= stage {
			return stage, true
		}
	}
	return 0, false
}

// thresholds returns Thresholds, or the default.
func (c Config) thresholds() Thresholds {
	if c.Thresholds == nil {
		return DefaultThresholds()
	}
	return *c.Thresholds
}

// Thresholds returns the current thresholds.
func (c *Configurator) Thresholds() Thresholds { return c.state.Load().cfg.thresholds() }

// isIssued reports whether the servers of a cluster issued the certificate to an agent. The
// agent then renews it long before it ends.
func isIssued(cert *x509.Certificate) bool {
	return slices.ContainsFunc(cert.URIs, func(u *url.URL) bool { return u.Scheme == "spiffe" && strings.HasPrefix(u.Path, "/agent/") })
}

// expiryCheckInterval is the longest time between two checks of all dates. It matters if
// somebody changes the clock.
const expiryCheckInterval = time.Hour

// Limits on the certificates of peers that are kept. If there are maxPeerCerts, a new one
// replaces the oldest of a sample, but none that was presented within the last
// minPeerCertAge.
const (
	maxPeerCerts   = 4096
	minPeerCertAge = day
	peerCertSample = 16
	// keepExpired is how long a peer's certificate is listed after it has expired.
	keepExpired = 30 * day
)

// peerKey identifies the certificate of a peer. A peer may have one certificate for each
// role; a new one replaces the old one.
type peerKey struct {
	addr netip.Addr
	role Role
}

type peerCert struct {
	cert     *x509.Certificate
	lastSeen time.Time
}

// peerCerts are the certificates that peers have presented.
type peerCerts struct {
	mu    sync.Mutex // guards certs
	certs map[peerKey]peerCert
}

// RecordPeer records the certificate that the peer at addr has presented to internal RPC or
// to the HTTPS API, so that Expiries lists it. The caller must have verified the
// certificate.
func (c *Configurator) RecordPeer(addr netip.Addr, cs *tls.ConnectionState) {
	if cs == nil || len(cs.PeerCertificates) == 0 || !addr.IsValid() {
		return
	}
	cfg, now := c.state.Load().cfg, c.Now()
	leaf := cs.PeerCertificates[0]
	role, _ := roleOf(leaf.DNSNames, cfg.Datacenter, cfg.Domain)
	k := peerKey{addr, role}
	p := &c.peers
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, ok := p.certs[k]; !ok && len(p.certs) >= maxPeerCerts && !p.dropOldestLocked(now) {
		return
	}
	if p.certs == nil {
		p.certs = map[peerKey]peerCert{}
	}
	previous := p.certs[k].cert
	p.certs[k] = peerCert{leaf, now}
	if isIssued(leaf) || leaf.Equal(previous) {
		return
	}
	if _, reached := cfg.thresholds().stage(leaf.NotAfter.Sub(now)); reached {
		c.wakeWatcher()
	}
}

// wakeWatcher makes WatchExpiry check all certificates soon.
func (c *Configurator) wakeWatcher() {
	select {
	case c.changed <- struct{}{}:
	default: // a check is already due
	}
}

// dropOldestLocked removes the oldest of a sample of certificates. It returns false if none
// is old enough to remove.
func (p *peerCerts) dropOldestLocked(now time.Time) bool {
	var oldest peerKey
	lastSeen, sampled := now, 0
	for k, c := range p.certs { // Go starts at a random place of the map each time
		if !c.lastSeen.After(lastSeen) {
			oldest, lastSeen = k, c.lastSeen
		}
		if sampled++; sampled == peerCertSample {
			break
		}
	}
	if now.Sub(lastSeen) < minPeerCertAge {
		return false
	}
	delete(p.certs, oldest)
	return true
}

// expiring is an entry of Expiries with the certificate's fingerprint.
type expiring struct {
	Expiry
	fingerprint [sha256.Size]byte
}

// Expiries returns when our own certificates and CAs expire, and the certificates that
// peers have presented. The first to expire is first. The number of peers is limited.
func (c *Configurator) Expiries() []Expiry {
	var list []Expiry
	for _, e := range c.expiring() {
		list = append(list, e.Expiry)
	}
	return list
}

func (c *Configurator) expiring() []expiring {
	st := c.state.Load()
	var list []expiring
	add := func(kind, peer string, cert *x509.Certificate) {
		e := Expiry{
			Kind: kind, Subject: cert.Subject.CommonName, Peer: peer, Role: describeRole(cert, st.cfg.Domain),
			Issuer: cert.Issuer.CommonName, NotAfter: cert.NotAfter, Serial: cert.SerialNumber.Text(16), Issued: isIssued(cert),
		}
		if len(cert.DNSNames) > 0 {
			e.Subject = cert.DNSNames[0]
		}
		e.Subject, e.Issuer = clipText(e.Subject), clipText(e.Issuer)
		list = append(list, expiring{e, sha256.Sum256(cert.Raw)})
	}
	var cas []*x509.Certificate
	for _, m := range []struct {
		kind string
		*material
	}{{"rpc", st.rpc}, {"https", st.https}} {
		if m.cert != nil {
			add(m.kind, "", m.cert.Leaf)
		}
		for _, ca := range m.cas {
			if !slices.ContainsFunc(cas, ca.Equal) {
				cas = append(cas, ca)
				add("ca", "", ca)
			}
		}
	}
	now := st.rpc.now()
	c.peers.mu.Lock()
	for k, p := range c.peers.certs {
		if now.Sub(p.cert.NotAfter) > keepExpired {
			delete(c.peers.certs, k)
			continue
		}
		add("peer", k.addr.String(), p.cert)
	}
	c.peers.mu.Unlock()
	slices.SortStableFunc(list, func(a, b expiring) int {
		return cmp.Or(a.NotAfter.Compare(b.NotAfter), cmp.Compare(a.Peer, b.Peer), cmp.Compare(a.Serial, b.Serial)) // ours first
	})
	return list
}

// maxText is the longest part of a name in a certificate that is shown.
const maxText = 256

// clipText shortens a name to maxText.
func clipText(s string) string { return s[:min(len(s), maxText)] }

// WatchExpiry logs a line when a certificate in Expiries reaches one of the Thresholds, when it has
// one day left, and when it has expired. It logs each of these once for a certificate. It returns
// nil when ctx ends. It must run only once at a time.
func (c *Configurator) WatchExpiry(ctx context.Context) error {
	logged := loggedStages{}
	for {
		due := time.After(c.warnExpiry(logged))
		select {
		case <-ctx.Done():
		case <-due:
		case <-time.After(minCheckPause):
			select {
			case <-ctx.Done():
			case <-due:
			case <-c.changed:
			}
		}
		if ctx.Err() != nil {
			return nil
		}
	}
}

// minCheckPause is the shortest time between two checks of WatchExpiry. Without it, peers
// could cause a check with every connection.
const minCheckPause = 5 * time.Second

// loggedStages has the last stage that was logged for each certificate, by fingerprint. An
// entry stays when Expiries no longer lists the certificate, because it may be listed
// again.
type loggedStages map[[sha256.Size]byte]loggedStage

type loggedStage struct {
	stage    time.Duration
	notAfter time.Time
}

// forget removes certificates that expired long ago, and any others if there are too many.
func (l loggedStages) forget(now time.Time) {
	for fingerprint, c := range l {
		if now.Sub(c.notAfter) > keepExpired || len(l) > 2*maxPeerCerts {
			delete(l, fingerprint)
		}
	}
}

// warnExpiry logs the certificates that have reached a new stage, and updates logged. It
// returns the time until the next check.
func (c *Configurator) warnExpiry(logged loggedStages) (wait time.Duration) {
	now, thresholds := c.Now(), c.Thresholds()
	logged.forget(now)
	wait = expiryCheckInterval
	for _, e := range c.expiring() {
		left := e.NotAfter.Sub(now)
		for _, t := range thresholds.stages() {
			if left > t {
				wait = min(wait, left-t)
			}
		}
		stage, reached := thresholds.stage(left)
		if !reached || e.Issued && stage != expired {
			continue
		}
		if last, ok := logged[e.fingerprint]; !ok || stage < last.stage {
			level := hclog.Warn
			if stage > thresholds.Soon() {
				level = hclog.Info
			}
			logExpiry(c.log, level, e.Expiry, left)
			logged[e.fingerprint] = loggedStage{stage, e.NotAfter}
		}
	}
	return wait
}

// measureExpired is how long the gauge includes a peer's certificate that has expired.
// After that time the peer has probably renewed it, or is gone.
const measureExpired = day

// MeasureExpiry sets the gauges tls.certificate_days_left and agent.tls.cert.expiry. For each kind of certificate, the
// gauge has the days left of the one that expires first. It must be called regularly,
// because metrics that are not set again disappear.
func (c *Configurator) MeasureExpiry() {
	st, now := c.state.Load(), c.Now()
	least := map[string]time.Time{}
	add := func(kind string, end time.Time) {
		if first, ok := least[kind]; !end.IsZero() && (!ok || end.Before(first)) {
			least[kind] = end
		}
	}
	add("rpc", st.rpc.settings.CertNotAfter)
	add("https", st.https.settings.CertNotAfter)
	add("ca", st.rpc.settings.CANotAfter)
	add("ca", st.https.settings.CANotAfter)
	c.peers.mu.Lock()
	for _, p := range c.peers.certs {
		if now.Sub(p.cert.NotAfter) < measureExpired {
			add("peer", p.cert.NotAfter)
		}
	}
	c.peers.mu.Unlock()
	if end := st.rpc.settings.CertNotAfter; !end.IsZero() {
		metrics.SetGauge([]string{"agent", "tls", "cert", "expiry"}, float32(end.Sub(now).Seconds()))
	}
	for kind, end := range least {
		metrics.SetGaugeWithLabels([]string{"tls", "certificate_days_left"}, float32(end.Sub(now).Hours()/day.Hours()), []metrics.Label{{Name: "kind", Value: kind}})
	}
}

// timerDelay is how late the check may run after a certificate has reached 30 days. The log
// then still says 30 days, not 29.
const timerDelay = time.Minute

// logExpiry logs that a certificate expires soon or has expired, and what to do.
func logExpiry(log hclog.Logger, level hclog.Level, e Expiry, left time.Duration) {
	msg, fix := "a certificate expires soon", "renew it (tls cert renew) and reload the agent"
	if left <= expired {
		msg = "a certificate has expired"
	}
	line := []any{"kind", e.Kind}
	switch e.Kind {
	case "peer":
		line = append(line, "peer", e.Peer)
		fix = "renew it there (tls cert renew) and reload that agent"
	case "ca":
		fix = "make a new CA, and give it to all agents besides the old one until the new CA has signed all certificates"
	}
	if e.Issued {
		fix = "the agent renews it as soon as a server answers; its log says why that has failed"
	}
	log.Log(level, msg, append(line, "subject", e.Subject, "role", e.Role, "issuer", e.Issuer, "serial", e.Serial,
		"expires", e.NotAfter.UTC().Format(time.RFC3339), "days_left", int((left+timerDelay)/day), "fix", fix)...)
}
