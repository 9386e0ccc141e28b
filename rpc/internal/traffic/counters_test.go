package traffic

import (
	"net/netip"
	"testing"
	"time"

	"lictor/internal/peerfault"
	"lictor/tlsutil"
)

func addr(i int) netip.Addr {
	return netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)})
}

// A flood of addresses takes no memory beyond a bound, and no place of a member
// or of a peer that was verified.
func TestFloodOfPeers(t *testing.T) {
	member, verified := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")
	l := New("in", func(ip netip.Addr) string {
		if ip == member {
			return "web-1"
		}
		return ""
	})
	refusal := tlsutil.Diagnosis{Kind: tlsutil.KindCA, Reason: "because"}
	l.CountOpened(member, Plaintext)
	l.RecordFault(member, "web-1", refusal)
	l.CountOpened(verified, Verified)
	const flood = 3 * maxPeers
	for i := range flood {
		if i%2 == 0 {
			l.CountOpened(addr(i), Plaintext)
		}
		l.CountRefused(addr(i), "", refusal)
	}
	got := l.Traffic()
	if len(got.Peers) > maxPeers+2 || len(l.Troubles()) > peerfault.MaxPeers {
		t.Errorf("%d peers and %d faults, want at most %d and %d", len(got.Peers), len(l.Troubles()), maxPeers+2, peerfault.MaxPeers)
	}
	if got.Total.Plaintext != flood/2+1 || got.Total.Refused != flood || got.Total.Verified != 1 {
		t.Errorf("the total is %+v", got.Total)
	}
	if got.Peers[member].Plaintext != 1 || got.Peers[verified].Verified != 1 {
		t.Errorf("the member has %+v, the verified peer %+v", got.Peers[member], got.Peers[verified])
	}
	if !hasFault(l, member) {
		t.Error("the fault of the member was dropped")
	}

	// A member that comes late finds a place all the same.
	late := netip.MustParseAddr("192.0.2.3")
	l.CountOpened(late, Verified)
	l.RecordFault(late, "web-2", refusal)
	if got := l.Traffic(); got.Peers[late].Verified != 1 || len(got.Peers) > maxPeers+3 || !hasFault(l, late) {
		t.Errorf("the late one has %+v among %d", got.Peers[late], len(got.Peers))
	}
}

// Each member of a large cluster has its counts, and an outsider is still named.
func TestCountsOfManyMembers(t *testing.T) {
	const size = 20_000
	l := New("in", func(netip.Addr) string { return "" })
	for i := range size {
		l.CountOpened(addr(i), Verified)
	}
	l.CountOpened(addr(size), Plaintext)
	if got := l.Traffic().Peers; len(got) != size+1 {
		t.Errorf("%d peers have counts, want %d", len(got), size+1)
	}
}

