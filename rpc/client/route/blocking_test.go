package route_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// A blocking query waits for the only server of another datacenter while that restarts.
func TestQueryWaitsForAnotherDatacenter(t *testing.T) {
	t.Parallel()
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{HoldTimeout: rpctest.Patience})
	var calls atomic.Int32
	_, target := rpctest.Serve(t, rpcserver.Config{Table: rpcserver.Table{
		"KVS.Get": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error {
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
	r.SetServers("dc2", []rpcclient.Target{target})
	req := &wire.KeyRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: 1, MaxQueryTime: time.Hour}}
	if err := r.Call(rpctest.WithTimeout(t), "KVS.Get", req, nil, rpcroute.CallOptions{Datacenter: "dc2"}); err != nil {
		t.Error(err)
	}
}
