package httpapi

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/rpc/wire"
	"lictor/test/harness/expect"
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
	expect.Eventually(t, "two requests are running", func() bool { return l.Running() >= 2 })
	l.Finish(t.Context())
	ended(t, done)
	clients.Wait()
}

// Each kind of blocking query gets an answer if a reload closes its port, or if the agent stops. So does a query that comes a moment
// later over an open connection.
func TestQueriesOfAClosingPort(t *testing.T) {
	t.Parallel()
	paths := []string{
		"catalog/nodes?", "catalog/nodes?stale", "catalog/nodes?consistent", "catalog/services?cached", "health/service/web?",
		"health/failing?", "event/list?",
	}
	for reason, closePort := range map[string]func(testListener){
		"reload": func(l testListener) { l.Retire() },
		"stop":   func(l testListener) { l.api.endWaits(); l.Retire() },
	} {
		for _, path := range paths {
			for _, late := range []bool{false, true} {
				t.Run(fmt.Sprint(reason, " ", path, " late: ", late), func(t *testing.T) {
					t.Parallel()
					servers := intercepted{newFake(t, 3), func(ctx context.Context, _ string, args, _ any) (bool, error) {
						if args.(wire.ReadRequest).Options().MinQueryIndex > 0 {
							<-ctx.Done()
						}
						time.Sleep(10 * time.Millisecond) // real time: the delay of the network
						return true, ctx.Err()
					}}
					l, addr, _, _ := retirable(t, Config{Backend: servers, DrainTimeout: patience}, false)
					send := func(request string) net.Conn {
						conn, err := net.Dial("tcp", addr)
						must(t, err)
						t.Cleanup(func() { conn.Close() })
						io.WriteString(conn, request)
						return conn
					}
					conn := send("GET /v1/" + path + "&index=1&wait=10m HTTP/1.1\r\nHost: localhost\r\n")
					// A request whose body does not come keeps the listener from closing the other connection as idle.
					send("PUT /v1/kv/slow HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n")
					expect.Eventually(t, "the write", func() bool { return l.Running() == 1 })
					if late {
						closePort(l)
					}
					io.WriteString(conn, "\r\n")
					if !late {
						expect.Eventually(t, "the query", func() bool { return l.Running() == 2 })
						closePort(l)
					}
					resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
					must(t, err)
					if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
						t.Errorf("%s: %s", resp.Status, body)
					}
				})
			}
		}
	}
}
