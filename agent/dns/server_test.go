package dns

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/rpc/wire"
)

// filled returns a catalog with one example of everything.
func filled(server bool) *catalog {
	c := newCatalog(server)
	c.node("w9", "10.0.0.9", map[string]string{"rack": "r9"}, "lan_ipv4", "10.0.0.9", "wan", "192.0.2.9")
	c.node("six", "fd00::6", nil)
	c.node("two", "10.0.0.22", nil, "lan_ipv6", "fd00::22")
	c.node("host", "node.example.net", nil)
	c.node("inner", "w9.node.consul", nil)
	c.node("a.b", "10.0.0.30", map[string]string{"a=b": "c`d", "RFC1035-x": "plain"})
	c.node("under_score", "10.0.0.31", nil)
	c.service("w9", "web", 809, withWeights(9, 2), withTags("V1.2", "prod"), withStatus("passing"))
	c.service("six", "svc6", 6)
	c.service("six", "svcip6", 6, withAddress("fd00::99"))
	c.service("w9", "svcip", 90, withAddress("10.9.9.9"))
	c.service("w9", "ext", 90, withAddress("db.example.net"))
	c.service("w9", "loop", 90, withAddress("loop.service.consul"))
	c.service("w9", "toweb", 90, withAddress("web.service.consul"))
	c.service("w9", "noport", 0)
	c.service("two", "dual", 5)
	c.service("w9", "warned", 1, withWeights(9, 2), withStatus("warning"))
	c.service("w9", "bad", 1, withStatus("passing"), withStatus("critical"))
	c.service("w9", "node", 7)
	c.service("w9", "mixed", 7)
	c.service("six", "mixed", 7, withAddress("db.example.net"))
	c.service("w9", "twice", 1)
	c.service("w9", "twice", 1)
	c.service("w9", "twice", 2)
	c.service("w9", "broken", 2, withAddress("not a name"))
	c.service("w9", "wan", 80, withAddress("10.5.5.5"), func(in *wire.CheckServiceNode) {
		in.Service.TaggedAddresses = map[string]wire.ServiceAddress{"wan": {Address: "192.0.2.5", Port: 8080}}
	})
	for _, l := range []string{"one", "three", "five", "ping", "pong"} {
		next := map[string]string{"one": "three", "three": "five", "five": "one", "ping": "pong", "pong": "ping"}[l]
		c.service("w9", l, 1, withAddress(next+".service.consul"))
	}
	return c
}

