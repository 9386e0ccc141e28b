package route_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

func TestHeadStartWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	var calls atomic.Int32
	_, target := rpctest.Serve(t, rpcserver.Config{Table: rpcserver.Table{
		"KVS.Get": {Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error {
			calls.Add(1)
			return errors.New("no such luck")
		}},
	}})
	r := rpcroute.New("dc1", rpctest.Pool(t, nil), rpcroute.Options{})
	r.SetServers("dc1", []rpcclient.Target{target})
	reply := "as it was"
	args := &wire.KeyRequest{QueryOptions: wire.QueryOptions{HeadStart: time.Minute}}
	err := r.Call(rpctest.WithTimeout(t), "KVS.Get", args, &reply, rpcroute.CallOptions{})
	if err != rpc.RemoteError("no such luck") || calls.Load() != 1 || reply != "as it was" {
		t.Errorf("error %v after %d calls, the reply is %q", err, calls.Load(), reply)
	}
}
