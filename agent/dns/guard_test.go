package dns

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/time/rate"

	"lictor/test/harness/expect"
)

// handled returns the answer to a question that arrives over UDP from an address.
func handled(t testing.TB, s *Server, m *dns.Msg, from string) *dns.Msg {
	t.Helper()
	raw, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	out := handledRaw(t, s, raw, from)
	answer := new(dns.Msg)
	if err := answer.Unpack(out); err != nil {
		t.Fatalf("%x: %v", out, err)
	}
	return answer
}

func handledRaw(t testing.TB, s *Server, raw []byte, from string) []byte {
	q, out := s.parse(raw, netip.MustParseAddrPort(from), viaUDP, time.Now(), nil)
	if q == nil {
		return out
	}
	return answered(t.Context(), s, q)
}

// answered makes both attempts to answer q, as a listener does.
func answered(ctx context.Context, s *Server, q *query) []byte {
	out, err := s.answer(ctx, q, nil)
	if err == nil {
		return out
	}
	ctx, leave, ok := s.admit(ctx, q)
	if !ok {
		return s.servfail(q, nil)
	}
	defer leave()
	out, _ = s.answer(ctx, q, nil)
	return out
}

// waitingQuery returns a query that may wait.
func waitingQuery(t testing.TB, s *Server) *query {
	q := &query{settings: s.settings.Load(), start: s.now(), place: s.waiting.enter(destination{}, placeBytes, func() {})}
	t.Cleanup(q.place.leave)
	return q
}

func newServer(t testing.TB, c *catalog) *Server {
	t.Helper()
	s, err := New(Config{Source: c, Datacenter: "dc1", Domain: "consul", Settings: defaults()})
	if err != nil {
		t.Fatal(err)
	}
	s.site.interfaceAddrs = interfaces() // this machine may be in a network that the tests take for public
	return s
}

const (
	outsider  = "203.0.113.7:5353"
	neighbour = "203.0.113.99:5353" // in the same /24 network as outsider
)

// A client that returns its cookie has proved its address, and needs no budget.
func TestCookies(t *testing.T) {
	t.Parallel()
	s := newServer(t, many(300))
	s.limits.excess = newBuckets(0, 0)
	size := func(a *dns.Msg) int { a.Compress = true; return a.Len() }
	client := "0102030405060708"
	withCookie := func(cookie string) *dns.Msg {
		return withEDNS(question("many.service.consul.", dns.TypeSRV), 65000, &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: cookie})
	}
	cookie := func(a *dns.Msg) string {
		for _, o := range a.IsEdns0().Option {
			if c, ok := o.(*dns.EDNS0_COOKIE); ok {
				return c.Cookie
			}
		}
		return ""
	}
	first := handled(t, s, withCookie(client), outsider)
	given := cookie(first)
	if !first.Truncated || len(given) != 48 || !strings.HasPrefix(given, client) {
		t.Fatalf("%d bytes, cookie %q", size(first), given)
	}
	if n := size(handled(t, s, withCookie(given), outsider)); n < 20000 {
		t.Errorf("with its cookie it is sent %d bytes", n)
	}
	last := "0"
	if strings.HasSuffix(given, last) {
		last = "1"
	}
	forged := given[:len(given)-1] + last
	for what, a := range map[string]*dns.Msg{
		"another address": handled(t, s, withCookie(given), "203.0.113.8:5353"),
		"a forged one":    handled(t, s, withCookie(forged), outsider),
		"another client":  handled(t, s, withCookie("1102030405060708"+given[16:]), outsider),
	} {
		if n := size(a); n > minUDP {
			t.Errorf("%s: %d bytes", what, n)
		}
	}
	for _, bad := range []string{"01", "010203040506070809", client + strings.Repeat("00", 33)} {
		if a := handled(t, s, withCookie(bad), outsider); a.Rcode != dns.RcodeFormatError {
			t.Errorf("cookie of %d bytes: %v", len(bad)/2, a)
		}
	}
	now := time.Now()
	s.now = func() time.Time { return now.Add(45 * time.Minute) }
	renewed := handled(t, s, withCookie(given), outsider)
	if n := size(renewed); n < 20000 || cookie(renewed) == given {
		t.Errorf("after 45 minutes: %d bytes, the same cookie: %t", n, cookie(renewed) == given)
	}
	s.now = func() time.Time { return now.Add(2 * time.Hour) }
	if n := size(handled(t, s, withCookie(given), outsider)); n > minUDP {
		t.Errorf("after two hours: %d bytes", n)
	}
}

