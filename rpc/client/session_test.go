package client_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// After a burst of calls, an agent gives the server its streams back, although a blocking query keeps the session open.
func TestIdleStreamsAreClosed(t *testing.T) {
	t.Parallel()
	const burst = 10
	var arrived, calls sync.WaitGroup
	arrived.Add(burst)
	tbl := rpctest.Table()
	tbl["Slow.Gather"] = rpcserver.Row{Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error {
		arrived.Done()
		arrived.Wait()
		return nil
	}}
	s, target := rpctest.Serve(t, rpcserver.Config{Table: tbl})
	p := rpcclient.NewPool(rpcclient.PoolConfig{IdleTimeout: 200 * time.Millisecond})
	defer p.Close()
	ctx := rpctest.WithTimeout(t)
	awaitStreams := func(most int) {
		expect.Eventually(t, fmt.Sprintf("1 to %d streams are open", most), func() bool {
			open := s.Stats().Streams
			return open > 0 && open <= most
		})
	}
	go p.Call(ctx, target, "Slow.Wait", rpctest.Echo{}, nil)
	awaitStreams(1)
	for range burst {
		calls.Go(func() {
			if err := p.Call(ctx, target, "Slow.Gather", rpctest.Echo{}, nil); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
	awaitStreams(2)
}
