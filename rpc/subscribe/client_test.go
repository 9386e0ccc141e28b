package subscribe_test

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	rpcclient "lictor/rpc/client"
	"lictor/rpc/subscribe"
	"lictor/test/harness/expect"
	"lictor/test/harness/memnet"
)

// After a restart of a server, all views of an agent subscribe at the same moment. They must not dial a connection each.
func TestStreamsShareOneDial(t *testing.T) {
	for _, row := range []struct{ serverTakes, mostDials int }{{10_000, 5}, {100, 20}} { // streams on one connection
		synctest.Test(t, func(t *testing.T) {
			const addr, streams = "10.0.0.1:8300", 1000
			var network memnet.Network
			ln, err := network.Listen(netip.MustParseAddrPort(addr))
			if err != nil {
				t.Fatal(err)
			}
			server := &http.Server{
				Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxConcurrentStreams: row.serverTakes},
				Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					http.NewResponseController(w).Flush()
					<-r.Context().Done()
				}),
			}
			server.Protocols.SetUnencryptedHTTP2(true)
			go server.Serve(ln)
			defer server.Close()
			var dials atomic.Int64
			client := subscribe.NewClient(func(ctx context.Context, _ rpcclient.Target, _ byte) (net.Conn, error) {
				dials.Add(1)
				time.Sleep(10 * time.Millisecond) // the handshake
				return network.Dial(ctx, netip.MustParseAddrPort("10.0.0.2:0"), addr)
			})
			defer client.Reset()
			var subscribing sync.WaitGroup
			for range streams {
				subscribing.Go(func() {
					if _, err := client.Subscribe(t.Context(), rpcclient.Target{Addr: addr}, &subscribe.Request{Key: "web"}); err != nil {
						t.Error(err)
					}
				})
			}
			subscribing.Wait()
			if n := dials.Load(); n > int64(row.mostDials) {
				t.Errorf("%+v: %d dials for %d streams", row, n, streams)
			}
		})
	}
}

// A client agent connects anew for months: what has ended must not stay in memory until
// the next reload.
func TestClosedConnectionsAreForgotten(t *testing.T) {
	type conn struct{ net.Conn }
	forgotten := make(chan struct{})
	client := subscribe.NewClient(func(context.Context, rpcclient.Target, byte) (net.Conn, error) {
		ours, theirs := net.Pipe()
		theirs.Close()
		c := &conn{ours}
		runtime.AddCleanup(c, func(done chan struct{}) { close(done) }, forgotten)
		return c, nil
	})
	if _, err := client.Subscribe(t.Context(), rpcclient.Target{Name: "s", Addr: "127.0.0.1:8300"}, &subscribe.Request{Key: "web"}); err == nil {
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
	client := subscribe.NewClient(func(context.Context, rpcclient.Target, byte) (net.Conn, error) { return nil, net.ErrClosed })
	defer client.Reset()
	ctx := &struct{ context.Context }{t.Context()}
	held := weak.Make(ctx)
	if _, err := client.Subscribe(ctx, rpcclient.Target{Name: "s", Addr: "127.0.0.1:8300"}, &subscribe.Request{Key: "web"}); err == nil {
		t.Fatal("subscribed without a connection")
	}
	expect.Eventually(t, "the client to release the context", func() bool {
		runtime.GC()
		return held.Value() == nil
	})
}
