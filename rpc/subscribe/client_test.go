package subscribe_test

import (
	"context"
	"net"
	"runtime"
	"testing"
	"time"
	"weak"

	"lictor/rpc"
	"lictor/rpc/subscribe"
	"lictor/test/harness/expect"
)

// A client agent connects anew for months: what has ended must not stay in memory until
// the next reload.
func TestClosedConnectionsAreForgotten(t *testing.T) {
	type conn struct{ net.Conn }
	forgotten := make(chan struct{})
	client := subscribe.NewClient(func(context.Context, rpc.Target, byte) (net.Conn, error) {
		ours, theirs := net.Pipe()
		theirs.Close()
		c := &conn{ours}
		runtime.AddCleanup(c, func(done chan struct{}) { close(done) }, forgotten)
		return c, nil
	})
	if _, err := client.Subscribe(t.Context(), rpc.Target{Name: "s", Addr: "127.0.0.1:8300"}, &subscribe.Request{Key: "web"}); err == nil {
		t.Fatal("subscribed at a server that is gone")
	}
	for end := time.Now().Add(10 * time.Second); ; {
		runtime.GC()
		select {
		case <-forgotten:
			client.Reset() // so that the client is in use until here
			return
		case <-time.After(10 * time.Millisecond):
		}
		if time.Now().After(end) {
			t.Fatal("the client still holds a connection that has ended")
		}
	}
}

// The context of a subscription that has ended must not stay in memory until the next reload.
func TestEndedSubscriptionsAreForgotten(t *testing.T) {
	client := subscribe.NewClient(func(context.Context, rpc.Target, byte) (net.Conn, error) { return nil, net.ErrClosed })
	defer client.Reset()
	ctx := &struct{ context.Context }{t.Context()}
	held := weak.Make(ctx)
	if _, err := client.Subscribe(ctx, rpc.Target{Name: "s", Addr: "127.0.0.1:8300"}, &subscribe.Request{Key: "web"}); err == nil {
		t.Fatal("subscribed without a connection")
	}
	expect.Eventually(t, "the client to release the context", func() bool {
		runtime.GC()
		return held.Value() == nil
	})
}