// rows are questions and their answers: records as "owner type data", in any order. A
// section of "*" may have any records.
var rows = []struct {
	name   string
	qtype  uint16
	rcode  int
	answer string
	extra  string
	soa    bool
}{
	{"w9.node.consul.", dns.TypeA, 0, "w9.node.consul. A 10.0.0.9", `w9.node.consul. TXT "rack=r9"`, false},
	{"w9.node.dc1.consul.", dns.TypeA, 0, "w9.node.dc1.consul. A 10.0.0.9", "*", false},
	{"W9.NoDe.CoNsUl.", dns.TypeA, 0, "W9.NoDe.CoNsUl. A 10.0.0.9", `W9.NoDe.CoNsUl. TXT "rack=r9"`, false},
	{"w9.node.consul.", dns.TypeAAAA, 0, "", `w9.node.consul. TXT "rack=r9"`, true},
	{"w9.node.consul.", dns.TypeTXT, 0, `w9.node.consul. TXT "rack=r9"`, "", false},
	{"six.node.consul.", dns.TypeTXT, 0, "", "", true},
	{"w9.node.consul.", dns.TypeANY, 0, `w9.node.consul. A 10.0.0.9|w9.node.consul. TXT "rack=r9"`, "", false},
	{"w9.node.consul.", dns.TypeMX, 0, "", "", true},
	{"nope.node.consul.", dns.TypeMX, 0, "", "", true},
	{"nope.node.consul.", dns.TypeA, dns.RcodeNameError, "", "", true},
	{"six.node.consul.", dns.TypeAAAA, 0, "six.node.consul. AAAA fd00::6", "", false},
	{"two.node.consul.", dns.TypeAAAA, 0, "two.node.consul. AAAA fd00::22", "", false},
	{"a.b.node.consul.", dns.TypeA, 0, "a.b.node.consul. A 10.0.0.30", "*", false},
	{"a.b.node.consul.", dns.TypeTXT, 0, "a.b.node.consul. TXT \"a`=b=c``d\"|a.b.node.consul. TXT \"plain\"", "", false},
	{"host.node.consul.", dns.TypeA, 0, "host.node.consul. CNAME node.example.net.", "", false},
	{"inner.node.consul.", dns.TypeA, 0, "inner.node.consul. CNAME w9.node.consul.|w9.node.consul. A 10.0.0.9", "", false},
	{"host.node.consul.", dns.TypeHTTPS, 0, "host.node.consul. CNAME node.example.net.", "", false},
	{"host.node.consul.", dns.TypeSRV, 0, "host.node.consul. CNAME node.example.net.", "", false},
	{"inner.node.consul.", dns.TypeMX, 0, "inner.node.consul. CNAME w9.node.consul.", "", false},
	{"inner.node.consul.", dns.TypeTXT, 0, `inner.node.consul. CNAME w9.node.consul.|w9.node.consul. TXT "rack=r9"`, "", false},
	{"under_score.node.consul.", dns.TypeA, 0, "under_score.node.consul. A 10.0.0.31", "", false},

	{"web.service.consul.", dns.TypeA, 0, "web.service.consul. A 10.0.0.9", "", false},
	{"WeB.SeRvIcE.cOnSuL.", dns.TypeA, 0, "WeB.SeRvIcE.cOnSuL. A 10.0.0.9", "", false},
	{"v1.2.web.service.consul.", dns.TypeA, 0, "v1.2.web.service.consul. A 10.0.0.9", "", false},
	{"PROD.web.service.consul.", dns.TypeA, 0, "PROD.web.service.consul. A 10.0.0.9", "", false},
	{"v2.web.service.consul.", dns.TypeA, dns.RcodeNameError, "", "", true},
	{"_web._prod.service.consul.", dns.TypeA, 0, "_web._prod.service.consul. A 10.0.0.9", "", false},
	{"web.service.consul.", dns.TypeAAAA, 0, "", "", true},
	{"web.service.consul.", dns.TypeMX, 0, "", "", true},
	{"web.service.consul.", dns.TypeTXT, 0, "", "", true},
	{"web.service.consul.", dns.TypeANY, 0, "web.service.consul. A 10.0.0.9", "", false},
	{"nope.service.consul.", dns.TypeMX, dns.RcodeNameError, "", "", true},
	{"web.service.dc9.consul.", dns.TypeA, dns.RcodeNameError, "", "", true},
	{"bad.service.consul.", dns.TypeA, dns.RcodeNameError, "", "", true},
	{"warned.service.consul.", dns.TypeA, 0, "warned.service.consul. A 10.0.0.9", "", false},
	{"node.service.consul.", dns.TypeA, 0, "node.service.consul. A 10.0.0.9", "", false},
	{"twice.service.consul.", dns.TypeA, 0, "twice.service.consul. A 10.0.0.9", "", false},
	{"broken.service.consul.", dns.TypeA, 0, "", "", true},
	{"broken.service.consul.", dns.TypeSRV, 0, "", "", true},
	{"ext.service.consul.", dns.TypeA, 0, "ext.service.consul. CNAME db.example.net.", "", false},
	{"ext.service.consul.", dns.TypeHTTPS, 0, "ext.service.consul. CNAME db.example.net.", "", false},
	{"ext.service.consul.", dns.TypeMX, 0, "ext.service.consul. CNAME db.example.net.", "", false},
	{"ext.service.consul.", dns.TypeTXT, 0, "ext.service.consul. CNAME db.example.net.", "", false},
	{"one.service.consul.", dns.TypeCNAME, 0, "one.service.consul. CNAME three.service.consul.", "", false},
	{"toweb.service.consul.", dns.TypeMX, 0, "toweb.service.consul. CNAME web.service.consul.", "", false},
	{"mixed.service.consul.", dns.TypeMX, 0, "", "", true},
	{"mixed.service.consul.", dns.TypeA, 0, "mixed.service.consul. A 10.0.0.9", "", false},
	{"one.service.consul.", dns.TypeA, 0, "one.service.consul. CNAME three.service.consul.|three.service.consul. CNAME five.service.consul.|" +
		"five.service.consul. CNAME one.service.consul.", "", false},
	{"loop.service.consul.", dns.TypeA, 0, "loop.service.consul. A 10.0.0.9", "", false},

	{"web.service.consul.", dns.TypeSRV, 0, "web.service.consul. SRV 1 9 809 w9.node.dc1.consul.",
		`w9.node.dc1.consul. A 10.0.0.9|w9.node.dc1.consul. TXT "rack=r9"`, false},
	{"_web._tcp.consul.", dns.TypeSRV, 0, "_web._tcp.consul. SRV 1 9 809 w9.node.dc1.consul.", "*", false},
	{"_web._udp.consul.", dns.TypeSRV, dns.RcodeNameError, "", "", true},
	{"_web._tcp.consul.", dns.TypeA, 0, "", "", true},
	{"_nope._tcp.consul.", dns.TypeA, dns.RcodeNameError, "", "", true},
	{"warned.service.consul.", dns.TypeSRV, 0, "warned.service.consul. SRV 1 2 1 w9.node.dc1.consul.", "*", false},
	{"svcip.service.consul.", dns.TypeSRV, 0, "svcip.service.consul. SRV 1 1 90 0a090909.addr.dc1.consul.",
		`0a090909.addr.dc1.consul. A 10.9.9.9|w9.node.dc1.consul. TXT "rack=r9"`, false},
	{"svcip6.service.consul.", dns.TypeSRV, 0, "svcip6.service.consul. SRV 1 1 6 fd000000000000000000000000000099.addr.dc1.consul.",
		"fd000000000000000000000000000099.addr.dc1.consul. AAAA fd00::99", false},
	{"svc6.service.consul.", dns.TypeSRV, 0, "svc6.service.consul. SRV 1 1 6 six.node.dc1.consul.", "six.node.dc1.consul. AAAA fd00::6", false},
	{"dual.service.consul.", dns.TypeSRV, 0, "dual.service.consul. SRV 1 1 5 fd000000000000000000000000000022.addr.dc1.consul.",
		"fd000000000000000000000000000022.addr.dc1.consul. AAAA fd00::22", false},
	{"ext.service.consul.", dns.TypeSRV, 0, "ext.service.consul. SRV 1 1 90 db.example.net.", `w9.node.dc1.consul. TXT "rack=r9"`, false},
	{"ping.service.consul.", dns.TypeSRV, 0, "ping.service.consul. SRV 1 1 1 pong.service.consul.",
		`pong.service.consul. CNAME ping.service.consul.|ping.service.consul. CNAME pong.service.consul.|w9.node.dc1.consul. TXT "rack=r9"`, false},
	{"loop.service.consul.", dns.TypeSRV, 0, "loop.service.consul. SRV 1 1 90 w9.node.dc1.consul.", "*", false},
	{"noport.service.consul.", dns.TypeSRV, 0, "noport.service.consul. SRV 1 1 0 w9.node.dc1.consul.", "*", false},
	{"twice.service.consul.", dns.TypeSRV, 0, "twice.service.consul. SRV 1 1 1 w9.node.dc1.consul.|twice.service.consul. SRV 1 1 2 w9.node.dc1.consul.",
		`w9.node.dc1.consul. A 10.0.0.9|w9.node.dc1.consul. A 10.0.0.9|w9.node.dc1.consul. TXT "rack=r9"`, false},
	{"web.service.dc2.consul.", dns.TypeSRV, 0, "web.service.dc2.consul. SRV 1 9 809 w9.node.dc2.consul.",
		`w9.node.dc2.consul. A 10.0.0.9|w9.node.dc2.consul. TXT "rack=r9"`, false},

	{"0a090909.addr.consul.", dns.TypeA, 0, "0a090909.addr.consul. A 10.9.9.9", "", false},
	{"0a090909.addr.consul.", dns.TypeANY, 0, "0a090909.addr.consul. A 10.9.9.9", "", false},
	{"0a090909.addr.dc9.consul.", dns.TypeAAAA, 0, "", "0a090909.addr.dc9.consul. A 10.9.9.9", true},
	{"0a0909.addr.consul.", dns.TypeA, dns.RcodeNameError, "", "", true},
	{"web.virtual.consul.", dns.TypeA, 0, "", "", true},
	{"web.connect.consul.", dns.TypeA, dns.RcodeNameError, "", "", true},
	{"web.query.consul.", dns.TypeA, dns.RcodeNameError, "", "", true},
	{"foo.consul.", dns.TypeA, dns.RcodeNameError, "", "", true},
	{"foo.consul.", dns.TypeSOA, 0, "*", "*", false},
	{"consul.", dns.TypeNS, 0, "consul. NS server-1.node.dc1.consul.", "server-1.node.dc1.consul. A 10.0.0.1", false},
	{"any.thing.consul.", dns.TypeNS, 0, "consul. NS server-1.node.dc1.consul.", "*", false},
	{"web.service.consul.", dns.TypeAXFR, dns.RcodeNotImplemented, "", "", false},

	{"9.0.0.10.in-addr.arpa.", dns.TypePTR, 0, "9.0.0.10.in-addr.arpa. PTR w9.node.dc1.consul.", "", false},
	{"9.0.0.10.in-addr.arpa.", dns.TypeA, 0, "9.0.0.10.in-addr.arpa. PTR w9.node.dc1.consul.", "", false},
	{"9.9.9.10.in-addr.arpa.", dns.TypePTR, 0, "9.9.9.10.in-addr.arpa. PTR svcip.service.dc1.consul.", "", false},
	{"8.8.8.8.in-addr.arpa.", dns.TypePTR, dns.RcodeNameError, "", "", true},
	{"x.8.8.in-addr.arpa.", dns.TypePTR, dns.RcodeNameError, "", "", true},
	{"6." + strings.Repeat("0.", 29) + "d.f.ip6.arpa.", dns.TypePTR, 0, "6." + strings.Repeat("0.", 29) + "d.f.ip6.arpa. PTR six.node.dc1.consul.", "", false},

	{"example.com.", dns.TypeA, dns.RcodeRefused, "", "", false},
	{".", dns.TypeNS, dns.RcodeRefused, "", "", false},
}

