package rpc_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// book is a log that a test reads.
type book struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (b *book) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.buf.Write(p)
}

func (b *book) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.ReplaceAll(b.buf.String(), `\"`, `"`)
}

func (b *book) logger() hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{Output: b, Level: hclog.Warn})
}

// bareEnd is a line or an error that says no more than that a connection ended.
var bareEnd = regexp.MustCompile(`(reason=|: )"?(EOF|unexpected EOF|read tcp [^ ]* ?[^ ]* connection reset by peer)"?$`)

// Deliberate mistakes between a server and a pool: each end says what was shown,
// what was wanted and what to change, and keeps it for who asks.
//
// What we rely on in crypto/tls: the texts of its errors and alerts.
// Why: it has no error values for most reasons why a handshake fails.
func TestMistakesAreExplainedOnBothEnds(t *testing.T) {
	good, evil := rpctest.NewCA(t), rpctest.NewCA(t)
	both := append(append([]byte{}, good.Pair.Cert...), evil.Pair.Cert...)
	server := func(in bool) tlsutil.Stanza {
		return good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), in, in, in)
	}
	client := good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true)
	withCA := func(s tlsutil.Stanza, pem []byte) tlsutil.Stanza { s.CAPEM = pem; return s }
	const day = 24 * time.Hour

	rows := []struct {
		name                 string
		server, client       tlsutil.Stanza
		serverDC             string
		serverClock, ours    time.Duration // how far each clock is ahead
		method               string        // "" is Status.Ping, "raft" a Raft connection
		serverSays, poolSays string
		serverFix, poolFix   string
		noFault              bool // on the pool's end: its call was answered
	}{
		{name: "plaintext to a strict server", server: server(true), client: tlsutil.Stanza{},
			serverSays: `Non-TLS connection attempted with VerifyIncoming set`, serverFix: `verify_outgoing = true on the peer`,
			poolSays: `this connection is plaintext: the server may have verify_incoming on`, poolFix: `verify_outgoing = true here`},
		{name: "TLS to a server without a certificate", server: tlsutil.Stanza{}, client: client,
			serverSays: `the peer uses TLS, but this agent has no certificate`, serverFix: `set cert_file, key_file and ca_file here`,
			poolSays: `closed the connection during the TLS handshake.*may not accept TLS`, poolFix: `set cert_file and key_file there`},
		{name: "the caller's CA is unknown", server: server(true), client: withCA(evil.Stanza(evil.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true), both),
			serverSays: `not signed by our CA .*names \["client.dc1.consul" `, serverFix: `ca_file here`,
			poolSays: `the peer does not trust our certificate's CA .*ours has names \["client.dc1.consul" `, poolFix: `ca_file on the peer`},
		{name: "the server's CA is unknown", server: server(true), client: evil.Stanza(evil.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true),
			serverSays: `the peer refused our certificate .*ours has names \["server.dc1.consul" .*our clock says`, serverFix: `lictor encryption status`,
			poolSays: `not signed by our CA .*names \["server.dc1.consul"`, poolFix: `from the cluster's CA`},
		{name: "the caller's certificate has expired", server: server(true), client: client, serverClock: 36 * time.Hour,
			serverSays: `has expired or is not valid yet: our clock says \S+, presented names \["client.dc1.consul" .* valid \S+ to \S+`, serverFix: `renew it there`,
			poolSays: `our certificate has expired: .*ours has .*valid \S+ to \S+; our clock says \S+`, poolFix: `fix whichever clock`},
		{name: "the caller's certificate is not valid yet", server: server(true), client: client, serverClock: -2 * day,
			serverSays: `our clock says \S+, presented names \["client.dc1.consul" `, serverFix: `not valid yet: fix whichever clock`,
			poolSays: `ours has .*valid \S+ to \S+; our clock says \S+`, poolFix: `fix whichever clock`},
		{name: "the server's certificate has expired", server: server(true), client: client, ours: 36 * time.Hour,
			serverSays: `the peer refused our certificate .*valid \S+ to \S+; our clock says \S+`, serverFix: `lictor encryption status`,
			poolSays: `our clock says \S+, presented names \["server.dc1.consul"`, poolFix: `renew it there`},
		{name: "the server's certificate is a client's", server: good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), true, true, true), client: client,
			serverSays: `the peer refused our certificate .*ours has names \["client.dc1.consul" `, serverFix: `is not a server certificate.*server.dc1.consul.*tls cert create -server`,
			poolSays: `the required name "server.dc1.consul": presented names \["client.dc1.consul"`, poolFix: `tls cert create -server`},
		{name: "a server of another datacenter", server: good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc2"), true, true, true), serverDC: "dc2", client: client,
			serverSays: `the peer refused our certificate .*names \["server.dc2.consul"`, serverFix: `lictor encryption status`,
			poolSays: `the required name "server.dc1.consul": presented names \["server.dc2.consul"`, poolFix: `compare datacenter`},
		{name: "no certificate", server: server(true), client: good.Stanza(nil, false, true, true),
			serverSays: `the peer presented no certificate, but verify_incoming is on`, serverFix: `set cert_file and key_file on the peer`,
			poolSays: `the peer requires a certificate \(verify_incoming\), but we presented none`, poolFix: `set cert_file and key_file here`},
		{name: "Raft with a client's certificate", server: server(true), client: client, method: "raft",
			serverSays: `Raft is for servers of this datacenter`, serverFix: `tls cert create -server`,
			poolSays: `Raft is for servers of its datacenter, and the role of our certificate is "client"`, poolFix: `makes it a server`},
		{name: "Raft in plaintext", server: server(true), client: tlsutil.Stanza{}, method: "raft",
			serverSays: `Non-TLS connection attempted`, serverFix: `verify_outgoing = true on the peer`,
			poolSays: `this connection is plaintext`, poolFix: `verify_outgoing = true here`},
		{name: "Raft with a certificate of an unknown CA", server: server(true), client: withCA(evil.Stanza(evil.Issue(t, tlsutil.RoleServer, "dc1"), false, true, true), both), method: "raft",
			serverSays: `not signed by our CA`, serverFix: `ca_file here`,
			poolSays: `does not trust our certificate's CA`, poolFix: `ca_file on the peer`},
		{name: "a server's method with a client's certificate", server: server(true), client: client, method: "For.Server", noFault: true,
			serverSays: `For.Server may be called by server`, serverFix: `tls cert create -server`,
			poolSays: `Permission denied: For.Server may be called by server, and this connection is client`},
	}
	for _, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			if row.serverDC == "" {
				row.serverDC = "dc1"
			}
			serverTLS, serverClock := rpctest.Clocked(t, row.server, row.serverDC)
			poolTLS, poolClock := rpctest.Clocked(t, row.client, "dc1")
			serverClock.Ahead.Store(int64(row.serverClock))
			poolClock.Ahead.Store(int64(row.ours))
			var serverLog, poolLog book
			s, target := rpctest.Serve(t, rpcserver.Config{
				TLS: serverTLS, Log: serverLog.logger(), Raft: func(c net.Conn, _ rpcserver.Peer) { c.Close() },
				NameOf: func(netip.Addr) string { return "web-7" },
			})
			p := rpcclient.NewPool(rpcclient.PoolConfig{TLS: poolTLS, Log: poolLog.logger()})
			defer p.Close()

			err := call(t, p, target, row.method)
			if err == nil {
				t.Fatal("it worked")
			}
			if strings.Contains(row.serverSays, "this agent has no certificate") { // the first attempt of a member is no warning
				call(t, p, target, row.method)
			}
			if !regexp.MustCompile(row.poolSays).MatchString(strings.ReplaceAll(err.Error(), `\"`, `"`)) || bareEnd.MatchString(err.Error()) {
				t.Errorf("the caller is told %q, want %q", err, row.poolSays)
			}
			check := func(end string, log *book, says, fix string, faults []rpc.Trouble) {
				t.Helper()
				lines := regexp.MustCompile(`(?m)^.*`+says+`.*$`).FindAllString(log.String(), -1)
				if len(lines) != 1 {
					t.Errorf("%s logged %d lines with %q, want 1:\n%s", end, len(lines), says, log.String())
				} else if !regexp.MustCompile(fix).MatchString(lines[0]) || bareEnd.MatchString(lines[0]) {
					t.Errorf("%s logged %s\nwant the fix %q", end, lines[0], fix)
				}
				if len(faults) != 1 {
					t.Fatalf("%s has faults %+v, want one", end, faults)
				}
				tr := faults[0]
				if !regexp.MustCompile(says).MatchString(tr.Reason) || !regexp.MustCompile(fix).MatchString(tr.Fix) || tr.Peer.String() != "127.0.0.1" ||
					tr.Name == "" || tr.Count < 1 || tr.Over || time.Since(tr.Time) > time.Minute {
					t.Errorf("%s keeps %+v\nwant %q and %q", end, tr, says, fix)
				}
			}
			expect.Eventually(t, "the server's line", func() bool { return len(s.Troubles()) == 1 && serverLog.String() != "" })
			check("the server", &serverLog, row.serverSays, row.serverFix, s.Troubles())
			if !strings.Contains(serverLog.String(), "node=web-7") {
				t.Errorf("the server does not name the peer: %s", serverLog.String())
			}
			if said := serverLog.String() + poolLog.String(); strings.Contains(said, "= false") {
				t.Errorf("the advice lowers security: %s", said)
			}
			if row.serverClock == 0 && row.ours == 0 {
				defer wantJoinTokenAdvice(t, s, p, func() { call(t, p, target, row.method) }, serverTLS, poolTLS)
			}
			if row.noFault {
				if tr := p.Troubles(); len(tr) != 0 {
					t.Errorf("the pool keeps %+v", tr)
				}
				return
			}
			check("the pool", &poolLog, row.poolSays, row.poolFix, p.Troubles())
			if got := p.Traffic().Total; got.Refused == 0 {
				t.Errorf("the pool counts %+v, want it refused", got)
			}
			if got := s.Traffic(); got.Total.Refused == 0 || got.Peers[netip.MustParseAddr("127.0.0.1")] != got.Total || got.Total.Plaintext+got.Total.Unverified+got.Total.Verified != 0 {
				t.Errorf("the server counts %+v, want it refused and nothing else", got)
			}

			// A second time says nothing new, and is counted.
			before := poolLog.String()
			if call(t, p, target, row.method) == nil {
				t.Error("the second time it worked")
			}
			if now := poolLog.String(); now != before {
				t.Errorf("the pool says it again: %s", now[len(before):])
			}
			if tr := p.Troubles(); len(tr) != 1 || tr[0].Count < 2 {
				t.Errorf("the pool keeps %+v, want it counted", tr)
			}
		})
	}
}