func TestNetworkBudget(t *testing.T) {
	t.Parallel()
	s := newServer(t, many(100))
	s.limits.excess = newBuckets(0, excessBurst/10) // a budget that does not refill, so that the speed of the machine does not matter
	m := withEDNS(question("many.service.consul.", dns.TypeSRV), 1232)
	raw, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	sent, short := 0, 0
	for i := range 1000 {
		out := handledRaw(t, s, raw, fmt.Sprintf("203.0.113.%d:53", 1+i%200))
		if len(out) <= len(raw) {
			short++
			a := new(dns.Msg)
			if err := a.Unpack(out); err != nil || !a.Truncated || len(a.Answer) > 0 || a.Question[0] != m.Question[0] || a.IsEdns0() == nil {
				t.Fatalf("%v %v", err, a)
			}
		} else {
			sent += len(out)
		}
	}
	if sent > excessBurst/10+len(raw)*3*1000 || short == 0 {
		t.Errorf("a network was sent %d bytes in long answers, and %d short ones", sent, short)
	}
	if a := handled(t, s, m, neighbour); !a.Truncated {
		t.Error("a neighbour is not counted with its network")
	}
	if a := handled(t, s, m, "198.51.100.1:53"); a.Truncated || len(a.Answer) == 0 {
		t.Errorf("another network: %v", a.MsgHdr)
	}
	// All networks together have a budget, too.
	s.limits.allExcess = rate.NewLimiter(0, excessBurst)
	sent, short = 0, 0
	for i := range 1000 {
		if out := handledRaw(t, s, raw, fmt.Sprintf("192.0.%d.%d:53", i/4, i%4)); len(out) > len(raw) {
			sent += len(out)
		} else {
			short++
		}
	}
	if sent > excessBurst+len(raw)*3*1000 || short == 0 {
		t.Errorf("all networks were sent %d bytes in long answers, and %d short ones", sent, short)
	}
	// An answer of at most three times the question's size needs no budget.
	if a := handled(t, s, question("nope.node.consul.", dns.TypeMX), neighbour); a.Truncated {
		t.Errorf("%v", a)
	}
}

func TestVictimNetwork(t *testing.T) {
	t.Parallel()
	if victimNetwork(netip.MustParseAddr("2001:db8:1:2ff::1")) != netip.MustParseAddr("2001:db8:1:200::") {
		t.Error(victimNetwork(netip.MustParseAddr("2001:db8:1:2ff::1")))
	}
}

