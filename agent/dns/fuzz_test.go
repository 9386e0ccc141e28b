package dns

import (
	"encoding/binary"
	"encoding/hex"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// transports has the transport for the argument tcp of the fuzz targets.
var transports = map[bool]transport{false: viaUDP, true: viaTCP}

func FuzzMessage(f *testing.F) {
	seed := func(m *dns.Msg) {
		if raw, err := m.Pack(); err == nil {
			f.Add(raw, false)
			f.Add(raw, true)
		}
	}
	for _, row := range rows {
		seed(question(row.name, row.qtype))
	}
	seed(withEDNS(question("web.service.consul.", dns.TypeSRV), 1232, &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: "0102030405060708"}))
	seed(withEDNS(question("web.service.consul.", dns.TypeA), 0, &dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: net.IP{198, 51, 100, 0}}))
	for _, text := range []string{"", "00", "000000000001000000000000c00c00010001", "00000000000100000000000003777777c00c00010001"} {
		b, err := hex.DecodeString(text)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b, false)
	}
	s := newServer(f, filled(true))
	f.Fuzz(func(t *testing.T, raw []byte, tcp bool) {
		q, out := s.parse(raw, netip.MustParseAddrPort(outsider), transports[tcp], time.Now(), nil)
		if q != nil {
			out = answered(t.Context(), s, q)
			if out == nil {
				t.Fatal("a question without an answer")
			}
			if len(out) > q.maxSize() {
				t.Fatalf("%d bytes, %d are allowed", len(out), q.maxSize())
			}
		}
		if out == nil {
			return
		}
		var m dns.Msg
		if err := m.Unpack(out); err != nil {
			t.Fatalf("%x: %v", out, err)
		}
		if !m.Response || m.Id != binary.BigEndian.Uint16(raw) {
			t.Fatalf("%v", &m)
		}
	})
}

// Whatever a recursor answers, the client gets a valid header and no more bytes than it
// accepts.
func FuzzRelay(f *testing.F) {
	for _, text := range []string{"x.example. 9 IN A 192.0.2.1", "x.example. 9 IN TXT a b", "x.example. 9 IN SRV 1 2 3 y.example.", "x.example. 9 IN HTTPS 1 . alpn=h2 port=1",
		"x.example. 9 IN NSEC y.example. A TXT", "x.example. 9 IN LOC 1 2 3 N 4 5 6 E 7m", "x.example. 9 IN APL 1:192.0.2.0/24"} {
		rr, err := dns.NewRR(text)
		if err != nil {
			f.Fatal(err)
		}
		m := question("x.example.", rr.Header().Rrtype)
		m.Answer, m.Ns, m.Extra = []dns.RR{rr}, []dns.RR{rr}, []dns.RR{rr}
		raw, err := withEDNS(m, 1232).Pack()
		if err != nil {
			f.Fatal(err)
		}
		f.Add(raw, true, false)
		f.Add(raw, false, true)
	}
	talks := withEDNS(question("x.example.", dns.TypeA), 1232, &dns.EDNS0_EDE{ExtraText: strings.Repeat("x", 5000)})
	raw, err := talks.Pack()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(raw, true, false)
	s := newServer(f, filled(true))
	f.Fuzz(func(t *testing.T, raw []byte, edns, tcp bool) {
		var m dns.Msg
		if m.Unpack(raw) != nil || len(m.Question) != 1 {
			return
		}
		ask := &dns.Msg{Question: m.Question}
		if edns {
			withEDNS(ask, 4096)
		}
		in, err := ask.Pack()
		if err != nil {
			return
		}
		q, _ := s.parse(in, netip.MustParseAddrPort(outsider), transports[tcp], time.Now(), nil)
		if q == nil {
			return
		}
		out := s.packReply(q, s.relay(q, &m), nil)
		// The content of the records is not checked: the dns library packs some that it
		// would not unpack.
		if len(out) < headerSize || len(out) > q.maxSize() || out[2]&bitResponse == 0 || binary.BigEndian.Uint16(out) != q.msg.Id {
			t.Fatalf("%d bytes, %x", len(out), out)
		}
	})
}
