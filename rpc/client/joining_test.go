package client_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// An agent without a certificate can connect to a strict server, and can then call only the
// methods for agents that join. A certificate gives it no other rights on such a connection.
func TestJoiningAgentMayOnlyJoin(t *testing.T) {
	t.Parallel()
	ca := rpctest.NewCA(t)
	methods := rpctest.Table()
	presented := make(chan int, 1)
	methods["For.Joining"] = rpcserver.Row{Access: wire.AllowJoining, Handle: func(_ context.Context, c *rpcserver.Call) error {
		presented <- len(c.Peer.Presented)
		return c.Reply(nil)
	}}
	server := rpctest.Configurator(t, ca.Stanza(ca.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true))
	s, target := rpctest.Serve(t, rpcserver.Config{Table: methods, TLS: server})
	parsed, err := tlsutil.ParseCertificates(ca.Pair.Cert)
	if err != nil {
		t.Fatal(err)
	}
	hash, err := tlsutil.PublicKeyHash(parsed[0].PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	cluster := tlsutil.JoinTarget{CAHash: hash, Datacenter: "dc1", Domain: "consul"}
	own := ca.Issue(t, tlsutil.RoleServer, "dc1")
	for _, member := range [][]byte{nil, append(own.Cert, own.Key...)} {
		conf, err := cluster.Config(member)
		if err != nil {
			t.Fatal(err)
		}
		call := func(method string) error {
			return rpcclient.CallJoining(rpctest.WithTimeout(t), netip.Addr{}, target.Addr, conf, method, rpctest.Echo{}, nil)
		}
		if err := call("For.Joining"); err != nil {
			t.Fatal(err)
		}
		if n := <-presented; n != min(len(member), 1) {
			t.Errorf("the handler sees %d certificates", n)
		}
		for name := range rpctest.Table() {
			if err := call(name); !errors.Is(err, wire.ErrPermissionDenied) {
				t.Errorf("%s: %v, want permission denied", name, err)
			}
		}
		s.Recheck() // does not disturb connections of agents that join
	}
	outsider := cluster
	outsider.CAHash = sha256.Sum256(nil)
	conf, err := outsider.Config(nil)
	if err != nil {
		t.Fatal(err)
	}
	err = rpcclient.CallJoining(rpctest.WithTimeout(t), netip.Addr{}, target.Addr, conf, "For.Joining", rpctest.Echo{}, nil)
	if !errors.Is(err, tlsutil.ErrOtherCluster) || !strings.Contains(err.Error(), target.Addr) {
		t.Errorf("%v, want an error that says the server is of another cluster", err)
	}
}

// A member's ordinary connection gives no access to the methods for agents that join.
func TestJoiningMethodsNeedTheirOwnConnection(t *testing.T) {
	t.Parallel()
	ca := rpctest.NewCA(t)
	methods := rpcserver.Table{"For.Joining": {Access: wire.AllowJoining, Handle: func(_ context.Context, c *rpcserver.Call) error { return c.Reply(nil) }}}
	stanza := ca.Stanza(ca.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true)
	_, target := rpctest.Serve(t, rpcserver.Config{Table: methods, TLS: rpctest.Configurator(t, stanza)})
	p := rpctest.Pool(t, rpctest.Configurator(t, stanza))
	if err := p.Call(rpctest.WithTimeout(t), target, "For.Joining", rpctest.Echo{}, nil); !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("%v, want permission denied", err)
	}
}

// A call for the session goes only to a server that a joining agent would accept, however little the pool itself verifies.
func TestCallOnSession(t *testing.T) {
	t.Parallel()
	ca := rpctest.NewCA(t)
	cas, err := tlsutil.ParseCertificates(ca.Pair.Cert)
	if err != nil {
		t.Fatal(err)
	}
	outsider := tlsutil.JoinTarget{Datacenter: "dc1", Domain: "consul"}
	cluster := outsider.WithCAs(cas)
	for name, row := range map[string]struct {
		serverRole tlsutil.Role
		overTLS    bool
		target     tlsutil.JoinTarget
		isSent     bool
	}{
		"a server":                      {tlsutil.RoleServer, true, cluster, true},
		"plaintext":                     {tlsutil.RoleServer, false, cluster, false},
		"a client that poses as one":    {tlsutil.RoleClient, true, cluster, false},
		"a CA that only the pool knows": {tlsutil.RoleServer, true, outsider, false},
	} {
		methods, presented := rpctest.Table(), make(chan int, 2)
		methods["Count.Presented"] = rpcserver.Row{Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error {
			presented <- len(c.Presented())
			return nil
		}}
		server := rpctest.Configurator(t, ca.Stanza(ca.Issue(t, row.serverRole, "dc1"), false, false, false))
		s, target := rpctest.Serve(t, rpcserver.Config{Table: methods, TLS: server})
		p := rpctest.Pool(t, rpctest.Configurator(t, ca.Stanza(ca.Issue(t, tlsutil.RoleClient, "dc1"), false, row.overTLS, false)))
		call := func() error {
			return p.CallOnSession(rpctest.WithTimeout(t), target.Addr, row.target, "Count.Presented", rpctest.Echo{}, nil)
		}
		if err := call(); !rpc.NotSent(err) || s.Stats().Accepted != 0 {
			t.Errorf("%s, without a session: %v, after %d connections", name, err, s.Stats().Accepted)
		}
		if err := p.Call(rpctest.WithTimeout(t), target, "Count.Presented", rpctest.Echo{}, nil); err != nil {
			t.Fatal(err)
		}
		if n := <-presented; (n > 0) != row.overTLS {
			t.Errorf("%s: the handler sees %d certificates", name, n)
		}
		if err := call(); (len(presented) > 0) != row.isSent || rpc.NotSent(err) == row.isSent {
			t.Errorf("%s: %v, after %d calls", name, err, len(presented))
		}
	}
}
