package dns

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// BenchmarkAnswer measures parsing a question and making its answer, without the sockets.
func BenchmarkAnswer(b *testing.B) {
	c := newCatalog(true)
	for i := range 10 {
		node := fmt.Sprintf("n%d", i)
		c.node(node, fmt.Sprintf("10.0.1.%d", i), map[string]string{"rack": "r1"})
		c.service(node, "web", 80)
	}
	c.node("one", "10.0.2.1", nil)
	c.service("one", "db", 80)
	s, err := New(Config{Source: c, Datacenter: "dc1", Domain: "consul", Settings: defaults()})
	if err != nil {
		b.Fatal(err)
	}
	from := netip.MustParseAddrPort("127.0.0.1:5353")
	for _, tc := range []struct {
		name  string
		qtype uint16
		edns  uint16
	}{
		{"db.service.consul.", dns.TypeA, 0},
		{"web.service.consul.", dns.TypeA, 0},
		{"web.service.consul.", dns.TypeA, 1232},
		{"web.service.consul.", dns.TypeSRV, 1232},
		{"one.node.consul.", dns.TypeA, 0},
		{"nope.service.consul.", dns.TypeA, 0},
	} {
		m := question(tc.name, tc.qtype)
		if tc.edns > 0 {
			withEDNS(m, tc.edns)
		}
		raw, err := m.Pack()
		if err != nil {
			b.Fatal(err)
		}
		name := fmt.Sprintf("%s%s/%d", tc.name, dns.TypeToString[tc.qtype], tc.edns)
		buf := make([]byte, 64<<10)
		var out []byte
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				q, _ := s.parse(raw, from, viaUDP, time.Now(), buf)
				if out, err = s.answer(b.Context(), q, buf); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run("bare/"+name, func(b *testing.B) { // the time that the dns library needs for a fixed answer
			fixed := new(dns.Msg)
			if err := fixed.Unpack(out); err != nil {
				b.Fatal(err)
			}
			b.ReportAllocs()
			for b.Loop() {
				var m dns.Msg
				if err := m.Unpack(raw); err != nil {
					b.Fatal(err)
				}
				r := new(dns.Msg)
				r.SetReply(&m)
				r.Answer, r.Ns, r.Extra = fixed.Answer, fixed.Ns, fixed.Extra
				if _, err := r.Pack(); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
