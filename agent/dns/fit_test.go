package dns

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness/expect"
)

// many returns a catalog with n nodes that have metadata, and services with an instance
// on each node.
func many(n int) *catalog {
	c := newCatalog(true)
	for i := range n {
		node := fmt.Sprintf("node-%03d", i)
		c.node(node, fmt.Sprintf("10.1.%d.%d", i/250, i%250), map[string]string{"rack": fmt.Sprint(i)})
		c.service(node, "many", 1000+i)
		c.service(node, "hosts", 1, withAddress(fmt.Sprintf("h%d.example.net", i)))
	}
	return c
}

func TestAnswerSizes(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name      string
		qtype     uint16
		instances int
		edns      uint16 // 0 means none
		network   string
		edit      func(*Settings)
		answers   int // a negative number -n means n or more
		extra     int // -1 means any number; -n means n or more, and some targets may have no address
		tc        bool
	}{
		{"A without EDNS", dns.TypeA, 10, 0, "udp", nil, 3, 0, false},
		{"A without EDNS, said so", dns.TypeA, 10, 0, "udp", func(s *Settings) { s.EnableTruncate = true }, 3, 0, true},
		{"A over TCP", dns.TypeA, 10, 0, "tcp", func(s *Settings) { s.EnableTruncate = true }, 10, 0, false},
		{"all there are", dns.TypeA, 3, 0, "udp", func(s *Settings) { s.EnableTruncate = true }, 3, 0, false},
		{"a limit of 5", dns.TypeA, 10, 0, "udp", func(s *Settings) { s.UDPAnswerLimit = 5 }, 5, 0, false},
		{"a limit of 0", dns.TypeA, 10, 0, "udp", func(s *Settings) { s.UDPAnswerLimit = 0 }, 8, 0, false},
		{"a limit of 50", dns.TypeA, 60, 0, "udp", func(s *Settings) { s.UDPAnswerLimit = 50 }, 8, 0, false},
		{"EDNS of 512", dns.TypeA, 10, 512, "udp", nil, 3, 0, false},
		{"EDNS of 100", dns.TypeA, 10, 100, "udp", nil, 3, 0, false},
		{"EDNS of 4096", dns.TypeA, 10, 4096, "udp", nil, 10, 0, false},
		{"a_record_limit", dns.TypeA, 10, 4096, "udp", func(s *Settings) { s.ARecordLimit, s.EnableTruncate = 4, true }, 4, 0, false},
		{"a_record_limit over TCP", dns.TypeANY, 10, 0, "tcp", func(s *Settings) { s.ARecordLimit = 4 }, 4, 0, false},
		{"a_record_limit and SRV", dns.TypeSRV, 10, 4096, "udp", func(s *Settings) { s.ARecordLimit = 4 }, 10, 20, false},
		{"SRV without EDNS", dns.TypeSRV, 10, 0, "udp", nil, 3, -1, false},
		{"SRV, all", dns.TypeSRV, 10, 1232, "udp", nil, 10, 20, false},
		{"SRV without texts", dns.TypeSRV, 10, 700, "udp", nil, 10, 10, false},
		{"SRV, some", dns.TypeSRV, 100, 1232, "udp", func(s *Settings) { s.EnableTruncate = true }, -18, -1, true},
		{"SRV over TCP", dns.TypeSRV, 300, 0, "tcp", nil, 300, 600, false},
		{"SRV beyond pointers", dns.TypeSRV, 700, 0, "tcp", nil, 700, 700, false},
		{"SRV without some addresses", dns.TypeSRV, 1100, 0, "tcp", nil, maxSRVAnswers, -800, false},
		{"A, a lot", dns.TypeA, 1000, 4096, "udp", nil, -250, 0, false},
		{"no compression", dns.TypeSRV, 10, 4096, "udp", func(s *Settings) { s.DisableCompression = true }, 10, 20, false},
		{"no compression, some", dns.TypeSRV, 50, 1232, "udp", func(s *Settings) { s.DisableCompression = true }, -10, -1, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			r := start(t, many(tc.instances), func(c *Config) {
				if tc.edit != nil {
					tc.edit(&c.Settings)
				}
			})
			m := question("MANY.service.consul.", tc.qtype)
			if tc.edns > 0 {
				withEDNS(m, tc.edns)
			}
			answer := r.ask(m, tc.network)
			sizeLimit := 65535
			if tc.network == "udp" {
				sizeLimit = max(512, int(tc.edns))
			}
			if raw, err := answer.Pack(); err != nil {
				t.Error(err)
			} else if answer.Compress = true; answer.Len() > sizeLimit {
				t.Errorf("%d bytes (%d), %d are allowed", answer.Len(), len(raw), sizeLimit)
			}
			if n := len(answer.Answer); tc.answers >= 0 && n != tc.answers || tc.answers < 0 && n < -tc.answers {
				t.Errorf("%d answers, want %d", n, tc.answers)
			}
			extra := answer.Extra
			if tc.edns > 0 {
				if answer.IsEdns0() == nil {
					t.Error("OPT is lost")
				} else {
					extra = extra[:len(extra)-1]
				}
			}
			if tc.extra >= 0 && len(extra) != tc.extra || len(extra) < -tc.extra {
				t.Errorf("%d additional records, want %d", len(extra), tc.extra)
			}
			if answer.Truncated != tc.tc {
				t.Errorf("tc is %t", answer.Truncated)
			}
			consistent(t, answer, tc.extra >= -1)
		})
	}
}

