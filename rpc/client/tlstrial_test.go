package client_test

import (
	"context"
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// Try calls the server with the settings on trial, and not with those of the pool.
func TestTryOtherTLSSettings(t *testing.T) {
	t.Parallel()
	authority, other := rpctest.NewCA(t), rpctest.NewCA(t)
	_, target := rpctest.Serve(t, rpcserver.Config{
		TLS: rpctest.Configurator(t, authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true)),
	})
	cert := authority.Issue(t, tlsutil.RoleClient, "dc1")
	p := rpctest.Pool(t, rpctest.Configurator(t, authority.Stanza(cert, false, true, true)))
	for name, row := range map[string]struct {
		trial tlsutil.Stanza
		works bool
	}{
		"the right CA":             {authority.Stanza(cert, false, true, true), true},
		"TLS only after a refusal": {authority.Stanza(cert, false, false, false), true},
		"another CA":               {other.Stanza(other.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true), false},
		"plaintext":                {tlsutil.Stanza{}, false},
	} {
		why, err := p.Try(rpctest.WithTimeout(t), target, rpctest.Configurator(t, row.trial))
		if (err == nil) != row.works || (why.Reason == "") != row.works {
			t.Errorf("%s: %v, with the diagnosis %+v", name, err, why)
		}
	}
}

// A client agent needs one handshake from the step ready to the step strict. Its blocking queries leave the plaintext session at once.
func TestRehearsalOpensTheNextSession(t *testing.T) {
	t.Parallel()
	authority := rpctest.NewCA(t)
	serverCert, clientCert := authority.Issue(t, tlsutil.RoleServer, "dc1"), authority.Issue(t, tlsutil.RoleClient, "dc1")
	serverConf := rpctest.Configurator(t, authority.Stanza(serverCert, false, false, false))
	conf := rpctest.Configurator(t, authority.Stanza(clientCert, false, false, false))
	queriesOverTLS, methods := make(chan bool, 8), rpctest.Table()
	methods[wire.MethodKVSGet] = rpcserver.Row{Access: wire.AllowAll, Handle: func(ctx context.Context, c *rpcserver.Call) error {
		ctx, stop := c.UntilGone(ctx)
		defer stop()
		queriesOverTLS <- c.Peer.TLS
		<-ctx.Done()
		return ctx.Err()
	}}
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: serverConf, Table: methods})
	p := rpctest.Pool(t, conf)
	router := rpcroute.New("dc1", p, rpcroute.Options{})
	router.SetServers("dc1", []rpcclient.Target{target})
	query := &wire.KeyRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: 1}}
	go router.Call(t.Context(), wire.MethodKVSGet, query, nil, rpcroute.CallOptions{})
	wantQuery := func(when string, overTLS bool, connections uint64) {
		t.Helper()
		select {
		case got := <-queriesOverTLS:
			if accepted := s.Stats().Accepted; got != overTLS || accepted != connections {
				t.Fatalf("%s: the query uses TLS: %t, after %d connections; want %t and %d", when, got, accepted, overTLS, connections)
			}
		case <-time.After(rpctest.Patience):
			t.Fatalf("%s: the query has not moved", when)
		}
		expect.Eventually(t, "the other connections close", func() bool { return s.Stats().Conns == 1 })
	}
	takeStep := func(step wire.SecureStep) {
		t.Helper()
		m := step.Settings()
		for conf, cert := range map[*tlsutil.Configurator]*tlsutil.Pair{conf: clientCert, serverConf: serverCert} {
			stanza := authority.Stanza(cert, m.VerifyIncoming, m.VerifyOutgoing, m.VerifyServerHostname)
			if err := conf.Update(tlsutil.Config{InternalRPC: stanza, Datacenter: "dc1", Domain: "consul"}); err != nil {
				t.Fatal(err)
			}
		}
		p.Recheck()
		s.Recheck()
	}
	rehearse := func() {
		t.Helper()
		if err := p.Rehearse(rpctest.WithTimeout(t), target); err != nil {
			t.Fatal(err)
		}
	}

	wantQuery("ready", false, 1)
	rehearse()
	wantQuery("after the rehearsal", true, 2)
	takeStep(wire.SecureSending)
	takeStep(wire.SecureStrict)
	if err := p.Call(rpctest.WithTimeout(t), target, "For.Client", rpctest.Echo{}, nil); err != nil || s.Stats().Accepted != 2 {
		t.Fatalf("strict: %v, after %d connections; want 2", err, s.Stats().Accepted)
	}
	rehearse() // an open session does not show that a new handshake would work
	takeStep(wire.SecureReady)
	wantQuery("back at ready", false, 4)
}

// A rehearsal names what would fail. The pool goes on in plaintext after a failure, and if its certificate might get it fewer rights.
func TestRehearsalsThatLeaveTheSessionAlone(t *testing.T) {
	t.Parallel()
	authority, other := rpctest.NewCA(t), rpctest.NewCA(t)
	ready := func(c *rpctest.CA, role tlsutil.Role, dc string) tlsutil.Stanza {
		return c.Stanza(c.Issue(t, role, dc), false, false, false)
	}
	server, client := ready(authority, tlsutil.RoleServer, "dc1"), ready(authority, tlsutil.RoleClient, "dc1")
	for name, row := range map[string]struct {
		server, own tlsutil.Stanza
		revokesUs   bool
		want        string // in the error
	}{
		"a server of another CA":   {server: ready(other, tlsutil.RoleServer, "dc1"), own: client, want: "CA"},
		"a server without name":    {server: client, own: client, want: "server.dc1.consul"},
		"a server without TLS":     {own: client, want: "closed the connection"},
		"a server that refuses us": {server: server, own: client, revokesUs: true, want: "our certificate"},
		"we are a server":          {server: server, own: server},
		"we have another role":     {server: server, own: ready(authority, tlsutil.RoleServer, "dc2")},
	} {
		t.Run(name, func(t *testing.T) {
			serverConf := rpctest.Configurator(t, row.server)
			serverConf.RefuseRevoked(func(*x509.Certificate) bool { return row.revokesUs })
			s, target := rpctest.Serve(t, rpcserver.Config{TLS: serverConf})
			p := rpctest.Pool(t, rpctest.Configurator(t, row.own))
			callInPlaintext := func() {
				t.Helper()
				if err := p.Call(rpctest.WithTimeout(t), target, "For.Nobody", rpctest.Echo{}, nil); err != nil {
					t.Fatal(err)
				}
			}
			callInPlaintext()
			if err := p.Rehearse(rpctest.WithTimeout(t), target); (err == nil) != (row.want == "") || !strings.Contains(fmt.Sprint(err), row.want) {
				t.Errorf("got %v, want %q", err, row.want)
			}
			callInPlaintext()
			expect.Eventually(t, "the rehearsal closes its connection", func() bool { return s.Stats().Conns == 1 })
		})
	}
}
