package dns_test

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// upstream is a DNS server of the test. What it answers follows from the first
// label of the question; everything else is a name with its own address.
type upstream struct {
	addr, self string       // host:port, and the address it answers with
	udp, tcp   atomic.Int64 // queries
	misbehaves atomic.Bool  // labels have an effect
}

func startUpstream(t testing.TB, ip, self string) *upstream {
	t.Helper()
	u := &upstream{addr: net.JoinHostPort(ip, "5300"), self: self}
	u.misbehaves.Store(true)
	pc, err := net.ListenPacket("udp", u.addr)
	harness.Must(t, err)
	ln, err := net.Listen("tcp", u.addr)
	harness.Must(t, err)
	for _, s := range []*dns.Server{{PacketConn: pc, Handler: u}, {Listener: ln, Handler: u}} {
		begun := make(chan struct{})
		s.NotifyStartedFunc = func() { close(begun) }
		go s.ActivateAndServe()
		<-begun
		t.Cleanup(func() { s.Shutdown() })
	}
	return u
}

func (u *upstream) ServeDNS(w dns.ResponseWriter, r *dns.Msg) {
	_, tcp := w.RemoteAddr().(*net.TCPAddr)
	if tcp {
		u.tcp.Add(1)
	} else {
		u.udp.Add(1)
	}
	m := new(dns.Msg).SetReply(r)
	m.RecursionAvailable = true
	q := r.Question[0]
	a := func(name, addr string) dns.RR {
		return &dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET, Ttl: 99}, A: net.ParseIP(addr)}
	}
	label, _, _ := strings.Cut(strings.ToLower(q.Name), ".")
	if !u.misbehaves.Load() {
		label = ""
	}
	switch label {
	case "nx":
		m.Rcode = dns.RcodeNameError
	case "servfail":
		m.Rcode = dns.RcodeServerFailure
	case "refused":
		m.Rcode = dns.RcodeRefused
	case "silent":
		return
	case "wrongid":
		m.Id++
		m.Answer = []dns.RR{a(q.Name, u.self)}
	case "wrongname":
		m.Question[0].Name = "other.example.com."
		m.Answer = []dns.RR{a("other.example.com.", u.self)}
	case "garbage":
		w.Write([]byte{byte(r.Id >> 8), byte(r.Id), 0x81, 0x80, 0, 1, 0, 9, 0, 0, 0, 0, 0xc0, 0x0c})
		return
	case "truncated":
		m.Truncated = !tcp
		m.Answer = []dns.RR{a(q.Name, u.self)}
	case "big": // more than a client without EDNS can take
		for i := range 100 {
			m.Answer = append(m.Answer, a(q.Name, fmt.Sprintf("10.8.0.%d", i)))
		}
	case "alias":
		m.Answer = []dns.RR{&dns.CNAME{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypeCNAME, Class: dns.ClassINET, Ttl: 99}, Target: "end.example.net."}, a("end.example.net.", u.self)}
	case "many":
		for i := range 9 {
			m.Answer = append(m.Answer, a(q.Name, fmt.Sprintf("10.8.1.%d", i)))
		}
	default:
		if q.Qtype == dns.TypePTR {
			m.Answer = []dns.RR{&dns.PTR{Hdr: dns.RR_Header{Name: q.Name, Rrtype: dns.TypePTR, Class: dns.ClassINET, Ttl: 99}, Ptr: "far.example.net."}}
		} else if q.Qtype == dns.TypeA || q.Qtype == dns.TypeANY {
			m.Answer = []dns.RR{a(q.Name, u.self)}
		}
	}
	w.WriteMsg(m)
}

func (u *upstream) asked() int64 { return u.udp.Load() + u.tcp.Load() }

