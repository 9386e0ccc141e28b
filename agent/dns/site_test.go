package dns

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"lictor/internal/limit"
)

// callers has every kind of address that a question can come from. The agent's own networks and its members have addresses in public
// ranges, so that no private range can stand in for them.
var callers = []struct {
	name, addr string
	isPublic   bool
}{
	{"loopback", "127.0.0.1", false},
	{"loopback IPv6", "::1", false},
	{"own address", "192.0.2.1", false},
	{"own address IPv6", "2001:db8:1::1", false},
	{"own network", "192.0.2.77", false},
	{"own network IPv6", "2001:db8:1::77", false},
	{"bridge", "172.17.0.2", false},
	{"bridge IPv6", "fe80::42:acff:fe11:2%docker0", false},
	{"private network", "10.20.30.40", false},
	{"private network at an IPv6 socket", "::ffff:192.168.1.5", false},
	{"private network IPv6", "fd12:3456::5", false},
	{"shared range", "100.127.0.5", false},
	{"link-local", "169.254.1.5", false},
	{"member", "198.51.100.9", false},
	{"member IPv6", "2001:db8:2::9", false},
	{"public", "203.0.113.7", true},
	{"public at an IPv6 socket", "::ffff:203.0.113.7", true},
	{"public beside a member", "198.51.100.10", true},
	{"public IPv6", "2001:db8:3::7", true},
}

// interfaces returns a replacement for net.InterfaceAddrs.
func interfaces(networks ...string) func() ([]net.Addr, error) {
	return func() (addrs []net.Addr, _ error) {
		for _, text := range networks {
			ip, network, err := net.ParseCIDR(text)
			if err != nil {
				return nil, err
			}
			addrs = append(addrs, &net.IPNet{IP: ip, Mask: network.Mask})
		}
		return addrs, nil
	}
}

// forEachCaller runs test on the simulated clock for each of callers, with a new server that has the networks and members of that table.
func forEachCaller(t *testing.T, newCatalog func() *catalog, test func(t *testing.T, s *Server, from string, isPublic bool)) {
	for _, caller := range callers {
		runSimulated(t, caller.name, func(t *testing.T) {
			s := newServer(t, newCatalog())
			s.site.interfaceAddrs = interfaces("192.0.2.1/24", "2001:db8:1::1/64", "172.17.0.1/16")
			s.site.isMember = func(a netip.Addr) bool { return a.String() == "198.51.100.9" || a.String() == "2001:db8:2::9" }
			test(t, s, normalized(netip.AddrPortFrom(netip.MustParseAddr(caller.addr), 5353)).String(), caller.isPublic)
		})
	}
}

func TestEveryCallerGetsTheSizeThatItOffers(t *testing.T) {
	t.Parallel()
	forEachCaller(t, func() *catalog { return many(300) }, func(t *testing.T, s *Server, from string, _ bool) {
		for _, tc := range []struct {
			qtype, size uint16
			want        int
		}{
			{dns.TypeA, 1232, 74}, {dns.TypeA, 4096, 253}, {dns.TypeA, 8192, 300},
			{dns.TypeSRV, 1232, 19}, {dns.TypeSRV, 8192, 135}, {dns.TypeSRV, 65535, 300},
		} {
			if m := handled(t, s, withEDNS(question("many.service.consul.", tc.qtype), tc.size), from); len(m.Answer) != tc.want || m.Truncated {
				t.Errorf("%s in %d bytes: %d records, want %d; TC is %t", dns.Type(tc.qtype), tc.size, len(m.Answer), tc.want, m.Truncated)
			}
		}
	})
}

// No time passes in this test, so the budget is not refilled.
func TestOnlyPublicAddressesHaveABudget(t *testing.T) {
	t.Parallel()
	forEachCaller(t, func() *catalog { return many(100) }, func(t *testing.T, s *Server, from string, isPublic bool) {
		raw, err := withEDNS(question("many.service.consul.", dns.TypeSRV), 8192).Pack()
		if err != nil {
			t.Fatal(err)
		}
		excess, emptied, reported := 0, 0, countReports(s, limit.DNSPublicBytes)
		for range 1000 {
			switch answer := handledRaw(t, s, raw, from); {
			case answer[7] == 100: // the number of records
				excess += len(answer) - freeFactor*len(raw)
			case answer[2]&bitTruncated != 0:
				emptied++
			default:
				t.Fatalf("an answer is cut and has no TC flag: %x", answer)
			}
		}
		if isPublic && excess > excessBurst || !isPublic && emptied > 0 {
			t.Errorf("%d answers were emptied, and the others have %d bytes of excess", emptied, excess)
		}
		if reported.Load() != int64(emptied) {
			t.Errorf("%d of %d empty answers were reported", reported.Load(), emptied)
		}
	})
}

func TestSiteFollowsTheInterfaces(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var s site
		for _, step := range []struct {
			name  string
			addrs func() ([]net.Addr, error)
			want  bool
		}{
			{"before the bridge exists", interfaces("192.0.2.1/24"), false},
			{"with the bridge", interfaces("192.0.2.1/24", "203.0.113.1/24"), true},
			{"after an error", func() ([]net.Addr, error) { return nil, errors.New("too many open files") }, true},
			{"after the bridge is removed", interfaces("192.0.2.1/24"), false},
		} {
			s.interfaceAddrs = step.addrs
			time.Sleep(rereadInterfaces)
			if got := s.contains(netip.MustParseAddr("203.0.113.7")); got != step.want {
				t.Errorf("%s: %t", step.name, got)
			}
		}
	})
}
