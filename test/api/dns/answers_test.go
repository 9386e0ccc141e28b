package dns_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/miekg/dns"

	"lictor/test/harness"
)

// row is a question and what the answer to it is. In want, records are "owner
// type data", with "; " between them, and " + " before those of the additional
// section ("*": any). Instead of answers it may begin with NXDOMAIN or NODATA, both
// with the zone's SOA. Names are short as
// in place.full.
type row struct{ name, qtype, want string }

var table = []row{
	// Nodes.
	{"w9.node~", "A", `w9.node~ A 10.0.0.9 + w9.node~ TXT "rack=r9"`},
	{"w9.node~", "AAAA", `NODATA + w9.node~ TXT "rack=r9"`},
	{"w9.node~", "TXT", `w9.node~ TXT "rack=r9"`},
	{"w9.node~", "ANY", `w9.node~ A 10.0.0.9; w9.node~ TXT "rack=r9"`},
	{"w9.node~", "SRV", "NODATA"},
	{"w9.node~", "MX", "NODATA"},
	{"w8.node~", "A", "w8.node~ A 10.0.0.8"},
	{"w8.node~", "TXT", "NODATA"},
	{"n6.node~", "AAAA", "n6.node~ AAAA 2001:db8::6"},
	{"n6.node~", "A", "NODATA"},
	{"a.b.node~", "A", "a.b.node~ A 10.0.0.11"},
	{"capital.node~", "A", "capital.node~ A 10.0.0.14"},
	{"cApItAl.node~", "A", "cApItAl.node~ A 10.0.0.14"},
	{"capitals.service~", "SRV", "capitals.service~ SRV 1 1 14 capital.node% + capital.node% A 10.0.0.14"},
	{"outside.node~", "A", `outside.node~ A 10.0.0.13 + outside.node~ TXT "external-node=true"`},
	{"outside.service~", "SRV", `outside.service~ SRV 1 1 13 outside.node% + outside.node% A 10.0.0.13; outside.node% TXT "external-node=true"`},
	{"hostnode.node~", "A", "hostnode.node~ CNAME host.example.net."},
	{"hostnode.node~", "ANY", "hostnode.node~ CNAME host.example.net."},
	{"nobody.node~", "A", "NXDOMAIN"},
	{"nobody.node~", "AAAA", "NXDOMAIN"},
	{"nobody.node~", "ANY", "NXDOMAIN"},
	{"nobody.node~", "TXT", "NXDOMAIN"},
	{"nobody.node~", "MX", "NODATA"},

	// Services.
	{"web.service~", "A", "web.service~ A 10.0.0.9; web.service~ A 10.0.0.8"},
	{"web.service~", "AAAA", "NODATA"},
	{"web.service~", "MX", "NODATA"},
	{"web.service~", "TXT", "NODATA"},
	{"web.service~", "ANY", "web.service~ A 10.0.0.9; web.service~ A 10.0.0.8"},
	{"web.service~", "SRV", `web.service~ SRV 1 9 809 w9.node%; web.service~ SRV 1 3 808 w8.node% + w9.node% A 10.0.0.9; w8.node% A 10.0.0.8; w9.node% TXT "rack=r9"`},
	{"nobody.service~", "A", "NXDOMAIN"},
	{"nobody.service~", "SRV", "NXDOMAIN"},
	{"nobody.service~", "MX", "NXDOMAIN"},
	{"down.service~", "A", "NXDOMAIN"},
	{"down.service~", "SRV", "NXDOMAIN"},
	{"node.service~", "A", "node.service~ A 10.0.0.9"},
	{"query.service~", "A", "query.service~ A 10.0.0.9"},
	{"my_svc.service~", "A", "my_svc.service~ A 10.0.0.9"},
	{"six.service~", "AAAA", "six.service~ AAAA 2001:db8::6"},
	{"six.service~", "A", "NODATA"},
	{"six.service~", "SRV", "six.service~ SRV 1 1 6 n6.node% + n6.node% AAAA 2001:db8::6"},
	{"dual.service~", "A", "dual.service~ A 10.0.0.8"},
	{"dual.service~", "AAAA", "dual.service~ AAAA 2001:db8::6"},
	{"dual.service~", "ANY", "dual.service~ A 10.0.0.8; dual.service~ AAAA 2001:db8::6"},
	{"twice.service~", "A", "twice.service~ A 10.1.1.2"},
	{"WEB.service~", "A", "WEB.service~ A 10.0.0.9; WEB.service~ A 10.0.0.8"},

	// Tags.
	{"v1.web.service~", "A", "v1.web.service~ A 10.0.0.9"},
	{"V1.web.service~", "A", "V1.web.service~ A 10.0.0.9"},
	{"v1.2.web.service~", "A", "v1.2.web.service~ A 10.0.0.9"},
	{"a.web.service~", "A", "a.web.service~ A 10.0.0.8"},
	{"2.web.service~", "A", "NODATA"},
	{"nope.web.service~", "SRV", "NXDOMAIN"},

	// RFC 2782.
	{"_svcip._tcp.service~", "SRV", "_svcip._tcp.service~ SRV 1 1 90 0a090909.addr% + 0a090909.addr% A 10.9.9.9"},
	{"_svcip._tcp~", "SRV", "_svcip._tcp~ SRV 1 1 90 0a090909.addr% + 0a090909.addr% A 10.9.9.9"},
	{"_SVCIP._TCP~", "SRV", "_SVCIP._TCP~ SRV 1 1 90 0a090909.addr% + 0a090909.addr% A 10.9.9.9"},
	{"_web._v1.service~", "SRV", `_web._v1.service~ SRV 1 9 809 w9.node% + w9.node% A 10.0.0.9; w9.node% TXT "rack=r9"`},
	{"_web._v1~", "SRV", `_web._v1~ SRV 1 9 809 w9.node% + w9.node% A 10.0.0.9; w9.node% TXT "rack=r9"`},
	{"_web._v1.service~", "A", "_web._v1.service~ A 10.0.0.9"},
	{"_web._tcp.service~", "A", "_web._tcp.service~ A 10.0.0.9; _web._tcp.service~ A 10.0.0.8"},
	{"_web._udp.service~", "SRV", "NXDOMAIN"},
	{"_my_svc._tcp.service~", "A", "_my_svc._tcp.service~ A 10.0.0.9"},
	{"_nobody._tcp~", "SRV", "NXDOMAIN"},

	// SRV.
	{"svcip.service~", "SRV", "svcip.service~ SRV 1 1 90 0a090909.addr% + 0a090909.addr% A 10.9.9.9"},
	{"svcip.service~", "A", "svcip.service~ A 10.9.9.9"},
	{"svc6.service~", "SRV", "svc6.service~ SRV 1 1 66 20010db8000000000000000000000066.addr% + 20010db8000000000000000000000066.addr% AAAA 2001:db8::66"},
	{"zero.service~", "SRV", "zero.service~ SRV 1 1 0 w8.node% + w8.node% A 10.0.0.8"},
	{"twice.service~", "SRV", "twice.service~ SRV 1 1 1 0a010102.addr% + 0a010102.addr% A 10.1.1.2; *"},
	{"ext.service~", "SRV", "ext.service~ SRV 1 1 90 db.example.net."},
	{"ext.service~", "A", "ext.service~ CNAME db.example.net."},
	{"ext.service~", "AAAA", "ext.service~ CNAME db.example.net."},
	{"ext.service~", "ANY", "ext.service~ CNAME db.example.net."},
	{"both.service~", "A", "both.service~ A 10.1.1.1"},
	{"inzone.service~", "A", "inzone.service~ CNAME w9.node%; w9.node% A 10.0.0.9 + *"},
	{"self.service~", "A", "self.service~ A 10.0.0.8"},
	{"self.service~", "ANY", "self.service~ A 10.0.0.8"},
	{"self.service~", "SRV", "self.service~ SRV 1 1 92 w8.node% + w8.node% A 10.0.0.8"},

	// Tagged addresses.
	{"tagged.service~", "A", "tagged.service~ A 10.3.0.4"},
	{"tagged.service~", "AAAA", "tagged.service~ AAAA 2001:db8::36"},
	{"tagged.service~", "SRV", "tagged.service~ SRV 1 1 5 20010db8000000000000000000000036.addr% + 20010db8000000000000000000000036.addr% AAAA 2001:db8::36"},

	// Addresses.
	{"0a000001.addr~", "A", "0a000001.addr~ A 10.0.0.1"},
	{"0A0000FE.addr~", "ANY", "0A0000FE.addr~ A 10.0.0.254"},
	{"0a000001.addr~", "AAAA", "NODATA + 0a000001.addr~ A 10.0.0.1"},
	{"20010db8000000000000000000000001.addr~", "AAAA", "20010db8000000000000000000000001.addr~ AAAA 2001:db8::1"},
	{"20010db8000000000000000000000001.addr~", "A", "NODATA + 20010db8000000000000000000000001.addr~ AAAA 2001:db8::1"},
	{"a.b.addr~", "A", "NXDOMAIN"},
	{"0a00001.addr~", "A", "NXDOMAIN"},
	{"0a00000g.addr~", "A", "NXDOMAIN"},
	{"0a000001000.addr~", "A", "NXDOMAIN"},

	// Mesh and prepared queries.
	{"web.connect~", "A", "NXDOMAIN"},
	{"web.ingress~", "A", "NXDOMAIN"},
	{"web.virtual~", "A", "NODATA"},
	{"nobody.query~", "A", "NXDOMAIN"},
	{"nobody.query~", "SRV", "NXDOMAIN"},
	{"_nobody._tcp.query~", "SRV", "NXDOMAIN"},

	// Datacenters and the rest of the suffix.
	{"svcip.service%", "A", "svcip.service% A 10.9.9.9"},
	{"svcip.service!", "A", "svcip.service! A 10.9.9.9"},
	{"w8.node!", "A", "w8.node! A 10.0.0.8"},
	{"nobody.query!", "A", "NXDOMAIN"},
	{"web.service.nowhere.consul.", "A", "NXDOMAIN"},
	{"w8.node.nowhere.consul.", "A", "NXDOMAIN"},
	{"web.service.x.y.consul.", "A", "NXDOMAIN"},
	{"w8.node.x.y.consul.", "A", "NXDOMAIN"},
	{"web.service.p1.peer.consul.", "A", "NXDOMAIN"},
	{"web.service.other.ns.consul.", "A", "NXDOMAIN"},
	{"web.service.other.ap.consul.", "A", "NXDOMAIN"},
	{"web.service.g.sg.consul.", "A", "NXDOMAIN"},
	{"svcip.service.default.ns!", "A", "svcip.service.default.ns! A 10.9.9.9"},
	{"svcip.service.default.ap!", "A", "svcip.service.default.ap! A 10.9.9.9"},
	{"svcip.service.default.ns.default.ap!", "A", "svcip.service.default.ns.default.ap! A 10.9.9.9"},

	// Names without records, above others and not.
	{"foo.consul.", "A", "NXDOMAIN"},
	{"consul.", "A", "NODATA"},
	{"ns.consul.", "A", "NODATA"},
	{"service.consul.", "A", "NODATA"},
	{"node.consul.", "A", "NODATA"},
	{"query.consul.", "A", "NODATA"},
	{"addr.consul.", "A", "NODATA"},
	{"service%", "SRV", "NODATA"},
	{"_tcp.service~", "A", "NODATA"},
	{"b.node~", "A", "NODATA"},
}