// A client agent that has no servers: what needs them fails, and says so;
// names of other zones are looked up all the same.
func TestWithoutServers(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	a := c.AddClient("c1")
	another := c.IP(50)
	a.Set(keys{"addresses": keys{"dns": a.IP + " " + another}})
	// DNS does not wait for servers as long as other calls do: nobody would wait for an answer.
	start(t, c, keys{"performance": keys{"rpc_hold_timeout": "10m"}})
	p := &place{connect(t, a), a, c, "dc1", ".consul."}
	first, second := startUpstream(t, c.IP(100), "192.0.2.1"), startUpstream(t, c.IP(101), "192.0.2.2")
	second.misbehaves.Store(false)

	t.Run("two addresses", func(t *testing.T) {
		for _, network := range []string{"udp", "tcp"} {
			r, err := exchange(network, net.JoinHostPort(another, dnsPort), question("0a000001.addr.consul.", dns.TypeA))
			if err != nil || len(r.Answer) != 1 {
				t.Errorf("want one record, got %v and %s", err, r)
			}
		}
	})
	t.Run("own zone", func(t *testing.T) {
		var all sync.WaitGroup
		for _, q := range []struct {
			name  string
			qtype uint16
			rcode int
		}{
			{"web.service.consul.", dns.TypeA, dns.RcodeServerFailure},
			{"web.service.consul.", dns.TypeSRV, dns.RcodeServerFailure},
			{"w9.node.consul.", dns.TypeA, dns.RcodeServerFailure},
			{"9.0.0.10.in-addr.arpa.", dns.TypePTR, dns.RcodeServerFailure},
			{"0a000001.addr.consul.", dns.TypeA, dns.RcodeSuccess},
			{"foo.consul.", dns.TypeA, dns.RcodeServerFailure}, // perhaps a datacenter
			{"example.com.", dns.TypeA, dns.RcodeRefused},
		} {
			all.Go(func() {
				r, err := p.try(q.name, q.qtype)
				if err != nil || r.Rcode != q.rcode || r.RecursionAvailable || r.Authoritative != (q.rcode == dns.RcodeSuccess || q.rcode == dns.RcodeNameError) {
					t.Errorf("%s: want %s without recursion, got %v and %s", q.name, dns.RcodeToString[q.rcode], err, r)
				} else if q.rcode == dns.RcodeServerFailure && len(r.Answer) > 0 {
					t.Errorf("an answer with a failure: %s", r)
				}
			})
		}
		all.Wait()
	})
	both := []string{first.addr, second.addr}
	recursors := func(t *testing.T, conf keys, list ...string) {
		t.Helper()
		p.reload(t, keys{"recursors": list, "dns_config": conf})
	}
	// address asks for an A and returns the one in the answer, "" for none.
	address := func(t *testing.T, network, name string) (string, *dns.Msg) {
		t.Helper()
		r := p.over(t, network, question(name, dns.TypeA))
		if !r.RecursionAvailable || r.Authoritative {
			t.Errorf("ra and not aa are wanted: %s", r)
		}
		if as := typed(r.Answer, dns.TypeA); len(as) > 0 {
			return as[0].(*dns.A).A.String(), r
		}
		return "", r
	}
	t.Run("sequential", func(t *testing.T) {
		recursors(t, keys{"recursor_timeout": "300ms"}, both...)
		for _, network := range []string{"udp", "tcp"} {
			before := second.asked()
			for i := range 8 {
				if got, r := address(t, network, fmt.Sprintf("n%d.example.com.", i)); got != first.self {
					t.Errorf("want the first recursor's answer, got %s", r)
				}
			}
			if second.asked() != before {
				t.Error("the second was asked, too")
			}
		}
		if first.tcp.Load() < 8 || first.udp.Load() < 8 {
			t.Errorf("%d by UDP and %d by TCP: a client's transport is kept", first.udp.Load(), first.tcp.Load())
		}
		if r := p.ask(t, "0a000001.addr.consul.", dns.TypeA); !r.RecursionAvailable || !r.Authoritative {
			t.Errorf("own zone, with recursors: %s", r)
		}
	})
	t.Run("the next one", func(t *testing.T) {
		for _, label := range []string{"servfail", "refused", "silent", "wrongid", "wrongname", "garbage"} {
			name := label + ".example.com."
			if got, r := address(t, "udp", name); got != second.self {
				t.Errorf("%s: want the second recursor's answer, got %s", label, r)
			}
		}
		if got, r := address(t, "tcp", "servfail.example.com."); got != second.self {
			t.Errorf("over TCP: want the second recursor's answer, got %s", r)
		}
	})
	t.Run("answers that are passed on", func(t *testing.T) {
		recursors(t, keys{"recursor_timeout": "400ms"}, both...) // and what they did is forgotten
		if got, r := address(t, "udp", "nx.example.com."); got != "" || r.Rcode != dns.RcodeNameError {
			t.Errorf("NXDOMAIN: %s", r)
		}
		if got, r := address(t, "udp", "truncated.example.com."); !r.Truncated || got != first.self {
			t.Errorf("truncated: %s", r)
		}
		if got, r := address(t, "tcp", "truncated.example.com."); r.Truncated || got != first.self {
			t.Errorf("over TCP: %s", r)
		}
		if _, r := address(t, "udp", "alias.example.com."); len(r.Answer) != 2 || r.Answer[0].Header().Ttl != 99 {
			t.Errorf("with an alias: %s", r)
		}
		if _, r := address(t, "tcp", "big.example.com."); len(r.Answer) != 100 {
			t.Errorf("big: %d answers", len(r.Answer))
		}
		if n := p.size(t, question("big.example.com.", dns.TypeA)); n > dns.MinMsgSize {
			t.Errorf("big, for a client without EDNS: %d bytes", n)
		}
	})
	t.Run("random", func(t *testing.T) {
		recursors(t, keys{"recursor_strategy": "random"}, both...)
		seen := map[string]bool{}
		harness.Must(t, harness.Poll("both to be asked first", func() error {
			got, _ := address(t, "udp", "random.example.com.")
			if seen[got] = true; len(seen) != 2 {
				return fmt.Errorf("got answers of %v, want both recursors", seen)
			}
			return nil
		}))
	})
	t.Run("all fail", func(t *testing.T) {
		recursors(t, keys{"recursor_timeout": "200ms"}, first.addr, net.JoinHostPort(c.IP(102), "5300"))
		for _, label := range []string{"servfail", "silent", "garbage"} {
			if got, r := address(t, "udp", label+".example.com."); got != "" || r.Rcode != dns.RcodeServerFailure {
				t.Errorf("%s: want SERVFAIL, got %s", label, r)
			}
		}
	})
	t.Run("itself", func(t *testing.T) { recursesToItself(t, p) })
	t.Run("slow upstream", func(t *testing.T) {
		recursors(t, keys{"recursor_timeout": "2s"}, first.addr)
		slowUpstream(t, p)
	})
	t.Run("taken away", func(t *testing.T) {
		p.reload(t, keys{})
		if r := p.over(t, "udp", question("n1.example.com.", dns.TypeA)); r.Rcode != dns.RcodeRefused || r.RecursionAvailable {
			t.Errorf("without recursors: want REFUSED, got %s", r)
		}
	})
	t.Run("stopped with questions open", func(t *testing.T) {
		// Neither a question for a name of our own nor the stop waits as long.
		recursors(t, keys{"recursor_timeout": "10m"}, first.addr)
		conn, err := net.Dial("udp", a.Addr(dnsPort))
		harness.Must(t, err)
		defer conn.Close()
		before := first.asked()
		const open = 1024
		for i := range open {
			b, err := question(fmt.Sprintf("silent.s%d.example.com.", i), dns.TypeA).Pack()
			harness.Must(t, err)
			_, err = conn.Write(b)
			harness.Must(t, err)
			if sent := i + 1; sent%64 == 0 { // more at once would not fit into the buffers of a busy machine
				harness.Must(t, harness.Poll("the questions to be on their way", func() error {
					if n := int(first.asked() - before); n < sent {
						return fmt.Errorf("%d of %d", n, sent)
					}
					return nil
				}))
			}
		}
		p.own(t)
		if status, err := a.Stop(syscall.SIGTERM); err != nil || status != 0 {
			t.Errorf("it ended with %d, %v", status, err)
		}
	})
	t.Run("port taken", func(t *testing.T) {
		taken, err := net.ListenPacket("udp", a.Addr(dnsPort))
		harness.Must(t, err)
		defer taken.Close()
		mark := a.Log().Mark()
		harness.Must(t, a.Launch())
		if status, err := a.Wait(); err != nil || status == 0 {
			t.Errorf("it ended with %d, %v", status, err)
		}
		if log := a.Log().Since(mark); !strings.Contains(log, "addresses.dns") || !strings.Contains(log, a.Addr(dnsPort)) {
			t.Errorf("the log does not say what is wrong:\n%s", log)
		}
	})
	t.Run("switched off", func(t *testing.T) {
		a.Set(keys{"ports": keys{"dns": -1}})
		harness.Must(t, a.Start())
		if conn, err := net.Dial("tcp", a.Addr(dnsPort)); err == nil {
			conn.Close()
			t.Error("it listens")
		}
	})
}

