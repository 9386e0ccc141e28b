package rpc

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
	l := newTrafficCounters("in", func(ip netip.Addr) string {
		if ip == member {
			return "web-1"
		}
		return ""
	})
	refusal := tlsutil.Diagnosis{Kind: tlsutil.KindCA, Reason: "because"}
	l.countOpened(member, kindPlaintext)
	l.recordFault(member, "web-1", refusal)
	l.countOpened(verified, kindVerified)
	const flood = 3 * maxPeers
	for i := range flood {
		if i%2 == 0 {
			l.countOpened(addr(i), kindPlaintext)
		}
		l.countRefused(addr(i), "", refusal)
	}
	got := l.traffic()
	if len(got.Peers) > maxPeers+2 || len(l.listFaults()) > peerfault.MaxPeers {
		t.Errorf("%d peers and %d faults, want at most %d and %d", len(got.Peers), len(l.listFaults()), maxPeers+2, peerfault.MaxPeers)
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
	l.countOpened(late, kindVerified)
	l.recordFault(late, "web-2", refusal)
	if got := l.traffic(); got.Peers[late].Verified != 1 || len(got.Peers) > maxPeers+3 || !hasFault(l, late) {
		t.Errorf("the late one has %+v among %d", got.Peers[late], len(got.Peers))
	}
}

// Each member of a large cluster has its counts, and an outsider is still named.
func TestCountsOfManyMembers(t *testing.T) {
	const size = 20_000
	l := newTrafficCounters("in", func(netip.Addr) string { return "" })
	for i := range size {
		l.countOpened(addr(i), kindVerified)
	}
	l.countOpened(addr(size), kindPlaintext)
	if got := l.traffic().Peers; len(got) != size+1 {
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
		l := newTrafficCounters("in", func(netip.Addr) string { return "" })
		for _, d := range row.refused {
			l.countRefused(prober, "", d)
		}
		for _, e := range l.peers {
			for kind, at := range e.refusedAt {
				e.refusedAt[kind] = at.Add(-row.ago)
			}
		}
		moved := uint64(len(row.refused)) - row.left
		if n := l.countProbe(row.from, row.verified); uint64(n) != moved {
			t.Errorf("%s: %d refusals were probes, want %d", name, n, moved)
		}
		l.countProbe(row.from, row.verified) // a second one finds nothing left
		got := l.traffic()
		if c := got.Total; c.Refused != row.left || c.Probes != moved+2 {
			t.Errorf("%s: in all %+v, want %d refused", name, c, row.left)
		}
		if c := got.Peers[prober]; c.Refused != row.left {
			t.Errorf("%s: of the prober %+v, want %d refused", name, c, row.left)
		}
		if tr := l.listFaults(); len(row.refused) > 0 && tr[0].Over != (row.from == prober && row.verified) {
			t.Errorf("%s: the fault is %+v", name, tr[0])
		}
	}
}

// A Probe excuses one refusal of each kind that it asks for, from its own address, until it ends.
func TestOnlyTheTestsOfAProbeAreExpected(t *testing.T) {
	l := newTrafficCounters("in", func(netip.Addr) string { return "" })
	want := func(from int, kind tlsutil.Kind, expected bool) {
		t.Helper()
		if l.countRefused(addr(from), "", tlsutil.Diagnosis{Kind: kind}) != expected {
			t.Errorf("%s from %d: expected is not %t", kind, from, expected)
		}
	}
	l.notePing(addr(1), kindUnverified)
	want(1, tlsutil.KindPlaintext, false)
	l.notePing(addr(1), kindVerified)
	want(2, tlsutil.KindPlaintext, false)
	want(1, tlsutil.KindCA, false)
	want(1, tlsutil.KindPlaintext, true)
	want(1, tlsutil.KindPlaintext, false)
	l.notePing(addr(1), kindVerified)
	want(1, tlsutil.KindNoCert, false)
}

func hasFault(l *trafficCounters, ip netip.Addr) bool {
	for _, t := range l.listFaults() {
		if t.Peer == ip {
			return true
		}
	}
	return false
}

// Outsiders that have been silent for long make room for others.
func TestStalePeersGo(t *testing.T) {
	l := newTrafficCounters("in", func(netip.Addr) string { return "" })
	for i := range maxPeers {
		l.countOpened(addr(i), kindPlaintext)
	}
	newcomer := netip.MustParseAddr("192.0.2.1")
	l.countOpened(newcomer, kindPlaintext)
	if _, ok := l.traffic().Peers[newcomer]; ok {
		t.Error("an outsider has pushed out another that was just here")
	}
	for _, e := range l.peers {
		e.seen = e.seen.Add(-2 * staleAfter)
	}
	l.countOpened(newcomer, kindPlaintext)
	if _, ok := l.traffic().Peers[newcomer]; !ok {
		t.Error("there was no room for a newcomer though all others are gone")
	}
}

func TestWhatEndsAFaultWithTheRole(t *testing.T) {
	l := newTrafficCounters("out", nil)
	l.recordFault(addr(0), "n", tlsutil.Diagnosis{Kind: tlsutil.KindRole, Reason: "r4"})
	if l.resolveFault(addr(0), allButRoleFaults); l.listFaults()[0].Over {
		t.Error("a call that works has ended a fault with the role")
	}
	if l.resolveFault(addr(0), allFaults); !l.listFaults()[0].Over {
		t.Error("a Raft connection that works has not")
	}
}
