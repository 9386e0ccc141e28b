package probe_test

import (
	"context"
	"crypto/tls"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcprobe "lictor/rpc/probe"
	rpcserver "lictor/rpc/server"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

func probe(t *testing.T, c rpcprobe.Config) rpcprobe.Result {
	t.Helper()
	if c.Timeout == 0 {
		c.Timeout = rpctest.Patience
	}
	return rpcprobe.Run(rpctest.WithTimeout(t), c)
}

func passes(r rpcprobe.Result) map[string]bool {
	m := map[string]bool{}
	for _, v := range r.Verdicts {
		m[v.Setting+" "+v.End] = v.Pass
		if !v.Pass && v.Why == "" {
			m["a failure without a reason"] = true
		}
	}
	return m
}

// The rungs of the ladder as they look from outside, as a strict client.
func TestProbeOfServers(t *testing.T) {
	good := rpctest.NewCA(t)
	serverCert := good.Issue(t, tlsutil.RoleServer, "dc1")
	strict := rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true))
	for _, row := range []struct {
		name                                   string
		server                                 tlsutil.Stanza
		plaintext, tls, noCert, asks, requires bool
		usable                                 bool
	}{
		{"plain", tlsutil.Stanza{}, true, false, false, false, false, false},
		{"ready", good.Stanza(serverCert, false, false, false), true, true, true, true, false, true},
		{"outgoing", good.Stanza(serverCert, false, true, true), true, true, true, true, false, true},
		{"strict", good.Stanza(serverCert, true, true, true), false, true, false, true, true, true},
	} {
		t.Run(row.name, func(t *testing.T) {
			var log expect.Log
			s, target := rpctest.Serve(t, rpcserver.Config{
				TLS: rpctest.Configurator(t, row.server), Log: hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Warn}), NameOf: func(netip.Addr) string { return "member" },
			})
			r := probe(t, rpcprobe.Config{Addr: target.Addr, TLS: strict})
			if r.Behind != rpcprobe.BehindRPC || !r.Reachable || r.Err != "" {
				t.Fatalf("%+v", r)
			}
			if r.AcceptsPlaintext != row.plaintext || r.AcceptsTLS != row.tls || r.AcceptsNoCert != row.noCert || r.AsksCert != row.asks || r.RequiresCert != row.requires || r.Usable != row.usable {
				t.Errorf("got %+v\nwant %+v", r, row)
			}
			if r.Usable == (r.Why != "") {
				t.Errorf("usable %v, why %q", r.Usable, r.Why)
			}
			expect.Eventually(t, "the probe's connections to be gone", func() bool { return s.Stats().Conns == 0 })
			if log.Len() > 0 {
				t.Errorf("the server warns:\n%s", log.String())
			}
			counts := s.Traffic().Total
			if !row.tls { // it sees no certificate, and cannot tell who tried TLS
				if counts != (rpc.Counts{Probes: 1, Refused: 2}) {
					t.Errorf("the server counts %+v, want a probe and two refusals", counts)
				}
				if tr := s.Troubles(); len(tr) != 1 || !tr[0].Over {
					t.Errorf("the server keeps the fault %+v", tr)
				}
				return
			}
			if counts != (rpc.Counts{Probes: 4}) {
				t.Errorf("the server counts %+v, want probes only", counts)
			}
			for _, tr := range s.Troubles() {
				if !tr.Over {
					t.Errorf("the server keeps the fault %+v", tr)
				}
			}
			if !r.CertificateOK || !r.NameOK || r.NameWanted != "server.dc1.consul" || !r.CertAccepted || r.Version != "TLS 1.3" || r.Curve == "" || !strings.HasPrefix(r.CipherSuite, "TLS_") {
				t.Errorf("got %+v", r)
			}
			if len(r.Chain) != 1 || r.Chain[0].Role != "server of dc1" || r.Chain[0].DaysLeft != 0 || r.Chain[0].Names[0] != "server.dc1.consul" || r.Chain[0].Issuer == "" {
				t.Errorf("chain %+v", r.Chain)
			}
			if got := passes(r); len(got) != 4 || !got["verify_outgoing here"] || !got["verify_server_hostname here"] || !got["verify_incoming here"] || !got["verify_incoming there"] {
				t.Errorf("verdicts %v", r.Verdicts)
			}
		})
	}
}