// recursesToItself: a recursor that is the agent's own address is a mistake that
// must not be one query that never ends.
func recursesToItself(t *testing.T, p *place) {
	base := p.files(t)
	p.reload(t, keys{"recursors": []string{p.agent.Addr(dnsPort)}, "dns_config": keys{"recursor_timeout": "300ms"}})
	for i := range 5 {
		r := p.over(t, "udp", question(fmt.Sprintf("loop%d.example.com.", i), dns.TypeA))
		if r.Rcode != dns.RcodeServerFailure && r.Rcode != dns.RcodeRefused {
			t.Errorf("got %s, want SERVFAIL or REFUSED", r)
		}
	}
	p.own(t)
	p.backTo(t, base)
}

// slowUpstream: queries that wait for somebody else's server hold up no others, and leave no file open.
func slowUpstream(t *testing.T, p *place) {
	base := p.files(t)
	const waiting = 3000
	conn, err := net.Dial("udp", p.agent.Addr(dnsPort))
	harness.Must(t, err)
	defer conn.Close()
	most := base
	for i := range waiting {
		b, err := question(fmt.Sprintf("silent.n%d.example.com.", i), dns.TypeA).Pack()
		harness.Must(t, err)
		_, err = conn.Write(b)
		harness.Must(t, err)
		if i%64 == 63 {
			p.own(t) // the agent has read the questions before this one
			most = max(most, p.files(t))
		}
	}
	if r := p.over(t, "udp", question("n1.example.com.", dns.TypeA)); len(r.Answer) != 1 {
		t.Errorf("another name: %s", r)
	}
	t.Logf("%d files more", most-base)
	p.backTo(t, base)
}