// call makes a call, or opens a Raft connection and waits for an answer.
func call(t *testing.T, p *rpcclient.Pool, target rpcclient.Target, method string) error {
	ctx := rpctest.WithTimeout(t)
	switch method {
	case "":
		method = "Status.Ping"
	case "raft":
		c, err := p.Dial(ctx, target, rpc.ByteRaft)
		if err != nil {
			return err
		}
		defer c.Close()
		c.SetDeadline(time.Now().Add(rpctest.Patience))
		c.Write([]byte("request")) // an error of it is one of the read too
		_, err = c.Read(make([]byte, 1))
		return err
	}
	return p.Call(ctx, target, method, rpctest.Echo{}, nil)
}

// wantJoinTokenAdvice repeats a refused call in a cluster whose servers issue the certificates. Neither end may then advise files.
func wantJoinTokenAdvice(t *testing.T, s *rpcserver.Server, p *rpcclient.Pool, call func(), ends ...*tlsutil.Configurator) {
	for _, end := range ends {
		end.UseSetup(func(netip.Addr) tlsutil.Setup { return tlsutil.SetupOutside })
	}
	expect.Eventually(t, "both ends to advise a join token", func() bool {
		call()
		return !slices.ContainsFunc(append(s.Troubles(), p.Troubles()...), func(tr rpc.Trouble) bool {
			return strings.Contains(tr.Fix, "_file") || strings.Contains(tr.Fix, "tls cert")
		})
	})
}

