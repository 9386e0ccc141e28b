package server_test

import (
	"context"
	"crypto/x509"
	"errors"
	"io"
	"maps"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/test/harness/memnet"
	"lictor/tlsutil"
)

// tlsEnd is one end of a connection: its TLS settings, and the clock by which it judges certificates.
type tlsEnd struct {
	stanza tlsutil.Stanza
	conf   *tlsutil.Configurator
	clock  *rpctest.Clock
}

// newTLSEnd returns a server of dc1 whose certificate lasts for one day. Its CA lasts for two.
func newTLSEnd(t *testing.T, authority *rpctest.CA, verifyIncoming bool) *tlsEnd {
	e := &tlsEnd{stanza: authority.Stanza(authority.Issue(t, tlsutil.RoleServer, "dc1"), verifyIncoming, true, true)}
	e.conf, e.clock = rpctest.Clocked(t, e.stanza, "dc1")
	return e
}

func (e *tlsEnd) trust(t *testing.T, cas ...[]byte) {
	t.Helper()
	e.stanza.CAPEM = slices.Concat(cas...)
	if err := e.conf.Update(tlsutil.Config{InternalRPC: e.stanza, Datacenter: "dc1", Domain: "consul", Clock: e.clock.Now}); err != nil {
		t.Fatal(err)
	}
}

// connectInMemory starts a server, and returns it with a pool that can call it.
func connectInMemory(t *testing.T, cfg rpcserver.Config, caller *tlsutil.Configurator) (*rpcserver.Server, rpcclient.Target, *rpcclient.Pool) {
	network := new(memnet.Network)
	ln, err := network.Listen(netip.MustParseAddrPort("127.0.0.2:8300"))
	if err != nil {
		t.Fatal(err)
	}
	s, target := rpctest.ServeOn(t, ln, cfg)
	p := rpcclient.NewPool(rpcclient.PoolConfig{TLS: caller, Dialer: rpctest.MemoryDialer{Network: network}})
	t.Cleanup(func() { p.Close() })
	return s, target, p
}

