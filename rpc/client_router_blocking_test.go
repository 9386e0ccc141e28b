package rpc_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"lictor/rpc"
	"lictor/rpc/internal/rpctest"
	"lictor/rpc/wire"
)

// A blocking query waits for the only server of another datacenter while that restarts.
func TestQueryWaitsForAnotherDatacenter(t *testing.T) {
	t.Parallel()
	r := rpc.NewRouter("dc1", rpctest.Pool(t, nil), rpc.RouterOptions{HoldTimeout: rpctest.Patience})
	var calls atomic.Int32
	_, target := rpctest.Serve(t, rpc.ServerConfig{Table: rpc.Table{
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
	if err := r.Call(rpctest.WithTimeout(t), "KVS.Get", req, nil, rpc.CallOptions{Datacenter: "dc2"}); err != nil {
		t.Error(err)
	}
}
