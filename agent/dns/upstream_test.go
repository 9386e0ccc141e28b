package dns

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/test/harness/expect"

	"github.com/miekg/dns"
)

// recursor is a fake upstream server.
type recursor struct {
	addr  netip.AddrPort
	asked atomic.Int64

	mu   sync.Mutex // guards last
	last *dns.Msg
}

func (u *recursor) question() *dns.Msg {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.last
}

// startRecursor runs a fake upstream server. It does not answer if reply returns nil.
func startRecursor(t *testing.T, reply func(network string, m *dns.Msg) *dns.Msg) *recursor {
	t.Helper()
	return startRawRecursor(t, func(network string, w dns.ResponseWriter, m *dns.Msg) {
		if out := reply(network, m); out != nil {
			w.WriteMsg(out)
		}
	})
}

// startRawRecursor is like startRecursor, but serve can write any bytes.
func startRawRecursor(t *testing.T, serve func(network string, w dns.ResponseWriter, m *dns.Msg)) *recursor {
	t.Helper()
	l, err := Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	u := &recursor{addr: l.Addr()}
	handler := func(network string) dns.Handler {
		return dns.HandlerFunc(func(w dns.ResponseWriter, m *dns.Msg) {
			u.asked.Add(1)
			u.mu.Lock()
			u.last = m.Copy()
			u.mu.Unlock()
			serve(network, w, m)
		})
	}
	udp, tcp := &dns.Server{PacketConn: l.udp, Handler: handler("udp")}, &dns.Server{Listener: l.tcp, Handler: handler("tcp")}
	var tasks sync.WaitGroup
	for _, s := range []*dns.Server{udp, tcp} {
		ready := make(chan struct{})
		s.NotifyStartedFunc = func() { close(ready) }
		tasks.Go(func() { s.ActivateAndServe() })
		<-ready
	}
	t.Cleanup(func() { udp.Shutdown(); tcp.Shutdown(); tasks.Wait() })
	return u
}

// replying returns a function that answers with the given response code and records.
func replying(rcode int, rrs ...string) func(string, *dns.Msg) *dns.Msg {
	return func(_ string, m *dns.Msg) *dns.Msg {
		out := new(dns.Msg)
		out.SetRcode(m, rcode)
		out.RecursionAvailable = true
		for _, text := range rrs {
			rr, err := dns.NewRR(text)
			if err != nil {
				panic(err)
			}
			out.Answer = append(out.Answer, rr)
		}
		if opt := m.IsEdns0(); opt != nil {
			out.SetEdns0(opt.UDPSize(), opt.Do())
		}
		return out
	}
}

func silent(string, *dns.Msg) *dns.Msg { return nil }

func TestForward(t *testing.T) {
	t.Parallel()
	bad := startRecursor(t, replying(dns.RcodeServerFailure))
	good := startRecursor(t, replying(dns.RcodeSuccess, "Example.com. 60 IN A 192.0.2.1"))
	r := start(t, filled(true), func(c *Config) {
		c.Settings.Recursors = []netip.AddrPort{bad.addr, good.addr}
	})
	for i, network := range []string{"udp", "tcp"} {
		m := r.ask(withEDNS(question("example.com.", dns.TypeA), 4096, &dns.EDNS0_COOKIE{Code: dns.EDNS0COOKIE, Cookie: "0102030405060708"}), network)
		if got := texts(m.Answer); !slices.Equal(got, []string{"Example.com. A 192.0.2.1"}) || !m.RecursionAvailable || m.Authoritative || m.Answer[0].Header().Ttl != 60 {
			t.Errorf("%v", m)
		}
		if int(bad.asked.Load()) != i+1 || int(good.asked.Load()) != i+1 {
			t.Errorf("asked %d and %d times", bad.asked.Load(), good.asked.Load())
		}
		last := good.question()
		if opt := last.IsEdns0(); opt == nil || len(opt.Option) > 0 || !last.RecursionDesired {
			t.Errorf("passed on as %v", last)
		}
		if last.Id == m.Id {
			t.Error("the client's id was used") // fails by chance once in 65536 runs
		}
	}
	// An answer about our own zones has the RA flag, and the question is not forwarded.
	if m := r.get("nope.service.consul.", dns.TypeA); !m.RecursionAvailable || m.Rcode != dns.RcodeNameError || good.asked.Load() != 2 {
		t.Errorf("%v", m)
	}
	// A reverse lookup is forwarded if the address is unknown.
	if m := r.get("8.8.8.8.in-addr.arpa.", dns.TypePTR); m.Rcode != dns.RcodeSuccess || good.asked.Load() != 3 {
		t.Errorf("%v", m)
	}
	if m := r.get("9.0.0.10.in-addr.arpa.", dns.TypePTR); !m.Authoritative || good.asked.Load() != 3 {
		t.Errorf("%v", m)
	}
	// A reload can remove the recursors.
	r.Reload(defaults())
	if m := r.get("example.com.", dns.TypeA); m.Rcode != dns.RcodeRefused || m.RecursionAvailable {
		t.Errorf("%v", m)
	}
}

