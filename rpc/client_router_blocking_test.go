package rpc_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// However a server ends a blocking query that has waited for longer than the hold timeout, the query is sent again, with the rest
// of its wait.
func TestInterruptedQueriesKeepTheirDeadline(t *testing.T) {
	t.Parallel()
	const hold, waited, wait = 400 * time.Millisecond, time.Second, time.Hour
	refuse := func(err error) func(*rpc.Pool) error { return func(*rpc.Pool) error { return err } }
	for name, interrupt := range map[string]func(*rpc.Pool) error{
		"the server stops":            refuse(wire.ErrStopping),
		"the server has no leader":    refuse(wire.ErrNoLeader),
		"the server is cut off":       refuse(wire.ErrCutOff),
		"the server has stale data":   refuse(wire.ErrCutOffStale),
		"Consul has lost the lead":    refuse(wire.ErrNotLeader),
		"the connection has to close": func(p *rpc.Pool) error { p.CloseSessions(); return wire.ErrStopping },
	} {
		for _, dc := range []string{"dc1", "dc2"} {
			t.Run(name+" in "+dc, func(t *testing.T) {
				t.Parallel()
				p := pool(t, nil)
				var calls atomic.Int32
				_, target := serve(t, rpc.ServerConfig{Table: rpc.Table{
					"KVS.Get": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpc.Call) error {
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
				r := rpc.NewRouter("dc1", p, rpc.RouterOptions{HoldTimeout: hold})
				r.SetServers(dc, []rpc.Target{target})
				req := &wire.KeyRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: 1, MaxQueryTime: wait}}
				sent := *req
				var rest time.Duration
				if err := r.Call(withTimeout(t), "KVS.Get", req, &rest, rpc.CallOptions{Datacenter: dc}); err != nil {
					t.Fatal(err)
				}
				if rest > wait-waited || rest < wait-patience {
					t.Errorf("the second attempt waits for %s", rest)
				}
				if req.QueryOptions != sent.QueryOptions {
					t.Errorf("the request of the caller was changed: %+v", req)
				}
			})
		}
	}
}

// A blocking query waits for the only server of another datacenter while that restarts.
func TestQueryWaitsForAnotherDatacenter(t *testing.T) {
	t.Parallel()
	r := rpc.NewRouter("dc1", pool(t, nil), rpc.RouterOptions{HoldTimeout: patience})
	var calls atomic.Int32
	_, target := serve(t, rpc.ServerConfig{Table: rpc.Table{
		"KVS.Get": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpc.Call) error {
			if calls.Add(1) > 1 {
				return c.Reply(nil)
			}
			time.Sleep(200 * time.Millisecond) // real time: how long the query waits before the restart
			servers := r.Servers("dc2")
			r.SetServers("dc2", nil)
			time.AfterFunc(100*time.Millisecond, func() { r.SetServers("dc2", servers) })
			return wire.ErrStopping
		}},
	}})
	r.SetServers("dc2", []rpc.Target{target})
	req := &wire.KeyRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: 1, MaxQueryTime: time.Hour}}
	if err := r.Call(withTimeout(t), "KVS.Get", req, nil, rpc.CallOptions{Datacenter: "dc2"}); err != nil {
		t.Error(err)
	}
}