// Who has no certificate to show in the end is refused like anybody else.
func TestRefusedProbeOfNobody(t *testing.T) {
	good := rpctest.NewCA(t)
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true))})
	probe(t, rpcprobe.Config{Addr: target.Addr, TLS: rpctest.Configurator(t, good.Stanza(nil, false, true, true))})
	expect.Eventually(t, "the probe's connections to be gone", func() bool { return s.Stats().Conns == 0 })
	if c := s.Traffic().Total; c != (rpc.Counts{Refused: 3}) {
		t.Errorf("the server counts %+v, want three refusals", c)
	}
	if tr := s.Troubles(); len(tr) != 1 || tr[0].Over {
		t.Errorf("the server keeps %+v, want one fault", tr)
	}
}

// What is wrong between a strict server and some clients.
func TestProbeAsOthers(t *testing.T) {
	good, evil := rpctest.NewCA(t), rpctest.NewCA(t)
	_, target := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true))})
	_, plain := rpctest.Serve(t, rpcserver.Config{})
	_, other := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc2"), false, true, true))})
	_, ready := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), false, false, false))})
	both := append(append([]byte{}, good.Pair.Cert...), evil.Pair.Cert...)
	ofEvil := evil.Stanza(evil.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true)
	ofEvil.CAPEM = both
	server := good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true)
	for _, row := range []struct {
		name   string
		addr   string
		client tlsutil.Stanza
		usable bool
		why    string
		fails  []string // verdicts
	}{
		{"a server", target.Addr, server, true, "", nil},
		{"no certificate", target.Addr, good.Stanza(nil, false, true, true), false, "requires a certificate (verify_incoming), but we presented none", []string{"verify_incoming there"}},
		{"another CA", target.Addr, evil.Stanza(evil.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true), false, "not signed by our CA", []string{"verify_outgoing here", "verify_server_hostname here", "verify_incoming here", "verify_incoming there"}},
		{"our certificate is of another CA", target.Addr, ofEvil, false, "does not trust our certificate's CA", []string{"verify_incoming there"}},
		{"nothing configured", target.Addr, tlsutil.Stanza{}, false, "refuses plaintext", []string{"verify_outgoing here", "verify_server_hostname here", "verify_incoming here", "verify_incoming there"}},
		{"ready for TLS", target.Addr, good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, false, false), true, "", nil},
		{"another CA, nothing verified yet", ready.Addr, evil.Stanza(evil.Issue(t, tlsutil.RoleClient, "dc1"), false, false, false), true, "", []string{"verify_outgoing here", "verify_server_hostname here", "verify_incoming here", "verify_incoming there"}},
		{"nothing configured, plain server", plain.Addr, tlsutil.Stanza{}, true, "", []string{"verify_outgoing here", "verify_server_hostname here", "verify_incoming here", "verify_incoming there"}},
		{"another datacenter", other.Addr, server, false, `the required name "server.dc1.consul"`, []string{"verify_server_hostname here"}},
		{"another datacenter, no name wanted", other.Addr, good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, false), true, "", []string{"verify_server_hostname here"}},
	} {
		t.Run(row.name, func(t *testing.T) {
			r := probe(t, rpcprobe.Config{Addr: row.addr, TLS: rpctest.Configurator(t, row.client)})
			if r.Usable != row.usable || !strings.Contains(r.Why, row.why) || row.why == "" && r.Why != "" {
				t.Errorf("usable %v, why %q; want %v, %q", r.Usable, r.Why, row.usable, row.why)
			}
			fails := map[string]bool{}
			for _, f := range row.fails {
				fails[f] = true
			}
			for _, v := range r.Verdicts {
				if v.Pass == fails[v.Setting+" "+v.End] || v.Pass == (v.Why != "") {
					t.Errorf("%+v, want the failures %v", v, row.fails)
				}
			}
			// The verdict is that of a pool with the same settings.
			p := rpctest.Pool(t, rpctest.Configurator(t, row.client))
			err := p.Call(rpctest.WithTimeout(t), rpcclient.Target{Addr: row.addr, Datacenter: "dc1"}, "Status.Ping", rpctest.Echo{}, nil)
			if (err == nil) != row.usable {
				t.Errorf("a pool says %v, the probe %v", err, row.usable)
			}
		})
	}

	t.Run("by name", func(t *testing.T) {
		conf := rpctest.Configurator(t, server)
		if r := probe(t, rpcprobe.Config{Addr: other.Addr, TLS: conf, Datacenter: "dc2"}); !r.NameOK || !r.Usable {
			t.Errorf("dc2 asked for: %+v", r)
		}
		if r := probe(t, rpcprobe.Config{Addr: other.Addr, TLS: conf, ServerName: "localhost"}); !r.NameOK || r.NameWanted != "localhost" {
			t.Errorf("localhost asked for: %+v", r)
		}
	})
}

