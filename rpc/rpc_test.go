package rpc_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/yamux"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

func TestCallAndErrors(t *testing.T) {
	authority := rpctest.NewCA(t)
	both := authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true)
	for name, stanza := range map[string]tlsutil.Stanza{"plaintext": {}, "TLS": both} {
		t.Run(name, func(t *testing.T) {
			_, target := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, stanza)})
			p := rpctest.Pool(t, rpctest.Configurator(t, stanza))
			var got rpctest.Echo
			sent := rpctest.Echo{Text: strings.Repeat("x", 300), Bytes: []byte{0, 1, 0xff}}
			if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", sent, &got); err != nil || got.Text != sent.Text || string(got.Bytes) != string(sent.Bytes) {
				t.Fatalf("got %+v, %v", got, err)
			}
			for method, want := range map[string]string{
				"Bad.Error":     "no such luck",
				"Bad.Panic":     "internal error",
				"Nothing.There": "rpc: can't find service Nothing.There",
				"Status.There":  "rpc: can't find method Status.There",
			} {
				var remote rpc.RemoteError
				if err := p.Call(rpctest.WithTimeout(t), target, method, rpctest.Echo{}, nil); !errors.As(err, &remote) || string(remote) != want {
					t.Errorf("%s: %v, want %q", method, err, want)
				}
			}
			if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", sent, &got); err != nil {
				t.Errorf("after the errors: %v", err)
			}
		})
	}
}

func TestStream(t *testing.T) {
	_, target := rpctest.Serve(t, rpcserver.Config{})
	c, err := rpctest.Pool(t, nil).Dial(rpctest.WithTimeout(t), target, rpc.ByteRPC)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	type header struct {
		ServiceMethod string
		Seq           uint64
		Error         string
	}
	request, err := rpc.AppendObject(nil, header{ServiceMethod: "Stream.Frames", Seq: 7})
	if err != nil {
		t.Fatal(err)
	}
	if request, err = rpc.AppendObject(request, rpctest.Echo{}); err != nil {
		t.Fatal(err)
	}
	c.SetDeadline(time.Now().Add(rpctest.Patience))
	if _, err := c.Write(request); err != nil {
		t.Fatal(err)
	}
	in := bufio.NewReader(c)
	var head header
	if err := rpc.ReadObject(in, 1024, &head); err != nil || head.Seq != 7 || head.Error != "" {
		t.Fatalf("got %+v, %v", head, err)
	}
	if err := rpc.ReadObject(in, 1024, &rpctest.Echo{}); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"one", "two", "three"} {
		var f wire.LogFrame
		if err := rpc.ReadObject(in, 1024, &f); err != nil || f.Log != want {
			t.Fatalf("got %q, %v, want %q", f.Log, err, want)
		}
	}
	if _, err := in.ReadByte(); err != io.EOF {
		t.Errorf("after the last frame: %v", err)
	}
}

func TestDeadlineAndCancel(t *testing.T) {
	_, target := rpctest.Serve(t, rpcserver.Config{})
	p := rpctest.Pool(t, nil)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- p.Call(ctx, target, "Slow.Wait", rpctest.Echo{}, nil) }()
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled: %v", err)
	}
	if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil); err != nil {
		t.Errorf("the session did not survive: %v", err)
	}
}

