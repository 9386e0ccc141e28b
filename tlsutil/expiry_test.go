package tlsutil

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net/netip"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
)

func TestExpiryStage(t *testing.T) {
	const none = 0
	for left, want := range map[time.Duration]time.Duration{
		365 * day: none, 90*day + time.Second: none,
		90 * day: 90 * day, 30*day + time.Second: 90 * day,
		30 * day: 30 * day, 7*day + time.Second: 30 * day,
		7 * day: 7 * day, day + time.Second: 7 * day,
		day: day, time.Second: day, 0: day,
		-time.Second: justExpired, -400 * day: justExpired,
	} {
		if got, reached := DefaultThresholds().stage(left); got != want || reached != (want != none) {
			t.Errorf("with %s left: stage %s, want %s", left, got, want)
		}
	}
}

// The log and Check follow the thresholds, also those of a reload.
func TestThresholds(t *testing.T) {
	line := regexp.MustCompile(`\[(\w+)\] +a certificate (?:expires soon|has (expired)): kind=rpc .* days_left=(\d+)`)
	for _, row := range []struct {
		thresholds *Thresholds
		log        string
		checked    bool // Check warns when 40 days are left
	}{
		{nil, "INFO 90, WARN 30, WARN 7, WARN 1, WARN expired0", false},
		{&Thresholds{InfoDays: 60, WarningDays: 45, CriticalDays: 14}, "INFO 60, WARN 45, WARN 14, WARN 1, WARN expired0", true},
		{&Thresholds{InfoDays: 5, WarningDays: 10, CriticalDays: 50}, "WARN 50, WARN 10, WARN 5, WARN 1, WARN expired0", true},
		{&Thresholds{InfoDays: 20}, "INFO 20, WARN expired0", false},
		{&Thresholds{}, "WARN expired0", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			ca, err := CreateCA(CARequest{Domain: "consul", Days: 400})
			if err != nil {
				t.Fatal(err)
			}
			cert, err := IssueCertificate(ca, CertRequest{Kind: RoleServer, Datacenter: "dc1", Domain: "consul", Days: 100})
			if err != nil {
				t.Fatal(err)
			}
			var log book
			cfg := rpcConfig(ca.Cert, cert, false, false, false)
			c, err := New(cfg, hclog.New(&hclog.LoggerOptions{Output: &log}))
			if err != nil {
				t.Fatal(err)
			}
			go c.WatchExpiry(t.Context())
			cfg.Thresholds = row.thresholds
			if err := c.Update(cfg); err != nil {
				t.Fatal(err)
			}
			if warnings, err := Check(cfg, time.Now().Add(60*day)); err != nil || (len(warnings) > 0) != row.checked {
				t.Errorf("%+v: Check says %q, %v", row.thresholds, warnings, err)
			}
			time.Sleep(101 * day)
			var got []string
			for _, m := range line.FindAllStringSubmatch(log.take(), -1) {
				got = append(got, m[1]+" "+m[2]+m[3])
			}
			if strings.Join(got, ", ") != row.log {
				t.Errorf("%+v: the log has %q, want %s", row.thresholds, got, row.log)
			}
		})
	}
}

// expiryLines returns the warnings about expiry in a log, each as "kind subject days".
func expiryLines(log string) []string {
	var out []string
	re := regexp.MustCompile(`\[WARN\] +(a certificate (?:expires soon|has expired)): kind=(\S+)(?: peer=(\S+))? subject="?([^"]*?)"? role=.* days_left=(-?\d+)`)
	for line := range strings.Lines(log) {
		if m := re.FindStringSubmatch(line); m != nil {
			out = append(out, strings.TrimPrefix(m[1], "a certificate ")+" "+m[2]+m[3]+" "+m[5])
		}
	}
	return out
}

// book is a log that can be read while it is written.
type book struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *book) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

// take returns the text that was written since the last call.
func (b *book) take() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.buf.Reset()
	return b.buf.String()
}