// consistent checks that each target has exactly its own address. Unless all is true,
// some targets may have none.
func consistent(t *testing.T, m *dns.Msg, all bool) {
	t.Helper()
	addrs := map[string]string{}
	for _, rr := range m.Extra {
		switch rr := rr.(type) {
		case *dns.A:
			if addrs[rr.Hdr.Name] != "" {
				t.Errorf("%s is there twice", rr)
			}
			addrs[rr.Hdr.Name] = rr.A.String()
		case *dns.TXT:
			var i int
			if _, err := fmt.Sscanf(rr.Hdr.Name, "node-%d.", &i); err != nil || rr.Txt[0] != fmt.Sprintf("rack=%d", i) {
				t.Errorf("%s", rr)
			}
		}
	}
	seen := map[string]bool{}
	for _, rr := range m.Answer {
		if rr.Header().Name != m.Question[0].Name || seen[rr.String()] {
			t.Errorf("%s, to %s", rr, m.Question[0].Name)
		}
		seen[rr.String()] = true
		srv, ok := rr.(*dns.SRV)
		if !ok {
			continue
		}
		i := int(srv.Port) - 1000
		if want := fmt.Sprintf("10.1.%d.%d", i/250, i%250); addrs[srv.Target] != want && (all || addrs[srv.Target] != "") || srv.Target != fmt.Sprintf("node-%03d.node.dc1.consul.", i) {
			t.Errorf("%s has address %q", rr, addrs[srv.Target])
		}
		delete(addrs, srv.Target)
	}
	if len(addrs) > 0 {
		t.Errorf("addresses without targets: %v", addrs)
	}
}

// Names after the first 16 kB of a message cannot be compressed. The size of metadata is
// computed correctly there, too.
func TestMetadataBeyondPointers(t *testing.T) {
	t.Parallel()
	for _, own := range []bool{false, true} { // whether services have addresses of their own
		for _, n := range []int{100, 180, 190, 300} {
			c := newCatalog(true)
			meta := map[string]string{"a": "1", "b": "2", "c": "3", "d": "4", "e": "5"}
			for i := range n {
				node, addr := fmt.Sprintf("node-%03d-%s", i, strings.Repeat("x", 50)), ""
				c.node(node, fmt.Sprintf("10.1.%d.%d", i/250, i%250), meta)
				if own {
					addr = fmt.Sprintf("10.2.%d.%d", i/250, i%250)
				}
				c.service(node, "many", 1000+i, withAddress(addr))
			}
			m := start(t, c, nil).ask(question("many.service.consul.", dns.TypeSRV), "tcp")
			if len(m.Answer) != n || len(m.Extra) < n || len(m.Extra) > n && len(m.Extra) != n+5*n {
				t.Errorf("%d instances, own addresses %t: %d answers, %d additional records", n, own, len(m.Answer), len(m.Extra))
			}
		}
	}
}

