package dns_test

import (
	"bytes"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/miekg/dns"

	"lictor/test/harness"
)

// header: what a query may ask for, and what is refused, in the header.
func header(t *testing.T, p *place) {
	for _, c := range []struct {
		name  string
		edit  func(*dns.Msg)
		rcode int
	}{
		{"another zone", func(m *dns.Msg) { m.Question[0].Name = "example.com." }, dns.RcodeRefused},
		{"the root", func(m *dns.Msg) { m.Question[0] = dns.Question{Name: ".", Qtype: dns.TypeNS, Qclass: dns.ClassINET} }, dns.RcodeRefused},
		{"a zone that ends alike", func(m *dns.Msg) { m.Question[0].Name = "web.service.notconsul." }, dns.RcodeRefused},
		{"AXFR", func(m *dns.Msg) {
			m.Question[0] = dns.Question{Name: "consul.", Qtype: dns.TypeAXFR, Qclass: dns.ClassINET}
		}, dns.RcodeNotImplemented},
		{"NOTIFY", func(m *dns.Msg) { m.Opcode = dns.OpcodeNotify }, dns.RcodeNotImplemented},
		{"UPDATE", func(m *dns.Msg) { m.Opcode = dns.OpcodeUpdate }, dns.RcodeNotImplemented},
		{"STATUS", func(m *dns.Msg) { m.Opcode = dns.OpcodeStatus }, dns.RcodeNotImplemented},
		{"no question", func(m *dns.Msg) { m.Question = nil }, dns.RcodeFormatError},
		{"two questions", func(m *dns.Msg) { m.Question = append(m.Question, m.Question[0]) }, dns.RcodeFormatError},
	} {
		for _, network := range []string{"udp", "tcp"} {
			m := question("svcip.service.consul.", dns.TypeA)
			c.edit(m)
			r, err := p.send(network, m)
			if err != nil {
				t.Errorf("%s over %s: %v", c.name, network, err)
				continue
			}
			if r.Rcode != c.rcode || len(r.Answer)+len(r.Ns)+len(r.Extra) > 0 || r.RecursionAvailable || r.Opcode != m.Opcode {
				t.Errorf("%s over %s: %s", c.name, network, r)
			}
			if r.Authoritative && c.rcode == dns.RcodeRefused {
				t.Errorf("%s over %s: aa of a zone that is not ours", c.name, network)
			}
		}
	}
	m := question("svcip.service.consul.", dns.TypeA)
	m.RecursionDesired, m.CheckingDisabled, m.AuthenticatedData = false, true, true
	r := p.over(t, "udp", m)
	if r.RecursionDesired || !r.CheckingDisabled || r.AuthenticatedData || !r.Authoritative || len(r.Answer) != 1 || len(r.Extra) != 0 {
		t.Errorf("without EDNS and rd: %s", r)
	}
	m = question("svcip.service.consul.", dns.TypeA)
	m.Question[0].Qclass = dns.ClassCHAOS // no other class has anything in it
	if r := p.over(t, "udp", m); len(r.Answer) != 1 || r.Answer[0].Header().Class != dns.ClassINET {
		t.Errorf("class CH: %s", r)
	}
	// An answer is never answered: two servers would go on for ever.
	m = question("svcip.service.consul.", dns.TypeA)
	m.Response = true
	conn, err := net.Dial("udp", p.agent.Addr(dnsPort))
	harness.Must(t, err)
	defer conn.Close()
	wantSilence(t, p, conn, m)
}

