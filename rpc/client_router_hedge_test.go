package rpc_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lictor/rpc"
	"lictor/rpc/internal/rpctest"
	"lictor/rpc/wire"
)

func TestHeadStartWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	var calls atomic.Int32
	_, target := rpctest.Serve(t, rpc.ServerConfig{Table: rpc.Table{
		"KVS.Get": {Access: wire.AllowAll, Handle: func(context.Context, *rpc.Call) error {
			calls.Add(1)
			return errors.New("no such luck")
		}},
	}})
	r := rpc.NewRouter("dc1", rpctest.Pool(t, nil), rpc.RouterOptions{})
	r.SetServers("dc1", []rpc.Target{target})
	reply := "as it was"
	args := &wire.KeyRequest{QueryOptions: wire.QueryOptions{HeadStart: time.Minute}}
	err := r.Call(rpctest.WithTimeout(t), "KVS.Get", args, &reply, rpc.CallOptions{})
	if err != rpc.RemoteError("no such luck") || calls.Load() != 1 || reply != "as it was" {
		t.Errorf("error %v after %d calls, the reply is %q", err, calls.Load(), reply)
	}
}
