package httpapi

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/httpapi/listener"
)

// serveInMemory serves HTTPS without a network until the test ends, for a test with a fake clock. connect
// returns the client's end of a new connection.
func serveInMemory(t *testing.T, cfg Config) (a *API, connect func() net.Conn) {
	t.Helper()
	a, err := New(cfg)
	must(t, err)
	ln := &pipes{conns: make(chan net.Conn)}
	ln.closed, ln.close = context.WithCancel(context.Background())
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- a.Listener(ln, true).Serve(ctx) }()
	t.Cleanup(func() {
		cancel()
		must(t, <-done)
		time.Sleep(time.Minute) // the clients notice that their connections are closed
	})
	return a, func() net.Conn {
		near, far := net.Pipe()
		ln.conns <- far
		return near
	}
}

// simulate runs a test for both versions of HTTP, with an API that a client reaches without a network.
// The clock goes on only while everything waits, so a busy machine is no stalled client. The client has one
// connection, which the API must not close. wrap changes the client's end of it.
func simulate(t *testing.T, members int, wrap func(net.Conn) net.Conn, test func(t *testing.T, f *fake, ask func(method, path, body string) *http.Response)) {
	t.Parallel()
	for _, protocol := range []string{"HTTP/1.1", "HTTP/2.0"} {
		t.Run(protocol, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				conf, cfg := secure(t, false)
				f := newFake(t, members)
				_, connect := serveInMemory(t, Config{Backend: f, TLS: conf})
				roots := x509.NewCertPool()
				roots.AppendCertsFromPEM(cfg.HTTPS.CAPEM)
				dialled := false
				tr := &http.Transport{
					TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "127.0.0.1"}, ForceAttemptHTTP2: protocol == "HTTP/2.0",
					DisableCompression: true,
					DialContext: func(context.Context, string, string) (net.Conn, error) {
						if dialled {
							return nil, errors.New("the API has closed the connection")
						}
						dialled = true
						return wrap(connect()), nil
					},
				}
				defer tr.CloseIdleConnections()
				test(t, f, func(method, path, body string) *http.Response {
					t.Helper()
					req, err := http.NewRequest(method, "https://localhost"+path, strings.NewReader(body))
					must(t, err)
					resp, err := tr.RoundTrip(req)
					must(t, err)
					if resp.Proto != protocol || resp.StatusCode != http.StatusOK {
						t.Fatalf("%s: %s %s", path, resp.Proto, resp.Status)
					}
					return resp
				})
			})
		})
	}
}

func asItIs(c net.Conn) net.Conn { return c }

// A connection that has been idle for longer than StallTimeout still works.
func TestIdlingIsNoStall(t *testing.T) {
	simulate(t, 3, asItIs, func(t *testing.T, _ *fake, ask func(method, path, body string) *http.Response) {
		for _, row := range [][3]string{{"GET", "/v1/status/peers"}, {"PUT", "/v1/event/fire/x", "ab"}, {"PUT", "/v1/agent/reload", "ab"}, {"GET", "/v1/event/list"}} {
			readAll(t, ask(row[0], row[1], row[2]))
			time.Sleep(2 * stallTimeout)
		}
	})
}

func readAll(t *testing.T, resp *http.Response) {
	t.Helper()
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		t.Errorf("%s: %v", resp.Request.URL, err)
	}
}

// An answer may wait for a change for longer than StallTimeout, before or after its start.
func TestLongPollsAreNoStall(t *testing.T) {
	simulate(t, 1, asItIs, func(t *testing.T, f *fake, ask func(method, path, body string) *http.Response) {
		first := ask("GET", "/v1/event/list", "")
		readAll(t, first)
		begun := time.Now()
		readAll(t, ask("GET", "/v1/event/list?wait=5m&index="+first.Header.Get("X-Consul-Index"), ""))
		if took := time.Since(begun); took < 5*time.Minute {
			t.Errorf("a long poll ended after %s", took)
		}

		monitor := ask("GET", "/v1/agent/monitor", "")
		defer monitor.Body.Close()
		time.Sleep(10 * stallTimeout)
		f.log.Info("after the silence")
		line, err := bufio.NewReader(monitor.Body).ReadString('\n')
		if err != nil || !strings.Contains(line, "after the silence") {
			t.Errorf("a monitor after a silence: %q, %v", line, err)
		}
	})
}

// slowConn receives 16 KB a second.
type slowConn struct{ net.Conn }

func (c slowConn) Read(b []byte) (int, error) {
	time.Sleep(time.Second)
	return c.Conn.Read(b[:min(len(b), 16<<10)])
}

// A client that reads slowly gets a large answer to its end, even if that takes longer than StallTimeout.
func TestReadingSlowlyIsNoStall(t *testing.T) {
	const members = 10_000
	simulate(t, members, func(c net.Conn) net.Conn { return slowConn{c} }, func(t *testing.T, _ *fake, ask func(method, path, body string) *http.Response) {
		begun := time.Now()
		resp := ask("GET", "/v1/agent/members", "")
		defer resp.Body.Close()
		var got []struct{}
		err := json.NewDecoder(resp.Body).Decode(&got)
		if took := time.Since(begun); err != nil || len(got) != members || took < 2*stallTimeout {
			t.Errorf("%d members after %s: %v", len(got), took, err)
		}
	})
}

// A client that never begins its handshake is disconnected.
func TestSilentClient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		conf, _ := secure(t, false)
		_, connect := serveInMemory(t, Config{TLS: conf, Backend: newFake(t, 1)})
		c, begun := connect(), time.Now()
		_, err := io.ReadAll(c)
		if took := time.Since(begun); err != nil || took != listener.DefaultHandshakeTimeout {
			t.Errorf("after %s: %v", took, err)
		}
	})
}

// A connection ends after exactly the time that the settings give it, and never while a request waits.
func TestHeaderAndIdleTimeouts(t *testing.T) {
	t.Parallel()
	const request = "GET /v1/event/list%s HTTP/1.1\r\nHost: localhost\r\n"
	for _, row := range []struct{ header, idle, wantHeader, wantIdle time.Duration }{
		{0, 0, 10 * time.Second, 15 * time.Minute},
		{2 * time.Second, 3 * time.Second, 2 * time.Second, 3 * time.Second},
		{time.Hour, 2 * time.Hour, time.Hour, 2 * time.Hour},
	} {
		synctest.Test(t, func(t *testing.T) {
			conf, _ := secure(t, false)
			_, connect := serveInMemory(t, Config{TLS: conf, Backend: newFake(t, 1), HeaderTimeout: row.header, IdleTimeout: row.idle})
			ends := func(what string, r io.Reader, want time.Duration) {
				t.Helper()
				begun := time.Now()
				io.Copy(io.Discard, r) // the end of the connection may be an error
				if took := time.Since(begun); took != want {
					t.Errorf("%s ends after %s, want %s", what, took, want)
				}
			}
			half := tls.Client(connect(), &tls.Config{InsecureSkipVerify: true})
			fmt.Fprintf(half, request, "")
			ends("half a header", half, row.wantHeader)

			c := tls.Client(connect(), &tls.Config{InsecureSkipVerify: true})
			answers, query := bufio.NewReader(c), ""
			for range 2 { // the second request waits for longer than the short timeouts
				fmt.Fprintf(c, request+"\r\n", query)
				resp, err := http.ReadResponse(answers, nil)
				must(t, err)
				_, err = io.Copy(io.Discard, resp.Body)
				must(t, err)
				query = "?wait=5m&index=" + resp.Header.Get("X-Consul-Index")
			}
			ends("an idle connection", answers, row.wantIdle)
		})
	}
}