func leafOf(t *testing.T, p *Pair) *x509.Certificate {
	t.Helper()
	block, _ := pem.Decode(p.Cert)
	c, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// In a simulated year, the log has one line for each threshold of each certificate, and
// none for an old certificate after its renewal.
func TestWatchExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sink := metrics.NewInmemSink(time.Hour, time.Hour)
		mc := metrics.DefaultConfig("t")
		mc.EnableRuntimeMetrics, mc.EnableHostname = false, false
		if _, err := metrics.NewGlobal(mc, sink); err != nil {
			t.Fatal(err)
		}
		must := func(p *Pair, err error) *Pair {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
			return p
		}
		ca := must(CreateCA(CARequest{Domain: "consul", CommonName: "the CA", Days: 400}))
		issue := func(role Role, days int) *Pair {
			return must(IssueCertificate(ca, CertRequest{Kind: role, Datacenter: "dc1", Domain: "consul", Days: days}))
		}
		config := func(rpc *Pair) Config {
			s := Stanza{CAPEM: ca.Cert, CertPEM: rpc.Cert, KeyPEM: rpc.Key}
			return Config{InternalRPC: s, HTTPS: s, Datacenter: "dc1", Domain: "consul"}
		}
		var log book
		c, err := New(config(issue(RoleServer, 20)), hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn}))
		if err != nil {
			t.Fatal(err)
		}
		client := leafOf(t, issue(RoleClient, 50))
		for _, peer := range []string{"192.0.2.1", "192.0.2.2"} { // one certificate on two machines
			c.RecordPeer(netip.MustParseAddr(peer), &tls.ConnectionState{PeerCertificates: []*x509.Certificate{client}})
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- c.WatchExpiry(ctx) }()

		step := func(wait time.Duration, want ...string) {
			t.Helper()
			time.Sleep(wait)
			synctest.Wait()
			text := log.take()
			if got := expiryLines(text); !slices.Equal(got, want) {
				t.Errorf("at %s: %q, want %q\n%s", time.Now(), got, want, text)
			}
		}
		step(0, "expires soon rpc 20") // under one already at the start
		step(12 * day)
		step(day+2*time.Hour, "expires soon rpc 7")
		if err := c.Update(config(issue(RoleServer, 365))); err != nil {
			t.Fatal(err)
		}
		step(0) // the new one has long to go, and the old one is nobody's
		step(5 * day)
		step(2*day, "expires soon peer192.0.2.1 30")
		step(23*day, "expires soon peer192.0.2.1 7")
		list := c.Expiries()
		var kinds []string
		for _, e := range list {
			kinds = append(kinds, strings.TrimSpace(e.Kind+" "+e.Peer+" "+e.Role))
		}
		if want := []string{"peer 192.0.2.1 client of dc1", "peer 192.0.2.2 client of dc1", "rpc  server of dc1", "https  server of dc1", "ca  CA"}; !slices.Equal(kinds, want) {
			t.Errorf("list: %q, want %q", kinds, want)
		}
		want := Expiry{"peer", "client.dc1.consul", "192.0.2.1", "client of dc1", "the CA", client.NotAfter, client.SerialNumber.Text(16), false,
			LinkOwn, "client.dc1.consul", forPeer + LinkOwn.Advice(false), false}
		if list[0] != want {
			t.Errorf("got %+v, want %+v", list[0], want)
		}
		step(7*day, "expires soon peer192.0.2.1 1", "has expired peer192.0.2.1 0")
		step(keepExpired + day) // gone from the list
		if list := c.Expiries(); len(list) != 3 {
			t.Errorf("list: %+v", list)
		}
		step(290*day, "expires soon rpc 30", "expires soon ca 30", "expires soon rpc 7")
		step(24*day, "expires soon rpc 1", "has expired rpc 0", "expires soon ca 7")
		c.MeasureExpiry()
		data := sink.Data()
		gauges := data[len(data)-1].Gauges
		for kind, want := range map[string]float32{"rpc": -17, "https": -17, "ca": 5} {
			if g, ok := gauges["t.tls.certificate_days_left;kind="+kind]; !ok || g.Value < want-1 || g.Value > want+1 {
				t.Errorf("gauge of %s: %v of %v, want about %v", kind, g.Value, gauges, want)
			}
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// If a peer presents a certificate that expires soon, the agent logs it at once. It logs it
// again when the certificate has expired, without waiting for the hourly check.
func TestWatchExpiryIsInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := mustCA(t)
		var log book
		c, err := New(rpcConfig(ca.Cert, nil, false, false, false), hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn}))
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- c.WatchExpiry(ctx) }()
		synctest.Wait()
		log.take()
		brief := issueRaw(t, ca, &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().Add(10 * time.Minute), DNSNames: []string{"client.dc1.consul"}})
		c.RecordPeer(netip.MustParseAddr("192.0.2.9"), &tls.ConnectionState{PeerCertificates: []*x509.Certificate{leafOf(t, brief)}})
		time.Sleep(minCheckPause)
		for _, want := range []string{"expires soon peer192.0.2.9 0", "has expired peer192.0.2.9 0"} {
			synctest.Wait()
			text := log.take()
			if got := expiryLines(text); !slices.Equal(got, []string{want}) {
				t.Errorf("%q, want %q\n%s", got, want, text)
			}
			time.Sleep(10*time.Minute + time.Second)
		}
		// Two peers with the same address replace each other. Each certificate is logged once.
		var pair [2]*x509.Certificate
		for i := range pair {
			pair[i] = leafOf(t, issueRaw(t, ca, &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().Add(day), DNSNames: []string{"client.dc1.consul"}}))
		}
		for i := range 20 {
			c.RecordPeer(netip.MustParseAddr("192.0.2.9"), &tls.ConnectionState{PeerCertificates: []*x509.Certificate{pair[i%2]}})
			time.Sleep(minCheckPause)
			synctest.Wait()
		}
		if got := expiryLines(log.take()); len(got) != 2 {
			t.Errorf("%q, want one line each", got)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// The number of peers is limited, and a new certificate of a peer replaces the old one.
func TestSightingsAreBounded(t *testing.T) {
	ca := mustCA(t)
	now := time.Now()
	cfg := rpcConfig(ca.Cert, nil, false, false, false)
	cfg.Clock = func() time.Time { return now }
	c := mustNew(t, cfg)
	saw := func(i int, p *Pair) {
		addr := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		c.RecordPeer(addr, &tls.ConnectionState{PeerCertificates: []*x509.Certificate{leafOf(t, p)}})
	}
	old, renewed, operator := mustIssue(t, ca, RoleClient, "dc1"), mustIssue(t, ca, RoleClient, "dc1"), mustIssue(t, ca, RoleCLI, "dc1")
	saw(0, old)
	saw(0, renewed)
	saw(0, operator)
	peers := func() (n int, serials []string) {
		for _, e := range c.Expiries() {
			if e.Kind == "peer" {
				n++
				serials = append(serials, e.Serial)
			}
		}
		return n, serials
	}
	if n, serials := peers(); n != 2 || slices.Contains(serials, leafOf(t, old).SerialNumber.Text(16)) {
		t.Errorf("%d: %q, want the new one and the operator's", n, serials)
	}
	for i := range maxPeerCerts + 100 {
		saw(i+1, old)
	}
	if n, serials := peers(); n != maxPeerCerts || !slices.Contains(serials, leafOf(t, operator).SerialNumber.Text(16)) {
		t.Errorf("%d certificates, want the first %d", n, maxPeerCerts)
	}
	own := slices.DeleteFunc(c.Expiries(), func(e Expiry) bool { return e.Kind == "peer" })
	if got := c.OwnExpiries(); len(got) == 0 || !slices.Equal(got, own) {
		t.Errorf("our own certificates are %v, want %v", got, own)
	}
	now = now.Add(2 * minPeerCertAge)
	late := mustIssue(t, ca, RoleServer, "dc1")
	saw(7000, late)
	if n, serials := peers(); n != maxPeerCerts || !slices.Contains(serials, leafOf(t, late).SerialNumber.Text(16)) {
		t.Errorf("%d certificates, want one that was not seen for long replaced", n)
	}
}

// A server can have more peers than it records. It keeps the certificates that are closest to a warning.
func TestFullTableTakesUrgentCertificates(t *testing.T) {
	ca := caFor(t, mustCA(t), "root", validity{-day, 400 * day})
	expiringIn := func(days time.Duration) *x509.Certificate {
		return leafOf(t, issueRaw(t, ca, &x509.Certificate{
			NotBefore: time.Now(), NotAfter: time.Now().Add(days * day), DNSNames: []string{"client.dc1.consul"},
		}))
	}
	kinds := []struct {
		name    string
		cert    *x509.Certificate
		urgency int
	}{
		{"has 300 days", expiringIn(300), 0},
		{"has 80 days", expiringIn(80), 1},
		{"has 20 days", expiringIn(20), 2},
		{"has 10 days", expiringIn(10), 2},
		{"has 3 days", expiringIn(3), 3},
	}
	for _, recorded := range kinds {
		c := mustNew(t, rpcConfig(ca.Cert, nil, false, false, false))
		record := func(i int, cert *x509.Certificate) string {
			addr := netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
			c.RecordPeer(addr, &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}})
			return addr.String()
		}
		for i := range maxPeerCerts {
			record(i, recorded.cert)
		}
		for i, next := range kinds {
			peer, list := record(maxPeerCerts+i, next.cert), c.Expiries()
			listed := slices.ContainsFunc(list, func(e Expiry) bool { return e.Peer == peer })
			if peers := len(list) - len(c.OwnExpiries()); listed != (next.urgency > recorded.urgency) || peers != maxPeerCerts {
				t.Errorf("each recorded certificate %s, and the next %s: listed is %t, among %d peers", recorded.name, next.name, listed, peers)
			}
		}
	}
}