// openEveryProtocol connects caller to server with each protocol of the RPC port. afterRecheck makes both ends check their connections, and
// returns the protocols whose first connection still works, with the role of a server.
func openEveryProtocol(t *testing.T, server, caller *tlsEnd) (afterRecheck func() []string) {
	mirror := func(c net.Conn, _ rpcserver.Peer) { go func() { io.Copy(c, c); c.Close() }() }
	allowGRPC := make(chan rpcserver.Allow, 1)
	s, target, p := connectInMemory(t, rpcserver.Config{
		TLS: server.conf, Raft: mirror, Snapshot: mirror, Gossip: mirror,
		GRPC: func(c net.Conn, allow rpcserver.Allow) { allowGRPC <- allow; mirror(c, rpcserver.Peer{}) },
	}, caller.conf)
	dial := func(protocol byte) net.Conn {
		c, err := p.Dial(t.Context(), target, protocol)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	mirrors := func(c net.Conn) func() bool {
		const text = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" // gRPC must begin with it
		return func() bool {
			c.Write([]byte(text)) // if this fails, so does the read
			_, err := io.ReadFull(c, make([]byte, len(text)))
			return err == nil
		}
	}
	grpc, single := mirrors(dial(rpc.ByteGRPC)), dial(rpc.ByteRPC)
	if !grpc() {
		t.Fatal("gRPC does not work")
	}
	allow := <-allowGRPC
	works := map[string]func() bool{
		"Raft": mirrors(dial(rpc.ByteRaft)), "snapshot": mirrors(dial(rpc.ByteSnapshot)), "gossip": mirrors(dial(rpc.ByteGossip)),
		"gRPC":    func() bool { return grpc() && allow("Subscribe", wire.AllowServer) == nil },
		"RPC":     func() bool { return rpcserver.CallOn(single, "For.Server") == nil },
		"session": func() bool { return p.Call(t.Context(), target, "For.Server", rpctest.Echo{}, nil) == nil },
	}
	working := func() []string {
		return slices.DeleteFunc(slices.Sorted(maps.Keys(works)), func(protocol string) bool { return !works[protocol]() })
	}
	if got := working(); !slices.Equal(got, everyProtocol) {
		t.Fatalf("at first, only %v work", got)
	}
	return func() []string {
		s.Recheck()
		p.Recheck()
		time.Sleep(15 * time.Second) // simulated: longer than every grace period
		return working()
	}
}

var everyProtocol = []string{"RPC", "Raft", "gRPC", "gossip", "session", "snapshot"}

// Expiry alone ends no open connection, and takes no role away. Everything else that would refuse a peer still does so after its expiry.
func TestOpenConnectionsOutliveTheirCertificates(t *testing.T) {
	for _, judge := range []string{"server", "caller"} {
		for expired, ahead := range map[string]time.Duration{"certificate": 36 * time.Hour, "CA": 72 * time.Hour} {
			for name, row := range map[string]struct {
				change func(t *testing.T, e *tlsEnd)
				want   []string
			}{
				"nothing changes": {func(*testing.T, *tlsEnd) {}, everyProtocol},
				"a CA is added":   {func(t *testing.T, e *tlsEnd) { e.trust(t, e.stanza.CAPEM, rpctest.NewCA(t).Pair.Cert) }, everyProtocol},
				"the CA is gone":  {func(t *testing.T, e *tlsEnd) { e.trust(t, rpctest.NewCA(t).Pair.Cert) }, nil},
				"it is revoked":   {func(_ *testing.T, e *tlsEnd) { e.conf.RefuseRevoked(func(*x509.Certificate) bool { return true }) }, nil},
			} {
				t.Run("the "+judge+" finds an expired "+expired+", and "+name, func(t *testing.T) {
					expect.BubbleWithYamux(t, func(t *testing.T) {
						authority := rpctest.NewCA(t)
						ends := map[string]*tlsEnd{"server": newTLSEnd(t, authority, true), "caller": newTLSEnd(t, authority, true)}
						afterRecheck := openEveryProtocol(t, ends["server"], ends["caller"])
						ends[judge].clock.Ahead.Store(int64(ahead))
						row.change(t, ends[judge])
						if got := afterRecheck(); !slices.Equal(got, row.want) {
							t.Errorf("%v work, want %v", got, row.want)
						}
					})
				})
			}
		}
	}
}

// Raft's handler asks for the peer's role only once. So its connection ends if the peer is still accepted, but not as a server.
func TestRaftEndsWithTheRoleOfItsPeer(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		authority := rpctest.NewCA(t)
		server := newTLSEnd(t, authority, false)
		afterRecheck := openEveryProtocol(t, server, newTLSEnd(t, authority, true))
		server.trust(t, rpctest.NewCA(t).Pair.Cert)
		if got := afterRecheck(); slices.Contains(got, "Raft") {
			t.Errorf("%v work, want no Raft", got)
		}
	})
}

// A certificate that had expired before the handshake gives no role, and its connection ends when verify_incoming is turned on.
func TestCertificateThatExpiredBeforeTheHandshake(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		authority := rpctest.NewCA(t)
		server := newTLSEnd(t, authority, false)
		server.clock.Ahead.Store(int64(36 * time.Hour))
		s, target, p := connectInMemory(t, rpcserver.Config{TLS: server.conf}, newTLSEnd(t, authority, true).conf)
		if err := p.Call(t.Context(), target, "For.Nobody", rpctest.Echo{}, nil); err != nil {
			t.Fatal(err)
		}
		if s.Recheck(); p.Call(t.Context(), target, "For.Server", rpctest.Echo{}, nil) == nil {
			t.Error("the caller has the role of a server")
		}
		server.stanza.VerifyIncoming = true
		server.trust(t, authority.Pair.Cert)
		s.Recheck()
		expect.Eventually(t, "the server closes the connection", func() bool { return s.Stats().Conns == 0 })
	})
}