// What is no RPC port.
func TestProbeOfOthers(t *testing.T) {
	t.Parallel()
	good := rpctest.NewCA(t)
	conf := rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true))
	listen := func(answer func(net.Conn)) string {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { ln.Close() })
		go func() {
			for {
				c, err := ln.Accept()
				if err != nil {
					return
				}
				go func() { defer c.Close(); answer(c) }()
			}
		}()
		return ln.Addr().String()
	}
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	secure := httptest.NewUnstartedServer(http.NotFoundHandler())
	secure.Config.ErrorLog = log.New(io.Discard, "", 0)
	secure.StartTLS()
	defer secure.Close()
	const dead = "127.0.0.1:1" // a port that the system gives to no other test
	silent := listen(func(c net.Conn) { io.Copy(io.Discard, c) })
	ssh := listen(func(c net.Conn) { io.WriteString(c, "SSH-2.0-OpenSSH_9.6\r\n"); io.Copy(io.Discard, c) })
	odd := listen(func(c net.Conn) { io.WriteString(c, "220 mail.example ESMTP\r\n"); io.Copy(io.Discard, c) })
	shut := listen(func(c net.Conn) {})

	const short = 300 * time.Millisecond
	for _, row := range []struct {
		name, addr string
		timeout    time.Duration
		https      bool
		want       rpcprobe.Behind
		reachable  bool
		says       string
	}{
		{"nobody", dead, 0, false, rpcprobe.BehindNobody, false, "connection refused"},
		{"silence", silent, short, false, rpcprobe.BehindSilence, true, "does not answer"},
		// It is silent at first, and must answer then.
		{"a web server", strings.TrimPrefix(web.URL, "http://"), 2 * time.Second, false, rpcprobe.BehindHTTP, true, "web server"},
		{"an HTTPS server", strings.TrimPrefix(secure.URL, "https://"), 0, false, rpcprobe.BehindTLS, true, "HTTPS"},
		{"SSH", ssh, 0, false, rpcprobe.BehindSSH, true, "SSH"},
		{"mail", odd, 0, false, rpcprobe.BehindOther, true, "220 mail"},
		{"one that closes", shut, 0, false, rpcprobe.BehindOther, true, "closes every connection"},
		{"a web server as HTTPS", strings.TrimPrefix(web.URL, "http://"), 0, true, rpcprobe.BehindHTTP, true, "without TLS"},
		{"SSH as HTTPS", ssh, 0, true, rpcprobe.BehindSSH, true, "SSH"},
		{"nobody as HTTPS", dead, 0, true, rpcprobe.BehindNobody, false, "connection refused"},
		{"silence as HTTPS", silent, short, true, rpcprobe.BehindSilence, true, "does not answer"},
		{"one that closes, as HTTPS", shut, 0, true, rpcprobe.BehindOther, true, "does not support TLS"},
	} {
		t.Run(row.name, func(t *testing.T) {
			cfg := rpcprobe.Config{Addr: row.addr, TLS: conf, Timeout: row.timeout, HTTPS: row.https}
			begin, r := time.Now(), probe(t, cfg)
			for cfg.Timeout != 0 && cfg.Timeout < rpctest.Patience/8 && !r.Reachable { // on a busy machine, the connection alone can take longer
				cfg.Timeout *= 2
				begin, r = time.Now(), probe(t, cfg)
			}
			if r.Behind != row.want || r.Reachable != row.reachable || !strings.Contains(r.Err, row.says) || r.Usable || len(r.Verdicts) != 0 {
				t.Errorf("got %+v, want %s, %q", r, row.want, row.says)
			}
			if row.timeout != 0 && time.Since(begin) > rpctest.Patience/2 {
				t.Errorf("it took %s", time.Since(begin))
			}
		})
	}

	t.Run("RPC as HTTPS", func(t *testing.T) {
		for _, s := range []tlsutil.Stanza{{}, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true)} {
			_, target := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, s)})
			if r := probe(t, rpcprobe.Config{Addr: target.Addr, TLS: conf, HTTPS: true}); r.Behind != rpcprobe.BehindRPC || r.Err == "" || r.Usable {
				t.Errorf("got %+v", r)
			}
		}
	})

	// Its own ctx ends it, whatever the timeouts say.
	ctx, cancel := context.WithTimeout(context.Background(), short)
	defer cancel()
	begin := time.Now()
	if r := rpcprobe.Run(ctx, rpcprobe.Config{Addr: silent, Timeout: time.Hour}); r.Behind != rpcprobe.BehindSilence || time.Since(begin) > rpctest.Patience/2 {
		t.Errorf("after %s: %+v", time.Since(begin), r)
	}
}