func TestMalformedMessages(t *testing.T) {
	t.Parallel()
	r := start(t, filled(true), nil)
	s := r.Server
	edit := func(change func(*dns.Msg)) *dns.Msg {
		m := question("web.service.consul.", dns.TypeA)
		change(m)
		return m
	}
	for _, tc := range []struct {
		what  string
		m     *dns.Msg
		rcode int
	}{
		{"NOTIFY", edit(func(m *dns.Msg) { m.Opcode = dns.OpcodeNotify }), dns.RcodeNotImplemented},
		{"UPDATE", edit(func(m *dns.Msg) { m.Opcode = dns.OpcodeUpdate }), dns.RcodeNotImplemented},
		{"no question", edit(func(m *dns.Msg) { m.Question = nil }), dns.RcodeFormatError},
		{"two questions", edit(func(m *dns.Msg) { m.Question = append(m.Question, m.Question[0]) }), dns.RcodeFormatError},
		{"an answer in it", edit(func(m *dns.Msg) { m.Answer = []dns.RR{&dns.A{Hdr: header("x.", dns.TypeA, 0)}} }), dns.RcodeFormatError},
		{"two OPT", edit(func(m *dns.Msg) { m.SetEdns0(1232, false); m.SetEdns0(1232, false) }), dns.RcodeFormatError},
		{"EDNS 1", edit(func(m *dns.Msg) { m.SetEdns0(1232, false); m.IsEdns0().SetVersion(1) }), dns.RcodeBadVers},
		{"class CH", edit(func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS }), dns.RcodeSuccess},
		{"type 65280", edit(func(m *dns.Msg) { m.Question[0].Qtype = 65280 }), dns.RcodeSuccess},
	} {
		a := r.ask(tc.m, "tcp")
		if a.Rcode != tc.rcode || a.Id != tc.m.Id || !a.Response || a.Opcode != tc.m.Opcode {
			t.Errorf("%s: %v", tc.what, a)
		}
		if refused := tc.rcode == dns.RcodeFormatError || tc.rcode == dns.RcodeNotImplemented; refused && len(a.Question)+len(a.Answer)+len(a.Extra) > 0 {
			t.Errorf("%s: %v", tc.what, a)
		}
	}
	raw, err := edit(func(*dns.Msg) {}).Pack()
	if err != nil {
		t.Fatal(err)
	}
	answered := append([]byte(nil), raw...)
	answered[2] |= bitResponse
	for what, b := range map[string][]byte{"nothing": nil, "a byte": raw[:1], "less than a header": raw[:11], "an answer": answered} {
		if out := handledRaw(t, s, b, outsider); out != nil {
			t.Errorf("%s is answered %x", what, out)
		}
	}
	if out := handledRaw(t, s, raw, "203.0.113.7:0"); out != nil {
		t.Errorf("port 0 is answered")
	}
	for n := headerSize; n < len(raw); n++ {
		out := handledRaw(t, s, raw[:n], outsider)
		if len(out) != headerSize || out[3]&0xf != dns.RcodeFormatError {
			t.Errorf("cut after %d bytes: %x", n, out)
		}
	}
	long := append(append([]byte(nil), raw...), make([]byte, maxQuery)...)
	if out := handledRaw(t, s, long, outsider); len(out) != headerSize || out[3]&0xf != dns.RcodeFormatError {
		t.Errorf("%d bytes: %x", len(long), out)
	}
	few := append([]byte(nil), raw...)
	few[11] = 1 // the header claims an additional record
	if out := handledRaw(t, s, few, outsider); len(out) != headerSize || out[3]&0xf != dns.RcodeFormatError {
		t.Errorf("a record too few: %x", out)
	}
	loop := append(append([]byte(nil), raw[:headerSize]...), 0xc0, headerSize, 0, 1, 0, 1)
	if out := handledRaw(t, s, loop, outsider); len(out) != headerSize {
		t.Errorf("a name that points at itself: %x", out)
	}
}

func TestSubnetsAreEchoed(t *testing.T) {
	t.Parallel()
	s := newServer(t, filled(true))
	for _, name := range []string{"web.service.consul.", "nope.service.consul.", "w9.node.consul."} {
		m := withEDNS(question(name, dns.TypeA), 1232, &dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: net.IP{198, 51, 100, 0}})
		a := handled(t, s, m, outsider)
		if o := a.IsEdns0(); o == nil || len(o.Option) != 1 || o.Option[0].String() != "198.51.100.0/24/0" {
			t.Errorf("%s: %v", name, o)
		}
	}
}

