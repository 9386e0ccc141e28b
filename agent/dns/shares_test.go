package dns

import (
	"net/netip"
	"testing"

	"github.com/miekg/dns"
)

var thisMachine = netip.MustParseAddr("127.0.0.1")

// taken returns how many places are in use.
func (s *sharedLimit) taken() int { return int(s.inUse.Total()) }

// fill takes n places, as if that many questions from this machine were waiting.
func fill(t *testing.T, s *sharedLimit, n int) {
	t.Helper()
	for i := range n {
		if !s.acquire(thisMachine) {
			t.Fatalf("no place after %d", i)
		}
	}
}

// Hosts that ask as many slow questions as they can leave places for another host and for
// this machine.
func TestHostsCannotTakeAllPlaces(t *testing.T) {
	t.Parallel()
	u := startRecursor(t, replying(dns.RcodeSuccess))
	r := start(t, filled(false), func(c *Config) { c.Settings.Recursors = []netip.AddrPort{u.addr} })
	for _, pool := range []*sharedLimit{&r.waiting, &r.serverLookups, &r.remoteLookups, &r.preparedQueries, &r.catalogScans.waiting, &r.upstream.clients, &r.upstream.questions} {
		for host := range byte(10) {
			for pool.acquire(netip.AddrFrom4([4]byte{198, 51, 100, host})) { // take all places that this host can get
			}
		}
	}
	for _, from := range []string{stranger, "127.0.0.1:53"} {
		for _, name := range []string{"web.service.consul.", "web.service.dc2.consul.", "x.example."} {
			if m := handled(t, r.Server, question(name, dns.TypeA), from); m.Rcode != dns.RcodeSuccess {
				t.Errorf("%s for %s: %v", name, from, m)
			}
		}
	}
}

func TestShares(t *testing.T) {
	t.Parallel()
	s := sharedLimit{total: 400}
	v6 := func(i int) netip.Addr { return netip.AddrFrom16([16]byte{0: 0x20, 14: byte(i >> 8), 15: byte(i)}) }
	held := 0
	for s.acquire(v6(held)) {
		held++
	}
	if held != 60 {
		t.Errorf("one network has %d places of 300", held)
	}
	if !s.acquire(netip.MustParseAddrPort(stranger).Addr()) {
		t.Error("another has none")
	}
	s.release(netip.MustParseAddrPort(stranger).Addr())
	fill(t, &s, s.total-held)
	if s.acquire(thisMachine) {
		t.Error("there are more places than there are")
	}
	for range s.total - held {
		s.release(thisMachine)
	}
	for i := range held {
		s.release(v6(i))
	}
	if s.taken() != 0 {
		t.Errorf("%d are left", s.taken())
	}
	for i := range held {
		if !s.acquire(v6(i)) {
			t.Fatalf("the network gets only %d of its %d places again", i, held)
		}
	}
}