// A fault is over once a connection works.
func TestFaultIsOver(t *testing.T) {
	good := rpctest.NewCA(t)
	serverTLS, _ := rpctest.Clocked(t, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true), "dc1")
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: serverTLS})
	poolTLS, _ := rpctest.Clocked(t, good.Stanza(nil, false, true, true), "dc1")
	p := rpctest.Pool(t, poolTLS)
	if call(t, p, target, "") == nil {
		t.Fatal("a caller without a certificate was let in")
	}
	// The server may record the refusal after the caller has seen it.
	expect.Eventually(t, "the server records the refusal", func() bool { return len(s.Troubles()) > 0 })
	err := poolTLS.Update(tlsutil.Config{InternalRPC: good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true), Datacenter: "dc1", Domain: "consul"})
	if err != nil {
		t.Fatal(err)
	}
	p.Recheck()
	if err := call(t, p, target, ""); err != nil {
		t.Fatal(err)
	}
	for end, list := range map[string][]rpc.Trouble{"server": s.Troubles(), "pool": p.Troubles()} {
		if len(list) != 1 || !list[0].Over {
			t.Errorf("%s: %+v, want one that is over", end, list)
		}
	}
}

// A server that has stopped is not unreachable because it once refused a connection.
func TestFaultIsOverWhenTheServerStops(t *testing.T) {
	good := rpctest.NewCA(t)
	poolTLS, _ := rpctest.Clocked(t, good.Stanza(nil, false, true, true), "dc1")
	p := rpctest.Pool(t, poolTLS)
	serverTLS, _ := rpctest.Clocked(t, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true), "dc1")
	_, target := rpctest.Serve(t, rpcserver.Config{TLS: serverTLS})
	if call(t, p, target, "") == nil {
		t.Fatal("a caller without a certificate was let in")
	}
	expect.Eventually(t, "a fault", func() bool { list := p.Troubles(); return len(list) == 1 && !list[0].Over })
	target.Addr = "127.0.0.1:0" // nothing can listen there, while another test could get the port of a stopped server
	expect.Eventually(t, "the fault to be over", func() bool { return call(t, p, target, "") != nil && p.Troubles()[0].Over })
}

