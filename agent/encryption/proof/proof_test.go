package proof

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/serf/serf"

	"lictor/gossip"
	rpcprobe "lictor/rpc/probe"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

const fp = "0123456789abcdef"

func strictGossip() *gossip.ProbeResult {
	return &gossip.ProbeResult{
		UDP: gossip.Pings{Plain: gossip.Ignored, OtherKey: gossip.Ignored, Key: gossip.AnsweredEncrypted, AnswerKey: fp},
		TCP: gossip.Pings{Plain: gossip.Refused, OtherKey: gossip.Refused, Key: gossip.AnsweredEncrypted, AnswerKey: fp},
	}
}

func strictRPC() *rpcprobe.Result {
	return &rpcprobe.Result{
		Addr: "10.0.0.1:8300", Reachable: true, Behind: rpcprobe.BehindRPC, AcceptsTLS: true, AsksCert: true, RequiresCert: true,
		Version: "TLS 1.3", CipherSuite: "TLS_AES_128_GCM_SHA256", Curve: "X25519MLKEM768",
		CertificateOK: true, NameOK: true, NameWanted: "server.dc1.consul", HaveCert: true, CertAccepted: true,
	}
}

func strictReport() wire.EncryptionReport {
	g := wire.EncryptionGossip{Posture: "strict", Key: fp, VerifyIncoming: true, VerifyOutgoing: true}
	return wire.EncryptionReport{LAN: g, WAN: &g, RPC: wire.EncryptionRPC{
		Posture: "strict", Listens: true, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true,
	}}
}

func saysStrict(context.Context, gossip.Member) ([]wire.EncryptionReport, error) {
	return []wire.EncryptionReport{strictReport()}, nil
}

func behind(addr string, b rpcprobe.Behind) *rpcprobe.Result {
	return &rpcprobe.Result{Addr: addr, Behind: b}
}

func verified() *rpcprobe.Result {
	return &rpcprobe.Result{Addr: "10.0.0.1:8501", Behind: rpcprobe.BehindHTTPS, AcceptsTLS: true, CertificateOK: true}
}

