package dns

import (
	"fmt"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"
)

var networks = []string{"udp", "tcp"}

// oddAnswer describes a recursor's answer with an address for the name in the question, and how it differs from a proper one.
type oddAnswer struct {
	rcode     int
	truncated bool
	edit      func(*dns.Msg) // may be nil
	cutAt     int            // the number of bytes that are sent; 0 for all
}

func (o *oddAnswer) pack(t *testing.T, question *dns.Msg) []byte {
	name := question.Question[0].Name
	m := replying(o.rcode, name+" 60 IN A 192.0.2.1", name+" 60 IN A 192.0.2.2")("", question)
	m.Ns = []dns.RR{&dns.SOA{Hdr: header("example.", dns.TypeSOA, 60), Ns: "ns.example.", Mbox: "root.example."}}
	m.Extra = append(m.Extra, addressRR("ns.example.", netip.MustParseAddr("192.0.2.53"), 60))
	m.Truncated, m.Compress = o.truncated, true
	if o.edit != nil {
		o.edit(m)
	}
	raw, err := m.Pack()
	if err != nil {
		t.Error(err)
	}
	if o.cutAt > 0 {
		return raw[:o.cutAt]
	}
	return raw
}

// oddSite is a server with two recursors. The first sends odd answers, and the second answers with nextAddress. The service "alias" has
// the address oddName.
type oddSite struct {
	*running
	udp, tcp atomic.Pointer[oddAnswer] // what the first recursor sends
}

const (
	oddName     = "db.example."
	nextAddress = oddName + " A 192.0.2.99"
	aliasRecord = "alias.service.consul. CNAME " + oddName
)

func startOddSite(t *testing.T) *oddSite {
	site := new(oddSite)
	odd := startRawRecursor(t, func(network string, w dns.ResponseWriter, m *dns.Msg) {
		if network == "udp" {
			w.Write(site.udp.Load().pack(t, m))
		} else {
			w.Write(site.tcp.Load().pack(t, m))
		}
	})
	next := startRecursor(t, replying(dns.RcodeSuccess, nextAddress))
	c := newCatalog(true)
	c.service("server-1", "alias", 80, withAddress(oddName))
	site.running = start(t, c, func(c *Config) { c.Settings.Recursors = []netip.AddrPort{odd.addr, next.addr} })
	return site
}

// check lets the first recursor send o. It checks that clients get that answer if isPassedOn is set, and otherwise the answer of the
// second recursor.
func (s *oddSite) check(t *testing.T, what string, o oddAnswer, isPassedOn bool) {
	t.Helper()
	s.udp.Store(&o)
	s.tcp.Store(&o)
	for _, network := range networks {
		asked := question(oddName, dns.TypeA)
		m := s.ask(asked, network)
		ok := m.Rcode == dns.RcodeSuccess && !m.Truncated && slices.Equal(texts(m.Answer), []string{nextAddress})
		if isPassedOn {
			ok = m.Rcode == o.rcode && m.Truncated == o.truncated && !slices.Contains(texts(m.Answer), nextAddress)
		}
		if !ok || !slices.Equal(m.Question, asked.Question) {
			t.Errorf("%s over %s: got %s, TC %t, %v, %q", what, network, dns.RcodeToString[m.Rcode], m.Truncated, m.Question, texts(m.Answer))
		}
	}
	chain := texts(s.get("alias.service.consul.", dns.TypeA).Answer)
	if !slices.Contains(chain, aliasRecord) || slices.Contains(chain, nextAddress) == isPassedOn {
		t.Errorf("%s in a CNAME chain: got %q", what, chain)
	}
}

func TestAnswerCutAtEveryByte(t *testing.T) {
	t.Parallel()
	site := startOddSite(t)
	whole := new(oddAnswer).pack(t, question(oddName, dns.TypeA))
	for n := 1; n <= len(whole); n++ {
		site.check(t, fmt.Sprintf("%d bytes with TC", n), oddAnswer{truncated: true, cutAt: n}, n >= headerSize)

		if site.tcp.Store(new(oddAnswer)); n >= headerSize { // the agent asks again over TCP for the addresses of a host name
			want := []string{aliasRecord, oddName + " A 192.0.2.1", oddName + " A 192.0.2.2"}
			if got := texts(site.get("alias.service.consul.", dns.TypeA).Answer); !slices.Equal(got, want) {
				t.Errorf("%d bytes over UDP, and all over TCP: got %q", n, got)
			}
		}

		endsBetweenFields := new(dns.Msg).Unpack(whole[:n]) == nil
		site.check(t, fmt.Sprintf("%d bytes without TC", n), oddAnswer{cutAt: n}, endsBetweenFields)
	}
}