// A name that does not exist has no names below it (RFC 8020). So every name above an existing one
// exists, for all types of records.
func TestNamesAboveOthersExist(t *testing.T) {
	t.Parallel()
	for _, server := range []bool{true, false} {
		c := filled(server)
		c.service("w9", "dotted", 1, withTags("V1.2.3"))
		r := start(t, c, nil)
		ask := func(name string, types ...uint16) {
			for _, qtype := range types {
				check(t, r.ask(withEDNS(question(name, qtype), 4096), "udp"), name, qtype, 0, "", "", true)
			}
		}
		types := []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeSRV, dns.TypeTXT, dns.TypeMX, dns.TypeANY, dns.TypeCNAME, dns.TypeDS, dns.TypeHTTPS}
		for _, name := range []string{
			"service.consul.", "node.consul.", "query.consul.", "addr.consul.", "virtual.consul.",
			"dc1.consul.", "dc2.consul.", "service.dc1.consul.", "node.DC1.consul.", "addr.dc2.consul.", "query.dc1.consul.",
			"dc.consul.", "dc1.dc.consul.", "service.dc1.dc.consul.", "ns.consul.", "default.ns.consul.", "ap.consul.", "service.default.ap.consul.",
			"_tcp.service.consul.", "_prod.service.dc1.consul.", "_tcp.consul.", "_tcp.dc1.consul.",
			"in-addr.arpa.", "10.in-addr.arpa.", "0.0.10.in-addr.arpa.", "ip6.arpa.", "0.0.d.f.ip6.arpa.",
		} {
			ask(name, append(types, dns.TypeNS, dns.TypeSOA, dns.TypePTR)...)
		}
		for _, name := range []string{"consul.", "b.node.consul.", "B.node.dc1.consul.", "3.dotted.service.consul.", "2.3.dotted.service.consul."} {
			ask(name, types...)
		}
		for _, name := range []string{"dc9.consul.", "service.dc9.consul.", "other.ns.consul.", "peer.consul.", "nope.node.consul.", "c.node.consul.", "2.dotted.service.consul.", "300.in-addr.arpa."} {
			check(t, r.ask(withEDNS(question(name, dns.TypeA), 4096), "udp"), name, dns.TypeA, dns.RcodeNameError, "", "", true)
		}
	}
}