// Each way in which a member can fail to be strict is found by the right check, with a
// reason. The other checks still pass.
func TestJudge(t *testing.T) {
	t.Parallel()
	all := evidence{strictGossip(), strictRPC(), []*rpcprobe.Result{behind("10.0.0.1:8500", rpcprobe.BehindNobody)}, []*rpcprobe.Result{verified()}, nil, nil}
	for _, row := range []struct {
		name   string
		change func(*evidence)
		probe  string // the check that is not OK; "" for none
		saw    string
		why    string // part of a reason
	}{
		{"strict", func(*evidence) {}, "", "", ""},
		{"client", func(s *evidence) { s.rpc = nil }, "", "", ""},
		{"plaintext over UDP", func(s *evidence) { s.gossip.UDP.Plain = gossip.AnsweredPlain }, GossipPlain, "UDP accepted, TCP refused", "plaintext gossip over UDP"},
		{"plaintext over TCP", func(s *evidence) { s.gossip.TCP.Plain = gossip.AnsweredEncrypted }, GossipPlain, "UDP refused, TCP accepted", "plaintext gossip over TCP"},
		{"plaintext", func(s *evidence) {
			s.gossip.UDP.Plain, s.gossip.TCP.Plain = gossip.AnsweredEncrypted, gossip.AnsweredEncrypted
		}, GossipPlain, "accepted", "UDP and TCP"},
		{"any key", func(s *evidence) { s.gossip.UDP.OtherKey = gossip.AnsweredEncrypted }, GossipOtherKey, "UDP accepted, TCP refused", "random key"},
		{"key answered in plaintext", func(s *evidence) { s.gossip.UDP.Key = gossip.AnsweredPlain }, GossipKey, "UDP answered in plaintext, TCP answered", "in plaintext"},
		{"key refused over TCP", func(s *evidence) { s.gossip.TCP.Key = gossip.Refused }, GossipKey, "UDP answered, TCP refused", "with our key"},
		{"RPC plaintext", func(s *evidence) { s.rpc.AcceptsPlaintext = true }, RPCPlain, "accepted", "plaintext"},
		{"RPC no certificate", func(s *evidence) { s.rpc.AcceptsNoCert, s.rpc.RequiresCert = true, false }, RPCNoCert, "accepted", "without a certificate"},
		{"RPC no certificate, unknown", func(s *evidence) { s.rpc.RequiresCert = false }, RPCNoCert, "not known", "it is unknown whether"},
		{"RPC other CA", func(s *evidence) {
			s.rpc.CertificateOK, s.rpc.NameOK, s.rpc.CertificateWhy = false, false, "unknown authority"
		}, RPCCert, "not verified", "unknown authority"},
		{"RPC wrong name", func(s *evidence) { s.rpc.NameOK = false }, RPCCert, "wrong name", "server.dc1.consul"},
		{"RPC old TLS", func(s *evidence) { s.rpc.Version = "TLS 1.1" }, RPCTLS, "TLS 1.1 X25519MLKEM768 AES_128_GCM_SHA256", "TLS 1.1"},
		{"RPC refuses us", func(s *evidence) { s.rpc.CertAccepted, s.rpc.CertWhy = false, "bad certificate" }, RPCCall, "refused", "bad certificate"},
		{"no certificate here", func(s *evidence) { s.rpc.HaveCert, s.rpc.CertAccepted = false, false }, RPCCall, "no certificate here", "no RPC certificate"},
		{"HTTP open", func(s *evidence) { s.http[0].Behind = rpcprobe.BehindHTTP }, HTTP, "open", "10.0.0.1:8500"},
		{"HTTP on loopback", func(s *evidence) { s.http[0] = behind("127.9.0.1:8500", rpcprobe.BehindHTTP) }, "", "", ""},
		{"something on the HTTP port", func(s *evidence) { s.http[0].Behind = rpcprobe.BehindSSH }, "", "", ""},
		{"HTTP on another port", func(s *evidence) { s.http = append(s.http, behind("10.0.0.1:80", rpcprobe.BehindHTTP)) }, HTTP, "open", "open to the network at 10.0.0.1:80"},
		{"HTTP on two ports", func(s *evidence) {
			s.http = []*rpcprobe.Result{
				behind("10.0.0.1:80", rpcprobe.BehindHTTP), behind("10.0.0.1:81", rpcprobe.BehindHTTP), behind("10.0.0.1:82", rpcprobe.BehindNobody),
			}
		}, HTTP, "open", "10.0.0.1:80; plain HTTP is open to the network at 10.0.0.1:81"},
		{"HTTPS on another port", func(s *evidence) { s.https = append(s.https, &rpcprobe.Result{Behind: rpcprobe.BehindHTTPS}) }, HTTPS, "not verified", "not a server certificate from a known CA"},
		{"another certificate's word", func(s *evidence) {
			lax := strictReport()
			lax.RPC.VerifyIncoming = false
			s.selfReport.reports = append(s.selfReport.reports, lax)
		}, Settings, "not strict", "it accepts RPC in plaintext (verify_incoming)"},
		{"plaintext by its own word", func(s *evidence) {
			s.selfReport.reports[0].LAN.VerifyIncoming, s.selfReport.reports[0].LAN.VerifyOutgoing = false, false
		}, Settings, "not strict", "it accepts plaintext gossip (encrypt_verify_incoming), it sends plaintext gossip (encrypt_verify_outgoing)"},
		{"plain HTTP by its own word", func(s *evidence) {
			s.selfReport.reports[0].API = []wire.EncryptionListener{{Kind: "http", Addr: "10.0.0.1:80"}}
		}, Settings, "not strict", "plain HTTP to the network at 10.0.0.1:80"},
		{"without a word", func(s *evidence) { s.selfReport = &selfReport{err: errors.New("it is gone")} }, Settings, "not proven", "its settings are unknown: it is gone"},
		{"HTTPS closed", func(s *evidence) { s.https[0].Behind = rpcprobe.BehindNobody }, "", "", ""},
		{"HTTPS is HTTP", func(s *evidence) { s.https[0].Behind = rpcprobe.BehindHTTP }, HTTPS, "plain HTTP", "open to the network"},
		{"HTTPS unverified", func(s *evidence) { s.https[0].CertificateOK = false; s.https[0].CertificateWhy = "expired" }, HTTPS, "not verified", "expired"},
		{"HTTPS with auto_encrypt", func(s *evidence) {
			s.https[0].CertificateOK, s.https[0].AcceptsTLS, s.selfReport.reports[0].API = false, true, withAutoEncrypt
		}, "", "", ""},
		{"HTTPS with auto_encrypt by another certificate's word", func(s *evidence) {
			s.https[0].CertificateOK, s.https[0].AcceptsTLS, s.selfReport.reports[0].API = false, true, withAutoEncrypt
			s.selfReport.reports = append(s.selfReport.reports, strictReport())
		}, HTTPS, "not verified", "not a server certificate"},
		{"HTTP in place of HTTPS with auto_encrypt", func(s *evidence) {
			s.https[0].Behind, s.selfReport.reports[0].API = rpcprobe.BehindHTTP, withAutoEncrypt
		}, HTTPS, "plain HTTP", "open to the network"},
		{"HTTPS something else", func(s *evidence) { s.https[0].Behind, s.https[0].Err = rpcprobe.BehindSilence, "says nothing" },
			HTTPS, "not HTTPS", "says nothing"},
	} {
		t.Run(row.name, func(t *testing.T) {
			s := evidence{new(gossip.ProbeResult), new(rpcprobe.Result), []*rpcprobe.Result{{}}, []*rpcprobe.Result{{}}, &selfReport{reports: []wire.EncryptionReport{strictReport()}}, nil}
			*s.gossip, *s.rpc, *s.http[0], *s.https[0] = *all.gossip, *all.rpc, *all.http[0], *all.https[0]
			row.change(&s)
			m := Member{}
			m.judge(s)
			if m.Strict != (row.probe == "") || len(m.Why) == 0 != m.Strict || m.Unproven() != (row.saw == notProven) {
				t.Errorf("strict %v, why %q", m.Strict, m.Why)
			}
			for _, c := range m.Checks {
				if c.OK != (c.Probe != row.probe) {
					t.Errorf("%s: %+v", row.name, c)
				}
				if c.Probe == row.probe && (c.Saw != row.saw || !strings.Contains(c.Why, row.why)) {
					t.Errorf("%+v, want %q and a reason with %q", c, row.saw, row.why)
				}
				if c.Saw == "" {
					t.Errorf("%s says nothing", c.Probe)
				}
			}
		})
	}
}

