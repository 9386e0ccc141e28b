package client_test

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
)

// A server that hangs keeps nobody longer than the caller's deadline, however many
// calls it is asked for: yamux opens no more than 256 streams that nobody has taken.
func TestManyCallsToAServerThatHangs(t *testing.T) {
	t.Parallel()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go func() {
		for { // what is accepted is never read
			c, err := ln.Accept()
			if err != nil {
				return
			}
			defer c.Close()
		}
	}()
	p := rpctest.Pool(t, nil)
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	var calls sync.WaitGroup
	for range 300 {
		calls.Go(func() {
			if err := p.Call(ctx, rpcclient.Target{Addr: ln.Addr().String(), Datacenter: "dc1"}, "Status.Ping", rpctest.Echo{}, nil); err == nil {
				t.Error("a call was answered")
			}
		})
	}
	done := make(chan struct{})
	go func() { calls.Wait(); close(done) }()
	select {
	case <-done:
	case <-time.After(rpctest.Patience):
		t.Fatal("calls wait long after their deadline")
	}
}