// options: EDNS.
func options(t *testing.T, p *place) {
	name := "ten.service.consul."
	for _, size := range []uint16{0, 1, 511, 512, 600, 1232, 4096, 65535} {
		for _, qtype := range []uint16{dns.TypeA, dns.TypeSRV} {
			m := edns(question(name, qtype), size)
			r := p.over(t, "udp", m)
			opt := r.IsEdns0()
			if opt == nil {
				t.Fatalf("size %d: no OPT", size)
			}
			if opt.Version() != 0 || opt.Do() || opt.UDPSize() < dns.MinMsgSize || len(opt.Option) != 0 {
				t.Errorf("size %d: %s", size, opt)
			}
		}
	}
	m := edns(question(name, dns.TypeA), 1232)
	m.IsEdns0().SetDo()
	if r := p.over(t, "udp", m); len(typed(r.Answer, dns.TypeA)) != len(r.Answer) || len(r.Answer) != 10 || r.IsEdns0() == nil {
		t.Errorf("with DO: %s", r)
	}
	// The client's subnet is given back, with the scope of answers that do not
	// depend on it (RFC 7871).
	for _, name := range []string{name, "nobody.service.consul.", "w9.node.consul."} {
		m = edns(question(name, dns.TypeA), 1232)
		m.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, Address: net.IPv4(192, 0, 2, 0).To4()}}
		opt := p.over(t, "udp", m).IsEdns0()
		if opt == nil || len(opt.Option) != 1 {
			t.Errorf("with a subnet: %s", opt)
			continue
		}
		if s, ok := opt.Option[0].(*dns.EDNS0_SUBNET); !ok || s.SourceScope != 0 || s.SourceNetmask != 24 || s.Address.String() != "192.0.2.0" {
			t.Errorf("with a subnet: %s", opt)
		}
	}
	// An unknown version is refused with the one that there is (RFC 6891).
	m = edns(question(name, dns.TypeA), 1232)
	m.IsEdns0().SetVersion(1)
	if r := p.over(t, "udp", m); r.Rcode != dns.RcodeBadVers || r.IsEdns0() == nil || r.IsEdns0().Version() != 0 || len(r.Answer) != 0 {
		t.Errorf("EDNS version 1: %s", r)
	}
}

// sizes: ten instances, in whatever room there is.
func sizes(t *testing.T, p *place) {
	name := "ten.service.consul."
	for _, c := range []struct {
		what, network    string
		edns             int // -1: none
		qtype            uint16
		answers, fewest  int // exactly, or at least
		addresses, texts int
	}{
		{"A, no EDNS", "udp", -1, dns.TypeA, 3, 3, 0, 0},
		{"A, EDNS of 100", "udp", 100, dns.TypeA, 3, 3, 0, 0},
		{"A, EDNS of 512", "udp", 512, dns.TypeA, 3, 3, 0, 0},
		{"A, EDNS of 1232", "udp", 1232, dns.TypeA, 10, 10, 0, 0},
		{"A, TCP", "tcp", -1, dns.TypeA, 10, 10, 0, 0},
		{"SRV, no EDNS", "udp", -1, dns.TypeSRV, 3, 3, 3, 0},
		{"SRV, EDNS of 600", "udp", 600, dns.TypeSRV, -1, 5, 5, 0},
		{"SRV, EDNS of 1232", "udp", 1232, dns.TypeSRV, 10, 10, 10, 10},
		{"SRV, TCP", "tcp", -1, dns.TypeSRV, 10, 10, 10, 10},
	} {
		m := question(name, c.qtype)
		limit := dns.MinMsgSize
		if c.edns >= 0 {
			edns(m, uint16(c.edns))
			limit = max(limit, c.edns)
		}
		r := p.over(t, c.network, m)
		if n := len(typed(r.Answer, c.qtype)); n != len(r.Answer) || c.answers >= 0 && n != c.answers || n < c.fewest {
			t.Errorf("%s: %d answers", c.what, n)
		}
		if r.Truncated || (r.IsEdns0() != nil) != (c.edns >= 0) {
			t.Errorf("%s: %s", c.what, r)
		}
		consistent(t, c.what, r)
		if a, txt := len(typed(r.Extra, dns.TypeA)), len(typed(r.Extra, dns.TypeTXT)); a < c.addresses || txt < c.texts {
			t.Errorf("%s: %d addresses and %d texts beside the answers", c.what, a, txt)
		}
		if n := p.size(t, m); c.network == "udp" && n > limit {
			t.Errorf("%s: %d bytes", c.what, n)
		}
	}
}

