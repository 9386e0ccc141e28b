package agent

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"lictor/agent/config"
	"lictor/rpc"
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
		dialer, cfg := &hangingDialer{}, &config.Config{}
		conns := rpc.NewPool(rpc.PoolConfig{Dialer: dialer})
		defer conns.Close()
		cfg.Node.Datacenter = "dc1"
		a := &Agent{router: rpc.NewRouter("dc1", conns, rpc.RouterOptions{})}
		a.cfg.Store(cfg)
		a.router.SetServers("dc1", []rpc.Target{{Addr: "s1"}, {Addr: "s2"}, {Addr: "s3"}})
		go remoteServers{a}.askCallerAddr(t.Context(), new(string))
		synctest.Wait()
		if n := dialer.dials.Load(); n != 1 {
			t.Errorf("%d servers are dialled", n)
		}
	})
}