// A verified peer that only says hello has been probing: what it tried just before
// is no refusal to worry about. That holds for its own address, for one refusal of
// each kind that a probe asks for, and for a short time.
func TestRefusedProbes(t *testing.T) {
	prober, other := addr(1), addr(2)
	plaintext, noCert := tlsutil.Diagnosis{Kind: tlsutil.KindPlaintext}, tlsutil.Diagnosis{Kind: tlsutil.KindNoCert}
	for name, row := range map[string]struct {
		refused  []tlsutil.Diagnosis
		ago      time.Duration
		from     netip.Addr
		verified bool
		left     uint64
	}{
		"a probe":                    {[]tlsutil.Diagnosis{plaintext, noCert}, 0, prober, true, 0},
		"others besides":             {[]tlsutil.Diagnosis{plaintext, plaintext, plaintext, noCert}, 0, prober, true, 2},
		"a reason of another kind":   {[]tlsutil.Diagnosis{{Kind: tlsutil.KindCA}}, 0, prober, true, 1},
		"long ago":                   {[]tlsutil.Diagnosis{plaintext, noCert}, probeSpan, prober, true, 2},
		"another's":                  {[]tlsutil.Diagnosis{plaintext, noCert}, 0, other, true, 2},
		"somebody who is not known":  {[]tlsutil.Diagnosis{plaintext, noCert}, 0, prober, false, 2},
		"nothing was refused at all": {nil, 0, prober, true, 0},
	} {
		l := New("in", func(netip.Addr) string { return "" })
		for _, d := range row.refused {
			l.CountRefused(prober, "", d)
		}
		for _, e := range l.peers {
			for kind, at := range e.refusedAt {
				e.refusedAt[kind] = at.Add(-row.ago)
			}
		}
		moved := uint64(len(row.refused)) - row.left
		if n := l.CountProbe(row.from, row.verified); uint64(n) != moved {
			t.Errorf("%s: %d refusals were probes, want %d", name, n, moved)
		}
		l.CountProbe(row.from, row.verified) // a second one finds nothing left
		got := l.Traffic()
		if c := got.Total; c.Refused != row.left || c.Probes != moved+2 {
			t.Errorf("%s: in all %+v, want %d refused", name, c, row.left)
		}
		if c := got.Peers[prober]; c.Refused != row.left {
			t.Errorf("%s: of the prober %+v, want %d refused", name, c, row.left)
		}
		if tr := l.Troubles(); len(row.refused) > 0 && tr[0].Over != (row.from == prober && row.verified) {
			t.Errorf("%s: the fault is %+v", name, tr[0])
		}
	}
}

// A probe excuses one refusal of each kind that it asks for, from its own address, until it ends.
func TestOnlyTheTestsOfAProbeAreExpected(t *testing.T) {
	l := New("in", func(netip.Addr) string { return "" })
	want := func(from int, kind tlsutil.Kind, expected bool) {
		t.Helper()
		if l.CountRefused(addr(from), "", tlsutil.Diagnosis{Kind: kind}) != expected {
			t.Errorf("%s from %d: expected is not %t", kind, from, expected)
		}
	}
	l.NotePing(addr(1), Unverified)
	want(1, tlsutil.KindPlaintext, false)
	l.NotePing(addr(1), Verified)
	want(2, tlsutil.KindPlaintext, false)
	want(1, tlsutil.KindCA, false)
	want(1, tlsutil.KindPlaintext, true)
	want(1, tlsutil.KindPlaintext, false)
	l.NotePing(addr(1), Verified)
	want(1, tlsutil.KindNoCert, false)
}

func hasFault(l *Counters, ip netip.Addr) bool {
	for _, t := range l.Troubles() {
		if t.Peer == ip {
			return true
		}
	}
	return false
}

// Outsiders that have been silent for long make room for others.
func TestStalePeersGo(t *testing.T) {
	l := New("in", func(netip.Addr) string { return "" })
	for i := range maxPeers {
		l.CountOpened(addr(i), Plaintext)
	}
	newcomer := netip.MustParseAddr("192.0.2.1")
	l.CountOpened(newcomer, Plaintext)
	if _, ok := l.Traffic().Peers[newcomer]; ok {
		t.Error("an outsider has pushed out another that was just here")
	}
	for _, e := range l.peers {
		e.seen = e.seen.Add(-2 * staleAfter)
	}
	l.CountOpened(newcomer, Plaintext)
	if _, ok := l.Traffic().Peers[newcomer]; !ok {
		t.Error("there was no room for a newcomer though all others are gone")
	}
}

func TestWhatEndsAFaultWithTheRole(t *testing.T) {
	l := New("out", nil)
	l.RecordFault(addr(0), "n", tlsutil.Diagnosis{Kind: tlsutil.KindRole, Reason: "r4"})
	if l.ResolveFault(addr(0), AllButRoleFaults); l.Troubles()[0].Over {
		t.Error("a call that works has ended a fault with the role")
	}
	if l.ResolveFault(addr(0), AllFaults); !l.Troubles()[0].Over {
		t.Error("a Raft connection that works has not")
	}
}
