package httpapi

import (
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// When the agent stops, it answers requests that wait for a change, tells every client to
// disconnect, and does not wait for idle connections.
func TestFinish(t *testing.T) {
	t.Parallel()
	l, addr, _, done := retirable(t, Config{DrainTimeout: time.Minute}, false)
	idle := &http.Transport{}
	defer idle.CloseIdleConnections()
	get := func(tr *http.Transport, path string) (*http.Response, error) {
		req, err := http.NewRequest("GET", "http://"+addr+path, nil)
		if err != nil {
			return nil, err
		}
		resp, err := tr.RoundTrip(req)
		if err != nil {
			return nil, err
		}
		defer resp.Body.Close()
		_, err = io.Copy(io.Discard, resp.Body)
		return resp, err
	}
	if _, err := get(idle, "/v1/agent/self"); err != nil {
		t.Fatal(err)
	}
	var clients sync.WaitGroup
	for _, path := range []string{"/v1/event/list?index=1&wait=10m", "/v1/agent/monitor"} {
		clients.Go(func() {
			resp, err := get(&http.Transport{}, path)
			if err != nil || resp.StatusCode != http.StatusOK {
				t.Errorf("%s: %v, %v", path, resp, err)
			} else if strings.Contains(path, "event") && !resp.Close {
				t.Errorf("%s: the client is not told to go", path)
			}
		})
	}
	busy := make(chan struct{})
	clients.Go(func() { // one request after the other on one connection
		tr := &http.Transport{MaxConnsPerHost: 1}
		for n := 0; ; n++ {
			resp, err := get(tr, "/v1/agent/members")
			if err != nil || resp.StatusCode != http.StatusOK {
				t.Errorf("request %d: %v, %v", n, resp, err)
				return
			}
			if n == 100 {
				close(busy)
			}
			if resp.Close {
				return
			}
		}
	})
	<-busy
	for deadline := time.Now().Add(time.Minute); l.Running() < 2; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("nobody waits")
		}
	}
	l.Finish(t.Context())
	ended(t, done)
	clients.Wait()
}
