package peerfault

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

type failure = Failure[struct{}]

var peer = netip.MustParseAddr("2001:db8::1")

// A peer fails at the pace of each kind of retry, and then stops. All numbers are seconds.
func TestFaultLastsAsLongAsItsCause(t *testing.T) {
	for name, row := range map[string]struct {
		pauses    []int
		lasting   bool
		gaps      int // how often the fault seems to be over too early
		endsAfter int
	}{
		"once":                      {nil, false, 0, 15},
		"a burst":                   {[]int{0, 0, 1, 1}, false, 0, 16},
		"two bursts, far apart":     {[]int{0, 60, 0}, false, 1, 15},
		"an agent that is refused":  {[]int{1, 2, 4, 5, 5, 5, 5}, true, 0, 20},
		"a backoff":                 {[]int{1, 2, 4, 8, 16, 30, 30}, true, 0, 45},
		"the retry_join of Consul":  {[]int{30, 30, 30, 30}, true, 1, 45},
		"bursts at a slow pace":     {[]int{0, 30, 0, 0, 29, 0, 1, 29, 0, 31, 0}, true, 1, 46},
		"a pace that becomes quick": {append([]int{14}, slices.Repeat([]int{1}, 40)...), true, 0, 16},
	} {
		synctest.Test(t, func(t *testing.T) {
			var table Table[struct{}]
			table.Record(failure{Peer: peer})
			gaps := 0
			for _, pause := range row.pauses {
				if time.Sleep(time.Duration(pause) * time.Second); table.List()[0].Over {
					gaps++
				}
				table.Record(failure{Peer: peer})
			}
			time.Sleep(time.Duration(row.endsAfter) * time.Second)
			if e := table.List()[0]; e.Over || e.Lasting() != row.lasting || gaps != row.gaps {
				t.Errorf("%s: %+v with %d gaps", name, e, gaps)
			}
			if time.Sleep(time.Second); !table.List()[0].Over {
				t.Errorf("%s: it does not end", name)
			}
			if time.Sleep(retention); table.List() != nil {
				t.Errorf("%s: it is not forgotten", name)
			}
		})
	}
}

func TestSeriesOfFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table[struct{}]
		fail := func(name, kind string, count int, lasting bool) {
			t.Helper()
			time.Sleep(moment)
			table.Record(failure{Peer: peer, Name: name, Kind: kind})
			if l := table.List(); len(l) != 1 || l[0].Count != count || l[0].Lasting() != lasting || l[0].Over {
				t.Errorf("%+v", l)
			}
		}
		fail("", "key", 1, false)
		table.End(peer.Next()) // another host in the same network
		fail("web", "key", 2, true)
		fail("", "plaintext", 1, true)
		table.End(peer)
		if e := table.List()[0]; !e.Over || e.Name != "web" {
			t.Errorf("%+v", e)
		}
		fail("", "plaintext", 1, false)
	})
}

// Incoming failures can come from anybody. At no pace may they prolong an outgoing failure, or pass it on to another host of the network.
func TestOutgoingFailureIsRememberedForAPause(t *testing.T) {
	for _, sender := range []netip.Addr{peer, peer.Next()} {
		for _, pace := range []int{1, 5, 44} {
			synctest.Test(t, func(t *testing.T) {
				var table Table[struct{}]
				table.Record(failure{Peer: peer, Outgoing: true})
				for second := range 120 {
					if second%pace == 0 {
						table.Record(failure{Peer: sender})
					}
					isRemembered := sender == peer && time.Duration(second)*time.Second <= maxPause
					if e := table.List()[0]; e.FailsOutgoing() != isRemembered {
						t.Fatalf("%v fails every %d s; after %d s: %+v", sender, pace, second, e)
					}
					time.Sleep(time.Second)
				}
			})
		}
	}
}

func TestFloodDoesNotDisplaceMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table Table[struct{}]
		table.Record(failure{Peer: peer, Name: "early"})
		for addr, i := netip.MustParseAddr("10.0.0.0"), 0; i < 8*MaxPeers; addr, i = addr.Next(), i+1 {
			time.Sleep(time.Microsecond)
			table.Record(failure{Peer: addr})
		}
		time.Sleep(time.Second)
		table.Record(failure{Peer: peer.Next(), Name: "late"})
		if l := table.List(); len(l) != MaxPeers || l[0].Name != "late" || l[MaxPeers-1].Name != "early" {
			t.Errorf("%d entries, from %+v to %+v", len(l), l[0], l[len(l)-1])
		}
	})
}
