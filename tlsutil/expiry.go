package tlsutil

import (
	"cmp"
	"crypto/x509"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"
)

// Expiry says when a certificate stops working, which is when the first link of its chain expires.
type Expiry struct {
	Kind     string // "rpc", "https" or "ca" for our own certificates, "peer" for a peer's certificate
	Subject  string // the first DNS name, or the common name
	Peer     string // the address that last presented the certificate; "" for our own
	Role     string // "server of dc1", "client of dc1", "CA", "none"
	Issuer   string
	NotAfter time.Time
	Serial   string // hexadecimal
	Issued   bool   // issued by the cluster's servers; the agent renews it, so there is no warning before it has expired
	Link     Link   // the link that expires at NotAfter; LinkCA for the kind "ca"
	LinkName string // the common name of the certificate at that link
	Fix      string // what to do about it
	// IsClusterCA is set for the kind "ca" if the cluster's servers have issued our certificate from it.
	IsClusterCA bool
}

const day = 24 * time.Hour

// Thresholds say how many days before a certificate expires the agent logs a line about it (telemetry.certificate). 0
// means never. A certificate that has expired is always logged.
type Thresholds struct{ InfoDays, WarningDays, CriticalDays int }

// DefaultThresholds returns the thresholds that apply if none are configured.
func DefaultThresholds() Thresholds {
	return Thresholds{InfoDays: 90, WarningDays: 30, CriticalDays: 7}
}

// Soon returns the remaining time below which a certificate is worth a warning.
func (t Thresholds) Soon() time.Duration {
	return time.Duration(max(t.WarningDays, t.CriticalDays)) * day
}

// Critical returns the remaining time below which an operator must act at once.
func (t Thresholds) Critical() time.Duration { return time.Duration(t.CriticalDays) * day }

// justExpired is the remaining time of a certificate that has just expired. A certificate is valid until the end of its
// last second.
const justExpired = -time.Second

// stages returns the remaining times at which WatchExpiry logs a line, the shortest first. Besides the thresholds, these are the
// expiry itself and, unless warnings are off, the start of the last day. A threshold of 0 is off, and is left out.
func (t Thresholds) stages() []time.Duration {
	lastDay := min(day, t.Soon()) // 0 if WarningDays and CriticalDays are both off, and then removed below
	stages := []time.Duration{justExpired, lastDay}
	for _, days := range []int{t.CriticalDays, t.WarningDays, t.InfoDays} {
		stages = append(stages, time.Duration(days)*day)
	}
	slices.Sort(stages)
	return slices.DeleteFunc(stages, func(timeLeft time.Duration) bool { return timeLeft == 0 })
}

// stage returns the last stage that a certificate with this remaining time has reached, if there is one. With the
// default thresholds, a certificate with 20 days left is at the stage of 30 days.
func (t Thresholds) stage(timeLeft time.Duration) (time.Duration, bool) {
	for _, stage := range t.stages() {
		if timeLeft <= stage {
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

// isClusterIssued reports whether the servers of a cluster issued the certificate to an agent. The
// agent then renews it long before it expires.
func isClusterIssued(cert *x509.Certificate) bool {
	return slices.ContainsFunc(cert.URIs, func(u *url.URL) bool { return u.Scheme == "spiffe" && strings.HasPrefix(u.Path, "/agent/") })
}

// expiring is an entry of Expiries with the certificate of the link that expires.
type expiring struct {
	Expiry
	cert *x509.Certificate
}

// Expiries lists our own certificates, the CAs that we need, and the certificates that peers have presented, sorted by the time at which
// they expire. It lists at most maxPeerCerts certificates of peers.
func (c *Configurator) Expiries() []Expiry { return withoutCerts(c.pruneAndListExpiries()) }

// OwnExpiries is like Expiries, without the certificates of peers. A server may have thousands of peers.
func (c *Configurator) OwnExpiries() []Expiry { return withoutCerts(c.state.Load().ownExpiries) }

func withoutCerts(entries []expiring) (list []Expiry) {
	for _, e := range entries {
		list = append(list, e.Expiry)
	}
	return list
}

// pruneAndListExpiries returns the entries of Expiries. It also forgets the certificates of peers that expired more than
// keepExpired ago.
func (c *Configurator) pruneAndListExpiries() []expiring {
	st := c.state.Load()
	list, now := slices.Clone(st.ownExpiries), st.rpc.now()
	c.peers.mu.Lock()
	peers := maps.Clone(c.peers.certs) // a copy, to release the lock soon: every handshake needs it
	c.peers.mu.Unlock()
	for k, p := range peers {
		end := st.endingOfPeer(p.presented) // a reload may have changed the CAs
		isForgotten := now.Sub(end.notAfter()) > keepExpired
		c.peers.update(k, p, end, isForgotten)
		if !isForgotten {
			list = append(list, st.expiryOf("peer", k.addr.String(), p.presented[0], end))
		}
	}
	slices.SortStableFunc(list, compareExpiry)
	return list
}

// listOwnExpiries returns the entries of OwnExpiries.
func (st *state) listOwnExpiries() (list []expiring) {
	var cas []*x509.Certificate
	for _, m := range []struct {
		kind string
		*material
	}{{"rpc", st.rpc}, {"https", st.https}} {
		if m.cert != nil {
			list = append(list, st.expiryOf(m.kind, "", m.cert.Leaf, m.chain.ending()))
		}
		isInUse := m.kind == "rpc" || st.cfg.ServesHTTPS
		if ca := m.neededCA(); ca != nil && isInUse && !slices.ContainsFunc(cas, ca.Equal) {
			cas = append(cas, ca)
			e := st.expiryOf("ca", "", ca, ending{LinkCA, ca})
			e.Fix, e.IsClusterCA = m.caAdvice(), m.needsClusterCA()
			list = append(list, e)
		}
	}
	slices.SortStableFunc(list, compareExpiry)
	return list
}

func (st *state) expiryOf(kind, peer string, cert *x509.Certificate, end ending) expiring {
	e := newExpiry(cert, end)
	e.Kind, e.Peer, e.Role = kind, peer, describeRole(cert, st.cfg.Domain)
	if peer != "" {
		e.Fix = forPeer + e.Fix
	}
	return expiring{e, end.cert}
}

// forPeer precedes an advice that is not about this agent.
const forPeer = "for that peer: "

func newExpiry(cert *x509.Certificate, end ending) Expiry {
	e := Expiry{
		Subject: cert.Subject.CommonName, Issuer: clipText(cert.Issuer.CommonName), Serial: cert.SerialNumber.Text(16),
		Issued: isClusterIssued(cert), NotAfter: end.notAfter(), Link: end.link, LinkName: clipText(end.cert.Subject.CommonName),
	}
	if len(cert.DNSNames) > 0 {
		e.Subject = cert.DNSNames[0]
	}
	e.Subject, e.Fix = clipText(e.Subject), e.Link.Advice(e.Issued)
	return e
}

// compareExpiry orders by date. Among equal dates our own certificates and CAs come first, because their Peer is "".
func compareExpiry(a, b expiring) int {
	// Backwards, the kinds are sorted as rpc, https, ca.
	return cmp.Or(a.NotAfter.Compare(b.NotAfter), cmp.Compare(a.Peer, b.Peer), cmp.Compare(b.Kind, a.Kind), cmp.Compare(a.Serial, b.Serial))
}

// maxText is the maximum number of bytes of a certificate's name in logs and API answers.
const maxText = 256

// clipText shortens a name to maxText.
func clipText(s string) string { return s[:min(len(s), maxText)] }