// What an end that is not ours may do wrong, as the other end sees it.
func TestMistakesOfOthers(t *testing.T) {
	good := rpctest.NewCA(t)
	strict := good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true)
	only13 := strict
	only13.MinVersion = "TLSv1_3"
	pair, err := tls.X509KeyPair(strict.CertPEM, strict.KeyPEM)
	if err != nil {
		t.Fatal(err)
	}

	t.Run("callers", func(t *testing.T) {
		for _, row := range []struct {
			name   string
			server tlsutil.Stanza
			tls    *tls.Config
			want   string
		}{
			{"an old TLS version", only13, &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}, `TLS versions below our tls_min_version, which is TLS 1.3`},
			{"no cipher suite in common", strict, &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256}}, `no TLS cipher suite in common`},
			{"no certificate over TLS 1.2", strict, &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}, `the peer presented no certificate, but verify_incoming is on`},
		} {
			t.Run(row.name, func(t *testing.T) {
				var log book
				serverTLS, _ := rpctest.Clocked(t, row.server, "dc1")
				s, target := rpctest.Serve(t, rpcserver.Config{TLS: serverTLS, Log: log.logger()})
				c, err := net.Dial("tcp", target.Addr)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				c.Write([]byte{rpc.ByteTLS})
				if tls.Client(c, row.tls).Handshake() == nil {
					t.Fatal("the handshake worked")
				}
				expect.Eventually(t, "the server's line", func() bool { return len(s.Troubles()) == 1 && log.String() != "" })
				if tr := s.Troubles()[0]; !strings.Contains(tr.Reason, row.want) || tr.Fix == "" {
					t.Errorf("the server keeps %+v, want %q", tr, row.want)
				}
				if !strings.Contains(log.String(), row.want) {
					t.Errorf("the server logged %s, want %q", log.String(), row.want)
				}
			})
		}
	})

	t.Run("servers", func(t *testing.T) {
		for _, row := range []struct {
			name   string
			client tlsutil.Stanza
			answer func(net.Conn)
			want   string
		}{
			{"an old TLS version", only13, func(c net.Conn) {
				c.Read(make([]byte, 1))
				tls.Server(c, &tls.Config{Certificates: []tls.Certificate{pair}, MaxVersion: tls.VersionTLS12}).Handshake()
			}, `does not support a TLS version that we allow (tls_min_version)`},
			{"a web server", strict, func(c net.Conn) {
				c.Read(make([]byte, 512))
				io.WriteString(c, "HTTP/1.1 400 Bad Request\r\n\r\n")
			}, `the peer does not support TLS on this port`},
			{"one that hangs up", strict, func(c net.Conn) { c.Read(make([]byte, 512)) }, `closed the connection during the TLS handshake`},
			{"one that resets", strict, func(c net.Conn) {
				c.Read(make([]byte, 1))
				c.(*net.TCPConn).SetLinger(0)
			}, `closed the connection during the TLS handshake`},
		} {
			t.Run(row.name, func(t *testing.T) {
				ln, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				defer ln.Close()
				go func() {
					for {
						c, err := ln.Accept()
						if err != nil {
							return
						}
						row.answer(c)
						c.Close()
					}
				}()
				var log book
				poolTLS, _ := rpctest.Clocked(t, row.client, "dc1")
				p := rpcclient.NewPool(rpcclient.PoolConfig{TLS: poolTLS, Log: log.logger()})
				defer p.Close()
				err = call(t, p, rpcclient.Target{Addr: ln.Addr().String(), Datacenter: "dc1", Name: "odd"}, "")
				if err == nil || !strings.Contains(err.Error(), row.want) || bareEnd.MatchString(err.Error()) {
					t.Errorf("got %v, want %q", err, row.want)
				}
				if tr := p.Troubles(); len(tr) != 1 || !strings.Contains(tr[0].Reason, row.want) || tr[0].Name != "odd" || tr[0].Fix == "" {
					t.Errorf("the pool keeps %+v, want %q", tr, row.want)
				}
			})
		}
	})
}