// A certificate that its agent renews is always short. Only its end is worth a warning.
func TestRenewedCertificateCausesNoEarlyWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := mustCA(t)
		p, err := IssueCertificate(ca, CertRequest{
			Kind: RoleServer, Datacenter: "dc1", Domain: "consul", Lifetime: 12 * time.Hour, URI: &url.URL{Scheme: "spiffe", Host: "x.consul", Path: "/agent/server/dc/dc1/id/s1"},
		})
		if err != nil {
			t.Fatal(err)
		}
		var log book
		c, err := New(rpcConfig(ca.Cert, p, false, false, false), hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn}))
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- c.WatchExpiry(ctx) }()
		rpcLines := func() (own []string) {
			synctest.Wait()
			for _, line := range expiryLines(log.take()) {
				if strings.Contains(line, " rpc ") {
					own = append(own, line)
				}
			}
			return own
		}
		if got := rpcLines(); len(got) > 0 {
			t.Errorf("%q, want nothing yet", got)
		}
		time.Sleep(13 * time.Hour)
		if got := rpcLines(); !slices.Equal(got, []string{"has expired rpc 0"}) {
			t.Errorf("%q, want one warning about its end", got)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// A peer renews a certificate from the cluster by itself, and may have left by the time that the one it has presented expires.
func TestPeerWithClusterCertificateCausesNoWarning(t *testing.T) {
	for _, path := range []string{"/agent/client/dc/dc1/id/c1", "/agent/server/dc/dc1/id/s1"} {
		synctest.Test(t, func(t *testing.T) {
			sink := metrics.NewInmemSink(time.Hour, time.Hour)
			if _, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true}, sink); err != nil {
				t.Fatal(err)
			}
			defer metrics.NewGlobal(&metrics.Config{}, &metrics.BlackholeSink{})
			var log book
			c, err := New(rpcConfig(nil, nil, false, false, false), hclog.New(&hclog.LoggerOptions{Output: &log}))
			if err != nil {
				t.Fatal(err)
			}
			byHand := &x509.Certificate{Raw: []byte("by hand"), NotAfter: time.Now().Add(2 * day)} // the peer's earlier certificate
			issued := &x509.Certificate{Raw: []byte(path), NotAfter: time.Now().Add(3 * day), URIs: []*url.URL{{Scheme: "spiffe", Path: path}}}
			for addr, certs := range map[string][]*x509.Certificate{"192.0.2.1": {issued}, "192.0.2.2": {byHand, issued}} {
				for _, cert := range certs {
					c.RecordPeer(netip.MustParseAddr(addr), &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}})
				}
			}
			go c.WatchExpiry(t.Context())
			time.Sleep(3*day + 2*time.Hour)
			if text := log.take(); text != "" {
				t.Errorf("%s: the log has a warning:\n%s", path, text)
			}
			c.MeasureExpiry()
			if g, ok := sink.Data()[0].Gauges["tls.certificate_days_left;kind=peer"]; ok {
				t.Errorf("%s: the gauge says that a peer's certificate has %v days left", path, g.Value)
			}
		})
	}
}

