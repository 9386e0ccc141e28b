package tlsutil

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
)

// reissued returns another certificate for the name and the key of ca, which parent has signed. parent may be ca.
func reissued(t *testing.T, ca, parent *Pair, days time.Duration) *Pair {
	signer, key, err := parseSigner(parent)
	if err != nil {
		t.Fatal(err)
	}
	tpl := validity{-200 * day, days*day + time.Hour}.of(*leafOf(t, ca))
	tpl.SerialNumber, tpl.AuthorityKeyId = big.NewInt(int64(1000+days)), nil
	if parent == ca {
		signer = tpl
	}
	der, err := x509.CreateCertificate(rand.Reader, tpl, signer, tpl.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	return &Pair{Cert: encode("CERTIFICATE", der), Key: ca.Key}
}

// Everything that reports an expiry gives the date and the advice of the first link of the longest chain.
func TestEveryReportNamesTheLinkThatExpires(t *testing.T) {
	root, otherRoot := caFor(t, mustCA(t), "root", always), caFor(t, mustCA(t), "other", always)
	namesake, upper := caFor(t, mustCA(t), "root", always), caFor(t, root, "upper", always)
	lower := caFor(t, upper, "lower", always)
	self := func(ca *Pair, days time.Duration) *Pair { return reissued(t, ca, ca, days) }
	leaf := func(ca *Pair, days time.Duration) *Pair {
		return issueRaw(t, ca, validity{-200 * day, days*day + time.Hour}.of(x509.Certificate{DNSNames: []string{"server.dc1.consul"}}))
	}
	ending := self(root, 10)
	shortened, err := IssueCertificate(ending, CertRequest{Kind: RoleServer, Datacenter: "dc1", Domain: "consul", Days: 365})
	if err != nil {
		t.Fatal(err)
	}
	type pairs = []*Pair
	for name, row := range map[string]struct {
		cas, certs pairs
		days       int
		link       Link
	}{
		"the certificate":          {pairs{self(root, 900)}, pairs{leaf(root, 10)}, 10, LinkOwn},
		"the CA":                   {pairs{ending}, pairs{leaf(root, 300)}, 10, LinkCA},
		"the CA, with it":          {pairs{ending}, pairs{shortened}, 10, LinkCA},
		"the expired CA":           {pairs{self(root, -3)}, pairs{leaf(root, 300)}, -3, LinkCA},
		"the CA beside a new one":  {pairs{self(otherRoot, 900), ending}, pairs{leaf(root, 300)}, 10, LinkCA},
		"the CA beside a namesake": {pairs{self(namesake, 900), ending}, pairs{leaf(root, 300)}, 10, LinkCA},
		"the CA above two":         {pairs{ending}, pairs{leaf(lower, 300), lower, upper}, 10, LinkCA},
		"an intermediate":          {pairs{root}, pairs{leaf(upper, 300), reissued(t, upper, root, 10)}, 10, LinkIntermediate},
		"an expired intermediate":  {pairs{root}, pairs{leaf(upper, 300), reissued(t, upper, root, -3)}, -3, LinkIntermediate},
		"the upper intermediate":   {pairs{root}, pairs{leaf(lower, 300), reissued(t, upper, root, 10), lower}, 10, LinkIntermediate},

		"an unrelated expired CA":    {pairs{self(otherRoot, -3), root}, pairs{leaf(root, 150)}, 150, LinkOwn},
		"an unrelated expiring CA":   {pairs{root, self(otherRoot, 3)}, pairs{leaf(root, 150)}, 150, LinkOwn},
		"a superseded CA":            {pairs{self(root, -3), root, self(root, 3)}, pairs{leaf(root, 150)}, 150, LinkOwn},
		"a superseded intermediate":  {pairs{root}, pairs{leaf(upper, 150), reissued(t, upper, root, -3), upper}, 150, LinkOwn},
		"an old root in cert_file":   {pairs{root}, pairs{leaf(root, 150), self(root, -3)}, 150, LinkOwn},
		"above a trusted issuer":     {pairs{ending, upper}, pairs{leaf(upper, 150), upper}, 150, LinkOwn},
		"a cross-signed way":         {pairs{ending, otherRoot}, pairs{leaf(root, 150), reissued(t, root, otherRoot, 180)}, 150, LinkOwn},
		"a way that leads nowhere":   {pairs{root}, pairs{leaf(upper, 150), reissued(t, upper, otherRoot, 900), reissued(t, upper, root, 10)}, 10, LinkIntermediate},
		"a long way to an ending CA": {pairs{root, self(otherRoot, 3)}, pairs{leaf(upper, 150), reissued(t, upper, otherRoot, 900), upper}, 150, LinkOwn},
	} {
		t.Run(name, func(t *testing.T) {
			s := Stanza{KeyPEM: row.certs[0].Key, VerifyOutgoing: true}
			for _, ca := range row.cas {
				s.CAPEM = append(s.CAPEM, ca.Cert...)
			}
			var presented []*x509.Certificate
			for _, c := range row.certs {
				s.CertPEM, presented = append(s.CertPEM, c.Cert...), append(presented, leafOf(t, c))
			}
			cfg := Config{InternalRPC: s, Datacenter: "dc1", Domain: "consul", Server: true}
			hasDays := func(where string, days float64) {
				t.Helper()
				if days < float64(row.days) || days > float64(row.days)+0.1 {
					t.Errorf("%s: %.2f days, want %d", where, days, row.days)
				}
			}
			until := func(end time.Time) float64 { return time.Until(end).Hours() / 24 }
			alarms := func(where, text string) {
				t.Helper()
				if isNear := row.days < 30; strings.Contains(text, "expire") != isNear || isNear && !strings.Contains(text, row.link.AdviceForFiles()) {
					t.Errorf("%s: %q", where, text)
				}
			}

			var log book
			c, err := New(cfg, hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn}))
			if err != nil {
				t.Fatal(err)
			}
			hasDays("the settings", until(c.RPC().CertNotAfter))
			c.RecordPeer(netip.MustParseAddr("192.0.2.1"), &tls.ConnectionState{PeerCertificates: presented})
			c.warnExpiry(loggedStages{})
			alarms("the log", log.take())
			for _, e := range c.Expiries() {
				if e.Kind != "ca" {
					hasDays(e.Kind, until(e.NotAfter))
					if e.Link != row.link {
						t.Errorf("%s: the link is %q", e.Kind, e.Link)
					}
				}
			}

			sink := metrics.NewInmemSink(time.Hour, time.Hour)
			if _, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true}, sink); err != nil {
				t.Fatal(err)
			}
			defer metrics.NewGlobal(&metrics.Config{}, &metrics.BlackholeSink{})
			c.MeasureExpiry()
			data := sink.Data()
			gauge := func(kind string) float64 {
				return float64(data[len(data)-1].Gauges["tls.certificate_days_left;kind="+kind].Value)
			}
			hasDays("the gauge", gauge("rpc"))
			hasDays("the lowest gauge", min(gauge("rpc"), gauge("ca")))

			warnings, err := Check(cfg, time.Now())
			if (err != nil) != (row.days < 0) {
				t.Errorf("Check: %v", err)
			} else if err != nil {
				warnings = []string{err.Error()}
			}
			alarms("Check", strings.Join(warnings, "\n"))

			r, err := Inspect(s.CertPEM, s.CAPEM, "dc1", "consul", time.Now())
			if err != nil {
				t.Fatal(err)
			}
			hasDays("Inspect", r.Left(time.Now()).Hours()/24)

			// The verifier agrees with the date, and its refusal has the same advice.
			end := c.RPC().CertNotAfter
			if err := (verifier{st: c.state.Load(), now: end}).check(claim{as: asServer, chain: presented}); err != nil {
				t.Errorf("in its last second: %v", err)
			}
			cfg.Clock = func() time.Time { return end.Add(time.Second) }
			later := mustNew(t, cfg)
			refusal := later.Judge(presented, "server.dc1.consul").Outgoing
			if refusal == nil {
				t.Fatal("it still works after that date")
			}
			if d := later.Diagnose(refusal, Outgoing); row.link != LinkOwn && !strings.HasSuffix(d.Fix, row.link.AdviceForFiles()) {
				t.Errorf("the refusal: %s", d)
			}
		})
	}
}

// A peer's certificate follows our CAs, also if the peer does not connect again.
func TestRenewedCAProlongsThePeers(t *testing.T) {
	root := caFor(t, mustCA(t), "root", always)
	peer := leafOf(t, serverFor(t, root, current))
	c := mustNew(t, rpcConfig(reissued(t, root, root, 3).Cert, nil, false, false, false))
	c.RecordPeer(netip.MustParseAddr("192.0.2.1"), &tls.ConnectionState{PeerCertificates: []*x509.Certificate{peer}})
	if err := c.Update(rpcConfig(root.Cert, nil, false, false, false)); err != nil {
		t.Fatal(err)
	}
	if list := c.Expiries(); slices.ContainsFunc(list, func(e Expiry) bool { return e.NotAfter.Before(peer.NotAfter) }) {
		t.Errorf("%+v", list)
	}
}