func TestIncompleteAnswersHaveTC(t *testing.T) {
	t.Parallel()
	c := newCatalog(true)
	meta := map[string]string{}
	for i := range 30 {
		meta[fmt.Sprint("k", i)] = strings.Repeat("x", 40)
	}
	c.node("texts", "10.0.0.2", meta)
	c.node("text", "10.0.0.3", map[string]string{"k": strings.Repeat("x", 512)})
	for i := range 40 {
		c.service("texts", fmt.Sprint("service-", i), 1, withAddress("10.7.7.7"))
	}
	r := start(t, c, nil)
	m := r.get("texts.node.consul.", dns.TypeTXT)
	if !m.Truncated || len(m.Answer) == 0 || len(m.Answer) == 30 {
		t.Errorf("%d of 30 texts, tc is %t", len(m.Answer), m.Truncated)
	}
	if m := r.ask(question("texts.node.consul.", dns.TypeTXT), "tcp"); m.Truncated || len(m.Answer) != 30 {
		t.Errorf("over TCP %d of 30 texts, tc is %t", len(m.Answer), m.Truncated)
	}
	// Metadata in the additional section is left out without the TC flag, because nobody
	// asked for it.
	if m := r.get("texts.node.consul.", dns.TypeA); m.Truncated || len(m.Answer) != 1 || len(m.Extra) > 0 {
		t.Errorf("%v", m)
	}
	if m := r.get("text.node.consul.", dns.TypeTXT); !m.Truncated || len(m.Answer) != 0 {
		t.Errorf("what does not fit: %v", m)
	}
	if m := r.get("7.7.7.10.in-addr.arpa.", dns.TypePTR); !m.Truncated || len(m.Answer) == 0 {
		t.Errorf("%v", m)
	}
}

func TestHostTargetsFit(t *testing.T) {
	t.Parallel()
	r := start(t, many(100), nil)
	m := r.ask(withEDNS(question("hosts.service.consul.", dns.TypeSRV), 1232), "udp")
	if len(m.Answer) < 10 || m.Truncated || m.IsEdns0() == nil {
		t.Errorf("%d answers, %v", len(m.Answer), m.MsgHdr)
	}
	if m := r.get("hosts.service.consul.", dns.TypeA); len(m.Answer) != 1 || m.Answer[0].Header().Rrtype != dns.TypeCNAME {
		t.Errorf("%v", m)
	}
}

func TestHostsAmongAddresses(t *testing.T) {
	t.Parallel()
	c := newCatalog(true)
	for i := range 10 {
		c.service("server-1", "mixed", 1000+i, withAddress(fmt.Sprintf("10.2.0.%d", i)))
	}
	c.node("alias", "10.3.3.3", nil)
	c.service("server-1", "mixed", 1, withAddress("alias.node.consul"))
	r := start(t, c, nil)
	for range 20 { // the order is random
		m := r.ask(question("mixed.service.consul.", dns.TypeSRV), "tcp")
		if !slices.Contains(texts(m.Extra), "alias.node.consul. A 10.3.3.3") {
			t.Fatalf("%q", texts(m.Extra))
		}
	}
}

func TestShuffle(t *testing.T) {
	t.Parallel()
	for _, tc := range [][2]int{{0, 3}, {1, 1}, {5, 5}, {5, 9}, {100, 3}, {9, 3}, {10000, 2499}, {10000, 2500}, {10000, 3}} {
		got := shuffled(tc[0], tc[1])
		if len(got) != min(tc[0], tc[1]) {
			t.Errorf("%v: %v", tc, got)
		}
		if slices.Sort(got); len(got) > 0 && (got[0] < 0 || got[len(got)-1] >= tc[0]) {
			t.Errorf("%v: %d to %d", tc, got[0], got[len(got)-1])
		}
		if len(slices.Compact(got)) != min(tc[0], tc[1]) {
			t.Errorf("%v: %v", tc, got)
		}
	}
}

// Choosing a few out of very many instances allocates little memory.
func TestShuffleAllocatesLittle(t *testing.T) { // not parallel: it measures allocations
	const questions = 100
	allocated := expect.Allocated(t, func() {
		for range questions {
			shuffled(8192, maxSmallUDPAnswers)
		}
	})
	if n := allocated / questions; n > 2048 {
		t.Errorf("%d bytes for each question", n)
	}
	var times [40]int
	for range 4000 {
		for _, i := range shuffled(len(times), 4) {
			times[i]++
		}
	}
	for i, n := range times {
		if n < 250 || n > 600 { // 400 are expected, with a standard deviation below 20
			t.Errorf("%d was drawn %d times", i, n)
		}
	}
}