func TestForwardFails(t *testing.T) {
	t.Parallel()
	mute := startRecursor(t, silent)
	liar := startRecursor(t, func(_ string, m *dns.Msg) *dns.Msg {
		out := new(dns.Msg)
		out.SetReply(m)
		out.Question[0].Name = "evil.example."
		return out
	})
	r := start(t, filled(true), func(c *Config) {
		c.Settings.Recursors = []netip.AddrPort{mute.addr, liar.addr}
		c.Settings.RecursorTimeout = 200 * time.Millisecond
	})
	m := r.get("example.com.", dns.TypeA)
	if m.Rcode != dns.RcodeServerFailure || !m.RecursionAvailable || m.Authoritative {
		t.Errorf("%v", m)
	}
}

// A server that stops does not wait for recursors.
func TestStopWithQuestionsOpen(t *testing.T) {
	t.Parallel()
	mute := startRecursor(t, silent)
	l, err := Listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{Source: filled(true), Datacenter: "dc1", Domain: "consul", Settings: defaults()}
	cfg.Settings.Recursors, cfg.Settings.RecursorTimeout = []netip.AddrPort{mute.addr}, time.Minute
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, l) }()
	for _, network := range []string{"udp", "tcp"} {
		c, err := net.Dial(network, l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		(&dns.Conn{Conn: c}).WriteMsg(question(network+".example.", dns.TypeA))
	}
	expect.Eventually(t, "the questions", func() bool { return mute.asked.Load() == 2 })
	begun := time.Now()
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if took := time.Since(begun); took > 10*time.Second {
		t.Errorf("it took %s", took)
	}
}

func TestNXDOMAINIsAnAnswer(t *testing.T) {
	t.Parallel()
	first := startRecursor(t, replying(dns.RcodeNameError))
	second := startRecursor(t, replying(dns.RcodeSuccess, "x.example. 1 IN A 192.0.2.1"))
	r := start(t, filled(true), func(c *Config) { c.Settings.Recursors = []netip.AddrPort{first.addr, second.addr} })
	if m := r.get("x.example.", dns.TypeA); m.Rcode != dns.RcodeNameError || second.asked.Load() != 0 {
		t.Errorf("%v", m)
	}
}

func TestRandomRecursor(t *testing.T) {
	t.Parallel()
	a := startRecursor(t, replying(dns.RcodeSuccess))
	b := startRecursor(t, replying(dns.RcodeSuccess))
	r := start(t, filled(true), func(c *Config) {
		c.Settings.Recursors, c.Settings.RandomRecursor = []netip.AddrPort{a.addr, b.addr}, true
	})
	for range 60 {
		r.get("x.example.", dns.TypeA)
	}
	if a.asked.Load() == 0 || b.asked.Load() == 0 {
		t.Errorf("asked %d and %d times", a.asked.Load(), b.asked.Load())
	}
}