// Who may call what, over real connections, for every class of caller.
func TestAccess(t *testing.T) {
	good, evil := rpctest.NewCA(t), rpctest.NewCA(t)
	server := good.Issue(t, tlsutil.RoleServer, "dc1")
	callers := []struct {
		name     string
		stanza   tlsutil.Stanza
		incoming bool // the server has verify_incoming
		addr     tlsutil.Role
		want     string // the one method besides Status.Ping; "" = no connection
	}{
		{"client", good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true), true, 0, "For.Client"},
		{"cli", good.Stanza(good.Issue(t, tlsutil.RoleCLI, "dc1"), false, true, true), true, 0, "For.CLI"},
		{"server", good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), false, true, true), true, 0, "For.Server"},
		{"server of dc2", good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc2"), false, true, true), true, 0, "For.Remote"},
		{"client of dc2", good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc2"), false, true, true), true, 0, "For.Nobody"},
		{"no certificate", good.Stanza(nil, false, true, true), true, tlsutil.RoleServer, ""},
		{"plaintext", tlsutil.Stanza{}, true, tlsutil.RoleServer, ""},
		{"client, nothing required", good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true), false, tlsutil.RoleServer, "For.Client"},
		{"no certificate, nothing required", good.Stanza(nil, false, true, true), false, 0, "For.Nobody"},
		{"plaintext, nothing required", tlsutil.Stanza{}, false, 0, "For.Nobody"},
		{"plaintext from a server's address", tlsutil.Stanza{}, false, tlsutil.RoleServer, "For.Server"},
		{"plaintext from a client's address", tlsutil.Stanza{}, false, tlsutil.RoleClient, "For.Client"},
		{"plaintext from another datacenter's", tlsutil.Stanza{}, false, tlsutil.RoleRemoteServer, "For.Remote"},
	}
	// A certificate of another CA, shown to a server that requires ours.
	otherCA := good.Stanza(nil, false, true, true)
	otherCA.CAPEM = append(append([]byte{}, good.Pair.Cert...), evil.Pair.Cert...)
	cert := evil.Issue(t, tlsutil.RoleServer, "dc1")
	otherCA.CertPEM, otherCA.KeyPEM = cert.Cert, cert.Key
	callers = append(callers, struct {
		name     string
		stanza   tlsutil.Stanza
		incoming bool
		addr     tlsutil.Role
		want     string
	}{"server of another CA", otherCA, true, tlsutil.RoleServer, ""})

	for _, c := range callers {
		t.Run(c.name, func(t *testing.T) {
			_, target := rpctest.Serve(t, rpcserver.Config{
				TLS:      rpctest.Configurator(t, good.Stanza(server, c.incoming, false, false)),
				AddrRole: func(netip.Addr) tlsutil.Role { return c.addr },
			})
			p := rpctest.Pool(t, rpctest.Configurator(t, c.stanza))
			for _, method := range []string{"Status.Ping", "For.Nobody", "For.Client", "For.CLI", "For.Server", "For.Remote"} {
				err := p.Call(rpctest.WithTimeout(t), target, method, rpctest.Echo{}, nil)
				var remote rpc.RemoteError
				allowed := err == nil
				denied := errors.As(err, &remote) && strings.HasPrefix(string(remote), wire.ErrPermissionDenied.Error())
				switch {
				case c.want == "" && (allowed || denied):
					t.Errorf("%s: got an answer (%v), want no connection", method, err)
				case c.want == "":
				case method == c.want || method == "Status.Ping":
					if !allowed {
						t.Errorf("%s: %v", method, err)
					}
				case method == "For.Nobody" && c.addr != 0 && !c.incoming && c.stanza.CAPEM == nil:
					// Who has only an address is nobody as well.
					if !allowed {
						t.Errorf("%s: %v", method, err)
					}
				case !denied:
					t.Errorf("%s: %v, want a refusal", method, err)
				}
			}
		})
	}
}

// A server that is not what the pool wants is not talked to.
func TestPoolRefusesServers(t *testing.T) {
	good, evil := rpctest.NewCA(t), rpctest.NewCA(t)
	client := good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, true, true)
	for name, row := range map[string]struct {
		server tlsutil.Stanza
		reason string
	}{
		"a client's certificate": {good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, false, false), "server.dc1.consul"},
		"another datacenter's":   {good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc2"), false, false, false), "server.dc1.consul"},
		"another CA's":           {evil.Stanza(evil.Issue(t, tlsutil.RoleServer, "dc1"), false, false, false), "unknown authority"},
		"no TLS at all":          {tlsutil.Stanza{}, "closed the connection"},
	} {
		t.Run(name, func(t *testing.T) {
			_, target := rpctest.Serve(t, rpcserver.Config{TLS: rpctest.Configurator(t, row.server)})
			err := rpctest.Pool(t, rpctest.Configurator(t, client)).Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil)
			if err == nil || !strings.Contains(err.Error(), row.reason) || !rpc.NotSent(err) {
				t.Errorf("got %v (not sent: %v), want %q", err, rpc.NotSent(err), row.reason)
			}
		})
	}
}

