package server

import (
	"net"
	"net/netip"
	"testing"

	"lictor/rpc/internal/traffic"
)

// fakeConn is a connection from any address; closed says whether the server closed it.
type fakeConn struct {
	net.Conn
	from   netip.Addr
	closed bool
}

func (c *fakeConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.from, 1))
}

func (c *fakeConn) Close() error {
	c.closed = true
	return c.Conn.Close()
}

// gate is a server that connections are admitted to and not served.
type gate struct {
	*Server
	t testing.TB
}

// newGate makes one for which every address from first on, up to last, is a member's.
func newGate(t testing.TB, l Limits, first, last string) gate {
	low, high := netip.MustParseAddr(first), netip.MustParseAddr(last)
	s, err := New(Config{Table: Table{}, Limits: l, NameOf: func(ip netip.Addr) string {
		if ip.Compare(low) >= 0 && ip.Compare(high) <= 0 {
			return "a member"
		}
		return ""
	}})
	if err != nil {
		t.Fatal(err)
	}
	return gate{s, t}
}

// come has a connection come from an address. It is nil if it was refused.
func (d gate) come(from netip.Addr) (*serverConn, *fakeConn) {
	near, far := net.Pipe()
	d.t.Cleanup(func() { near.Close(); far.Close() })
	c := &fakeConn{Conn: near, from: from}
	sc := d.admit(c)
	if (sc == nil) != c.closed {
		d.t.Fatalf("%s: admitted %t, closed %t", from, sc != nil, c.closed)
	}
	return sc, c
}

func nth(first string, n int) netip.Addr {
	b := netip.MustParseAddr(first).AsSlice()
	b[len(b)-1] += byte(n)
	b[len(b)-2] += byte(n >> 8)
	addr, _ := netip.AddrFromSlice(b)
	return addr
}

// Silent connections of a few addresses keep nobody out, and close nobody else's.
func TestSilentConnectionsMakeRoom(t *testing.T) {
	d := newGate(t, Limits{MaxPending: 50, MaxConnsPerClient: 20}, "192.0.2.10", "192.0.2.20")
	_, outsider := d.come(nth("192.0.2.1", 0))
	_, member := d.come(nth("192.0.2.10", 0))
	for i := range 1000 {
		for _, from := range []netip.Addr{nth("198.51.100.1", i%7), nth("2001:db8::1", i%2)} {
			if sc, _ := d.come(from); sc == nil {
				t.Fatalf("number %d from %s was refused", i, from)
			}
		}
	}
	if st := d.Stats(); st.Pending != 51 || st.Conns != 51 {
		t.Errorf("%d connections are open and %d have sent nothing, want 51", st.Conns, st.Pending)
	}
	if outsider.closed || member.closed {
		t.Errorf("the only connection of an address had to go: an outsider's %t, a member's %t", outsider.closed, member.closed)
	}
	// Somebody beside an agent holds all places of its address.
	var agents *fakeConn
	for range 21 {
		_, agents = d.come(nth("192.0.2.11", 0))
	}
	if agents.closed || d.conns[groupMembers].all.Count(nth("192.0.2.11", 0)) != 20 {
		t.Errorf("the last of 21 connections was closed: %t; %d are open", agents.closed, d.conns[groupMembers].all.Count(nth("192.0.2.11", 0)))
	}
	if member.closed {
		t.Error("another member's connection had to go")
	}
}

// Peers that have sent a request, and hold as many connections as they can, keep nobody
// out who has few. Many honest agents do not push each other out.
func TestEstablishedConnectionsMakeRoom(t *testing.T) {
	d := newGate(t, Limits{MaxConns: 400, MaxConnsPerClient: 100}, "192.0.2.10", "192.0.2.200")
	fill := func(first string, addresses, each int) (last *fakeConn) {
		for i := range addresses * each {
			sc, c := d.come(nth(first, i%addresses))
			if sc == nil {
				t.Fatalf("%s: number %d was refused", first, i)
			}
			sc.markRequested()
			last = c
		}
		return last
	}
	fill("198.51.100.1", 10, 100)
	outsider := fill("203.0.113.1", 1, 1)
	// Members take the places of outsiders, but those that a thief of the gossip key has
	// made up do not take those of other members.
	fill("192.0.2.10", 20, 100)
	member := fill("192.0.2.100", 1, 1)
	fill("192.0.2.10", 20, 100)
	if st := d.Stats(); st.Conns != 400 || member.closed || !outsider.closed {
		t.Errorf("%d connections are open; that of a member was closed: %t, that of an outsider: %t", st.Conns, member.closed, outsider.closed)
	}

	d = newGate(t, Limits{MaxConns: 400}, "192.0.2.10", "192.0.3.255")
	fill("192.0.2.10", 200, 2)
	if sc, _ := d.come(nth("192.0.2.10", 201)); sc != nil {
		t.Error("an agent with two connections had to give one up")
	}
}

// However many agents connect at the same moment, and whether gossip knows them or not, none takes the place of another.
func TestAllAgentsConnectAtOnce(t *testing.T) {
	const agents = 5000
	d := newGate(t, Limits{}, "10.1.0.0", "10.1.255.255")
	for i := range 2 * agents {
		d.come(nth("10.1.0.0", i%agents))
		d.come(nth("10.2.0.0", i%agents))
	}
	if st := d.Stats(); st.Pending != 4*agents {
		t.Errorf("%d of %d connections are left", st.Pending, 4*agents)
	}
	// A flood at that moment replaces only its own connections.
	for i := range 1000 {
		d.come(nth("10.3.0.0", i%3))
	}
	if st, want := d.Stats(), 4*agents+3*(protectedPending+1); st.Pending < 4*agents || st.Pending > want {
		t.Errorf("%d connections are left after a flood, want at most %d", st.Pending, want)
	}
}

// All agents of a site may be in one IPv6 network, and connect before gossip knows them.
func TestIPv6AddressesAreCounted(t *testing.T) {
	d := newGate(t, Limits{MaxConnsPerClient: 10}, "2001:db8:0:1::", "2001:db8:0:1::ff")
	established := func(first string, n int) (open int) {
		for i := range n {
			if sc, _ := d.come(nth(first, i)); sc != nil {
				sc.markRequested()
				open++
			}
		}
		return open
	}
	if n := established("2001:db8:0:2::1", 100); n != 100 {
		t.Errorf("100 unknown peers of one network have %d connections", n)
	}
	if n := established("2001:db8:0:1::1", 100); n != 100 {
		t.Errorf("100 members of one network have %d connections", n)
	}
	// What is remembered of outsiders is bounded by network.
	for i := range 100 {
		d.counters.CountOpened(nth("2001:db8:0:3::1", i), traffic.Plaintext)
		d.counters.CountOpened(nth("2001:db8:0:1::1", i), traffic.Plaintext)
	}
	got := d.Traffic().Peers
	if last := nth("2001:db8:0:3::1", 99); len(got) != 101 || got[last].Plaintext != 100 {
		t.Errorf("%d peers are remembered, want 101; the outsider has %+v", len(got), got[last])
	}
}