// The gauge shows the peer certificate that expires first. An expired certificate counts for one more day.
func TestGaugeOfPeerCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sink := metrics.NewInmemSink(time.Hour, time.Hour)
		if _, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true}, sink); err != nil {
			t.Fatal(err)
		}
		defer metrics.NewGlobal(&metrics.Config{}, &metrics.BlackholeSink{})
		c := mustNew(t, rpcConfig(nil, nil, false, false, false))
		for addr, timeLeft := range map[string]time.Duration{"192.0.2.1": day / 2, "192.0.2.2": 10 * day} {
			cert := &x509.Certificate{NotAfter: time.Now().Add(timeLeft)}
			c.RecordPeer(netip.MustParseAddr(addr), &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}})
		}
		for days, want := range []float32{0.5, -0.5, 8} {
			c.MeasureExpiry()
			data := sink.Data()
			if got := data[len(data)-1].Gauges["tls.certificate_days_left;kind=peer"].Value; got != want {
				t.Errorf("after %d days, the gauge is %v, want %v", days, got, want)
			}
			time.Sleep(day)
		}
	})
}

// Handshakes wait for the search for a certificate to evict. So it looks at a sample only, and ends at the first match.
func TestEvictionLooksAtASample(t *testing.T) {
	const recorded = 4 * peerCertSample
	for matches, want := range map[bool]struct{ examined, kept int }{false: {peerCertSample, recorded}, true: {1, recorded - 1}} {
		p := peerCerts{certs: map[peerKey]peerCert{}}
		for i := range byte(recorded) {
			p.certs[peerKey{addr: netip.AddrFrom4([4]byte{192, 0, 2, i})}] = peerCert{}
		}
		examined := 0
		dropped := p.dropOneLocked(func(peerCert) bool { examined++; return matches })
		if dropped != matches || examined != want.examined || len(p.certs) != want.kept {
			t.Errorf("matches %t: dropped %t, examined %d, kept %d, want %+v", matches, dropped, examined, len(p.certs), want)
		}
	}
}