// A member that does not answer proves nothing, and the report says so once.
func TestJudgeAbsence(t *testing.T) {
	t.Parallel()
	gone := gossip.Pings{Plain: gossip.Unreachable, OtherKey: gossip.Unreachable, Key: gossip.Unreachable, Detail: "connection refused"}
	silent := gossip.Pings{Plain: gossip.Ignored, OtherKey: gossip.Ignored, Key: gossip.Ignored}
	noKey := gossip.Pings{Plain: gossip.Ignored, OtherKey: gossip.Ignored, Key: gossip.NotSent}
	other := gossip.Pings{Plain: gossip.AnsweredUnknown, OtherKey: gossip.AnsweredUnknown, Key: gossip.AnsweredUnknown}
	plain := gossip.Pings{Plain: gossip.AnsweredPlain, OtherKey: gossip.Ignored, Key: gossip.Ignored}
	plainTCP := gossip.Pings{Plain: gossip.AnsweredPlain, OtherKey: gossip.Refused, Key: gossip.Refused}
	echo := gossip.Pings{Plain: gossip.AnsweredOtherwise, OtherKey: gossip.AnsweredOtherwise, Key: gossip.AnsweredOtherwise}
	for name, row := range map[string]struct {
		seen evidence
		why  []string
	}{
		"nobody":          {evidence{gossip: &gossip.ProbeResult{UDP: silent, TCP: gone}}, []string{"its gossip port cannot be reached from here (connection refused)"}},
		"silence":         {evidence{gossip: &gossip.ProbeResult{UDP: silent, TCP: silent}}, []string{"gossip with our key: no answer"}},
		"no key here":     {evidence{gossip: &gossip.ProbeResult{UDP: noKey, TCP: gossip.Pings{Plain: gossip.AnsweredUnknown, OtherKey: gossip.AnsweredUnknown, Key: gossip.NotSent}}}, []string{"this agent has no gossip key to test it with"}},
		"another key":     {evidence{gossip: &gossip.ProbeResult{UDP: silent, TCP: other}}, []string{"its gossip is encrypted with a different key than ours"}},
		"plain":           {evidence{gossip: &gossip.ProbeResult{UDP: plain, TCP: plainTCP}}, []string{"it accepts plaintext gossip over UDP and TCP", "it has no gossip key, or a different one than ours"}},
		"not gossip":      {evidence{gossip: &gossip.ProbeResult{UDP: echo, TCP: echo}}, []string{"gossip with our key: not gossip"}},
		"RPC unreachable": {evidence{rpc: &rpcprobe.Result{Addr: "10.0.0.1:8300", Behind: rpcprobe.BehindNobody, Err: "connection refused"}}, []string{"behind its RPC address 10.0.0.1:8300: connection refused"}},
		"RPC without TLS": {evidence{rpc: &rpcprobe.Result{Behind: rpcprobe.BehindRPC, AcceptsPlaintext: true, TLSWhy: "it closed"}}, []string{"it answers RPC in plaintext", "its RPC port does not speak TLS with this agent: it closed"}},
		"nothing at all":  {evidence{}, nil},
	} {
		m := Member{}
		m.judge(row.seen)
		if m.Strict || !slices.Equal(m.Why, row.why) {
			t.Errorf("%s: strict %v, %q\nwant %q", name, m.Strict, m.Why, row.why)
		}
		for _, c := range m.Checks {
			if c.Saw == "" {
				t.Errorf("%s: %s says nothing", name, c.Probe)
			}
		}
	}
}

