package connlimit_test

import (
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"testing"

	"lictor/internal/limit/connlimit"
)

func TestNetwork(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ addr, want string }{
		{"192.0.2.1", "192.0.2.1"},
		{"::ffff:192.0.2.1", "192.0.2.1"},
		{"2001:db8:1:2:3:4:5:6", "2001:db8:1:2::"},
		{"2001:db8:1:2::7", "2001:db8:1:2::"},
		{"fe80::1%eth0", "fe80::"},
	} {
		if got := connlimit.Network(netip.MustParseAddr(tc.addr)); got != netip.MustParseAddr(tc.want) {
			t.Errorf("%s is counted as %s, want %s", tc.addr, got, tc.want)
		}
	}
	if got := connlimit.Network(netip.Addr{}); got.IsValid() {
		t.Errorf("no address is counted as %s", got)
	}
}

// Somebody silent with a few addresses cannot hold all places, nor can somebody with
// every address of an IPv6 network.
func TestOldestOfTheBusiestNetworkGoes(t *testing.T) {
	t.Parallel()
	const most = 100
	var s connlimit.Set[int]
	next := 0
	add := func(addr netip.Addr) (added, evicted int) {
		next++
		s.Add(connlimit.Network(addr), next)
		if s.Len() > most {
			evicted = s.Evict()
		}
		return next, evicted
	}
	honest, _ := add(netip.MustParseAddr("192.0.2.1"))
	v4 := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(i % 7)}) }
	v6 := func(i int) netip.Addr { return netip.AddrFrom16([16]byte{0: 0x20, 14: byte(i >> 8), 15: byte(i)}) }
	last := 0
	for _, addr := range []func(int) netip.Addr{v4, v6} {
		for i := range 10 * most {
			_, evicted := add(addr(i))
			if evicted == honest {
				t.Fatalf("the only connection of its network had to go for number %d", i)
			}
			if evicted != 0 && evicted < last && i > 2*most {
				t.Fatalf("%d had to go after %d, which is newer", evicted, last)
			}
			if i > 2*most {
				last = evicted
			}
		}
		last = 0
	}
	late, evicted := add(netip.MustParseAddr("192.0.2.2"))
	if evicted == late || evicted == honest || s.Len() != most {
		t.Errorf("%d had to go for %d; there are %d connections", evicted, late, s.Len())
	}
}

// The set agrees with one that looks at everything, whatever happens to it.
func TestSetAgainstSearch(t *testing.T) {
	t.Parallel()
	type conn struct {
		from netip.Addr
		id   int
	}
	var s connlimit.Set[conn]
	var all []conn // the oldest first
	r := rand.New(rand.NewPCG(1, 2))
	count := func(from netip.Addr) (n int) {
		for _, c := range all {
			if c.from == from {
				n++
			}
		}
		return n
	}
	for id := range 5000 {
		switch op := r.IntN(10); {
		case len(all) < 50 && op < 5 || len(all) == 0:
			c := conn{netip.AddrFrom4([4]byte{10, 0, 0, byte(r.IntN(20))}), id}
			s.Add(c.from, c)
			all = append(all, c)
		case op < 8:
			i := r.IntN(len(all))
			if !s.Remove(all[i]) || s.Remove(all[i]) {
				t.Fatal("a connection can be removed once")
			}
			all = slices.Delete(all, i, i+1)
		default:
			i := r.IntN(len(all))
			c := all[i]
			s.Renew(c)
			all = append(slices.Delete(all, i, i+1), c)
		}
		if s.Len() != len(all) || len(all) == 0 {
			continue
		}
		want := all[0]
		for _, c := range all {
			if count(c.from) > count(want.from) {
				want = c
			}
		}
		from := s.Busiest()
		if got, _ := s.Oldest(from); got != want || s.Count(from) != count(want.from) {
			t.Fatalf("step %d: %v of %d, want %v of %d", id, got, s.Count(from), want, count(want.from))
		}
	}
	if got := slices.Collect(s.All()); len(got) != len(all) {
		t.Errorf("%d connections, want %d", len(got), len(all))
	}
}

// Networks that take as much as they can, one after the other, leave something to one
// more, and a quarter to members.
func TestNetworkQuotaLeavesSomething(t *testing.T) {
	t.Parallel()
	const total = 4096
	used := 0
	for i := range 20 {
		for held := 0; held < connlimit.NetworkQuota(total, used, false); held++ {
			used++
		}
		if i == 0 && used > total/4 {
			t.Errorf("the first one takes %d", used)
		}
	}
	if n := connlimit.NetworkQuota(total, used, false); n == 0 {
		t.Errorf("%d are used, and nothing is left", used)
	}
	if n := connlimit.NetworkQuota(total, total*3/4, true); n != total/16 {
		t.Errorf("a member may have %d", n)
	}
	if n := connlimit.NetworkQuota(total, 2*total, true); n != 0 {
		t.Errorf("a quota of what is not there: %d", n)
	}
}

func BenchmarkFlood(b *testing.B) {
	var s connlimit.Set[int]
	for i := range b.N {
		s.Add(netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}), i)
		if s.Len() > 1024 {
			s.Evict()
		}
	}
}

func TestAddrPort(t *testing.T) {
	t.Parallel()
	for want, a := range map[string]net.Addr{
		"10.0.0.1:80":      &net.TCPAddr{IP: net.IPv4(10, 0, 0, 1), Port: 80},
		"[fe80::1]:53":     &net.UDPAddr{IP: net.ParseIP("fe80::1"), Port: 53, Zone: "eth0"},
		"invalid AddrPort": &net.UnixAddr{Name: "/run/lictor.sock", Net: "unix"},
	} {
		if got := connlimit.AddrPort(a).String(); got != want {
			t.Errorf("AddrPort(%v) = %s, want %s", a, got, want)
		}
	}
	if got := connlimit.AddrPort(nil); got.IsValid() {
		t.Errorf("AddrPort(nil) = %s", got)
	}
}