// consistent: no record twice, and the additional addresses are those of targets.
func consistent(t testing.TB, what string, r *dns.Msg) {
	t.Helper()
	seen := map[string]bool{}
	for _, rr := range append(append([]dns.RR{}, r.Answer...), r.Extra...) {
		if s := short(rr); seen[s] {
			t.Errorf("%s: twice: %s", what, s)
		} else {
			seen[s] = true
		}
	}
	targets := map[string]bool{}
	for _, rr := range typed(r.Answer, dns.TypeSRV) {
		targets[strings.ToLower(rr.(*dns.SRV).Target)] = true
	}
	for _, rr := range typed(r.Extra, dns.TypeA) {
		if len(targets) > 0 && !targets[strings.ToLower(rr.Header().Name)] {
			t.Errorf("%s: the address of nothing: %s", what, rr)
		}
	}
}

// thousand instances of one service.
func thousand(t *testing.T, p *place) {
	const instances, batch = 1000, 50
	for from := 0; from < instances; from += batch {
		var ops api.TxnOps
		for i := from; i < from+batch; i++ {
			node := fmt.Sprintf("big-%d", i)
			ops = append(ops,
				&api.TxnOp{Node: &api.NodeTxnOp{Verb: api.NodeSet, Node: api.Node{Node: node, Address: fmt.Sprintf("10.6.%d.%d", i/250, i%250+1)}}},
				&api.TxnOp{Service: &api.ServiceTxnOp{Verb: api.ServiceSet, Node: node, Service: api.AgentService{ID: "big", Service: "big", Port: 1000 + i}}})
		}
		ok, r, _, err := p.Txn().Txn(ops, nil)
		harness.Must(t, err)
		if !ok {
			t.Fatalf("%+v", r.Errors)
		}
	}
	name := "big.service.consul."
	for _, qtype := range []uint16{dns.TypeA, dns.TypeSRV, dns.TypeANY} {
		what := dns.TypeToString[qtype]
		if r := p.over(t, "udp", question(name, qtype)); len(r.Answer) != 3 || r.Truncated {
			t.Errorf("%s without EDNS: %d answers, tc %t", what, len(r.Answer), r.Truncated)
		}
		last := 0
		for _, size := range []uint16{512, 1232, 1400, 4096, 65535} {
			m := edns(question(name, qtype), size)
			r := p.over(t, "udp", m)
			if n := p.size(t, m); n > int(size) {
				t.Errorf("%s: %d bytes for a client that takes %d", what, n, size)
			}
			if len(r.Answer) == 0 || len(r.Answer) < last || r.IsEdns0() == nil {
				t.Errorf("%s, EDNS of %d: %d answers after %d", what, size, len(r.Answer), last)
			}
			last = len(r.Answer)
			consistent(t, what, r)
		}
	}
	if r := p.over(t, "tcp", question(name, dns.TypeA)); len(r.Answer) != instances {
		t.Errorf("A over TCP: %d answers", len(r.Answer))
	}
	r := p.over(t, "tcp", edns(question(name, dns.TypeSRV), 1232))
	if len(r.Answer) != instances || r.IsEdns0() == nil {
		t.Errorf("SRV over TCP: %d answers", len(r.Answer))
	}
	consistent(t, "SRV over TCP", r)
	if n := len(typed(r.Extra, dns.TypeA)); n > len(r.Answer) {
		t.Errorf("%d addresses for %d targets", n, len(r.Answer))
	}
	t.Logf("SRV over TCP: %d answers with %d addresses", len(r.Answer), len(typed(r.Extra, dns.TypeA)))
}