func TestAnswers(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"server", "client", "client with cache", "client of Consul servers"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			c := filled(kind == "server")
			c.consulServers = kind == "client of Consul servers"
			r := start(t, c, func(c *Config) { c.Settings.UseCache = kind == "client with cache" })
			for range 2 { // the second time from the cache
				for _, row := range rows {
					for _, network := range []string{"udp", "tcp"} {
						check(t, r.ask(withEDNS(question(row.name, row.qtype), 4096), network), row.name, row.qtype, row.rcode, row.answer, row.extra, row.soa)
					}
				}
			}
		})
	}
}

func check(t *testing.T, m *dns.Msg, name string, qtype uint16, rcode int, answer, extra string, soa bool) {
	t.Helper()
	what := name + " " + dns.TypeToString[qtype]
	if m.Rcode != rcode {
		t.Errorf("%s: %s, want %s", what, dns.RcodeToString[m.Rcode], dns.RcodeToString[rcode])
	}
	same := func(section string, got []string, want string) {
		if want == "*" {
			return
		}
		var list []string
		if want != "" {
			list = strings.Split(want, "|")
		}
		slices.Sort(got)
		slices.Sort(list)
		if !slices.Equal(got, list) {
			t.Errorf("%s: %s %q, want %q", what, section, got, list)
		}
	}
	same("answer", texts(m.Answer), answer)
	same("additional", texts(m.Extra), extra)
	if (len(m.Ns) == 1 && m.Ns[0].Header().Rrtype == dns.TypeSOA && m.Ns[0].Header().Name == "consul.") != soa {
		t.Errorf("%s: authority %v, want the SOA record: %t", what, m.Ns, soa)
	}
	if ours := rcode != dns.RcodeRefused && rcode != dns.RcodeNotImplemented; m.Authoritative != ours {
		t.Errorf("%s: aa is %t", what, m.Authoritative)
	}
	if m.RecursionAvailable || m.Truncated || !m.RecursionDesired || m.AuthenticatedData {
		t.Errorf("%s: flags %v", what, m.MsgHdr)
	}
	if m.IsEdns0() == nil || m.IsEdns0().UDPSize() != 4096 {
		t.Errorf("%s: OPT %v", what, m.IsEdns0())
	}
}

