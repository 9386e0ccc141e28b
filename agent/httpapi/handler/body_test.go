package handler

import (
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/test/bufconn"
)

// wrappedWriter stands for the writer that handlers get from the API.
type wrappedWriter struct{ http.ResponseWriter }

func (w wrappedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// After closeGently, net/http keeps the connection open for a moment, so that the client can read its answer.
//
// What we rely on in net/http: it waits before it closes a connection on which a MaxBytesReader has met its limit.
// Why: without our code, a client that still sends would get a reset, and never read the refusal.
func TestCloseGently(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ln := bufconn.Listen(64 << 10)
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			closeGently(wrappedWriter{w})
		})}
		go server.Serve(ln)
		defer server.Close()
		c, err := ln.Dial()
		must(t, err)
		_, err = io.WriteString(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		must(t, err)
		begun := time.Now()
		answer, err := io.ReadAll(c)
		must(t, err)
		if open := time.Since(begun); len(answer) == 0 || open == 0 { // the simulated clock goes on only if net/http waits
			t.Errorf("the connection was closed after %s, with the answer %q", open, answer)
		}
	})
}
