package rpc_test

import (
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

var local = netip.MustParseAddr("127.0.0.1")

// Each connection counts once, as what it was when it was opened; what is open
// is counted as what it is now.
func TestConnectionsAreCounted(t *testing.T) {
	good := rpctest.NewCA(t)
	stanza := good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), false, false, false)
	conf := rpctest.Configurator(t, stanza)
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: conf})
	begin := time.Now()

	callOver := func(client tlsutil.Stanza) *rpcclient.Pool {
		t.Helper()
		p := rpctest.Pool(t, rpctest.Configurator(t, client))
		for range 3 {
			if err := p.Call(rpctest.WithTimeout(t), target, "For.Nobody", rpctest.Echo{}, nil); err != nil {
				if err := p.Call(rpctest.WithTimeout(t), target, "For.Client", rpctest.Echo{}, nil); err != nil {
					t.Fatal(err)
				}
			}
		}
		return p
	}
	plain := callOver(tlsutil.Stanza{})
	unverified := callOver(good.Stanza(nil, false, true, true))
	verified := callOver(good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true))

	got := s.Traffic()
	want := rpc.Counts{Plaintext: 1, Unverified: 1, Verified: 1, LastPlaintext: got.Total.LastPlaintext}
	if got.Total != want || got.Peers[local] != want || len(got.Peers) != 1 {
		t.Errorf("the server counts %+v, want %+v", got, want)
	}
	if got.Since.After(begin) || got.Total.LastPlaintext.Before(begin) {
		t.Errorf("since %s, last plaintext %s, and it is %s", got.Since, got.Total.LastPlaintext, begin)
	}
	if open := s.Traffic().Open; open != (rpc.Open{Plaintext: 1, Unverified: 1, Verified: 1}) {
		t.Errorf("open: %+v", open)
	}
	for p, want := range map[*rpcclient.Pool]rpc.Open{plain: {Plaintext: 1}, unverified: {Verified: 1}, verified: {Verified: 1}} {
		if got := p.Traffic().Open; got != want {
			t.Errorf("a pool has open %+v, want %+v", got, want)
		}
		tr := p.Traffic()
		if tr.Total.Plaintext != uint64(want.Plaintext) || tr.Total.Verified != uint64(want.Verified) || tr.Peers[local] != tr.Total {
			t.Errorf("a pool counts %+v, want %+v", tr, want)
		}
	}

	// Without a CA nobody is verified any more, though the connections stay.
	stanza.CAPEM = nil
	if err := conf.Update(tlsutil.Config{InternalRPC: stanza, Datacenter: "dc1", Domain: "consul"}); err != nil {
		t.Fatal(err)
	}
	s.Recheck()
	if open := s.Traffic().Open; open != (rpc.Open{Plaintext: 1, Unverified: 2}) {
		t.Errorf("open without a CA: %+v", open)
	}
	// Now plaintext and the one without a certificate go.
	stanza = good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true)
	if err := conf.Update(tlsutil.Config{InternalRPC: stanza, Datacenter: "dc1", Domain: "consul"}); err != nil {
		t.Fatal(err)
	}
	s.Recheck()
	expect.Eventually(t, "the others to close", func() bool { return s.Traffic().Open == rpc.Open{Verified: 1} })
	if after := s.Traffic().Total; after != want {
		t.Errorf("after two changes of the settings the counts are %+v, want %+v", after, want)
	}
	verified.Close()
	expect.Eventually(t, "all to close", func() bool { return s.Traffic().Open == rpc.Open{} })
	if open := verified.Traffic().Open; open != (rpc.Open{}) {
		t.Errorf("a closed pool has open %+v", open)
	}
}

// A peer needs no certificate to count as one without a post-quantum key exchange.
func TestWithoutPostQuantum(t *testing.T) {
	good := rpctest.NewCA(t)
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), false, false, false))})
	for _, row := range []struct {
		curves []tls.CurveID
		want   []netip.Addr
	}{{nil, nil}, {[]tls.CurveID{tls.CurveP256}, []netip.Addr{local}}} {
		client := good.Stanza(nil, false, true, true)
		client.Curves = row.curves
		if err := rpctest.Pool(t, rpctest.Configurator(t, client)).Call(rpctest.WithTimeout(t), target, "For.Nobody", rpctest.Echo{}, nil); err != nil {
			t.Fatal(err)
		}
		if got := s.WithoutPostQuantum(); !slices.Equal(got, row.want) {
			t.Errorf("with the curves %v: %v", row.curves, got)
		}
	}
}

