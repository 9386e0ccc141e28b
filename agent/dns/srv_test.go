package dns

import (
	"context"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"lictor/internal/limit"
)

// The additional section has one address for each SRV record, in the same order, because HAProxy uses each address for one record only. If
// those do not fit, it has one for each target. Consul 1.7.3 answers in the same way.
func TestSRVRecordsHaveTheirAddresses(t *testing.T) {
	t.Parallel()
	const instances = 60
	targets := map[string]func(machine int) string{
		"node":                     func(int) string { return "" },
		"address":                  func(machine int) string { return fmt.Sprint("10.1.0.", machine) },
		"host name in the catalog": func(machine int) string { return fmt.Sprintf("m%d.node.consul", machine) },
		"host name of a recursor":  func(machine int) string { return fmt.Sprintf("m%d.example", machine) },
	}
	for kind, addressOn := range targets {
		for _, machines := range []int{1, 4, instances} {
			runSimulated(t, fmt.Sprint(kind, " on ", machines), func(t *testing.T) {
				c := newCatalog(true)
				for i := range instances {
					if i < machines {
						c.node(fmt.Sprint("m", i), fmt.Sprint("10.1.0.", i), map[string]string{"rack": "1"})
					}
					c.service(fmt.Sprint("m", i%machines), "web", i, withAddress(addressOn(i%machines)))
				}
				c.server = machines != 4 // a client agent has to wait for the addresses of nodes
				s := newServer(t, c)
				useRecursor(s, machineAddresses)
				for size := 512; size < 8192; size += size / 4 {
					m := handled(t, s, withEDNS(question("web.service.consul.", dns.TypeSRV), uint16(size)), "10.9.9.9:53")
					checkAddresses(t, m, size, instances, func(port uint16) string { return fmt.Sprint("10.1.0.", int(port)%machines) })
				}
			})
		}
	}
}

// checkAddresses checks an answer of up to size bytes about a service. addressOf returns the address of the instance with a port.
func checkAddresses(t *testing.T, m *dns.Msg, size, instances int, addressOf func(port uint16) string) {
	t.Helper()
	var got, perRecord, perTarget []string
	for _, rr := range m.Extra {
		if a, ok := rr.(*dns.A); ok {
			got = append(got, a.Hdr.Name+" "+a.A.String())
		}
	}
	seen := map[string]bool{}
	for _, rr := range m.Answer {
		srv := rr.(*dns.SRV)
		address := srv.Target + " " + addressOf(srv.Port)
		perRecord = append(perRecord, address)
		if !seen[address] {
			perTarget = append(perTarget, address)
		}
		seen[address] = true
	}
	m.Compress = true
	room := size - m.Len()
	const largestInstance = 80 // an SRV record and an address, in bytes
	if mayHaveMore := size > minUDP && len(m.Answer) < instances; room < 0 || mayHaveMore && room > largestInstance {
		t.Errorf("%d of %d bytes are used for %d records", m.Len(), size, len(m.Answer))
	}
	want := perRecord
	if repeatsFit := (len(perRecord)-len(got))*sizeA <= room; !repeatsFit || size > minUDP && len(m.Answer) < instances {
		want = perTarget
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("%d records in %d bytes have %d addresses, want %d:\n%q\n%q", len(m.Answer), size, len(got), len(want), got, want)
	}
}

// Names that hang cost only their own addresses.
func TestSRVWithTargetsThatHang(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog(true)
		for i := range 50 {
			c.service("server-1", "web", i, withAddress(fmt.Sprintf("m%d.example", i)))
			c.service("server-1", "web", i, withAddress(fmt.Sprintf("hangs%d.example", i)))
		}
		s := newServer(t, c)
		useRecursor(s, machineAddresses)
		reports := countReports(s, limit.DNSTargetTime)
		m := handled(t, s, withEDNS(question("web.service.consul.", dns.TypeSRV), 8192), "10.9.9.9:53")
		if addresses := len(texts(m.Extra)); len(m.Answer) != 100 || addresses != 50 || reports.Load() != 1 {
			t.Errorf("%d records, %d addresses, %d reports", len(m.Answer), addresses, reports.Load())
		}
	})
}

// The lookups of targets run one after the other before they take the memory that other questions need.
func TestBurstOfSRVQuestionsWithHostNames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCatalog(true)
		for i := range 8 {
			c.service("server-1", "web", i, withAddress(fmt.Sprintf("m%d.example", i)))
		}
		s := newServer(t, c)
		useRecursor(s, machineAddresses)
		s.waiting.budget = 100 * placeBytes
		var askers sync.WaitGroup
		for range 40 {
			askers.Go(func() {
				if m := handled(t, s, withEDNS(question("web.service.consul.", dns.TypeSRV), 8192), "10.9.9.9:53"); len(texts(m.Extra)) != 8 {
					t.Errorf("%v", m)
				}
			})
		}
		askers.Wait()
	})
}

// The operator is told if instances are missing and the client cannot ask for a larger answer.
func TestOmittedInstancesAreReported(t *testing.T) {
	t.Parallel()
	s := newServer(t, many(maxSRVAnswers+1))
	for _, service := range []string{"many", "hosts"} {
		raw, err := withEDNS(question(service+".service.consul.", dns.TypeSRV), 8192).Pack()
		if err != nil {
			t.Fatal(err)
		}
		for via, want := range map[transport]int64{viaUDP: 0, viaTCP: 1} {
			reports := countReports(s, limit.DNSRecords)
			q, _ := s.parse(raw, netip.MustParseAddrPort(outsider), via, time.Now(), nil)
			answered(t.Context(), s, q)
			if reports.Load() != want {
				t.Errorf("%s, over TCP %t: %d reports", service, via == viaTCP, reports.Load())
			}
		}
	}
}

// runSimulated runs a subtest on the simulated clock.
func runSimulated(t *testing.T, name string, test func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// useRecursor gives s a recursor that is a function.
func useRecursor(s *Server, reply func(context.Context, *dns.Msg) (*dns.Msg, error)) {
	g := s.settings.Load()
	g.recursors = append(g.recursors, &resolver{
		send: func(ctx context.Context, _ time.Duration, m *dns.Msg, _ string, _ netip.AddrPort) (*dns.Msg, error) {
			return reply(ctx, m)
		},
	})
}

// machineAddresses is a recursor that needs a tenth of a second. It has the address 10.1.0.N for mN.example, and never answers for a name
// that begins with "hangs".
func machineAddresses(ctx context.Context, m *dns.Msg) (*dns.Msg, error) {
	name := m.Question[0].Name
	if strings.HasPrefix(name, "hangs") {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	time.Sleep(100 * time.Millisecond)
	var machine uint8
	fmt.Sscanf(name, "m%d.", &machine)
	return replying(dns.RcodeSuccess, fmt.Sprintf("%s 1 IN A 10.1.0.%d", name, machine))("udp", m), nil
}
