package dns_test

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// Over UDP an address may be somebody else's: what is sent to it is little, until
// it has shown a cookie. Loopback cannot be forged, so this needs a network.
func TestAddressesThatMayBeForged(t *testing.T) {
	t.Parallel()
	c := harness.NewNetwork(t, t.TempDir())
	a := c.AddServer("s1")
	start(t, c, keys{"bootstrap": true})
	p := &place{connect(t, a), a, c, "dc1", ".consul."}
	p.ready(t, 1)
	const instances = 100
	for i := range instances {
		p.register(t, instance{node: fmt.Sprintf("n%d", i), addr: fmt.Sprintf("10.6.0.%d", i+1), name: "big", port: 1})
	}
	ask := func() *dns.Msg { return edns(question("big.service.consul.", dns.TypeA), 4096) }
	const unproven = 1232
	if n := p.size(t, ask()); n > unproven {
		t.Errorf("%d bytes for who may not have asked", n)
	}

	// A client that has a cookie gets all of it.
	const client = "0123456789abcdef"
	m := ask()
	m.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: client}}
	cookieOf := func(r *dns.Msg) string {
		t.Helper()
		opt := r.IsEdns0()
		if opt == nil || len(opt.Option) != 1 {
			t.Fatalf("no cookie: %s", r)
		}
		return opt.Option[0].(*dns.EDNS0_COOKIE).Cookie
	}
	cookie := cookieOf(p.over(t, "udp", m))
	if len(cookie) != len(client)+32 || cookie[:len(client)] != client {
		t.Fatalf("cookie %q", cookie)
	}
	proven := ask()
	proven.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: cookie}}
	if r := p.over(t, "udp", proven); len(r.Answer) != instances {
		t.Errorf("with a cookie: %d answers", len(r.Answer))
	}
	// One that was made up does not help, and is no error.
	forged := ask()
	forged.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: client + "01000000ffffffff0123456789abcdef"}}
	if n := p.size(t, forged); n > unproven {
		t.Errorf("%d bytes for a made-up cookie", n)
	}

	// Somebody has our address flooded: what comes is bounded, and then says only
	// that TCP is there.
	conn, err := dns.Dial("udp", a.Addr(dnsPort))
	harness.Must(t, err)
	defer conn.Close()
	conn.UDPSize = 4096
	// Many questions are under way at a time, so that a slow machine asks for more than
	// the budget grows by.
	const batch = 64
	deadline, empty, full := time.Now().Add(harness.Patience), 0, 0
	for empty < 20 && time.Now().Before(deadline) {
		for range batch {
			harness.Must(t, conn.WriteMsg(ask()))
		}
		for range batch {
			conn.SetReadDeadline(time.Now().Add(patience))
			r, err := conn.ReadMsg()
			harness.Must(t, err)
			if len(r.Answer) > 0 {
				full++
				continue
			}
			if !r.Truncated || r.Rcode != dns.RcodeSuccess {
				t.Fatalf("%s", r)
			}
			empty++
		}
	}
	if empty == 0 {
		t.Errorf("%d full answers, and no end", full)
	}
	t.Logf("%d full answers until the budget was used up", full)
	// Resolvers that know no cookies are served all the same: they come over TCP.
	var resolvers sync.WaitGroup
	for range batch {
		resolvers.Go(func() {
			for range 20 {
				r, err := p.send("udp", ask())
				if err == nil && r.Truncated {
					r, err = p.send("tcp", ask())
				}
				if err != nil || len(r.Answer) == 0 {
					t.Errorf("%v, %s", err, r)
				}
			}
		})
	}
	resolvers.Wait()
	if r := p.over(t, "tcp", ask()); len(r.Answer) != instances {
		t.Errorf("TCP after that: %d answers", len(r.Answer))
	}
	if r := p.over(t, "udp", proven); len(r.Answer) != instances {
		t.Errorf("with a cookie after that: %d answers", len(r.Answer))
	}
}