// answers asks every row over UDP and over TCP.
func answers(t *testing.T, p *place) {
	for _, r := range table {
		for _, network := range []string{"udp", "tcp"} {
			p.check(t, network, r)
		}
	}
	t.Run("mixed case", func(t *testing.T) {
		name := strings.Replace(p.full("WeB.SeRvIcE~"), "consul", "cOnSuL", 1)
		for _, rr := range p.ask(t, name, dns.TypeA).Answer {
			if rr.Header().Name != name {
				t.Errorf("owner %s, asked for %s", rr.Header().Name, name)
			}
		}
		r := p.ask(t, name, dns.TypeSRV)
		if len(r.Answer) != 2 {
			t.Fatalf("%s", r)
		}
		for _, rr := range r.Answer {
			if target := rr.(*dns.SRV).Target; target != strings.ToLower(target) {
				t.Errorf("target %s", target)
			}
		}
	})
	t.Run("one of several names", func(t *testing.T) {
		r := p.ask(t, p.full("names.service~"), dns.TypeA)
		if len(r.Answer) != 1 || len(typed(r.Answer, dns.TypeCNAME)) != 1 {
			t.Errorf("a name with two CNAMEs is not allowed by RFC 1034: %s", r)
		}
	})
	t.Run("loops of names", func(t *testing.T) {
		for _, name := range []string{"self.service~", "ring1.service~"} {
			for _, qtype := range []uint16{dns.TypeA, dns.TypeANY, dns.TypeSRV} {
				name := p.full(name)
				r := p.ask(t, name, qtype)
				if len(r.Answer) > 8 {
					t.Errorf("%d answers for %s", len(r.Answer), name)
				}
				for _, rr := range typed(r.Answer, dns.TypeCNAME) {
					if c := rr.(*dns.CNAME); strings.EqualFold(c.Target, c.Hdr.Name) {
						t.Errorf("%s is an alias of itself: %s", name, r)
					}
				}
			}
		}
	})
	t.Run("the servers", func(t *testing.T) {
		var want []string
		for _, a := range p.cluster.Agents() {
			if a.Server && a.Datacenter == p.dc {
				want = append(want, p.full("consul.service~ A ")+a.IP)
				if got := shorts(p.ask(t, p.full(a.Name+".node~"), dns.TypeA).Answer); !slices.Equal(got, []string{p.full(a.Name+".node~ A ") + a.IP}) {
					t.Errorf("%s: %q", a.Name, got)
				}
			}
		}
		if got := shorts(p.ask(t, p.full("consul.service~"), dns.TypeA).Answer); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// check asks one row.
func (p *place) check(t *testing.T, network string, row row) {
	t.Helper()
	r := p.over(t, network, edns(question(p.full(row.name), dns.StringToType[row.qtype]), 4096))
	answer, extra, _ := strings.Cut(row.want, " + ")
	rcode, soa := dns.RcodeSuccess, false
	switch answer {
	case "NXDOMAIN":
		rcode, soa, answer = dns.RcodeNameError, true, ""
	case "NODATA":
		soa, answer = true, ""
	}
	var faults []string
	if r.Rcode != rcode {
		faults = append(faults, "rcode "+dns.RcodeToString[r.Rcode])
	}
	if got, want := shorts(r.Answer), p.records(answer); !slices.Equal(got, want) {
		faults = append(faults, "answers "+strings.Join(got, "; "))
	}
	some, open := strings.CutSuffix(extra, "*")
	got, want := shorts(r.Extra), p.records(strings.TrimSuffix(some, "; "))
	if open {
		got = slices.DeleteFunc(got, func(s string) bool { return !slices.Contains(want, s) })
	}
	if !slices.Equal(got, want) {
		faults = append(faults, "additional "+strings.Join(got, "; "))
	}
	if soas := typed(r.Ns, dns.TypeSOA); soa && (len(r.Ns) != 1 || len(soas) != 1 || soas[0].Header().Name != "consul.") || !soa && len(r.Ns) != 0 {
		faults = append(faults, "authority "+strings.Join(shorts(r.Ns), "; "))
	}
	if !r.Authoritative || r.Truncated || r.RecursionAvailable || !r.RecursionDesired || r.AuthenticatedData || r.Zero {
		faults = append(faults, "header "+r.MsgHdr.String())
	}
	if r.IsEdns0() == nil {
		faults = append(faults, "no OPT")
	}
	for _, rr := range slices.Concat(r.Answer, r.Ns, r.Extra) {
		if h := rr.Header(); h.Rrtype != dns.TypeOPT && h.Ttl != 0 {
			faults = append(faults, "a TTL: "+rr.String())
		}
	}
	if faults != nil {
		t.Errorf("%s %s over %s: %s\nwant %s", p.full(row.name), row.qtype, network, strings.Join(faults, "\n     "), p.full(row.want))
	}
}

func (p *place) records(s string) []string {
	list := []string{}
	for r := range strings.SplitSeq(s, "; ") {
		if r != "" {
			list = append(list, p.full(r))
		}
	}
	slices.Sort(list)
	return list
}

// apex: SOA and NS of the zone.
func apex(t *testing.T, p *place) {
	for _, name := range []string{"consul.", "web.service.consul.", "whatever.consul."} {
		r := p.ask(t, name, dns.TypeSOA)
		soas := typed(r.Answer, dns.TypeSOA)
		if len(r.Answer) != 1 || len(soas) != 1 {
			t.Fatalf("%s", r)
		}
		soa := soas[0].(*dns.SOA)
		if soa.Hdr.Name != "consul." || soa.Ns != "ns.consul." || soa.Mbox != "hostmaster.consul." ||
			soa.Refresh != 3600 || soa.Retry != 600 || soa.Expire != 86400 || soa.Minttl != 0 {
			t.Errorf("%s", soa)
		}
		if age := time.Since(time.Unix(int64(soa.Serial), 0)); age < -2*time.Second || age > time.Minute {
			t.Errorf("serial %d is not the time", soa.Serial)
		}
		wantNS(t, r.Ns, r.Extra, p.agent)
		r = p.ask(t, name, dns.TypeNS)
		wantNS(t, r.Answer, r.Extra, p.agent)
	}
}

// wantNS: the one server, with its address.
func wantNS(t testing.TB, ns, glue []dns.RR, server *harness.Agent) {
	t.Helper()
	if got := shorts(ns); !slices.Equal(got, []string{"consul. NS " + server.Name + ".node.dc1.consul."}) {
		t.Errorf("NS: %q", got)
	}
	if got := shorts(typed(glue, dns.TypeA)); !slices.Equal(got, []string{server.Name + ".node.dc1.consul. A " + server.IP}) {
		t.Errorf("glue: %q", got)
	}
}

// reverse: addresses to names.
func reverse(t *testing.T, p *place) {
	for _, row := range []row{
		{"10.0.0.9", "PTR", "w9.node.dc1.consul."},
		{"10.9.9.9", "PTR", "svcip.service.dc1.consul."},
		{"2001:db8::6", "PTR", "n6.node.dc1.consul."},
		{"2001:db8::66", "PTR", "svc6.service.dc1.consul."},
		{"10.1.1.2", "PTR", "twice.service.dc1.consul."},
		{"10.0.0.14", "PTR", "capital.node.dc1.consul."},
		{"10.250.0.1", "PTR", "NXDOMAIN"},
		{"2001:db8::ffff", "PTR", "NXDOMAIN"},
	} {
		name, err := dns.ReverseAddr(row.name)
		harness.Must(t, err)
		row.name = name
		if row.want != "NXDOMAIN" {
			row.want = name + " PTR " + row.want
		}
		p.check(t, "udp", row)
		row.name, row.want = strings.ToUpper(name), strings.ReplaceAll(row.want, name, strings.ToUpper(name))
		p.check(t, "udp", row)
	}
	for _, name := range []string{"x.9.0.0.10.in-addr.arpa.", "300.0.0.10.in-addr.arpa.", "g.ip6.arpa."} {
		p.check(t, "udp", row{name, "PTR", "NXDOMAIN"})
	}
	for _, name := range []string{"in-addr.arpa.", "10.in-addr.arpa.", "6.ip6.arpa."} {
		p.check(t, "udp", row{name, "PTR", "NODATA"})
	}
}

// metadata of a node as TXT, as RFC 1464 has it. One that does not fit into a
// string is split: with the original nothing is answered at all.
func metadata(t *testing.T, p *place) {
	want := []string{"a=b", "long=" + strings.Repeat("x", longMeta), "plain"}
	texts := func(section []dns.RR) (list []string) {
		for _, rr := range typed(section, dns.TypeTXT) {
			list = append(list, strings.Join(rr.(*dns.TXT).Txt, ""))
		}
		slices.Sort(list)
		return list
	}
	for _, c := range []struct {
		name  string
		qtype uint16
		extra bool
	}{
		{"notes.node~", dns.TypeTXT, false}, {"notes.node~", dns.TypeA, true}, {"notes.node~", dns.TypeANY, false}, {"noted.service~", dns.TypeSRV, true},
	} {
		r := p.ask(t, p.full(c.name), c.qtype)
		section := r.Answer
		if c.extra {
			section = r.Extra
		}
		if got := texts(section); !slices.Equal(got, want) {
			t.Errorf("%s %s: %q, want %q", c.name, dns.TypeToString[c.qtype], got, want)
		}
	}
}

// changes: what changes and what goes is seen at once, and a negative answer is not to
// be kept.
func changes(t *testing.T, p *place) {
	moving := instance{node: "moving", addr: "10.0.0.71", meta: map[string]string{"k": "1"}, name: "moving", port: 1, tags: []string{"one"}, passing: 5, warning: 2}
	for _, c := range []struct {
		change func()
		name   string
		qtype  string
		want   string
	}{
		{func() {}, "moving.service~", "SRV", `moving.service~ SRV 1 5 1 moving.node% + moving.node% A 10.0.0.71; moving.node% TXT "k=1"`},
		{func() { moving.addr = "10.0.0.72" }, "moving.service~", "SRV", `moving.service~ SRV 1 5 1 moving.node% + moving.node% A 10.0.0.72; moving.node% TXT "k=1"`},
		{func() { moving.meta = map[string]string{"k": "2"} }, "moving.service~", "SRV", `moving.service~ SRV 1 5 1 moving.node% + moving.node% A 10.0.0.72; moving.node% TXT "k=2"`},
		{func() { moving.passing, moving.port = 6, 9 }, "moving.service~", "SRV", `moving.service~ SRV 1 6 9 moving.node% + moving.node% A 10.0.0.72; moving.node% TXT "k=2"`},
		{func() { moving.status = "warning" }, "moving.service~", "SRV", `moving.service~ SRV 1 2 9 moving.node% + moving.node% A 10.0.0.72; moving.node% TXT "k=2"`},
		{func() {}, "one.moving.service~", "A", "one.moving.service~ A 10.0.0.72"},
		{func() { moving.tags = []string{"two"} }, "one.moving.service~", "A", "NXDOMAIN"},
		{func() {}, "two.moving.service~", "A", "two.moving.service~ A 10.0.0.72"},
		{func() {}, "moving.node~", "A", `moving.node~ A 10.0.0.72 + moving.node~ TXT "k=2"`},
		{func() { moving.addr = "10.0.0.73" }, "moving.node~", "A", `moving.node~ A 10.0.0.73 + moving.node~ TXT "k=2"`},
		{func() { moving.service = "10.0.0.74" }, "moving.service~", "A", "moving.service~ A 10.0.0.74"},
		{func() { moving.status = "critical" }, "moving.service~", "A", "NXDOMAIN"},
		{func() { moving.status = "passing" }, "moving.service~", "A", "moving.service~ A 10.0.0.74"},
	} {
		c.change()
		p.register(t, moving)
		p.check(t, "udp", row{c.name, c.qtype, c.want})
	}
	_, err := p.Catalog().Register(&api.CatalogRegistration{Node: "moving", Address: moving.addr, SkipNodeUpdate: true,
		Check: &api.AgentCheck{Node: "moving", CheckID: "node-check", Name: "n", Status: "critical"}}, nil)
	harness.Must(t, err)
	p.check(t, "udp", row{"moving.service~", "A", "NXDOMAIN"})
	_, err = p.Catalog().Deregister(&api.CatalogDeregistration{Node: "moving", CheckID: "node-check"}, nil)
	harness.Must(t, err)
	p.check(t, "udp", row{"moving.service~", "A", "moving.service~ A 10.0.0.74"})
	_, err = p.Catalog().Deregister(&api.CatalogDeregistration{Node: "moving", ServiceID: "moving"}, nil)
	harness.Must(t, err)
	p.check(t, "udp", row{"moving.service~", "A", "NXDOMAIN"})
	p.check(t, "udp", row{"moving.node~", "A", `moving.node~ A 10.0.0.73 + moving.node~ TXT "k=2"`})

	p.register(t, instance{node: "gone", addr: "10.0.0.77", name: "gone", port: 1})
	p.check(t, "udp", row{"gone.service~", "A", "gone.service~ A 10.0.0.77"})
	_, err = p.Catalog().Deregister(&api.CatalogDeregistration{Node: "gone"}, nil)
	harness.Must(t, err)
	for _, name := range []string{"gone.service~", "gone.node~"} {
		p.check(t, "udp", row{name, "A", "NXDOMAIN"})
	}
	harness.Must(t, p.Agent().EnableNodeMaintenance("test"))
	err = harness.Poll("the server's own service to go", func() error {
		r, err := p.try("consul.service.consul.", dns.TypeA)
		if err == nil && r.Rcode != dns.RcodeNameError {
			err = fmt.Errorf("%s", r)
		}
		return err
	})
	harness.Must(t, p.Agent().DisableNodeMaintenance())
	harness.Must(t, err)
	harness.Must(t, harness.Poll("it to come back", func() error {
		r, err := p.try("consul.service.consul.", dns.TypeA)
		if err == nil && len(r.Answer) != 1 {
			err = fmt.Errorf("%s", r)
		}
		return err
	}))
}

// translated: with translate_wan_addrs, what is in another datacenter has its WAN
// address and port.
func translated(t *testing.T, p *place) {
	for _, row := range []row{
		{"abroad.node~", "A", "abroad.node~ A 192.0.2.41"},
		{"abroad.service~", "A", "abroad.service~ A 192.0.2.41"},
		{"abroad.service~", "SRV", "abroad.service~ SRV 1 1 41 c0000229.addr% + c0000229.addr% A 192.0.2.41"},
		{"abroadip.service~", "A", "abroadip.service~ A 192.0.2.42"},
		{"abroadip.service~", "SRV", "abroadip.service~ SRV 1 1 4242 c000022a.addr% + c000022a.addr% A 192.0.2.42"},
	} {
		p.check(t, "udp", row)
	}
	// The server of dc2 does not translate, and sees what is in dc1 as it is there.
	other, err := p.cluster.Agent("s2")
	harness.Must(t, err)
	back := &place{p.Client, other, p.cluster, "dc1", ".dc1.consul."}
	back.register(t, instance{node: "abroad", addr: "10.4.0.1", tagged: map[string]string{"lan": "10.4.0.1", "wan": "192.0.2.41"}, name: "abroad", port: 41})
	back.check(t, "udp", row{"abroad.service~", "A", "abroad.service~ A 10.4.0.1"})
	back.check(t, "udp", row{"abroad.service~", "SRV", "abroad.service~ SRV 1 1 41 abroad.node% + abroad.node% A 10.4.0.1"})
}

// elsewhere: names without a datacenter, and addresses, are of the agent's own.
func elsewhere(t *testing.T, p *place) {
	for _, row := range []row{
		{"svcip.service.consul.", "A", "NXDOMAIN"},
		{"w9.node.consul.", "A", "NXDOMAIN"},
		{"9.0.0.10.in-addr.arpa.", "PTR", "NXDOMAIN"},
		{"s2.node.consul.", "A", "NXDOMAIN"},
	} {
		p.check(t, "udp", row)
	}
	if got := shorts(p.ask(t, "consul.service.consul.", dns.TypeA).Answer); !slices.Equal(got, []string{"consul.service.consul. A " + p.agent.IP}) {
		t.Errorf("servers of dc1: %q", got)
	}
}