// A caller that has a certificate and requires nothing yet follows a server that
// requires TLS already, and speaks plaintext to one that does not. A server it
// cannot verify gets no call.
func TestPlaintextRefusedFallsBackToTLS(t *testing.T) {
	good, evil := rpctest.NewCA(t), rpctest.NewCA(t)
	ready := good.Stanza(good.Issue(t, tlsutil.RoleClient, "dc1"), false, false, false)
	for name, row := range map[string]struct {
		server, client tlsutil.Stanza
		method, reason string
	}{
		"strict server":       {good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true), ready, "For.Client", ""},
		"server without TLS":  {tlsutil.Stanza{}, ready, "Status.Ping", ""},
		"another CA's server": {evil.Stanza(evil.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true), ready, "Status.Ping", "unknown authority"},
		"no certificate":      {good.Stanza(good.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true), good.Stanza(nil, false, false, false), "Status.Ping", "verify_outgoing is off here"},
	} {
		t.Run(name, func(t *testing.T) {
			snapshots := make(chan rpcserver.Peer, 1)
			_, target := rpctest.Serve(t, rpcserver.Config{
				TLS:      rpctest.Configurator(t, row.server),
				Snapshot: func(c net.Conn, peer rpcserver.Peer) { snapshots <- peer; c.Close() },
			})
			p := rpctest.Pool(t, rpctest.Configurator(t, row.client))
			err := p.Call(rpctest.WithTimeout(t), target, row.method, rpctest.Echo{Text: "x"}, nil)
			if row.reason == "" && err != nil || row.reason != "" && (err == nil || !strings.Contains(err.Error(), row.reason)) {
				t.Errorf("got %v, want %q", err, row.reason)
			}
			if row.reason != "" {
				return
			}
			// A connection for another protocol goes the same way.
			c, err := p.Dial(rpctest.WithTimeout(t), target, rpc.ByteSnapshot)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if _, err := c.Write([]byte("x")); err != nil {
				t.Fatal(err)
			}
			if peer := <-snapshots; peer.TLS != row.server.VerifyIncoming {
				t.Errorf("the connection is of %s", peer)
			}
		})
	}
}

func TestRaftIsForServersOfThisDatacenter(t *testing.T) {
	authority := rpctest.NewCA(t)
	for role, want := range map[string]bool{"server dc1": true, "server dc2": false, "client dc1": false, "cli dc1": false} {
		t.Run(role, func(t *testing.T) {
			got := make(chan struct{}, 1)
			_, target := rpctest.Serve(t, rpcserver.Config{
				TLS:  rpctest.Configurator(t, authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true)),
				Raft: func(c net.Conn, _ rpcserver.Peer) { got <- struct{}{}; c.Close() },
			})
			kind := map[string]tlsutil.Role{"server": tlsutil.RoleServer, "client": tlsutil.RoleClient, "cli": tlsutil.RoleCLI}
			name, dc, _ := strings.Cut(role, " ")
			p := rpctest.Pool(t, rpctest.Configurator(t, authority.Stanza(authority.Issue(t, kind[name], dc), false, true, true)))
			c, err := p.Dial(rpctest.WithTimeout(t), target, rpc.ByteRaft)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if _, err := c.Write([]byte{0}); err != nil {
				t.Fatal(err)
			}
			rpctest.AwaitClose(t, c)
			if reached := len(got) == 1; reached != want {
				t.Errorf("reached Raft: %v, want %v", reached, want)
			}
		})
	}
}