func TestLoops(t *testing.T) {
	t.Parallel()
	// A recursor that is this server itself is ignored.
	var self netip.AddrPort
	r := start(t, filled(true), func(c *Config) {
		self = c.Listening[0]
		c.Settings.Recursors = []netip.AddrPort{self}
	})
	if m := r.get("example.com.", dns.TypeA); m.Rcode != dns.RcodeRefused {
		t.Errorf("%v", m)
	}
	for _, tc := range []struct {
		own, addr string
		want      bool
	}{
		{"0.0.0.0:53", "127.0.0.1:53", true}, {"[::]:53", "127.0.0.1:53", true}, {"0.0.0.0:53", "[::1]:53", false},
		{"127.0.0.1:53", "127.0.0.1:54", false}, {"127.0.0.1:53", "127.0.0.2:53", false}, {"0.0.0.0:53", "192.0.2.1:53", false},
	} {
		if got := listensOn([]netip.AddrPort{netip.MustParseAddrPort(tc.own)}, netip.MustParseAddrPort(tc.addr)); got != tc.want {
			t.Errorf("%+v: %t", tc, got)
		}
	}

	// If a recursor asks this server in turn, the question waits for its own answer until
	// it times out.
	var back atomic.Pointer[running]
	other := startRecursor(t, func(network string, m *dns.Msg) *dns.Msg {
		m.Question[0].Name = strings.ToUpper(m.Question[0].Name) // as resolvers do to detect forged answers
		c := &dns.Client{Net: network, Timeout: 10 * time.Second}
		out, _, err := c.Exchange(m, back.Load().addr)
		if err != nil {
			return nil
		}
		return out
	})
	loop := start(t, filled(true), func(c *Config) {
		c.Settings.Recursors, c.Settings.RecursorTimeout = []netip.AddrPort{other.addr}, 500*time.Millisecond
	})
	back.Store(loop)
	if m := loop.get("example.com.", dns.TypeA); m.Rcode != dns.RcodeServerFailure {
		t.Errorf("%v", m)
	}
	if n := other.asked.Load(); n != 1 {
		t.Errorf("the question went round %d times", n)
	}
}

func TestEqualQuestionsAreShared(t *testing.T) {
	t.Parallel()
	var tasks sync.WaitGroup
	release := make(chan struct{})
	u := startRecursor(t, func(_ string, m *dns.Msg) *dns.Msg {
		<-release
		return replying(dns.RcodeSuccess, "x.example. 1 IN A 192.0.2.1")("", m)
	})
	r := start(t, filled(true), func(c *Config) {
		c.Settings.Recursors, c.Settings.RecursorTimeout = []netip.AddrPort{u.addr}, 20*time.Second
	})
	for range 20 {
		tasks.Go(func() {
			if m := r.get("x.example.", dns.TypeA); len(m.Answer) != 1 {
				t.Errorf("%v", m)
			}
		})
	}
	expect.Eventually(t, "all of them", func() bool { return r.waiting.places() == 20 })
	close(release)
	tasks.Wait()
	if n := u.asked.Load(); n > 10 { // some may not yet have looked whether the question is already asked
		t.Errorf("asked %d times", n)
	}
}

