package calleraddr

import (
	"context"
	"io"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// hangingDialer counts dials, none of which ends.
type hangingDialer struct{ dials atomic.Int32 }

func (d *hangingDialer) Dial(ctx context.Context, _ string) (net.Conn, error) {
	d.dials.Add(1)
	<-ctx.Done()
	return nil, ctx.Err()
}

// Every client agent asks for its source address regularly. That must not cost each server a handshake.
func TestCallerAddrIsAskedOfOneServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dialer := &hangingDialer{}
		conns := rpcclient.NewPool(rpcclient.PoolConfig{Dialer: dialer})
		defer conns.Close()
		c, router := New(Config{Datacenter: "dc1"}), rpcroute.New("dc1", conns, rpcroute.Options{})
		c.UseConnections(conns, router)
		router.SetServers("dc1", []rpcclient.Target{{Addr: "s1"}, {Addr: "s2"}, {Addr: "s3"}})
		go c.askAny(t.Context(), new(string))
		synctest.Wait()
		if n := dialer.dials.Load(); n != 1 {
			t.Errorf("%d servers are dialled", n)
		}
	})
}

// An agent announces only what servers see now, each address in the pool of the server that sees it, and a limited number of them.
func TestCallerAddrs(t *testing.T) {
	t.Parallel()
	c := New(Config{Changed: func() {}, Log: hclog.NewNullLogger()})
	ip := func(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}) }
	sees := func(server string, addr netip.Addr, remote bool) {
		c.record(callerAddr{addr: addr, seenBy: rpcclient.Target{Addr: server}, remote: remote})
	}
	want := func(remote bool, addrs ...netip.Addr) {
		t.Helper()
		if got := c.Announced(remote); !slices.Equal(got, addrs) {
			t.Errorf("remote %t: %v, want %v", remote, got, addrs)
		}
	}
	sees("a", ip(1), false)
	sees("b", ip(2), true)
	sees("c", ip(2), true)
	want(false, ip(1))
	want(true, ip(2))
	sees("b", ip(3), true)
	want(true, ip(3))
	sees("b", netip.Addr{}, true)
	want(true)
	for n := 10; n < 17; n++ {
		sees(ip(n).String(), ip(n), true)
	}
	want(true, ip(16), ip(15), ip(14), ip(13), ip(12), ip(11))
	want(false, ip(1))
}

// failingServers counts the questions for the caller's address, and fails each.
type failingServers struct {
	err       error
	questions int
}

func (s *failingServers) askCallerAddr(context.Context, *string) error {
	s.questions++
	return s.err
}

// All agents ask for their address, so their retries must not keep overloaded servers busy.
func TestCallerAddrRetries(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		err       error
		server    bool
		questions int
	}{{wire.ErrNoServers, false, 120}, {wire.ErrNoMethod, false, 1}, {io.EOF, false, 7}, {io.EOF, true, 120}} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute-time.Millisecond)
			defer cancel()
			s := &failingServers{err: row.err}
			c := New(Config{Server: row.server})
			c.askAny = s.askCallerAddr
			c.Run(ctx)
			if s.questions != row.questions {
				t.Errorf("%+v: %d questions in two minutes", row, s.questions)
			}
		})
	}
}