// own asks for a name that is answered without servers.
func (p *place) own(t testing.TB) {
	t.Helper()
	if got := shorts(p.over(t, "udp", question("0a000001.addr.consul.", dns.TypeA)).Answer); !slices.Equal(got, []string{"0a000001.addr.consul. A 10.0.0.1"}) {
		t.Errorf("got %q", got)
	}
}

func (p *place) files(t testing.TB) int {
	t.Helper()
	n, err := p.agent.Files()
	harness.Must(t, err)
	return n
}

// backTo waits until no more files are open than at base, but for a few that
// other things come and go with.
func (p *place) backTo(t testing.TB, base int) {
	t.Helper()
	const few = 6
	harness.Must(t, harness.Poll("what was opened to be closed", func() error {
		if n := p.files(t); n > base+few {
			return fmt.Errorf("%d files, there were %d", n, base)
		}
		return nil
	}))
}

// externalNames: an agent with servers and recursors looks up the names that services
// are given, and addresses that the catalog does not have.
func externalNames(t *testing.T, p *place) {
	u := startUpstream(t, p.cluster.IP(100), "192.0.2.1")
	defer p.reload(t, keys{})
	p.register(t, instance{node: "w8", addr: "10.0.0.8", name: "aliased", service: "alias.example.net", port: 95})
	p.register(t, instance{node: "w8", addr: "10.0.0.8", name: "many", service: "many.example.net", port: 96})
	p.reload(t, keys{"recursors": []string{u.addr}, "dns_config": keys{"service_ttl": keys{"*": "4s"}}})
	for _, c := range []row{
		{"ext.service.consul.", "A", "ext.service.consul. CNAME db.example.net.; db.example.net. A 192.0.2.1"},
		{"aliased.service.consul.", "A", "aliased.service.consul. CNAME alias.example.net.; alias.example.net. CNAME end.example.net.; end.example.net. A 192.0.2.1"},
		{"hostnode.node.consul.", "A", "hostnode.node.consul. CNAME host.example.net.; host.example.net. A 192.0.2.1"},
		{"inzone.service.consul.", "A", "inzone.service.consul. CNAME w9.node.dc1.consul.; w9.node.dc1.consul. A 10.0.0.9"},
		{"1.2.250.10.in-addr.arpa.", "PTR", "1.2.250.10.in-addr.arpa. PTR far.example.net."},
		{"9.0.0.10.in-addr.arpa.", "PTR", "9.0.0.10.in-addr.arpa. PTR w9.node.dc1.consul."},
	} {
		r := p.ask(t, c.name, dns.StringToType[c.qtype])
		if got, want := shorts(r.Answer), p.records(c.want); !slices.Equal(got, want) || !r.RecursionAvailable {
			t.Errorf("%s: %q, want %q", c.name, got, want)
		}
		for _, rr := range r.Answer {
			if strings.Contains(c.name, ".service.") && !strings.Contains(rr.Header().Name, ".node.") && rr.Header().Ttl != 4 {
				t.Errorf("%s: TTL of %s", c.name, rr)
			}
		}
	}
	r := p.ask(t, "ext.service.consul.", dns.TypeSRV)
	if got := shorts(r.Answer); !slices.Equal(got, []string{"ext.service.consul. SRV 1 1 90 db.example.net."}) {
		t.Errorf("SRV: %q", got)
	}
	if got := shorts(r.Extra); !slices.Equal(got, []string{"db.example.net. A 192.0.2.1"}) {
		t.Errorf("beside the SRV: %q", got)
	}
	if r := p.over(t, "udp", question("many.service.consul.", dns.TypeA)); len(typed(r.Answer, dns.TypeA)) == 0 || len(typed(r.Answer, dns.TypeA)) > 5 {
		t.Errorf("many, without EDNS: %s", r)
	}
	p.register(t, instance{node: "w8", addr: "10.0.0.8", name: "unresolved", service: "servfail.example.net", port: 97})
	if r := p.ask(t, "unresolved.service.consul.", dns.TypeA); r.Rcode != dns.RcodeSuccess || len(typed(r.Answer, dns.TypeCNAME)) != 1 {
		t.Errorf("a name that cannot be resolved: %s", r)
	}
	if r := p.over(t, "udp", question("nobody.service.consul.", dns.TypeA)); r.Rcode != dns.RcodeNameError {
		t.Errorf("an unknown name of the own zone: %s", r)
	}
}