// Who follows a server to TLS has not spoken plaintext with it.
func TestFallbackIsCountedAsTLS(t *testing.T) {
	good := rpctest.NewCA(t)
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true))})
	p := rpctest.Pool(t, rpctest.Configurator(t, good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, false, false)))
	if err := p.Call(rpctest.WithTimeout(t), target, "For.Client", rpctest.Echo{}, nil); err != nil {
		t.Fatal(err)
	}
	want := rpc.Counts{Verified: 1, Refused: 1}
	if got := s.Traffic().Total; got != want {
		t.Errorf("the server counts %+v, want %+v", got, want)
	}
	if got := p.Traffic().Total; got != want {
		t.Errorf("the pool counts %+v, want %+v", got, want)
	}
	if open := p.Traffic().Open; open != (rpc.Open{Verified: 1}) {
		t.Errorf("open: %+v", open)
	}
	if tr := p.Troubles(); len(tr) != 1 || !tr[0].Over || !strings.Contains(tr[0].Reason, "this connection is plaintext") {
		t.Errorf("the pool keeps %+v, want that plaintext was refused, and is over", tr)
	}
	if tr := s.Troubles(); len(tr) != 1 || !tr[0].Over || !strings.Contains(tr[0].Fix, "verify_outgoing = true on the peer") {
		t.Errorf("the server keeps %+v, want that plaintext was refused, and is over", tr)
	}
}

// Raft in plaintext is open as long as its owner keeps it.
func TestHandedConnectionsAreCounted(t *testing.T) {
	taken := make(chan net.Conn, 1)
	s, target := rpctest.Serve(t, rpcserver.Config{
		AddrRole: func(netip.Addr) tlsutil.Role { return tlsutil.RoleServer },
		Raft:     func(c net.Conn, _ rpcserver.Peer) { taken <- c },
	})
	p := rpctest.Pool(t, nil)
	c, err := p.Dial(rpctest.WithTimeout(t), target, rpc.ByteRaft)
	if err != nil {
		t.Fatal(err)
	}
	c.Write([]byte("x"))
	theirs := <-taken
	if a, b := s.Traffic().Open, p.Traffic().Open; a.Plaintext != 1 || b.Plaintext != 1 {
		t.Errorf("open: %+v and %+v, want one in plaintext", a, b)
	}
	c.Close()
	theirs.Close()
	expect.Eventually(t, "it to close", func() bool { return s.Traffic().Open == rpc.Open{} && p.Traffic().Open == rpc.Open{} })
	if a := s.Traffic().Total; a.Plaintext != 1 {
		t.Errorf("counts: %+v", a)
	}
}

// Operators ask for the counts and faults of an agent while others connect to it, and while it calls
// servers itself. Here the race detector looks at all of that together.
func TestReportsWhileOthersConnect(t *testing.T) {
	authority := rpctest.NewCA(t)
	server := func(in bool) *tlsutil.Configurator {
		return rpctest.Configurator(t, authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), in, false, false))
	}
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: server(true), Raft: func(c net.Conn, _ rpcserver.Peer) { c.Close() }})
	p := rpctest.Pool(t, server(false)) // calls in plaintext until the server refuses that
	report := func() {
		s.Stats()
		s.WithoutPostQuantum()
		if in, out := s.Traffic(), p.Traffic(); len(in.Peers) > 1 || len(out.Peers) > 1 {
			t.Errorf("there is one peer, and not %v and %v", in.Peers, out.Peers)
		}
		for _, tr := range append(s.Troubles(), p.Troubles()...) {
			if tr.Reason == "" || tr.Count == 0 || !tr.Peer.IsLoopback() {
				t.Errorf("half a fault: %+v", tr)
			}
		}
	}
	const rounds = 20
	var others sync.WaitGroup
	for range 4 {
		others.Go(func() {
			for range rounds {
				c, err := p.Dial(rpctest.WithTimeout(t), target, rpc.ByteRaft)
				if err != nil {
					t.Errorf("dial: %v", err)
					return
				}
				c.Close()
				if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil); err != nil {
					t.Errorf("call: %v", err)
					return
				}
				report()
			}
		})
	}
	others.Go(func() {
		for range rounds {
			outsider, err := net.Dial("tcp", target.Addr)
			if err != nil {
				t.Error(err)
				return
			}
			outsider.Write([]byte{rpc.ByteRPC})
			io.Copy(io.Discard, outsider) // until the server closes the connection
			outsider.Close()
			report()
		}
	})
	others.Wait()
	if n := s.Traffic().Total.Refused; n < rounds {
		t.Errorf("%d connections were refused, want at least %d", n, rounds)
	}
}