// shuffled: those that are left out of a short answer are others each time.
func shuffled(t *testing.T, p *place) {
	seen, first := map[string]bool{}, map[string]bool{}
	harness.Must(t, harness.Poll("every instance to be in some answer, and to be the first of one", func() error {
		for _, m := range []*dns.Msg{question("ten.service.consul.", dns.TypeA), edns(question("ten.service.consul.", dns.TypeA), 4096)} {
			r := p.over(t, "udp", m)
			if len(r.Answer) == 3 {
				for _, rr := range r.Answer {
					seen[short(rr)] = true
				}
			} else if len(r.Answer) == 10 {
				first[short(r.Answer[0])] = true
			}
		}
		if len(seen) != 10 || len(first) != 10 {
			return fmt.Errorf("%d of 10, first %d of 10", len(seen), len(first))
		}
		return nil
	}))
}

// reloads: every key of dns_config, by its effect.
func reloads(t *testing.T, p *place) {
	defer p.reload(t, keys{})
	ttl := func(t *testing.T, name string, qtype uint16, want uint32) {
		t.Helper()
		r := p.ask(t, name, qtype)
		if len(r.Answer) == 0 {
			t.Errorf("%s: %s", name, r)
		}
		for _, rr := range append(append([]dns.RR{}, r.Answer...), r.Extra...) {
			if h := rr.Header(); h.Rrtype != dns.TypeOPT && h.Ttl != want {
				t.Errorf("%s %s: TTL %d, want %d: %s", name, dns.TypeToString[qtype], h.Ttl, want, rr)
			}
		}
	}
	t.Run("ttl", func(t *testing.T) {
		p.reload(t, keys{"dns_config": keys{
			"node_ttl": "11s", "service_ttl": keys{"*": "5s", "we*": "6s", "web*": "7s", "svcip": "8s", "tw*": "1900ms", "six": "900ms"},
			"soa": keys{"min_ttl": 13, "refresh": 1, "retry": 2, "expire": 3},
		}})
		ttl(t, "w9.node.consul.", dns.TypeA, 11)
		ttl(t, "w9.node.consul.", dns.TypeTXT, 11)
		ttl(t, "hostnode.node.consul.", dns.TypeA, 11)
		ttl(t, "0a000001.addr.consul.", dns.TypeA, 11)
		ttl(t, "consul.", dns.TypeNS, 11)
		ttl(t, "web.service.consul.", dns.TypeA, 7)
		ttl(t, "WEB.service.consul.", dns.TypeA, 7)
		ttl(t, "v1.web.service.consul.", dns.TypeSRV, 7)
		ttl(t, "_web._tcp.consul.", dns.TypeSRV, 7)
		ttl(t, "svcip.service.consul.", dns.TypeSRV, 8)
		ttl(t, "twice.service.consul.", dns.TypeA, 1)
		ttl(t, "six.service.consul.", dns.TypeAAAA, 0)
		ttl(t, "ext.service.consul.", dns.TypeA, 5)
		ttl(t, "9.0.0.10.in-addr.arpa.", dns.TypePTR, 0)
		for name, qtype := range map[string]uint16{"nobody.service.consul.": dns.TypeA, "web.service.consul.": dns.TypeAAAA, "nobody.node.consul.": dns.TypeA} {
			r := p.ask(t, name, qtype)
			if soa := typed(r.Ns, dns.TypeSOA); len(soa) != 1 || soa[0].Header().Ttl != 13 || soa[0].(*dns.SOA).Minttl != 13 || soa[0].(*dns.SOA).Retry != 2 {
				t.Errorf("%s: %s", name, r)
			}
		}
		p.reload(t, keys{})
		ttl(t, "web.service.consul.", dns.TypeA, 0)
		ttl(t, "w9.node.consul.", dns.TypeA, 0)
	})
	count := func(t *testing.T, network string, m *dns.Msg, answers int, tc bool) {
		t.Helper()
		if r := p.over(t, network, m); len(r.Answer) != answers || r.Truncated != tc {
			t.Errorf("%s: %d answers, tc %t; want %d, %t", network, len(r.Answer), r.Truncated, answers, tc)
		}
	}
	ten := func(qtype uint16) *dns.Msg { return question("ten.service.consul.", qtype) }
	t.Run("enable_truncate", func(t *testing.T) {
		p.reload(t, keys{"dns_config": keys{"enable_truncate": true}})
		count(t, "udp", ten(dns.TypeA), 3, true)
		count(t, "tcp", ten(dns.TypeA), 10, false)
		count(t, "udp", edns(ten(dns.TypeA), 1232), 10, false)
		count(t, "udp", question("svcip.service.consul.", dns.TypeA), 1, false)
		if r := p.over(t, "udp", edns(question("big.service.consul.", dns.TypeA), 1232)); !r.Truncated {
			t.Errorf("%d of 1000 answers without tc", len(r.Answer))
		}
	})
	t.Run("udp_answer_limit", func(t *testing.T) {
		p.reload(t, keys{"dns_config": keys{"udp_answer_limit": 1}})
		count(t, "udp", ten(dns.TypeA), 1, false)
		p.reload(t, keys{"dns_config": keys{"udp_answer_limit": 20}})
		count(t, "udp", ten(dns.TypeA), 8, false)
		count(t, "tcp", ten(dns.TypeA), 10, false)
		// With the original, 0 is an empty answer that looks like a whole one.
		p.reload(t, keys{"dns_config": keys{"udp_answer_limit": 0}})
		if r := p.over(t, "udp", ten(dns.TypeA)); len(r.Answer) == 0 && !r.Truncated {
			t.Error("a limit of 0 hides a service")
		}
	})
	t.Run("a_record_limit", func(t *testing.T) {
		p.reload(t, keys{"dns_config": keys{"a_record_limit": 2}})
		for _, qtype := range []uint16{dns.TypeA, dns.TypeANY} {
			count(t, "udp", ten(qtype), 2, false)
			count(t, "udp", edns(ten(qtype), 1232), 2, false)
			count(t, "tcp", ten(qtype), 2, false)
		}
		count(t, "udp", edns(ten(dns.TypeSRV), 1232), 10, false)
	})
	t.Run("only_passing", func(t *testing.T) {
		p.reload(t, keys{"dns_config": keys{"only_passing": true}})
		p.check(t, "udp", row{"web.service~", "A", "web.service~ A 10.0.0.9"})
		p.check(t, "udp", row{"a.web.service~", "A", "NXDOMAIN"})
	})
	t.Run("enable_additional_node_meta_txt", func(t *testing.T) {
		p.reload(t, keys{"dns_config": keys{"enable_additional_node_meta_txt": false}})
		p.check(t, "udp", row{"w9.node~", "A", "w9.node~ A 10.0.0.9"})
		p.check(t, "udp", row{"w9.node~", "TXT", `w9.node~ TXT "rack=r9"`})
		p.check(t, "udp", row{"v1.web.service~", "SRV", "v1.web.service~ SRV 1 9 809 w9.node% + w9.node% A 10.0.0.9"})
	})
	t.Run("disable_compression", func(t *testing.T) {
		m := edns(ten(dns.TypeA), 4096)
		with := p.size(t, m)
		p.reload(t, keys{"dns_config": keys{"disable_compression": true}})
		if without := p.size(t, m); without <= with {
			t.Errorf("%d bytes compressed, %d not", with, without)
		}
		count(t, "udp", ten(dns.TypeA), 3, false)
	})
	t.Run("use_cache and allow_stale", func(t *testing.T) {
		for _, conf := range []keys{{"use_cache": true}, {"use_cache": true, "cache_max_age": "1s"}, {"allow_stale": false}, {"max_stale": "1ms"}} {
			p.reload(t, keys{"dns_config": conf})
			p.check(t, "udp", row{"svcip.service~", "A", "svcip.service~ A 10.9.9.9"})
			p.check(t, "udp", row{"nobody.service~", "A", "NXDOMAIN"})
			p.check(t, "udp", row{"w9.node~", "A", `w9.node~ A 10.0.0.9 + w9.node~ TXT "rack=r9"`})
		}
	})
	t.Run("a mistake changes nothing", func(t *testing.T) {
		p.reload(t, keys{"dns_config": keys{"node_ttl": "21s"}})
		for _, conf := range []keys{
			{"dns_config": keys{"node_ttl": "never"}},
			{"dns_config": keys{"udp_answer_limit": -1}},
			{"dns_config": keys{"recursor_strategy": "best"}},
			{"recursors": []string{"not an address"}},
			{"recursors": []string{"0.0.0.0"}},
			{"recursors": []string{"::"}},
		} {
			if err := p.reloadErr(t, conf); err == nil {
				t.Errorf("%v was taken", conf)
			}
			ttl(t, "w8.node.consul.", dns.TypeA, 21)
		}
		if r := p.over(t, "udp", question("example.com.", dns.TypeA)); r.Rcode != dns.RcodeRefused {
			t.Errorf("without recursors: %s", r)
		}
	})
}

