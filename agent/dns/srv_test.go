package dns

import (
	"fmt"
	"testing"

	"github.com/miekg/dns"
)

// The additional section has one address for each SRV record, in the same order, because HAProxy uses each address for one record only. If
// those do not fit, it has one for each target. Consul 1.7.3 answers in the same way.
func TestSRVRecordsHaveTheirAddresses(t *testing.T) {
	t.Parallel()
	const instances = 60
	targets := map[string]func(machine int) string{
		"node":    func(int) string { return "" },
		"address": func(machine int) string { return fmt.Sprint("10.1.0.", machine) },
	}
	for kind, addressOn := range targets {
		for _, machines := range []int{1, 4, instances} {
			t.Run(fmt.Sprint(kind, " on ", machines), func(t *testing.T) {
				c := newCatalog(true)
				for i := range instances {
					if i < machines {
						c.node(fmt.Sprint("m", i), fmt.Sprint("10.1.0.", i), map[string]string{"rack": "1"})
					}
					c.service(fmt.Sprint("m", i%machines), "web", i, withAddress(addressOn(i%machines)))
				}
				s := newServer(t, c)
				for size := 512; size < 8192; size += 197 {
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
