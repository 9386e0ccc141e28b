// Package rpctest has what the tests of rpc and its packages share: a server with a table of methods, a pool, and certificates.
package rpctest

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/memnet"
	"lictor/tlsutil"
)

// Patience is how long a test waits for what must happen.
const Patience = 20 * time.Second

// Echo is the request and the reply of most methods of Table.
type Echo struct {
	Text  string
	Bytes []byte
}

// Table has a method for each class of caller, and some that misbehave.
func Table() rpcserver.Table {
	reply := func(_ context.Context, c *rpcserver.Call) error {
		var e Echo
		if err := c.Decode(&e); err != nil {
			return err
		}
		return c.Reply(e)
	}
	return rpcserver.Table{
		"Status.Ping":   {Access: wire.AllowAll, Handle: reply},
		"For.Nobody":    {Access: wire.AllowNobody, Handle: reply},
		"For.Client":    {Access: wire.AllowClient, Handle: reply},
		"For.CLI":       {Access: wire.AllowCLI, Handle: reply},
		"For.Server":    {Access: wire.AllowServer, Handle: reply},
		"For.Remote":    {Access: wire.AllowRemoteServer, Handle: reply},
		"Bad.Panic":     {Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error { panic("boom") }},
		"Bad.Error":     {Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error { return errors.New("no such luck") }},
		"Stream.Frames": {Access: wire.AllowAll, Stream: true, Handle: frames},
		"Slow.Wait": {Access: wire.AllowAll, Handle: func(ctx context.Context, c *rpcserver.Call) error {
			<-ctx.Done()
			return ctx.Err()
		}},
	}
}

func frames(_ context.Context, c *rpcserver.Call) error {
	if err := c.Reply(nil); err != nil {
		return err
	}
	for _, line := range []string{"one", "two", "three"} {
		if err := c.Send(wire.LogFrame{Log: line}); err != nil {
			return err
		}
	}
	return nil
}

// CA issues certificates for the tests.
type CA struct{ Pair *tlsutil.Pair }

// NewCA returns a new CA of the domain consul.
func NewCA(t testing.TB) *CA {
	t.Helper()
	p, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	if err != nil {
		t.Fatal(err)
	}
	return &CA{p}
}

// Issue returns a certificate for an agent of dc.
func (c *CA) Issue(t testing.TB, role tlsutil.Role, dc string) *tlsutil.Pair {
	t.Helper()
	p, err := tlsutil.IssueCertificate(c.Pair, tlsutil.CertRequest{Kind: role, Datacenter: dc, Domain: "consul", Days: 1})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// Stanza is TLS material in memory; cert may be nil.
func (c *CA) Stanza(cert *tlsutil.Pair, in, out, name bool) tlsutil.Stanza {
	s := tlsutil.Stanza{CAPEM: c.Pair.Cert, VerifyIncoming: in, VerifyOutgoing: out, VerifyServerHostname: name}
	if cert != nil {
		s.CertPEM, s.KeyPEM = cert.Cert, cert.Key
	}
	return s
}

// Configurator returns the TLS settings of an agent of dc1.
func Configurator(t testing.TB, s tlsutil.Stanza) *tlsutil.Configurator {
	t.Helper()
	c, err := tlsutil.New(tlsutil.Config{InternalRPC: s, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// Serve runs a server on a free port until the test ends.
func Serve(t testing.TB, cfg rpcserver.Config) (*rpcserver.Server, rpcclient.Target) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return ServeOn(t, ln, cfg)
}

// ServeOn is like Serve, with a listener of the caller.
func ServeOn(t testing.TB, ln net.Listener, cfg rpcserver.Config) (*rpcserver.Server, rpcclient.Target) {
	t.Helper()
	if cfg.Table == nil {
		cfg.Table = Table()
	}
	s, err := rpcserver.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Serve: %v", err)
			}
		case <-time.After(Patience):
			t.Error("Serve did not return")
		}
	})
	return s, rpcclient.Target{Addr: ln.Addr().String(), Datacenter: "dc1", Name: "server"}
}

// Pool returns a pool that is closed when the test ends.
func Pool(t testing.TB, tls *tlsutil.Configurator) *rpcclient.Pool {
	t.Helper()
	p := rpcclient.NewPool(rpcclient.PoolConfig{TLS: tls, LocalAddr: netip.MustParseAddr("127.0.0.1")})
	t.Cleanup(func() { p.Close() })
	return p
}

// WithTimeout returns a context that ends after Patience.
func WithTimeout(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	t.Cleanup(cancel)
	return ctx
}

// AwaitClose waits for the other end to close.
func AwaitClose(t testing.TB, c net.Conn) {
	t.Helper()
	c.SetReadDeadline(time.Now().Add(Patience))
	_, err := io.Copy(io.Discard, c)
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		t.Fatal("the connection was not closed")
	}
}

// Clock is one that a test sets.
type Clock struct{ Ahead atomic.Int64 }

// Now returns the real time plus Ahead.
func (c *Clock) Now() time.Time { return time.Now().Add(time.Duration(c.Ahead.Load())) }

// Clocked returns the TLS settings of an agent of dc, and their clock.
func Clocked(t testing.TB, s tlsutil.Stanza, dc string) (*tlsutil.Configurator, *Clock) {
	t.Helper()
	c := &Clock{}
	conf, err := tlsutil.New(tlsutil.Config{InternalRPC: s, Datacenter: dc, Domain: "consul", Clock: c.Now}, nil)
	if err != nil {
		t.Fatal(err)
	}
	return conf, c
}

// Gated returns Table with the method Slow.Gate, which answers once its gate is open, or its caller has gone.
func Gated(entered chan<- struct{}, gate <-chan struct{}) rpcserver.Table {
	t := Table()
	t["Slow.Gate"] = rpcserver.Row{Access: wire.AllowAll, Handle: func(ctx context.Context, c *rpcserver.Call) error {
		entered <- struct{}{}
		select {
		case <-gate:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}}
	return t
}

// MemoryDialer connects a pool to a network in memory.
type MemoryDialer struct{ Network *memnet.Network }

// Dial connects from 127.0.0.1.
func (d MemoryDialer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return d.Network.Dial(ctx, netip.MustParseAddrPort("127.0.0.1:0"), addr)
}

// RawRequest returns a first request with an empty body. method must be shorter than 32 bytes.
func RawRequest(method string) []byte {
	b := append([]byte("\x82\xa3Seq\x01\xadServiceMethod"), 0xa0|byte(len(method)))
	return append(b, method+"\x80"...)
}