// reloadsUnderLoad: no question is lost, or answered under half of the settings.
func reloadsUnderLoad(t *testing.T, p *place) {
	defer p.reload(t, keys{})
	stop := make(chan struct{})
	var askers sync.WaitGroup
	for _, network := range []string{"udp", "tcp"} {
		askers.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				r, err := p.send(network, question("web.service.consul.", dns.TypeSRV))
				if err != nil || len(r.Answer) != 2 || r.Answer[0].Header().Ttl != r.Answer[1].Header().Ttl {
					t.Errorf("over %s: %v, %s", network, err, r)
					return
				}
				time.Sleep(harness.Pace) // real time: the pace of the load
			}
		})
	}
	for i := range 20 {
		p.reload(t, keys{"dns_config": keys{"service_ttl": keys{"*": fmt.Sprintf("%ds", i)}, "use_cache": i%2 == 0}})
	}
	close(stop)
	askers.Wait()
}

// metrics of questions.
func metrics(t *testing.T, p *place) {
	harness.Must(t, harness.Poll("the metrics", func() error {
		p.alive(t)
		if r := p.ask(t, "9.0.0.10.in-addr.arpa.", dns.TypePTR); len(r.Answer) != 1 {
			t.Errorf("%s", r)
		}
		b, err := p.agent.Get("/v1/agent/metrics")
		if err != nil {
			return err
		}
		for _, name := range []string{"dns.domain_query", "dns.ptr_query", "dns.query"} {
			if !bytes.Contains(b, []byte(name)) {
				return fmt.Errorf("no %s", name)
			}
		}
		return nil
	}))
}

// cached: a client agent that keeps answers gives what changes in time.
func cached(t *testing.T, p *place) {
	defer p.reload(t, keys{})
	p.reload(t, keys{"dns_config": keys{"use_cache": true}})
	answer := func() string {
		r := p.ask(t, "kept.service.consul.", dns.TypeA)
		return strings.Join(shorts(r.Answer), "; ")
	}
	if got := answer(); got != "" {
		t.Errorf("before: %s", got)
	}
	for i := range 3 {
		addr := fmt.Sprintf("10.7.0.%d", i+1)
		p.register(t, instance{node: "kept", addr: addr, name: "kept", port: 1})
		harness.Must(t, harness.Poll("the new address", func() error {
			if got := answer(); got != "kept.service.consul. A "+addr {
				return fmt.Errorf("%q", got)
			}
			return nil
		}))
	}
	_, err := p.Catalog().Deregister(&api.CatalogDeregistration{Node: "kept"}, nil)
	harness.Must(t, err)
	harness.Must(t, harness.Poll("it to be gone", func() error {
		if got := answer(); got != "" {
			return fmt.Errorf("%q", got)
		}
		return nil
	}))
}