// askedByName returns a server whose recursors are functions of the name in the question. One that returns
// false never answers. counts has how often each was asked.
func askedByName(t *testing.T, recursors ...func(name string) bool) (s *Server, counts []int) {
	s = newServer(t, filled(true))
	counts = make([]int, len(recursors))
	for i, answers := range recursors {
		s.settings.Load().recursors = append(s.settings.Load().recursors, &resolver{
			send: func(ctx context.Context, _ time.Duration, m *dns.Msg, network string, _ netip.AddrPort) (*dns.Msg, error) {
				counts[i]++
				if !answers(m.Question[0].Name) {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return replying(dns.RcodeSuccess, "x.example. 1 IN A 192.0.2.1")(network, m), nil
			},
		})
	}
	return s, counts
}

// forwarded asks the recursors of s for a name.
func forwarded(t *testing.T, s *Server, name string) {
	t.Helper()
	m, err := s.askRecursors(t.Context(), waitingQuery(t, s), question(name, dns.TypeA), "udp")
	if err != nil || len(m.Answer) != 1 {
		t.Errorf("%v, %v", m, err)
	}
}

func always(string) bool { return true }
func never(string) bool  { return false }

// A recursor that stops answering is asked after the others. Now and then it is tried
// again.
func TestSilentRecursor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, counts := askedByName(t, never, always)
		ask := func(want int) {
			t.Helper()
			for range 5 {
				forwarded(t, s, "x.example.")
			}
			if counts[0] != want {
				t.Errorf("the silent one was asked %d times, want %d", counts[0], want)
			}
		}
		ask(demoteAfter)
		time.Sleep(demoteFor)
		ask(demoteAfter + 1)
	})
}

// A recursor that answers other questions is not demoted for one slow name.
func TestSlowName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, counts := askedByName(t, func(name string) bool { return name != "slow.example." }, always)
		const rounds = 2 * demoteAfter
		for range rounds {
			forwarded(t, s, "slow.example.")
			forwarded(t, s, "x.example.")
		}
		if counts[0] != 2*rounds {
			t.Errorf("asked %d times", counts[0])
		}
	})
}

// The client subnet and extended errors of a recursor's answer reach the client.
func TestRelayedOPT(t *testing.T) {
	t.Parallel()
	subnet := func(scope uint8) dns.EDNS0 {
		return &dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 24, SourceScope: scope, Address: net.IP{198, 51, 100, 0}}
	}
	u := startRecursor(t, func(network string, m *dns.Msg) *dns.Msg {
		out := replying(dns.RcodeNameError)(network, m)
		out.IsEdns0().Option = []dns.EDNS0{subnet(20), &dns.EDNS0_EDE{InfoCode: dns.ExtendedErrorCodeBlocked}, &dns.EDNS0_NSID{Code: dns.EDNS0NSID, Nsid: "00"}}
		return out
	})
	r := start(t, filled(true), func(c *Config) { c.Settings.Recursors = []netip.AddrPort{u.addr} })
	for name, want := range map[string]string{"x.example.": "198.51.100.0/24/20 15 (Blocked): ()", "web.service.consul.": "198.51.100.0/24/0"} {
		for _, do := range []bool{true, false} {
			m := withEDNS(question(name, dns.TypeA), 1232, subnet(0))
			m.IsEdns0().SetDo(do)
			opt := r.ask(m, "udp").IsEdns0()
			var got []string
			for _, o := range opt.Option {
				got = append(got, o.String())
			}
			if strings.Join(got, " ") != want || opt.Do() != do {
				t.Errorf("%s: %v", name, opt)
			}
		}
	}
}

// The answer that tells a client to use TCP is as short as possible: it has no options of
// the recursor.
func TestRelayedOPTOverBudget(t *testing.T) {
	t.Parallel()
	u := startRecursor(t, func(network string, m *dns.Msg) *dns.Msg {
		out := replying(dns.RcodeNameError)(network, m)
		out.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_EDE{ExtraText: strings.Repeat("x", 150)}}
		return out
	})
	r := start(t, filled(true), func(c *Config) { c.Settings.Recursors = []netip.AddrPort{u.addr} })
	r.limits.excess = newBuckets(0, 0)
	m := handled(t, r.Server, withEDNS(question("x.example.", dns.TypeA), 1232), outsider)
	if opt := m.IsEdns0(); !m.Truncated || opt == nil || len(opt.Option) > 0 {
		t.Errorf("%v", m)
	}
}