func TestManyCallers(t *testing.T) {
	s, target := rpctest.Serve(t, rpcserver.Config{})
	p := rpctest.Pool(t, nil)
	var callers sync.WaitGroup
	for i := range 64 {
		callers.Go(func() {
			for n := range 50 {
				want := fmt.Sprintf("%d-%d", i, n)
				var got rpctest.Echo
				if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{Text: want}, &got); err != nil || got.Text != want {
					t.Errorf("got %q, %v, want %q", got.Text, err, want)
					return
				}
			}
		})
	}
	callers.Wait()
	if st := s.Stats(); st.Conns != 1 {
		t.Errorf("64 callers made %d connections, want 1", st.Conns)
	}
}

// While certificates, CA and verify settings change on both ends, no call fails,
// and nothing that the new rules refuse lives on.
func TestRecheckUnderCalls(t *testing.T) {
	old, next := rpctest.NewCA(t), rpctest.NewCA(t)
	both := append(append([]byte{}, old.Pair.Cert...), next.Pair.Cert...)
	stanza := func(authority *rpctest.CA, trust []byte, role tlsutil.Role) tlsutil.Stanza {
		s := authority.Stanza(authority.Issue(t, role, "dc1"), true, true, true)
		s.CAPEM = trust
		return s
	}
	// From plaintext to TLS, and over to another CA, in the guide's steps.
	type step struct{ server, client tlsutil.Stanza }
	loaded := func(role tlsutil.Role) tlsutil.Stanza {
		s := stanza(old, old.Pair.Cert, role)
		s.VerifyIncoming, s.VerifyOutgoing, s.VerifyServerHostname = false, false, false
		return s
	}
	outgoing := func(role tlsutil.Role) tlsutil.Stanza {
		s := stanza(old, old.Pair.Cert, role)
		s.VerifyIncoming = false
		return s
	}
	srv, cli := tlsutil.RoleServer, tlsutil.RoleClient
	steps := []step{
		{loaded(srv), loaded(cli)},
		{outgoing(srv), outgoing(cli)},
		{stanza(old, old.Pair.Cert, srv), stanza(old, old.Pair.Cert, cli)},
		{stanza(old, both, srv), stanza(old, both, cli)},
		{stanza(next, both, srv), stanza(next, both, cli)},
		{stanza(next, next.Pair.Cert, srv), stanza(next, next.Pair.Cert, cli)},
	}
	serverTLS, clientTLS := rpctest.Configurator(t, steps[0].server), rpctest.Configurator(t, steps[0].client)
	s, target := rpctest.Serve(t, rpcserver.Config{TLS: serverTLS})
	p := rpctest.Pool(t, clientTLS)
	router := rpcroute.New("dc1", p, rpcroute.Options{})
	router.SetServers("dc1", []rpcclient.Target{target})

	// A connection of the first rules, which the last ones must not leave open.
	stale, err := net.Dial("tcp", target.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer stale.Close()
	if _, err := stale.Write([]byte{rpc.ByteRPC}); err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(rpctest.WithTimeout(t))
	var callers sync.WaitGroup
	calls := make(chan struct{}, 1024)
	for range 8 {
		callers.Go(func() {
			for ctx.Err() == nil {
				if err := router.Call(ctx, "Status.Ping", rpctest.Echo{Text: "x"}, nil, rpcroute.CallOptions{}); err != nil && ctx.Err() == nil {
					t.Errorf("a call failed: %v", err)
					return
				}
				select {
				case calls <- struct{}{}:
				default:
				}
			}
		})
	}
	some := func() {
		for range 40 {
			select {
			case <-calls:
			case <-ctx.Done():
				t.Fatal("no calls go through")
			}
		}
	}
	for _, st := range steps[1:] {
		some()
		for _, up := range []struct {
			conf *tlsutil.Configurator
			s    tlsutil.Stanza
		}{{clientTLS, st.client}, {serverTLS, st.server}} {
			if err := up.conf.Update(tlsutil.Config{InternalRPC: up.s, Datacenter: "dc1", Domain: "consul"}); err != nil {
				t.Fatal(err)
			}
			p.Recheck()
			s.Recheck()
			some()
		}
	}
	cancel()
	callers.Wait()
	rpctest.AwaitClose(t, stale)
}

func TestFailover(t *testing.T) {
	p := rpctest.Pool(t, nil)
	router := rpcroute.New("dc1", p, rpcroute.Options{})
	if err := router.Call(rpctest.WithTimeout(t), "Status.Ping", rpctest.Echo{}, nil, rpcroute.CallOptions{Datacenter: "dc9"}); !errors.Is(err, wire.ErrNoPath) {
		t.Errorf("unknown datacenter: %v", err)
	}
	dead, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := dead.Addr().String()
	dead.Close()
	_, alive := rpctest.Serve(t, rpcserver.Config{})
	router.SetServers("dc1", []rpcclient.Target{{Addr: addr, Datacenter: "dc1", Name: "dead"}, alive})
	for range 20 {
		if err := router.Call(rpctest.WithTimeout(t), "Status.Ping", rpctest.Echo{}, nil, rpcroute.CallOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	if got := router.Servers("dc1")[0]; got.Name != "server" {
		t.Errorf("the router still prefers %s", got.Name)
	}
	router = rpcroute.New("dc1", p, rpcroute.Options{HoldTimeout: 1})
	router.SetServers("dc2", []rpcclient.Target{{Addr: addr, Datacenter: "dc2", Name: "dead"}})
	remote := rpcroute.CallOptions{Datacenter: "dc2"}
	if err := router.Call(rpctest.WithTimeout(t), "Status.Ping", rpctest.Echo{}, nil, remote); !errors.Is(err, wire.ErrRemoteDCUnreachable) {
		t.Errorf("datacenter without a server that answers: %v", err)
	}
}

// Only the text of an error reaches the caller, and servers that forward a call add to it.
func TestKindsOfRemoteErrors(t *testing.T) {
	forwarded := fmt.Errorf("rpc error making call: %w", rpc.RemoteError("rpc error making call: No cluster leader"))
	for _, tc := range []struct {
		err, kind error
		want      bool
	}{
		{forwarded, wire.ErrNoLeader, true},
		{forwarded, wire.ErrStopping, false},
		{wire.ErrStopping, wire.ErrNoLeader, true}, // existing clients try again after it
		{rpc.RemoteError("EOF"), io.EOF, false},
		{errors.New("No cluster leader"), wire.ErrNoLeader, false},
	} {
		if got := errors.Is(tc.err, tc.kind); got != tc.want {
			t.Errorf("%v is %v: %t", tc.err, tc.kind, got)
		}
	}
}

func TestRateLimit(t *testing.T) {
	_, target := rpctest.Serve(t, rpcserver.Config{})
	router := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{Rate: 0.001, Burst: 2})
	router.SetServers("dc1", []rpcclient.Target{target})
	for range 2 {
		if err := router.Call(rpctest.WithTimeout(t), "Status.Ping", rpctest.Echo{}, nil, rpcroute.CallOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	if err := router.Call(rpctest.WithTimeout(t), "Status.Ping", rpctest.Echo{}, nil, rpcroute.CallOptions{}); !errors.Is(err, wire.ErrRateLimited) {
		t.Errorf("third call: %v", err)
	}
}

func TestTableWithoutAccessIsRefused(t *testing.T) {
	ok := func(context.Context, *rpcserver.Call) error { return nil }
	for name, tbl := range map[string]rpcserver.Table{
		"no access":  {"A.B": {Handle: ok}},
		"no handler": {"A.B": {Access: wire.AllowAll}},
		"no method":  {"A": {Access: wire.AllowAll, Handle: ok}},
	} {
		if _, err := rpcserver.New(rpcserver.Config{Table: tbl}); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

// lastMoment is a reply whose decoding ends the caller's ctx.
type lastMoment struct{ cancel func() }

func (l *lastMoment) CodecEncodeSelf(*codec.Encoder) {}
func (l *lastMoment) CodecDecodeSelf(d *codec.Decoder) {
	var e rpctest.Echo
	d.MustDecode(&e)
	l.cancel()
}

// A ctx that ends as its answer comes must not end the next call, which uses the
// same stream.
func TestCancelAtTheLastMoment(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so that what cancel starts runs last
	_, target := rpctest.Serve(t, rpcserver.Config{})
	p := rpctest.Pool(t, nil)
	for range 100 {
		ctx, cancel := context.WithCancel(context.Background())
		if err := p.Call(ctx, target, "Status.Ping", rpctest.Echo{}, &lastMoment{cancel}); err != nil {
			t.Fatal(err)
		}
		if err := p.Call(context.Background(), target, "Status.Ping", rpctest.Echo{}, nil); err != nil {
			t.Fatalf("somebody else's call: %v", err)
		}
	}
}

// A peer that goes silent between the header and the body of a request is not
// waited for: neither within its time as an outsider nor after it.
func TestSilenceBeforeTheBody(t *testing.T) {
	t.Parallel()
	limits := rpcserver.Limits{HandshakeTimeout: time.Second, IdleTimeout: 500 * time.Millisecond, RequestTimeout: time.Second}
	s, target := rpctest.Serve(t, rpcserver.Config{Limits: limits})
	header := append([]byte{0x82, 0xa3}, "Seq\x01\xadServiceMethod\xabStatus.Ping"...)
	for name, sent := range map[string][]byte{
		"first request":  append([]byte{rpc.ByteRPC}, header...),
		"second request": append(append(append([]byte{rpc.ByteRPC}, header...), 0x80), header...),
	} {
		t.Run(name, func(t *testing.T) {
			c, err := net.Dial("tcp", target.Addr)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if _, err := c.Write(sent); err != nil {
				t.Fatal(err)
			}
			rpctest.AwaitClose(t, c)
		})
	}
	t.Run("in a session", func(t *testing.T) {
		c, err := net.Dial("tcp", target.Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Write([]byte{rpc.ByteMux}); err != nil {
			t.Fatal(err)
		}
		session, err := yamux.Client(c, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer session.Close()
		stream, err := session.OpenStream()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := stream.Write(header); err != nil {
			t.Fatal(err)
		}
		rpctest.AwaitClose(t, stream)
	})
	expect.Eventually(t, "all connections are closed", func() bool { return s.Stats().Conns == 0 })
}

// A server that hangs up on every connection, as one does that has too many, is
// not dialled as fast as it can be.
func TestNoHotDialling(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	var dialled atomic.Int64
	go func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			dialled.Add(1)
			c.(*net.TCPConn).SetLinger(0)
			c.Close()
		}
	}()
	p := rpctest.Pool(t, nil)
	for range 50 {
		dialled.Store(0)
		if err := p.Call(rpctest.WithTimeout(t), rpcclient.Target{Addr: ln.Addr().String()}, "Status.Ping", rpctest.Echo{}, nil); err == nil {
			t.Fatal("there was an answer")
		}
		if n := dialled.Load(); n > 4 {
			t.Fatalf("one call dialled %d times", n)
		}
	}
}

// A server that wants a certificate says so only after its client thinks the
// handshake done. However far the client has come by then, its error gives the
// reason.
func TestRefusedCallerIsToldWhy(t *testing.T) {
	authority := rpctest.NewCA(t)
	serverTLS := rpctest.Configurator(t, authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), true, true, true))
	_, target := rpctest.Serve(t, rpcserver.Config{TLS: serverTLS})
	p := rpctest.Pool(t, rpctest.Configurator(t, authority.Stanza(nil, false, true, true)))
	for range 100 {
		err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil)
		if err == nil || !strings.Contains(err.Error(), "the peer requires a certificate (verify_incoming), but we presented none") || !rpc.NotSent(err) {
			t.Fatal(err)
		}
	}
}
