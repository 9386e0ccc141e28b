package httpapi

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/internal/limit"
	"lictor/internal/limit/connlimit"
	"lictor/test/harness/memnet"
)

const (
	blockingPath = "/v1/event/list?index=1&wait=5m"
	shortPath    = "/v1/status/peers"
)

// remoteAPI is an API that other machines call over a simulated network. It must be used in a bubble.
type remoteAPI struct {
	t       *testing.T
	network memnet.Network
	backend *fake

	mu       sync.Mutex
	reported map[limit.Name]int
}

func serveRemotely(t *testing.T, cfg Config) *remoteAPI {
	r := &remoteAPI{t: t, backend: newFake(t, 100), reported: map[limit.Name]int{}}
	cfg.Backend = cmp.Or[Backend](cfg.Backend, r.backend)
	cfg.TLS, _ = secure(t, false)
	cfg.OnLimit = func(name limit.Name, _ error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.reported[name]++
	}
	a, err := New(cfg)
	must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	for addr, isSecure := range map[string]bool{"10.0.0.1:8500": false, "10.0.0.1:8501": true} {
		ln, err := r.network.Listen(netip.MustParseAddrPort(addr))
		must(t, err)
		serving.Go(func() { a.Listener(ln, isSecure).Serve(ctx) })
	}
	t.Cleanup(func() {
		cancel()
		serving.Wait()
		time.Sleep(time.Minute) // the clients notice that their connections are closed
	})
	return r
}

// reports returns how often a limit was reported, once all goroutines wait.
func (r *remoteAPI) reports(name limit.Name) int {
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.reported[name]
}

func (r *remoteAPI) dial(host int, port string) net.Conn {
	conn, err := r.network.Dial(r.t.Context(), netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 1, 0, byte(host)}), 1), "10.0.0.1:"+port)
	must(r.t, err)
	r.t.Cleanup(func() { conn.Close() })
	return conn
}

// connect opens a connection from a host. get sends a request on it, and returns the status and the body. They are "waits" if there is no
// answer once all goroutines wait.
func (r *remoteAPI) connect(host int, http2 bool) (get func(path string) string) {
	send := r.connectWithBodies(host, http2)
	return func(path string) string { return send("GET", path, nil)() }
}

// connectWithBodies is like connect, for any request. send returns at once, with a function that returns the answer.
func (r *remoteAPI) connectWithBodies(host int, http2 bool) (send func(method, path string, body io.Reader) func() string) {
	var protocols http.Protocols
	protocols.SetHTTP1(!http2)
	protocols.SetHTTP2(http2)
	scheme, port := "http", "8500"
	if http2 {
		scheme, port = "https", "8501"
	}
	transport := &http.Transport{
		Protocols: &protocols, TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: func(context.Context, string, string) (net.Conn, error) { return r.dial(host, port), nil },
	}
	return func(method, path string, body io.Reader) func() string {
		answer := make(chan string, 1)
		go func() {
			req, _ := http.NewRequestWithContext(r.t.Context(), method, scheme+"://localhost"+path, body)
			resp, err := transport.RoundTrip(req)
			if err != nil {
				answer <- err.Error()
				return
			}
			defer resp.Body.Close()
			body, _ := io.ReadAll(resp.Body)
			answer <- fmt.Sprintf("%d %s", resp.StatusCode, body)
		}()
		return sync.OnceValue(func() string {
			if synctest.Wait(); len(answer) == 0 {
				return "waits"
			}
			return <-answer
		})
	}
}

// Blocking queries may use the room of the whole agent, from one address or from many. Beyond that they are refused, and other requests
// still get through.
func TestRoomForBlockingQueries(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		http2   bool
		perHost int // limits.http_max_conns_per_client
		waiting int
		limit   limit.Name
	}{{false, 200, 60, limit.Connections}, {true, 5, 120, limit.Calls}} {
		for _, hosts := range []int{1, 4} {
			synctest.Test(t, func(t *testing.T) {
				api := serveRemotely(t, Config{MaxConnsPerClient: row.perHost, Conns: connlimit.NewConns(64, nil), Calls: connlimit.NewCalls(160)})
				var callers []func(string) string
				for n := range 4 {
					callers = append(callers, api.connect(n%hosts, row.http2))
				}
				const tooMany = 20
				for n := range row.waiting + tooMany {
					got := callers[n%4](blockingPath)
					isRefused := strings.HasPrefix(got, "429 ") && strings.Contains(got, "limit "+string(row.limit))
					if n < row.waiting && got != "waits" || n >= row.waiting && !isRefused {
						t.Fatalf("%+v, %d hosts: blocking query %d: %s", row, hosts, n, got)
					}
				}
				if got := callers[0](shortPath); !strings.HasPrefix(got, "200 ") || api.reports(row.limit) != tooMany {
					t.Errorf("%+v, %d hosts: %d reports, and another request gets %s", row, hosts, api.reports(row.limit), got)
				}
			})
		}
	}
}

// Watches that came while there was memory to spare leave room for other requests, also if each has an HTTP/2 connection of its own.
func TestWatchesBeyondTheirRoom(t *testing.T) {
	t.Parallel()
	for _, http2 := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var pressure atomic.Int64
			conns := connlimit.NewConns(1000, nil).LimitUnder(32, func() limit.Pressure { return limit.Pressure(pressure.Load()) })
			api := serveRemotely(t, Config{Conns: conns})
			for n := range 40 {
				if got := api.connect(n, http2)(blockingPath); got != "waits" {
					t.Fatalf("HTTP/2: %t; watch %d: %s", http2, n, got)
				}
			}
			pressure.Store(int64(limit.Short))
			watch, write := api.connect(100, http2)(blockingPath), api.connect(101, http2)(shortPath)
			if !strings.HasPrefix(watch, "429 ") || !strings.HasPrefix(write, "200 ") {
				t.Errorf("HTTP/2: %t; another watch gets %s, and another request %s", http2, watch, write)
			}
		})
	}
}

