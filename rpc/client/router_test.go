package client_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// However a server ends a blocking query that has waited for longer than the hold timeout, the query is sent again, with the rest
// of its wait.
func TestInterruptedQueriesKeepTheirDeadline(t *testing.T) {
	t.Parallel()
	const hold, waited, wait = 400 * time.Millisecond, time.Second, time.Hour
	refuse := func(err error) func(*rpcclient.Pool) error { return func(*rpcclient.Pool) error { return err } }
	for name, interrupt := range map[string]func(*rpcclient.Pool) error{
		"the server stops":            refuse(wire.ErrStopping),
		"the server has no leader":    refuse(wire.ErrNoLeader),
		"the server is cut off":       refuse(wire.ErrCutOff),
		"the server has stale data":   refuse(wire.ErrCutOffStale),
		"Consul has lost the lead":    refuse(wire.ErrNotLeader),
		"the connection has to close": func(p *rpcclient.Pool) error { p.CloseSessions(); return wire.ErrStopping },
	} {
		for _, dc := range []string{"dc1", "dc2"} {
			t.Run(name+" in "+dc, func(t *testing.T) {
				t.Parallel()
				p := rpctest.Pool(t, nil)
				var calls atomic.Int32
				_, target := rpctest.Serve(t, rpcserver.Config{Table: rpcserver.Table{
					"KVS.Get": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error {
						var req wire.KeyRequest
						if err := c.Decode(&req); err != nil {
							return err
						}
						if calls.Add(1) > 1 {
							return c.Reply(req.MaxQueryTime)
						}
						time.Sleep(waited) // real time: the query waits for longer than the hold timeout
						return interrupt(p)
					}},
				}})
				r := rpcroute.New("dc1", p, rpcroute.Options{HoldTimeout: hold})
				r.SetServers(dc, []rpcclient.Target{target})
				req := &wire.KeyRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: 1, MaxQueryTime: wait}}
				sent := *req
				var rest time.Duration
				if err := r.Call(rpctest.WithTimeout(t), "KVS.Get", req, &rest, rpcroute.CallOptions{Datacenter: dc}); err != nil {
					t.Fatal(err)
				}
				if rest > wait-waited || rest < wait-rpctest.Patience {
					t.Errorf("the second attempt waits for %s", rest)
				}
				if req.QueryOptions != sent.QueryOptions {
					t.Errorf("the request of the caller was changed: %+v", req)
				}
			})
		}
	}
}

// After a machine has let one caller wait in vain, the next attempt goes on beside the callers.
func TestADatacenterThatIsSilent(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0") // accepts, and says nothing
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		if first, err := ln.Accept(); err == nil {
			time.Sleep(rpcclient.SlowDialWait) // real time: a silent peer, in place of the dial timeout
			first.Close()
		}
	}()
	p := rpcclient.NewPool(rpcclient.PoolConfig{TLS: rpctest.Configurator(t, rpctest.NewCA(t).Stanza(nil, false, true, false)), DialTimeout: time.Hour})
	defer p.Close()
	r := rpcroute.New("dc1", p, rpcroute.Options{HoldTimeout: time.Second})
	r.SetServers("dc2", []rpcclient.Target{{Name: "a", Datacenter: "dc2", Addr: ln.Addr().String()}})
	ctx := rpctest.WithTimeout(t)
	err = r.Call(ctx, "Status.Ping", rpctest.Echo{}, nil, rpcroute.CallOptions{Datacenter: "dc2"})
	if !errors.Is(err, wire.ErrRemoteDCUnreachable) || ctx.Err() != nil {
		t.Errorf("%v, want an answer before the caller gives up (%v)", err, ctx.Err())
	}
}
