//go:build unix

package data

import (
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"lictor/command/clitest"
)

func TestWaitForALockOutlastsARestart(t *testing.T) {
	t.Parallel()
	for _, limit := range []string{"-n=1", "-n=2"} {
		t.Run(limit, func(t *testing.T) {
			t.Parallel()
			f := serveKV(t)
			var restarted atomic.Bool
			srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodGet && strings.HasPrefix(r.URL.Path, "/v1/kv/") && !restarted.Swap(true) {
					panic(http.ErrAbortHandler)
				}
				w.Header().Set("Connection", "close") // net/http repeats a request that fails on a reused connection
				f.ServeHTTP(w, r)
			}))
			t.Cleanup(srv.Close)
			got := clitest.RunWithInput(t.Context(), nil, "", map[string]string{"LICTOR_HTTP_ADDR": srv.URL}, "lock", limit, "p", "echo ran")
			if got.Status != 0 || got.Out != "ran\n" {
				t.Errorf("%+v", got)
			}
		})
	}
}

func TestWhichRequestsOfALockAreRepeated(t *testing.T) {
	refused := &net.OpError{Op: "dial", Err: errors.New("refused")}
	for name, tc := range map[string]struct {
		method    string
		err       error
		childRuns bool
		attempts  int
	}{
		"a read":                     {http.MethodGet, io.EOF, false, 4},
		"a write that was not sent":  {http.MethodPut, refused, false, 4},
		"a write that may have run":  {http.MethodPut, io.EOF, false, 1},
		"the monitor of a held lock": {http.MethodGet, refused, true, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			var bodies strings.Builder
			transport := &retryTransport{ctx: t.Context(), retries: 3, next: fakeTransport(func(r *http.Request) (*http.Response, error) {
				_, _ = io.Copy(&bodies, r.Body)
				return nil, tc.err
			})}
			transport.suspended.Store(tc.childRuns)
			r, _ := http.NewRequest(tc.method, "http://127.0.0.1/", strings.NewReader("x"))
			if _, err := transport.RoundTrip(r); err != tc.err || bodies.Len() != tc.attempts {
				t.Errorf("%s: %v after %d attempts, want %d", name, err, bodies.Len(), tc.attempts)
			}
		})
	}
}

// -timeout limits only the wait for the lock. The release of a semaphore begins with a read, which fails here.
func TestReleaseIsRepeatedAfterTheTimeout(t *testing.T) {
	t.Parallel()
	f := serveKV(t)
	var failed atomic.Bool
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && r.URL.Path == "/v1/kv/p/.lock" && !failed.Swap(true) {
			http.Error(w, "No cluster leader", http.StatusInternalServerError)
			return
		}
		f.ServeHTTP(w, r)
	}))
	t.Cleanup(srv.Close)
	if got := lock(t.Context(), f, "", "-http-addr="+srv.URL, "-n=2", "-timeout=1ms", "p", "true"); got.Status != 0 || !failed.Load() {
		t.Errorf("%+v; a read has failed: %t", got, failed.Load())
	}
}