func TestAnswerWithoutQuestion(t *testing.T) {
	t.Parallel()
	site := startOddSite(t)
	for what, edit := range map[string]func(*dns.Msg){
		"only a header":       func(m *dns.Msg) { *m = dns.Msg{MsgHdr: m.MsgHdr} },
		"only the SOA record": func(m *dns.Msg) { m.Question, m.Answer, m.Extra = nil, nil, nil },
		"all records":         func(m *dns.Msg) { m.Question = nil },
	} {
		for rcode := range 16 {
			for _, truncated := range []bool{false, true} {
				isPassedOn := rcode == dns.RcodeSuccess || rcode == dns.RcodeNameError
				site.check(t, fmt.Sprintf("%s, code %d, TC %t", what, rcode, truncated), oddAnswer{rcode, truncated, edit, 0}, isPassedOn)
			}
		}
	}
}

func TestAnswerToAnotherQuestion(t *testing.T) {
	t.Parallel()
	site := startOddSite(t)
	for what, edit := range map[string]func(*dns.Msg){
		"another name":  func(m *dns.Msg) { m.Question[0].Name = "xy.example." },
		"another type":  func(m *dns.Msg) { m.Question[0].Qtype = dns.TypeTXT },
		"another class": func(m *dns.Msg) { m.Question[0].Qclass = dns.ClassCHAOS },
		"two questions": func(m *dns.Msg) { m.Question = append(m.Question, m.Question[0]) },
		"no question, and the records of another name": func(m *dns.Msg) {
			m.Question, m.Answer = nil, []dns.RR{addressRR("xy.example.", netip.MustParseAddr("192.0.2.66"), 60)}
		},
	} {
		for _, o := range []oddAnswer{{}, {rcode: dns.RcodeNameError}, {truncated: true}, {truncated: true, cutAt: 50}} {
			o.edit = edit
			site.check(t, fmt.Sprintf("%s, %+v", what, o), o, false)
		}
	}
	site.check(t, "another ID", oddAnswer{truncated: true, cutAt: 50, edit: func(m *dns.Msg) { m.Id++ }}, false)
}

// Every answer has the CD bit of its question (RFC 4035, section 3.2.2), whatever a recursor does with it.
func TestCheckingDisabledIsCopied(t *testing.T) {
	t.Parallel()
	u := startRecursor(t, func(network string, m *dns.Msg) *dns.Msg {
		out := replying(dns.RcodeSuccess)(network, m)
		out.CheckingDisabled = !m.CheckingDisabled
		if m.Question[0].Name == "fails.example." {
			out.Rcode = dns.RcodeServerFailure
		}
		return out
	})
	questions := []*dns.Msg{question(oddName, dns.TypeA), question("fails.example.", dns.TypeA), {} /* gets FORMERR */}
	for _, row := range rows {
		questions = append(questions, question(row.name, row.qtype), withEDNS(question(row.name, row.qtype), 1232))
	}
	newerEDNS := withEDNS(question("web.service.consul.", dns.TypeA), 1232)
	newerEDNS.IsEdns0().SetVersion(1)
	questions = append(questions, newerEDNS)

	for _, recursors := range [][]netip.AddrPort{nil, {u.addr}} {
		r := start(t, filled(true), func(c *Config) { c.Settings.Recursors = recursors })
		r.limits.excess = newBuckets(0, 0) // an outsider gets empty answers with TC instead of large ones
		for _, m := range questions {
			for _, m.CheckingDisabled = range []bool{true, false} {
				for _, answer := range []*dns.Msg{r.ask(m, "udp"), r.ask(m, "tcp"), handled(t, r.Server, m, outsider)} {
					if answer.CheckingDisabled != m.CheckingDisabled {
						t.Errorf("%v with CD %t and recursors %v: the answer has the other value", m.Question, m.CheckingDisabled, recursors)
					}
				}
			}
		}
	}
}

func TestZoneTransfers(t *testing.T) {
	t.Parallel()
	u := startRecursor(t, replying(dns.RcodeSuccess))
	for _, recursors := range [][]netip.AddrPort{nil, {u.addr}} {
		r := start(t, filled(true), func(c *Config) { c.Settings.Recursors = recursors })
		for _, name := range []string{"consul.", "web.service.consul.", "10.in-addr.arpa.", "example.", "."} {
			ixfr := new(dns.Msg).SetIxfr(name, 1, "ns.example.", "root.example.") // has the client's SOA record (RFC 1995)
			for _, m := range []*dns.Msg{new(dns.Msg).SetAxfr(name), question(name, dns.TypeIXFR), ixfr, withEDNS(ixfr.Copy(), 1232)} {
				for _, network := range networks {
					if a := r.ask(m, network); a.Rcode != dns.RcodeNotImplemented || !slices.Equal(a.Question, m.Question) || len(a.Ns) > 0 {
						t.Errorf("%v over %s: got %s, %v", m.Question, network, dns.RcodeToString[a.Rcode], a.Question)
					}
				}
			}
		}
	}
	if n := u.asked.Load(); n > 0 {
		t.Errorf("%d transfers were forwarded", n)
	}
}
