package rpc_test

import (
	"net/netip"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// What a reload of the client's settings does to its sessions: nothing where
// they are what they were; with a new certificate, new calls take a new
// connection and old ones end in their own time; a session that the new settings
// would not make is cut off after the grace.
func TestPoolRecheck(t *testing.T) {
	authority := rpctest.NewCA(t)
	stanza := authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), false, true, true)
	entered, gate := make(chan struct{}, 2), make(chan struct{})
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, stanza), Table: rpctest.Gated(entered, gate)})

	start := func(from tlsutil.Stanza) (*rpcclient.Pool, *tlsutil.Configurator, <-chan error) {
		conf := rpctest.Configurator(t, from)
		p := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf, DrainGrace: 50 * time.Millisecond})
		t.Cleanup(func() { p.Close() })
		done := make(chan error, 1)
		go func() { done <- p.Call(rpctest.WithTimeout(t), target, "Slow.Gate", rpctest.Echo{}, nil) }()
		<-entered
		return p, conf, done
	}
	update := func(p *rpcclient.Pool, conf *tlsutil.Configurator, to tlsutil.Stanza) {
		t.Helper()
		if err := conf.Update(tlsutil.Config{InternalRPC: to, Datacenter: "dc1", Domain: "consul"}); err != nil {
			t.Fatal(err)
		}
		p.Recheck()
	}
	ping := func(p *rpcclient.Pool) {
		t.Helper()
		if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil); err != nil {
			t.Fatal(err)
		}
	}
	encrypted, conf, renewed := start(stanza)
	plain, plainConf, cut := start(tlsutil.Stanza{})

	before := s.Stats().Accepted
	update(encrypted, conf, stanza)
	if ping(encrypted); s.Stats().Accepted != before {
		t.Error("a reload that changes nothing made a new connection")
	}
	stanza = authority.Stanza(authority.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true)
	update(encrypted, conf, stanza)
	if ping(encrypted); s.Stats().Accepted != before+1 {
		t.Errorf("%d new connections after a new certificate, want 1", s.Stats().Accepted-before)
	}
	update(plain, plainConf, authority.Stanza(authority.Issue(t, tlsutil.RoleClient, "dc1"), false, false, false))
	if ping(plain); s.Stats().Accepted != before+1 {
		t.Error("a connection in plaintext was replaced by another one in plaintext")
	}
	update(plain, plainConf, stanza)
	if err := <-cut; err == nil {
		t.Error("the call in plaintext was not cut off")
	}
	// By now as much time has gone by for the other call.
	close(gate)
	if err := <-renewed; err != nil {
		t.Errorf("a call during the change of the certificate: %v", err)
	}
}

// The first certificate ends a session in plaintext with a server that claims to refuse plaintext.
func TestFirstCertificateEndsForbiddenPlaintext(t *testing.T) {
	authority := rpctest.NewCA(t)
	ready := authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), false, false, false)
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, ready)})
	conf := rpctest.Configurator(t, tlsutil.Stanza{})
	p := rpctest.Pool(t, conf)
	p.SetTLSOnly(map[string]bool{target.Addr: true})
	for _, stanza := range []tlsutil.Stanza{{}, ready} {
		if err := conf.Update(tlsutil.Config{InternalRPC: stanza, Datacenter: "dc1", Domain: "consul"}); err != nil {
			t.Fatal(err)
		}
		p.Recheck()
		if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil); err != nil {
			t.Fatal(err)
		}
	}
	if accepted := s.Stats().Accepted; accepted != 2 {
		t.Errorf("%d connections, want one in plaintext and one with TLS", accepted)
	}
}

// A caller that is known by its address stays known on the connection that it has
// while a server turns verify_incoming on: what it has asked by then is answered,
// and the connection is closed.
func TestVerifyIncomingTurnedOnUnderACall(t *testing.T) {
	authority := rpctest.NewCA(t)
	cert := authority.Issue(t, tlsutil.RoleServer, "dc1")
	conf := rpctest.Configurator(t, authority.Stanza(cert, false, false, false))
	turnOn := func() {
		t.Helper()
		if err := conf.Update(tlsutil.Config{InternalRPC: authority.Stanza(cert, true, false, false), Datacenter: "dc1", Domain: "consul"}); err != nil {
			t.Fatal(err)
		}
	}
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: conf, AddrRole: func(netip.Addr) tlsutil.Role { return tlsutil.RoleClient }})
	p := rpctest.Pool(t, nil)
	call := func() error { return p.Call(rpctest.WithTimeout(t), target, "For.Client", rpctest.Echo{}, nil) }
	if err := call(); err != nil {
		t.Fatal(err)
	}
	turnOn()
	if err := call(); err != nil {
		t.Errorf("a call between the change and the look at the connections: %v", err)
	}
	s.Recheck()
	expect.Eventually(t, "the server closes the plaintext connection", func() bool { return s.Stats().Conns == 0 })
	if err := call(); err == nil {
		t.Error("a new plaintext connection was accepted")
	}
}