// What has nothing to do with encryption is no fault of this kind.
func TestOtherFailuresAreNoFault(t *testing.T) {
	s, target := rpctest.Serve(t, rpcserver.Config{})
	p := rpctest.Pool(t, nil)
	var remote rpc.RemoteError
	if err := p.Call(rpctest.WithTimeout(t), target, "Bad.Error", rpctest.Echo{}, nil); !errors.As(err, &remote) {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Millisecond)
	defer cancel()
	if p.Call(ctx, target, "Slow.Wait", rpctest.Echo{}, nil) == nil {
		t.Fatal("it did not wait")
	}
	c, err := net.Dial("tcp", target.Addr) // a port scan
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	dead, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	dead.Close()
	if p.Call(rpctest.WithTimeout(t), rpcclient.Target{Addr: dead.Addr().String(), Datacenter: "dc1"}, "Status.Ping", rpctest.Echo{}, nil) == nil {
		t.Fatal("nobody answered")
	}
	if a, b := s.Troubles(), p.Troubles(); len(a) != 0 || len(b) != 0 {
		t.Errorf("faults: %+v, %+v", a, b)
	}
	if a, b := s.Traffic().Total, p.Traffic().Total; a.Refused != 0 || b.Refused != 0 || a.Plaintext != 1 || b.Plaintext != 1 {
		t.Errorf("counts: %+v, %+v", a, b)
	}
}