func TestSOA(t *testing.T) {
	t.Parallel()
	r := start(t, filled(true), func(c *Config) { c.AltDomain, c.Settings.SOA = "Alt.Example", SOA{1, 2, 3, 4} })
	for name, zone := range map[string]string{"consul.": "consul.", "any.thing.consul.": "consul.", "x.alt.example.": "alt.example."} {
		m := r.get(name, dns.TypeSOA)
		if len(m.Answer) != 1 || len(m.Ns) != 1 || len(m.Extra) != 1 {
			t.Fatalf("%s: %v", name, m)
		}
		soa := m.Answer[0].(*dns.SOA)
		if age := time.Since(time.Unix(int64(soa.Serial), 0)); age < -time.Minute || age > time.Minute {
			t.Errorf("%s: serial %d", name, soa.Serial)
		}
		soa.Serial = 0
		if got, want := soa.String(), fmt.Sprintf("%s\t4\tIN\tSOA\tns.%s hostmaster.%s 0 1 2 3 4", zone, zone, zone); got != want {
			t.Errorf("%s: %s, want %s", name, got, want)
		}
	}
	if m := r.get("nope.service.consul.", dns.TypeA); m.Ns[0].Header().Ttl != 4 {
		t.Errorf("an answer of nothing is kept for %d s", m.Ns[0].Header().Ttl)
	}
}