// An HTTPS API that asks for certificates.
func TestProbeOfHTTPS(t *testing.T) {
	good := rpctest.NewCA(t)
	stanza := good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, false, false)
	server, err := tlsutil.New(tlsutil.Config{HTTPS: stanza, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	tc, err := server.IncomingHTTPS()
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := &http.Server{Handler: http.NotFoundHandler(), ErrorLog: log.New(io.Discard, "", 0)}
	go srv.Serve(tls.NewListener(ln, tc))
	defer srv.Close()

	client := func(s tlsutil.Stanza) *tlsutil.Configurator {
		c, err := tlsutil.New(tlsutil.Config{HTTPS: s, Datacenter: "dc1", Domain: "consul"}, nil)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	withCert := client(good.Stanza(good.Issue(t, tlsutil.RoleCLI, "dc1"), false, false, false))
	r := probe(t, rpcprobe.Config{Addr: ln.Addr().String(), TLS: withCert, HTTPS: true})
	if r.Behind != rpcprobe.BehindHTTPS || !r.RequiresCert || r.AcceptsNoCert || r.AcceptsPlaintext || !r.CertAccepted || !r.CertificateOK || r.NameWanted != "127.0.0.1" {
		t.Errorf("got %+v", r)
	}
	if !r.NameOK && !strings.Contains(r.Fix, "-additional-ipaddress") || r.NameOK != r.Usable {
		t.Errorf("got %+v", r)
	}
	if r = probe(t, rpcprobe.Config{Addr: ln.Addr().String(), TLS: withCert, HTTPS: true, ServerName: "server.dc1.consul"}); !r.Usable || !r.NameOK {
		t.Errorf("got %+v", r)
	}
	if r = probe(t, rpcprobe.Config{Addr: ln.Addr().String(), TLS: client(good.Stanza(nil, false, false, false)), HTTPS: true, ServerName: "localhost"}); r.Usable || !strings.Contains(r.Why, "requires a certificate") {
		t.Errorf("got %+v", r)
	}
}

// A member may open a connection and not need it any more. An outsider who stays silent is logged.
func TestUnusedConnection(t *testing.T) {
	t.Parallel()
	const openStream = "\x00\x01\x00\x01\x00\x00\x00\x01\x00\x00\x00\x00" // yamux: a window update with SYN for stream 1
	for _, sent := range []string{"", string(rpc.ByteRPC), string(rpc.ByteMux), string(rpc.ByteMux) + openStream} {
		for _, name := range []string{"member", ""} {
			var log expect.Log
			_, target := rpctest.Serve(t, rpcserver.Config{
				Log: hclog.New(&hclog.LoggerOptions{Output: &log, Level: hclog.Trace}), NameOf: func(netip.Addr) string { return name },
				Limits: rpcserver.Limits{HandshakeTimeout: 50 * time.Millisecond},
			})
			conn, err := net.Dial("tcp", target.Addr)
			if err != nil {
				t.Fatal(err)
			}
			io.WriteString(conn, sent)
			expect.Eventually(t, "the server gives up", func() bool { return strings.Contains(log.String(), "connection closed") })
			conn.Close()
			if strings.Contains(log.String(), "[WARN]") != (name == "") {
				t.Errorf("about the peer %q, which sent %q, the server logs %q", name, sent, log.String())
			}
		}
	}
}
