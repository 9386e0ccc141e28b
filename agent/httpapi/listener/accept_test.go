package listener

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/test/bufconn"

	"lictor/test/harness/expect"
)

// failingListener fails a number of accepts before it takes connections.
type failingListener struct {
	net.Listener
	failures atomic.Int32
}

func (l *failingListener) Accept() (net.Conn, error) {
	if l.failures.Add(-1) >= 0 {
		return nil, errors.New("too many open files")
	}
	return l.Listener.Accept()
}

// A listener outlasts failed accepts, and logs them at a limited rate.
func TestFailedAcceptsAreRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &expect.Log{}
		group := NewGroup(Config{
			Handler: func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) },
			Log:     hclog.New(&hclog.LoggerOptions{Output: log}),
			OnServe: func() func() { return func() {} }, StopCtx: t.Context(), DrainTimeout: time.Second,
		})
		pipes := bufconn.Listen(64 << 10)
		ln := &failingListener{Listener: pipes}
		ln.failures.Store(20)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		served := make(chan error, 1)
		go func() { served <- group.Listener(ln, false).Serve(ctx) }()

		dial := func(ctx context.Context, _, _ string) (net.Conn, error) { return pipes.DialContext(ctx) }
		client := &http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}, Timeout: time.Minute}
		resp, err := client.Get("http://localhost/")
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusNoContent {
			t.Error(resp.Status)
		}
		cancel()
		if err := <-served; err != nil {
			t.Errorf("Serve: %v", err)
		}
		if got := log.TakeNew(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "too many open files") {
			t.Errorf("the log has %q, want one line with the error", got)
		}
	})
}