func TestAltDomain(t *testing.T) {
	t.Parallel()
	r := start(t, filled(true), func(c *Config) { c.AltDomain = "dc1.consul" })
	m := r.get("web.service.DC1.consul.", dns.TypeSRV) // the longest matching domain counts: this is the service "web" in the second one
	if got := texts(m.Answer); !slices.Equal(got, []string{"web.service.DC1.consul. SRV 1 9 809 w9.node.dc1.dc1.consul."}) {
		t.Errorf("%q", got)
	}
	m = r.get("web.service.consul.", dns.TypeSRV)
	if got := texts(m.Answer); !slices.Equal(got, []string{"web.service.consul. SRV 1 9 809 w9.node.dc1.consul."}) {
		t.Errorf("%q", got)
	}
	if m := r.get("nope.service.dc1.consul.", dns.TypeA); m.Ns[0].Header().Name != "dc1.consul." {
		t.Errorf("%v", m.Ns)
	}
}

func TestTTLsOfAnswers(t *testing.T) {
	t.Parallel()
	r := start(t, filled(true), func(c *Config) {
		c.Settings.NodeTTL = 7 * time.Second
		c.Settings.ServiceTTL = map[string]time.Duration{"web": 9 * time.Second, "*": 3 * time.Second}
	})
	for _, tc := range []struct {
		name   string
		qtype  uint16
		answer uint32
		extra  uint32
	}{
		{"w9.node.consul.", dns.TypeA, 7, 7},
		{"web.service.consul.", dns.TypeSRV, 9, 9},
		{"WEB.service.consul.", dns.TypeA, 9, 0},
		{"svcip.service.consul.", dns.TypeSRV, 3, 3},
		{"0a090909.addr.consul.", dns.TypeA, 7, 0},
		{"consul.", dns.TypeNS, 7, 7},
		{"9.0.0.10.in-addr.arpa.", dns.TypePTR, 0, 0},
	} {
		m := r.get(tc.name, tc.qtype)
		if len(m.Answer) == 0 {
			t.Errorf("%s: no answer", tc.name)
		}
		for _, rr := range m.Answer {
			if rr.Header().Ttl != tc.answer {
				t.Errorf("%v, want %d", rr, tc.answer)
			}
		}
		for _, rr := range m.Extra {
			if rr.Header().Ttl != tc.extra {
				t.Errorf("%v, want %d", rr, tc.extra)
			}
		}
	}
}

// A service with several ports has its default one, and each under its name.
func TestNamedPorts(t *testing.T) {
	t.Parallel()
	for _, server := range []bool{true, false} {
		c := newCatalog(server)
		c.node("n1", "10.0.0.1", nil)
		c.node("n2", "10.0.0.2", nil)
		c.service("n1", "api", 0, func(in *wire.CheckServiceNode) {
			in.Service.Ports = []wire.ServicePort{{Name: "Metrics", Port: 9090}, {Name: "http", Port: 8080, Default: true}}
		})
		c.service("n2", "api", 80)
		r := start(t, c, func(c *Config) { c.Settings.UseCache = true })
		for _, row := range []struct {
			name string
			want []uint16
		}{
			{"api.service.metrics.port.consul.", []uint16{9090}},
			{"api.service.consul.", []uint16{80, 8080}},
			{"_api._tcp.service.http.port.dc1.dc.consul.", []uint16{8080}},
			{"api.service.other.port.consul.", nil},
			{"n1.node.http.port.consul.", nil},
		} {
			m := r.get(row.name, dns.TypeSRV)
			var got []uint16
			for _, rr := range m.Answer {
				got = append(got, rr.(*dns.SRV).Port)
			}
			if slices.Sort(got); !slices.Equal(got, row.want) || (m.Rcode == dns.RcodeNameError) != (row.want == nil) {
				t.Errorf("%s: %v", row.name, m)
			}
		}
	}
}

func TestOnlyPassing(t *testing.T) {
	t.Parallel()
	c := filled(true)
	r := start(t, c, func(c *Config) { c.Settings.OnlyPassing = true })
	if m := r.get("warned.service.consul.", dns.TypeA); m.Rcode != dns.RcodeNameError {
		t.Errorf("%v", m)
	}
	s := defaults()
	r.Reload(s)
	if m := r.get("warned.service.consul.", dns.TypeA); len(m.Answer) != 1 {
		t.Errorf("after a reload: %v", m)
	}
}