// pool is a list of members that all give the same answer to gossip probes.
type pool struct {
	members []gossip.Member
	probe   func(gossip.Member) gossip.ProbeResult
}

func (p *pool) Members() []gossip.Member { return p.members }
func (p *pool) Probe(_ context.Context, m gossip.Member) gossip.ProbeResult {
	if p.probe == nil {
		return *strictGossip()
	}
	return p.probe(m)
}

func member(name, ip string, server bool, status serf.MemberStatus) gossip.Member {
	m := gossip.Member{Name: name, Addr: net.ParseIP(ip), Port: 8301, Status: status, Tags: map[string]string{"role": "node", "dc": "dc1"}}
	if server {
		m.Tags["role"], m.Tags["port"] = "consul", "8300"
	}
	return m
}

func TestRun(t *testing.T) {
	t.Parallel()
	lan := &pool{members: []gossip.Member{
		member("c1", "10.0.0.9", false, serf.StatusAlive), member("s1", "10.0.0.1", true, serf.StatusAlive),
		member("s2", "2001:db8::2", true, serf.StatusAlive), member("dead", "10.0.0.8", false, serf.StatusFailed),
		member("left", "10.0.0.7", false, serf.StatusLeft),
	}}
	remote := member("s9.dc2", "10.9.0.1", true, serf.StatusAlive)
	remote.Tags["dc"] = "dc2"
	wan := &pool{members: []gossip.Member{member("s1.dc1", "10.0.0.1", true, serf.StatusAlive), remote}}
	var mu sync.Mutex
	var asked []string
	cfg := Config{
		Node: "s1", Datacenter: "dc1", Key: fp, LAN: lan, WAN: wan, HTTPPort: 8500, HTTPSPort: 8501, Says: saysStrict,
		Probe: func(_ context.Context, c rpcprobe.Config) rpcprobe.Result {
			mu.Lock()
			defer mu.Unlock()
			asked = append(asked, c.Addr+" "+c.Datacenter)
			switch {
			case strings.HasSuffix(c.Addr, ":8300") && !c.HTTPS:
				return *strictRPC()
			case strings.HasSuffix(c.Addr, ":8501"):
				return *verified()
			}
			return *behind(c.Addr, rpcprobe.BehindNobody)
		},
	}
	r, err := Run(context.Background(), cfg, AllPools)
	if err != nil || !r.Strict {
		t.Fatalf("%+v, %v", r, err)
	}
	var names []string
	for _, m := range r.Members {
		names = append(names, m.Pool+" "+m.Name+" "+m.Status)
		if m.Name == "dead" && len(m.Checks) > 0 {
			t.Errorf("a dead member was asked: %+v", m)
		}
	}
	if want := []string{"LAN s1 alive", "LAN s2 alive", "LAN c1 alive", "LAN dead failed", "WAN s1.dc1 alive", "WAN s9.dc2 alive"}; !slices.Equal(names, want) {
		t.Errorf("members %q, want %q", names, want)
	}
	slices.Sort(asked)
	if want := []string{
		"10.0.0.1:8300 dc1", "10.0.0.1:8500 dc1", "10.0.0.1:8501 dc1", "10.0.0.9:8500 dc1", "10.0.0.9:8501 dc1", "10.9.0.1:8300 dc2",
		"[2001:db8::2]:8300 dc1", "[2001:db8::2]:8500 dc1", "[2001:db8::2]:8501 dc1",
	}; !slices.Equal(asked, want) {
		t.Errorf("asked %q\nwant %q", asked, want)
	}
	verdict := strings.Join(r.Verdict, "\n")
	for _, want := range []string{"all 4 live members that were tested", "Not reachable, so not tested: dead (LAN, failed)", "Only the servers in dc2 were tested", "were tried: c1, s1, s2."} {
		if !strings.Contains(verdict, want) {
			t.Errorf("the verdict lacks %q:\n%s", want, verdict)
		}
	}

	wan.probe = func(gossip.Member) gossip.ProbeResult {
		g := *strictGossip()
		g.UDP.Plain = gossip.AnsweredPlain
		return g
	}
	if r, err := Run(context.Background(), cfg, AllPools); err != nil || r.Strict || !strings.Contains(r.Verdict[0], "2 of 4 live members: s1.dc1, s9.dc2.") {
		t.Errorf("%+v, %v", r, err)
	}
	if r, err := Run(context.Background(), cfg, LANOnly); err != nil ||
		!r.Strict || !strings.Contains(strings.Join(r.Verdict, " "), "WAN pool was not tested") {
		t.Errorf("LAN only: %+v, %v", r, err)
	}
	cfg.Says = func(ctx context.Context, m gossip.Member) ([]wire.EncryptionReport, error) {
		if m.Name == "c1" {
			return nil, errors.New("it is of another kind")
		}
		return saysStrict(ctx, m)
	}
	if r, err := Run(context.Background(), cfg, LANOnly); err != nil ||
		r.Strict || !strings.HasPrefix(r.Verdict[0], "Not proven: 1 of 3 live members") || !strings.Contains(r.Verdict[0], ": c1.dc1.") {
		t.Errorf("one does not say how it is set: %+v, %v", r, err)
	}
	if r, err := Run(context.Background(), Config{LAN: &pool{}, Probe: cfg.Probe}, AllPools); err != nil || r.Strict {
		t.Errorf("nobody is not strict: %+v, %v", r, err)
	}
}