// An agent that is full closes idle and silent connections for new ones. It refuses a connection only if all others serve a request.
func TestRoomForConnections(t *testing.T) {
	t.Parallel()
	const room = 16
	for _, row := range []struct {
		others, send string
		want         int // the status for a further caller
		wantFirst    string
	}{
		{"silent", "", 200, "HTTP/1.1 429 "},
		{"idle", "GET " + shortPath + " HTTP/1.1\r\nHost: localhost\r\n\r\n", 200, "HTTP/1.1 200 "},
		{"busy", "PUT /v1/event/fire/e HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n", 429, ""},
	} {
		for _, hosts := range []int{1, room} {
			synctest.Test(t, func(t *testing.T) {
				conns := connlimit.NewConns(room, nil)
				api := serveRemotely(t, Config{Conns: conns})
				var others []net.Conn
				for n := range room {
					others = append(others, api.dial(n%hosts, "8500"))
					io.WriteString(others[n], row.send)
					synctest.Wait()
				}
				last := api.dial(0, "8500")
				io.WriteString(last, "GET "+shortPath+" HTTP/1.1\r\nHost: localhost\r\n\r\n")
				resp, err := http.ReadResponse(bufio.NewReader(last), nil)
				if err != nil || resp.StatusCode != row.want || conns.Open() != room {
					t.Fatalf("%s connections of %d hosts: %v, %v, with %d connections", row.others, hosts, resp, err, conns.Open())
				}
				if row.want == 429 {
					if api.reports(limit.Connections) != 1 {
						t.Error("the refusal is not reported")
					}
					return
				}
				got, err := io.ReadAll(others[0])
				if err != nil || !strings.HasPrefix(string(got), row.wantFirst) || strings.Count(string(got), "HTTP/1.1") != 1 {
					t.Errorf("the oldest %s connection has got %q, %v", row.others, got, err)
				}
			})
		}
	}
}

// A request counts until the client has taken its answer, although its handler has returned. Such a client holds up no other one.
func TestHTTP2AnswersThatAreNotTaken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		calls := connlimit.NewCalls(160)
		api := serveRemotely(t, Config{Calls: calls})
		const noWindow, requests = 0, 200
		c := h2Start(t, api.dial(0, "8501"), noWindow)
		go io.Copy(io.Discard, c)
		for i := range uint32(requests) {
			c.Write(h2Request(2*i+1, "GET", shortPath, true))
		}
		if refused := api.reports(limit.Calls); calls.Open() != 140 || refused != requests-140 {
			t.Errorf("%d requests are counted, and %d refused", calls.Open(), refused)
		}
		if got := api.connect(0, true)(shortPath); !strings.HasPrefix(got, "200 ") {
			t.Errorf("another connection: %s", got)
		}
		c.Close()
		if synctest.Wait(); calls.Open() != 0 {
			t.Errorf("%d requests are counted after the connection has ended", calls.Open())
		}
	})
}

// A timeout is reported under its name if it ends a request, and not if the client only pauses.
func TestTimeoutsAreReported(t *testing.T) {
	t.Parallel()
	const header = "GET " + shortPath + " HTTP/1.1\r\nHost: localhost\r\n"
	for _, row := range []struct {
		port, send string
		want       limit.Name
	}{
		{"8501", "", limit.HTTPSHandshakeTimeout},
		{"8500", "", limit.HTTPHeaderTimeout},
		{"8500", header, limit.HTTPHeaderTimeout},
		{"8500", header + "\r\n" + header, limit.HTTPHeaderTimeout},
		{"8500", "PUT /v1/event/fire/e HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n", limit.HTTPStall},
		{"8500", header + "\r\n", ""},
		{"8500", header + "Connection: close\r\n\r\n", ""},
		{"8500", "GET " + blockingPath + " HTTP/1.1\r\nHost: localhost\r\n\r\n", ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			api := serveRemotely(t, Config{})
			conn := api.dial(0, row.port)
			for part := range strings.SplitAfterSeq(row.send, "\r\n\r\n") {
				io.WriteString(conn, part)
				synctest.Wait()
			}
			io.Copy(io.Discard, conn)
			api.wantOnlyReport(row.want, row.send)
		})
	}
	synctest.Test(t, func(t *testing.T) {
		api := serveRemotely(t, Config{})
		const noWindow = 0
		c := h2Start(t, api.dial(0, "8501"), noWindow)
		c.SetDeadline(time.Time{})
		c.Write(h2Request(1, "GET", "/v1/agent/members", true))
		io.Copy(io.Discard, c)
		api.wantOnlyReport(limit.HTTPStall, "an answer that is not taken")
	})
}

// wantOnlyReport checks that a limit was reported, and no other. name is "" for none.
func (r *remoteAPI) wantOnlyReport(name limit.Name, what string) {
	for _, other := range limit.Names() {
		if got := r.reports(other); (got > 0) != (other == name) {
			r.t.Errorf("%q: %s is reported %d times, want only %q", what, other, got, name)
		}
	}
}