// The worst check of an instance decides, wherever it is in the list.
func TestTheWorstCheckCounts(t *testing.T) {
	t.Parallel()
	const passing, warning, critical = wire.HealthPassing, wire.HealthWarning, wire.HealthCritical
	c := filled(true)
	r := start(t, c, nil)
	strict := start(t, c, func(c *Config) { c.Settings.OnlyPassing = true })
	for i, row := range []struct {
		checks []string
		weight uint16 // 3 if the instance passes, 2 if it warns, 0 if it must not be in the answer
	}{
		{nil, 3},
		{[]string{passing, passing}, 3},
		{[]string{warning, passing}, 2},
		{[]string{passing, warning}, 2},
		{[]string{critical, passing}, 0},
		{[]string{passing, critical}, 0},
		{[]string{critical, warning}, 0},
		{[]string{warning, critical}, 0},
		{[]string{"unknown", warning}, 0},
	} {
		edits := []func(*wire.CheckServiceNode){withWeights(3, 2)}
		for _, status := range row.checks {
			edits = append(edits, withStatus(status))
		}
		name := fmt.Sprintf("checked%d", i)
		c.service("w9", name, 80, edits...)
		for _, asked := range []struct {
			r    *running
			want bool
		}{{r, row.weight > 0}, {strict, row.weight == 3}} {
			m := asked.r.get(name+".service.consul.", dns.TypeSRV)
			if (len(m.Answer) == 1) != asked.want || asked.want && m.Answer[0].(*dns.SRV).Weight != row.weight {
				t.Errorf("checks %q, only_passing %v: %v", row.checks, asked.r == strict, texts(m.Answer))
			}
		}
	}
}

func TestTranslateWANAddrs(t *testing.T) {
	t.Parallel()
	r := start(t, filled(true), func(c *Config) { c.TranslateWAN = true })
	for _, tc := range []struct {
		name  string
		qtype uint16
		want  string
	}{
		{"w9.node.dc2.consul.", dns.TypeA, "w9.node.dc2.consul. A 192.0.2.9"},
		{"wan.service.dc2.consul.", dns.TypeA, "wan.service.dc2.consul. A 192.0.2.5"},
		{"wan.service.dc2.consul.", dns.TypeSRV, "wan.service.dc2.consul. SRV 1 1 8080 c0000205.addr.dc2.consul."},
		{"wan.service.dc1.consul.", dns.TypeSRV, "wan.service.dc1.consul. SRV 1 1 80 0a050505.addr.dc1.consul."},
		{"wan.service.consul.", dns.TypeA, "wan.service.consul. A 10.5.5.5"},
	} {
		if got := texts(r.get(tc.name, tc.qtype).Answer); !slices.Equal(got, []string{tc.want}) {
			t.Errorf("%s: %q, want %q", tc.name, got, tc.want)
		}
	}
}

func TestLongTexts(t *testing.T) {
	t.Parallel()
	c := newCatalog(true)
	long := strings.Repeat("0123456789", 50)
	c.node("long", "10.0.0.2", map[string]string{"k": long})
	c.service("long", "web", 1)
	r := start(t, c, nil)
	for _, tc := range []struct {
		name  string
		qtype uint16
	}{{"long.node.consul.", dns.TypeA}, {"long.node.consul.", dns.TypeTXT}, {"web.service.consul.", dns.TypeSRV}} {
		m := r.ask(withEDNS(question(tc.name, tc.qtype), 1232), "udp")
		var got string
		for _, rr := range append(m.Answer, m.Extra...) {
			if txt, ok := rr.(*dns.TXT); ok {
				got = strings.Join(txt.Txt, "")
			}
		}
		if got != "k="+long {
			t.Errorf("%s: %v", tc.name, m)
		}
	}
}

func TestShuffled(t *testing.T) {
	t.Parallel()
	c := newCatalog(true)
	for i := range 100 {
		n := fmt.Sprintf("n%d", i)
		c.node(n, fmt.Sprintf("10.1.0.%d", i), nil)
		c.service(n, "many", 1)
	}
	r := start(t, c, nil)
	firsts := map[string]int{}
	for range 400 {
		m := r.get("many.service.consul.", dns.TypeA)
		if len(m.Answer) != 3 || m.Truncated {
			t.Fatalf("%v", m)
		}
		firsts[m.Answer[0].String()]++
	}
	if len(firsts) < 60 {
		t.Errorf("of 100 instances %d were ever the first one of 400 answers", len(firsts))
	}
}