// Run probes the API ports that members announce, but does not trust what they say about
// those ports.
func TestRunAsksPortsThatMembersName(t *testing.T) {
	t.Parallel()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	trusting, err := tlsutil.New(tlsutil.Config{HTTPS: tlsutil.Stanza{CAPEM: ca.Cert}, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	lan := &pool{members: []gossip.Member{
		member("open", "10.0.0.1", false, serf.StatusAlive), member("secure", "10.0.0.2", false, serf.StatusAlive), member("silent", "10.0.0.3", false, serf.StatusAlive),
	}}
	cfg := Config{
		Key: fp, LAN: lan, TLS: trusting, HTTPPort: 8500, APIPorts: map[string][]int{"open": {8500, 80}, "secure": {443}},
		Probe: func(_ context.Context, c rpcprobe.Config) rpcprobe.Result {
			switch c.Addr {
			case "10.0.0.1:80":
				return *behind(c.Addr, rpcprobe.BehindHTTP)
			case "10.0.0.2:443":
				return *verified()
			case "10.0.0.1:8500", "10.0.0.2:8500", "10.0.0.3:8500":
				return *behind(c.Addr, rpcprobe.BehindNobody)
			}
			t.Errorf("%s was asked", c.Addr)
			return rpcprobe.Result{}
		},
	}
	saw := func() string {
		r, err := Run(context.Background(), cfg, AllPools)
		if err != nil {
			t.Fatal(err)
		}
		var out []string
		for _, m := range r.Members {
			for _, c := range m.Checks[3:] {
				out = append(out, fmt.Sprintf("%s %s %s", m.Name, c.Probe, c.Saw))
			}
		}
		return strings.Join(append(out, r.Verdict...), "\n")
	}
	text := saw()
	for _, want := range []string{"open http open\n", "secure http closed\nsecure https verified\n", "silent http closed\n", "1 of 3 live members: open.", "were tried: silent."} {
		if !strings.Contains(text, want) {
			t.Errorf("it lacks %q:\n%s", want, text)
		}
	}
	cfg.TLS = nil
	if text := saw(); strings.Contains(text, "secure https") || !strings.Contains(text, "no CA") {
		t.Errorf("HTTPS was judged without a CA:\n%s", text)
	}
}

// An agent that sees no other member is strict, unless gossip with somebody fails: it may
// then have another key than the cluster.
func TestRunAlone(t *testing.T) {
	t.Parallel()
	for n, alone := range map[int]bool{1: true, 2: false} {
		lan := &pool{}
		for i := range n {
			lan.members = append(lan.members, member(fmt.Sprint("c", i), "10.0.0.1", false, serf.StatusAlive))
		}
		cfg := Config{Key: fp, LAN: lan, Says: saysStrict, Probe: func(_ context.Context, c rpcprobe.Config) rpcprobe.Result {
			return *behind(c.Addr, rpcprobe.BehindNobody)
		}}
		r, err := Run(context.Background(), cfg, AllPools)
		if err != nil || !r.Strict || strings.Contains(strings.Join(r.Verdict, " "), "only this agent,") != alone {
			t.Errorf("%d members: %+v, %v", n, r, err)
		}
		cfg.Apart = []string{"s1 10.0.0.9: another key"}
		if r, err := Run(context.Background(), cfg, AllPools); err != nil || r.Strict || !strings.Contains(r.Verdict[0], "s1 10.0.0.9: another key") {
			t.Errorf("%d members, and apart from another: %+v, %v", n, r, err)
		}
	}
}

// Run probes a limited number of members at once, and stops when its context ends.
func TestRunIsBounded(t *testing.T) {
	t.Parallel()
	if large, huge := parallel(1000), parallel(20000); large != 1000/batches || huge != maxParallel {
		t.Errorf("%d of 1,000 members at once, and %d of 20,000", large, huge)
	}
	for members, want := range map[int]int64{2 * minParallel: minParallel, 80: 80 / batches, (batches + 1) * maxParallel: maxParallel} {
		synctest.Test(t, func(t *testing.T) {
			lan := &pool{}
			for i := range members {
				lan.members = append(lan.members, member(fmt.Sprint("c", i), "10.0.0.1", false, serf.StatusAlive))
			}
			var running atomic.Int64
			answer := make(chan struct{})
			lan.probe = func(gossip.Member) gossip.ProbeResult {
				if n := running.Add(1); n > want {
					t.Errorf("%d of %d members at once, want at most %d", n, members, want)
				}
				defer running.Add(-1)
				<-answer
				return *strictGossip()
			}
			go func() {
				synctest.Wait() // Run has started as many probes as it can
				if n := running.Load(); n != want {
					t.Errorf("%d of %d members at once, want %d", n, members, want)
				}
				close(answer)
			}()
			nobody := func(_ context.Context, c rpcprobe.Config) rpcprobe.Result {
				return *behind(c.Addr, rpcprobe.BehindNobody)
			}
			cfg := Config{LAN: lan, Says: saysStrict, Probe: nobody}
			r, err := Run(t.Context(), cfg, AllPools)
			if err != nil || !r.Strict || len(r.Members) != members {
				t.Fatalf("%d members: %v", members, err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			if r, err := Run(ctx, cfg, AllPools); !errors.Is(err, context.Canceled) || r != nil {
				t.Errorf("after the end: %v, %v", r, err)
			}
		})
	}
}

var withAutoEncrypt = []wire.EncryptionListener{{Kind: "https", Addr: "10.0.0.1:8501", AutoEncrypt: true}}