// Consul keeps its connections when it gets a new certificate. The expiry of the old one must not take any method away from it.
func TestConsulReconnectsWithItsRenewedCertificate(t *testing.T) {
	expect.BubbleWithYamux(t, func(t *testing.T) {
		authority, methods := rpctest.NewCA(t), rpctest.Table()
		guarded := func(_ context.Context, c *rpcserver.Call) error { return c.StillAccepted() }
		methods["Key.ForServer"] = rpcserver.Row{Access: wire.AllowServer, Handle: guarded}
		server, caller := newTLSEnd(t, authority, true), newTLSEnd(t, authority, true)
		cfg := rpcserver.Config{TLS: server.conf, Table: methods, MayRunConsul: func(netip.Addr) bool { return true }}
		s, target, p := connectInMemory(t, cfg, caller.conf)
		if err := p.Call(t.Context(), target, "Key.ForServer", rpctest.Echo{}, nil); err != nil {
			t.Fatal(err)
		}
		server.clock.Ahead.Store(int64(36 * time.Hour))
		if err := p.Call(t.Context(), target, "For.Server", rpctest.Echo{}, nil); err != nil {
			t.Fatal(err)
		}
		if err := p.Call(t.Context(), target, "Key.ForServer", rpctest.Echo{}, nil); !errors.Is(err, wire.ErrNoLeader) {
			t.Errorf("got %v, want an error after which Consul repeats the call", err)
		}
		expect.Eventually(t, "the caller gives up the connection", func() bool { return s.Stats().Conns == 0 })
	})
}

// An expired certificate gets no key and no new certificate, even on a connection that stays open. Without verify_incoming, its holder keeps
// what its address permits.
func TestExpiredCertificateIsNotStillAccepted(t *testing.T) {
	for _, verifyIncoming := range []bool{true, false} {
		expect.BubbleWithYamux(t, func(t *testing.T) {
			authority, methods := rpctest.NewCA(t), rpctest.Table()
			guarded := func(_ context.Context, c *rpcserver.Call) error {
				if err := c.StillAccepted(); err != nil {
					return err
				}
				return c.Reply(rpctest.Echo{Text: c.Peer.Identity.KeyID})
			}
			methods["Key.ForServer"] = rpcserver.Row{Access: wire.AllowServer, Handle: guarded}
			methods["Key.ForAgent"] = rpcserver.Row{Access: wire.AllowServer | wire.AllowClient, Handle: guarded}
			server := newTLSEnd(t, authority, verifyIncoming)
			cfg := rpcserver.Config{TLS: server.conf, Table: methods, AddrRole: func(netip.Addr) tlsutil.Role { return tlsutil.RoleClient }}
			_, target, p := connectInMemory(t, cfg, newTLSEnd(t, authority, true).conf)
			if err := p.Call(t.Context(), target, "Key.ForServer", rpctest.Echo{}, nil); err != nil {
				t.Fatal(err)
			}
			server.clock.Ahead.Store(int64(36 * time.Hour))
			if p.Call(t.Context(), target, "Key.ForServer", rpctest.Echo{}, nil) == nil {
				t.Errorf("verify_incoming %t: the caller gets the key of a server", verifyIncoming)
			}
			var provedKey rpctest.Echo
			if err := p.Call(t.Context(), target, "Key.ForAgent", rpctest.Echo{}, &provedKey); (err != nil) != verifyIncoming || provedKey.Text != "" {
				t.Errorf("verify_incoming %t: as an agent, the caller gets the error %v, and has the key %q", verifyIncoming, err, provedKey.Text)
			}
			if err := p.Call(t.Context(), target, "For.Server", rpctest.Echo{}, nil); err != nil {
				t.Errorf("verify_incoming %t: another call: %v", verifyIncoming, err)
			}
		})
	}
}