// Questions for names that do not exist use no memory.
func TestUnknownNamesUseNoMemory(t *testing.T) { // not parallel: it measures the whole heap
	s := newServer(t, filled(true))
	ask := func(n int) {
		for i := range n {
			for _, form := range []string{"%d.service.consul.", "t%d.web.service.consul.", "%d.node.consul.", "_web._%d.service.consul.", "%d.example."} {
				handled(t, s, question(fmt.Sprintf(form, i), dns.TypeA), "127.0.0.1:53")
			}
			handled(t, s, question(randomCase("web.service.consul.", i), dns.TypeSRV), "127.0.0.1:53")
		}
	}
	ask(300)
	before, _ := s.cache.entries.Size()
	heap := expect.LiveHeap(t)
	ask(3000)
	if after, _ := s.cache.entries.Size(); after != before {
		t.Errorf("%d slots, then %d", before, after)
	}
	if grown := expect.LiveHeap(t) - heap; grown > 2<<20 {
		t.Errorf("grew by %d bytes", grown)
	}
}

// randomCase returns name with some letters in upper case.
func randomCase(name string, which int) string {
	b := []byte(name)
	for i := range b {
		if 'a' <= b[i] && b[i] <= 'z' && which>>(i%16)&1 == 1 {
			b[i] -= 'a' - 'A'
		}
	}
	return string(b)
}

func TestListen(t *testing.T) {
	t.Parallel()
	l, err := Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if _, err := Listen(t.Context(), l.Addr().String()); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("a port that is taken: %v", err)
	}
	for range 50 { // a port that is free for UDP may be in use for TCP
		pc, err := net.ListenPacket("udp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		_, err = Listen(t.Context(), pc.LocalAddr().String())
		pc.Close()
		if err == nil || !strings.Contains(err.Error(), "in use") {
			t.Fatalf("a port whose UDP side is taken: %v", err)
		}
		if strings.Contains(err.Error(), "udp") {
			return
		}
	}
	t.Error("the error never says that it is the UDP side")
}

// A server that listens on all addresses answers from the one that the question was sent
// to.
func TestWildcardListener(t *testing.T) {
	t.Parallel()
	c := filled(true)
	r := start(t, c, nil)
	l, err := Listen(t.Context(), "0.0.0.0:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- r.Serve(t.Context(), l) }()
	conn, err := net.Dial("udp", fmt.Sprintf("127.0.0.9:%d", l.Addr().Port()))
	expect.Supported(t, err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(20 * time.Second))
	raw, err := question("web.service.consul.", dns.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Write(raw); err != nil {
		t.Fatal(err)
	}
	if n, err := conn.Read(make([]byte, 512)); err != nil || n < len(raw) { // a connected socket ignores packets from other addresses
		t.Errorf("%d %v", n, err)
	}
	l.Close()
	if err := <-done; err == nil || !strings.Contains(err.Error(), "closed") {
		t.Errorf("a listener that is closed by others: %v", err)
	}
}

// A reverse lookup is one cheap call. Servers that do not know the method have to search
// their catalog: few searches run at a time, and they leave room for other queries.
func TestReverseLookupsLeaveRoomForOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := filled(false)
		s := newServer(t, c)
		ask := func(i int) *dns.Msg {
			return handled(t, s, question(fmt.Sprintf("%d.1.0.10.in-addr.arpa.", i), dns.TypePTR), "127.0.0.1:5353")
		}
		ask(1)
		if calls := c.calledMethods(); len(calls) != 1 {
			t.Errorf("%q", calls)
		}
		stall := make(chan struct{})
		c.locked(func() { c.consulServers = true })
		ask(1) // learns that the method is missing
		c.locked(func() { c.stall = stall })
		before := len(c.calledMethods())
		failures := burst(t, s, outsider, "%d."+zone4, 400)
		if running := len(c.calledMethods()) - before; running != maxScans {
			t.Errorf("%d searches run", running)
		}
		otherFailures := burst(t, s, outsider, "s%d.service.consul.", 1)
		if running := len(c.calledMethods()) - before; running != maxScans+1 {
			t.Errorf("another lookup has no turn: %d calls run", running)
		}
		close(stall)
		if n := failures() + otherFailures(); n > 0 {
			t.Errorf("%d questions failed", n)
		}
	})
}
