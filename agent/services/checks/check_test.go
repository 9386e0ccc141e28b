package checks_test

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"lictor/agent/services/checks"
	"lictor/rpc/wire"
)

type result struct{ id, status, output string }

// recorder is a Notifier that stores all results.
type recorder struct {
	mu  sync.Mutex
	all []result
}

func (h *recorder) UpdateCheck(id, status, output string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.all = append(h.all, result{id, status, output})
}

func (h *recorder) last() result {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.all) == 0 {
		return result{}
	}
	return h.all[len(h.all)-1]
}

func (h *recorder) count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.all)
}

// run starts a check, and returns when it has stopped.
func run(ctx context.Context, c checks.Check) {
	var tasks sync.WaitGroup
	c.Start(ctx, &tasks)
	tasks.Wait()
}

// ask creates the check that text defines, and tests its target once.
func ask(t testing.TB, text string, o checks.Options) result {
	t.Helper()
	d, err := parse(t, text)
	if err != nil {
		t.Fatal(err)
	}
	d.ID, d.Interval = "c", time.Hour
	h := &recorder{}
	o.Notify = h
	c, err := checks.New(d, o)
	if err != nil {
		t.Fatal(err)
	}
	checks.Once(t.Context(), c)
	return h.last()
}

// expect is like ask, and compares the status and looks for words in the output.
func expect(t testing.TB, text string, o checks.Options, status string, words ...string) {
	t.Helper()
	got := ask(t, text, o)
	if got.status != status {
		t.Errorf("%s: %+v, want %s", text, got, status)
	}
	for _, w := range words {
		if !strings.Contains(got.output, w) {
			t.Errorf("%s: output %q, want %q", text, got.output, w)
		}
	}
}

// silent returns the address of a listener that never answers. closed returns an address
// without a listener.
func silent(t testing.TB) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	return ln.Addr().String()
}

func closed(t testing.TB) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	return ln.Addr().String()
}

func TestHTTP(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("/ok", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s %s %s %s %s", r.Method, r.Host, r.Header.Get("User-Agent"), r.Header.Get("X-A"), r.Header.Get("Content-Length"))
	})
	mux.HandleFunc("/201", func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(201) })
	mux.HandleFunc("/429", func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(429) })
	mux.HandleFunc("/500", func(w http.ResponseWriter, r *http.Request) { http.Error(w, "broken", 500) })
	mux.HandleFunc("/home", func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/201", http.StatusFound) })
	mux.HandleFunc("/loop", func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/loop", http.StatusFound) })
	mux.HandleFunc("/big", func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, strings.Repeat("x", 100000), "END")
	})
	mux.HandleFunc("/header-only", func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	mux.HandleFunc("/hang", func(w http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	srv := httptest.NewServer(mux)
	defer srv.Close()
	at := func(path, more string) string { return `{"http":"` + srv.URL + path + `"` + more + `}` }

	expect(t, at("/ok", `,"method":"put","body":"12345","header":{"X-A":["b"],"Host":["h"]}`), checks.Options{}, "passing",
		"HTTP PUT "+srv.URL+"/ok: 200 OK Output: PUT h Consul Health Check b 5")
	expect(t, at("/201", ""), checks.Options{}, "passing")
	expect(t, at("/429", ""), checks.Options{}, "warning")
	expect(t, at("/500", ""), checks.Options{}, "critical", "500 Internal Server Error Output: broken")
	expect(t, at("/home", ""), checks.Options{}, "passing")
	expect(t, at("/home", `,"disable_redirects":true`), checks.Options{}, "critical", "302 Found")
	expect(t, at("/loop", ""), checks.Options{}, "critical", "302 Found")
	expect(t, at("/header-only", `,"timeout":"100ms"`), checks.Options{}, "critical", "Timed out (100ms)")
	expect(t, at("/hang", `,"timeout":"10ms"`), checks.Options{}, "critical", "Timed out (10ms)")
	expect(t, `{"http":"http://user:CANARY@`+closed(t)+`/"}`, checks.Options{}, "critical", "hidden@", "connection refused")
	if got := ask(t, at("/big", ""), checks.Options{}); len(got.output) > 4096+128 || !strings.HasSuffix(got.output, "END") {
		t.Errorf("%d bytes: %.100q", len(got.output), got.output)
	}
	if got := ask(t, at("/big", `,"output_max_size":10`), checks.Options{}); len(got.output) > 128 {
		t.Errorf("%d bytes: %.100q", len(got.output), got.output)
	}
	if got := ask(t, at("/big", `,"output_max_size":100000`), checks.Options{MaxOutput: 20}); len(got.output) > 128 {
		t.Errorf("a check widened the agent's limit to %d bytes", len(got.output))
	}
	if got := ask(t, `{"http":"http://user:CANARY@`+closed(t)+`/"}`, checks.Options{}); strings.Contains(got.output, "CANARY") {
		t.Errorf("leaks: %s", got.output)
	}
}

// A target can send the check to another address. That gets no secrets, and what it answers is not shown (CVE-2022-29153).
func TestRedirectToAnotherAddress(t *testing.T) {
	var mu sync.Mutex
	got := map[string]http.Header{} // by path
	serve := func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		got[r.URL.Path] = r.Header
		switch to := r.URL.Query().Get("to"); {
		case to != "":
			http.Redirect(w, r, to, http.StatusFound)
		case r.URL.Path == "/greets":
			if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
				fmt.Fprint(conn, "CANARY\r\n")
				conn.Close()
			}
		case r.URL.Path == "/sick":
			http.Error(w, "CANARY", http.StatusServiceUnavailable)
		default:
			fmt.Fprint(w, "CANARY")
		}
	}
	target, other := httptest.NewServer(http.HandlerFunc(serve)), httptest.NewServer(http.HandlerFunc(serve))
	defer target.Close()
	defer other.Close()
	const secrets = `"Authorization":["a"],"Cookie":["a"],"X-Consul-Token":["a"],"X-Api-Key":["a"],"X-Auth":["a"],"X-Other":["Bearer abcdefg"]`
	via := func(to, more string) string {
		return `{"http":"` + target.URL + `/?to=` + to + `","header":{"X-Probe":["1"],` + secrets + `}` + more + `}`
	}

	expect(t, via(other.URL+"/never", `,"disable_redirects":true`), checks.Options{}, "critical", "302 Found")
	expect(t, via("/home", ""), checks.Options{}, "passing", "CANARY")
	expect(t, via("http://"+closed(t), ""), checks.Options{}, "critical", "connection refused")
	for path, status := range map[string]string{"/well": "passing", "/sick": "critical", "/greets": "critical", "/on?to=/second": "passing"} {
		if r := ask(t, via(other.URL+path, ""), checks.Options{}); r.status != status || strings.Contains(r.output, "CANARY") || !strings.Contains(r.output, other.Listener.Addr().String()) {
			t.Errorf("%s: %+v, want %s", path, r, status)
		}
	}
	mu.Lock()
	defer mu.Unlock()
	if got["/never"] != nil || got["/home"].Get("X-Api-Key") == "" {
		t.Errorf("headers by path: %v", got)
	}
	for _, path := range []string{"/well", "/second"} {
		if names := slices.Sorted(maps.Keys(got[path])); !slices.Equal(names, []string{"Accept", "Accept-Encoding", "Connection", "User-Agent", checks.Mark}) {
			t.Errorf("%s got the headers %q", path, names)
		}
	}
}

func TestHTTPS(t *testing.T) {
	srv := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer srv.Close()
	expect(t, `{"http":"`+srv.URL+`"}`, checks.Options{}, "critical", "certificate")
	expect(t, `{"http":"`+srv.URL+`","tls_skip_verify":true}`, checks.Options{}, "passing")
	addr := strings.TrimPrefix(srv.URL, "https://")
	expect(t, `{"tcp":"`+addr+`","tcp_use_tls":true}`, checks.Options{}, "critical", "TLS handshake")
	expect(t, `{"tcp":"`+addr+`","tcp_use_tls":true,"tls_skip_verify":true}`, checks.Options{}, "passing")
	expect(t, `{"tcp":"`+silent(t)+`","tcp_use_tls":true,"timeout":"10ms"}`, checks.Options{}, "critical", "Timed out")
}

func TestTCP(t *testing.T) {
	expect(t, `{"tcp":"`+silent(t)+`"}`, checks.Options{}, "passing", "Success")
	expect(t, `{"tcp":"`+closed(t)+`"}`, checks.Options{}, "critical", "refused")
}

func TestUDP(t *testing.T) {
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	expect(t, `{"udp":"`+conn.LocalAddr().String()+`","timeout":"10ms"}`, checks.Options{}, "passing", "no answer")
	go func() {
		for b := make([]byte, 9); ; {
			_, from, err := conn.ReadFrom(b)
			if err != nil {
				return
			}
			_, _ = conn.WriteTo([]byte("x"), from)
		}
	}()
	expect(t, `{"udp":"`+conn.LocalAddr().String()+`"}`, checks.Options{}, "passing")
	gone, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	gone.Close()
	expect(t, `{"udp":"`+gone.LocalAddr().String()+`"}`, checks.Options{}, "critical", "refused")
}

func TestH2Ping(t *testing.T) {
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	srv.EnableHTTP2 = true
	srv.StartTLS()
	defer srv.Close()
	addr := strings.TrimPrefix(srv.URL, "https://")
	expect(t, `{"h2ping":"`+addr+`","tls_skip_verify":true}`, checks.Options{}, "passing", "Success")
	expect(t, `{"h2ping":"`+addr+`"}`, checks.Options{}, "critical", "certificate")

	plain := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	plain.Config.Protocols = new(http.Protocols)
	plain.Config.Protocols.SetUnencryptedHTTP2(true)
	plain.Start()
	defer plain.Close()
	addr = strings.TrimPrefix(plain.URL, "http://")
	expect(t, `{"h2ping":"`+addr+`","h2ping_use_tls":false}`, checks.Options{}, "passing")

	old := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer old.Close()
	addr = strings.TrimPrefix(old.URL, "http://")
	expect(t, `{"h2ping":"`+addr+`","h2ping_use_tls":false}`, checks.Options{}, "critical", "HTTP/2")
	expect(t, `{"h2ping":"`+silent(t)+`","h2ping_use_tls":false,"timeout":"10ms"}`, checks.Options{}, "critical", "Timed out")
}

// serveHealth starts a gRPC health server. Without credentials it uses plaintext.
func serveHealth(t testing.TB, creds credentials.TransportCredentials) (string, *health.Server) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var opts []grpc.ServerOption
	if creds != nil {
		opts = append(opts, grpc.Creds(creds))
	}
	srv, hs := grpc.NewServer(opts...), health.NewServer()
	healthpb.RegisterHealthServer(srv, hs)
	done := make(chan struct{})
	go func() { defer close(done); _ = srv.Serve(ln) }()
	t.Cleanup(func() { srv.Stop(); <-done })
	return ln.Addr().String(), hs
}

func TestGRPC(t *testing.T) {
	addr, hs := serveHealth(t, nil)
	hs.SetServingStatus("web", healthpb.HealthCheckResponse_SERVING)
	hs.SetServingStatus("down", healthpb.HealthCheckResponse_NOT_SERVING)
	expect(t, `{"grpc":"`+addr+`"}`, checks.Options{}, "passing", "success")
	expect(t, `{"grpc":"`+addr+`/web"}`, checks.Options{}, "passing")
	expect(t, `{"grpc":"`+addr+`/down"}`, checks.Options{}, "critical", "NOT_SERVING")
	expect(t, `{"grpc":"`+addr+`/none"}`, checks.Options{}, "critical", "gRPC status 5", "unknown service")
	expect(t, `{"grpc":"`+closed(t)+`"}`, checks.Options{}, "critical", "refused")
	expect(t, `{"grpc":"`+silent(t)+`","timeout":"10ms"}`, checks.Options{}, "critical", "Timed out")
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	expect(t, `{"grpc":"`+strings.TrimPrefix(web.URL, "http://")+`"}`, checks.Options{}, "critical")

	tlsServer := httptest.NewTLSServer(nil)
	creds := credentials.NewServerTLSFromCert(&tlsServer.TLS.Certificates[0])
	tlsServer.Close()
	secure, _ := serveHealth(t, creds)
	expect(t, `{"grpc":"`+secure+`","grpc_use_tls":true,"tls_skip_verify":true}`, checks.Options{}, "passing")
	expect(t, `{"grpc":"`+secure+`","grpc_use_tls":true}`, checks.Options{}, "critical", "certificate")
	expect(t, `{"grpc":"`+secure+`"}`, checks.Options{}, "critical")
}

func TestUnsupportedKinds(t *testing.T) {
	_, err := checks.New(&checks.Definition{ID: "d", DockerContainer: "x", Args: []string{"true"}, Interval: time.Second}, checks.Options{})
	if err == nil || !strings.Contains(err.Error(), "not supported") {
		t.Error(err)
	}
}

func TestNewWithInvalidDefinition(t *testing.T) {
	if _, err := checks.New(&checks.Definition{}, checks.Options{}); err == nil {
		t.Error("a check of no kind was made")
	}
}

func TestIntervalAndThresholds(t *testing.T) {
	const p, w, c = "passing", "warning", "critical"
	for _, tc := range []struct {
		name             string
		pass, warn, crit int
		found, want      []string // "" means no notification
	}{
		{"every result counts", 0, 0, 0, []string{p, c, p, w}, []string{p, c, p, w}},
		{"passing needs three", 3, 0, 0, []string{c, p, p, c, p, p, p, p}, []string{c, "", "", c, "", "", p, p}},
		{"a first success counts at once", 3, 0, 3, []string{p, c, p}, []string{p, "", ""}},
		{"a first failure counts at once", 3, 2, 3, []string{c, p, c}, []string{c, "", ""}},
		{"critical needs three", 0, 0, 3, []string{p, c, c, p, c, c, c, c, p}, []string{p, "", "", p, "", "", c, c, p}},
		{"warning before critical", 0, 2, 4, []string{p, c, c, c, c, c, w}, []string{p, "", w, w, c, c, w}},
		{"a warning is an answer", 2, 0, 0, []string{c, w, w, p}, []string{c, "", w, p}},
	} {
		synctest.Test(t, func(t *testing.T) {
			h, at := &recorder{}, 0
			d := &checks.Definition{ID: "x", Interval: 10 * time.Second, SuccessBeforePassing: tc.pass, FailuresBeforeWarning: tc.warn, FailuresBeforeCritical: tc.crit}
			check := checks.NewFunc(d, checks.Options{Notify: h}, time.Second, func(context.Context) (string, string) {
				at++
				return tc.found[at-1], ""
			})
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() { run(ctx, check); close(done) }()
			for i, want := range tc.want {
				before := h.count()
				time.Sleep(10 * time.Second)
				synctest.Wait()
				got := ""
				if h.count() > before {
					got = h.last().status
				}
				if got != want {
					t.Errorf("%s: result %d: %q, want %q", tc.name, i, got, want)
				}
			}
			cancel()
			<-done
		})
	}
}

func TestStoppedCheckReportsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &recorder{}
		check := checks.NewFunc(&checks.Definition{ID: "x", Interval: time.Second}, checks.Options{Notify: h}, time.Hour,
			func(ctx context.Context) (string, string) { <-ctx.Done(); return "critical", "" })
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { run(ctx, check); close(done) }()
		time.Sleep(2 * time.Second)
		cancel()
		<-done
		if h.count() != 0 {
			t.Errorf("%+v", h.all)
		}
	})
}

// A program can hang in the kernel, for example on a network file system that is gone, or belong to a user whose
// programs the agent may not kill.
func TestRunThatCannotBeStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &recorder{}
		runs, hangs := 0, make(chan struct{})
		d := &checks.Definition{ID: "x", Interval: 10 * time.Second, Timeout: 5 * time.Second, FailuresBeforeCritical: 2}
		check := checks.NewFunc(d, checks.Options{Notify: h}, time.Hour, func(context.Context) (string, string) {
			runs++
			if runs > 1 {
				<-hangs
			}
			return wire.HealthPassing, ""
		})
		ctx, stop := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() { defer close(stopped); run(ctx, check) }()
		time.Sleep(time.Minute)
		synctest.Wait()
		if got := h.last(); got.status != wire.HealthCritical || !strings.Contains(got.output, "Timed out (5s)") || runs != 2 {
			t.Errorf("%+v after %d runs", got, runs)
		}
		hangs <- struct{}{}
		time.Sleep(11 * time.Second)
		synctest.Wait()
		if got := h.last(); got.status != wire.HealthPassing {
			t.Errorf("%+v when the program has ended", got)
		}
		time.Sleep(time.Minute)
		stop()
		time.Sleep(10 * time.Second)
		select {
		case <-stopped:
		default:
			t.Error("the agent cannot stop")
		}
		close(hangs)
		<-stopped
	})
}

func TestIntervalIsRaised(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &recorder{}
		check := checks.NewFunc(&checks.Definition{ID: "x", Interval: time.Nanosecond}, checks.Options{Notify: h, Log: quiet()}, time.Second,
			func(context.Context) (string, string) { return "passing", "" })
		ctx, cancel := context.WithCancel(t.Context())
		go run(ctx, check)
		time.Sleep(10 * time.Second)
		cancel()
		synctest.Wait()
		if n := h.count(); n < 9 || n > 11 {
			t.Errorf("asked %d times in ten seconds", n)
		}
	})
}

func TestTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &recorder{}
		c, err := checks.New(&checks.Definition{ID: "x", TTL: 10 * time.Second}, checks.Options{Notify: h, MaxOutput: 60})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go run(ctx, c)
		at := func(d time.Duration, n int, status string) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			if h.count() != n || h.last().status != status {
				t.Errorf("after %s: %+v, want %d results, the last %q", d, h.all, n, status)
			}
		}
		at(9*time.Second, 0, "")
		at(2*time.Second, 1, "critical")
		c.(checks.Reporter).Report("passing", "fine")
		at(9*time.Second, 2, "passing")
		c.(checks.Reporter).Report("warning", strings.Repeat("y", 99)+"z")
		at(9*time.Second, 3, "warning")
		if out := h.last().output; !strings.HasPrefix(out, "Captured 60 of 100") || !strings.HasSuffix(out, "z") {
			t.Errorf("%q", out)
		}
		c.(checks.Reporter).Report("passing", "fine")
		at(11*time.Second, 5, "critical")
		if out := h.last().output; !strings.Contains(out, "TTL expired") || !strings.Contains(out, "fine") {
			t.Errorf("%q", out)
		}
		at(time.Hour, 5, "critical")
	})
}

func TestAliasOfThisAgent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, r := &recorder{}, newRegistry()
		mayRead := func(hc *wire.HealthCheck) bool { return hc.CheckID != "secret" }
		c, err := checks.New(&checks.Definition{ID: "alias", AliasService: "web"}, checks.Options{Notify: h, Node: "n1", Registry: r, MayRead: mayRead})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go run(ctx, c)
		for _, tc := range []struct {
			set    *wire.HealthCheck
			status string
			word   string
		}{
			{&wire.HealthCheck{CheckID: "alias", ServiceID: "sidecar", Type: "alias", Status: "critical"}, "critical", "could not be found"},
			{&wire.HealthCheck{CheckID: "other", ServiceID: "db", Status: "critical"}, "critical", "could not be found"},
			{nil, "passing", "No checks found."}, // this adds the service
			{&wire.HealthCheck{CheckID: "a", ServiceID: "WEB", Status: "passing"}, "passing", "All checks passing."},
			{&wire.HealthCheck{CheckID: "b", ServiceID: "web", Name: "B", Status: "warning", Output: "hm"}, "warning", `"B" failing: hm`},
			{&wire.HealthCheck{CheckID: "node", Name: "N", Status: "critical", Output: "no"}, "critical", `"N" failing: no`},
			{&wire.HealthCheck{CheckID: "node", Name: "N", Status: "passing"}, "warning", `"B"`},
			{&wire.HealthCheck{CheckID: "nodealias", Type: "alias", Status: "critical"}, "warning", `"B"`},
			{&wire.HealthCheck{CheckID: "secret", ServiceID: "web", Name: "S", Status: "critical", Output: "canary"}, "critical", "does not permit to read"},
		} {
			r.set(tc.set)
			synctest.Wait()
			if got := h.last(); got.status != tc.status || !strings.Contains(got.output, tc.word) {
				t.Errorf("%+v: %+v, want %s %q", tc.set, got, tc.status, tc.word)
			}
		}
	})
}

func TestAliasOfANodeIgnoresItsServices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, s := newRegistry(), &servers{changed: make(chan struct{}, 1)}
		var results [2]recorder
		for i, node := range []string{"n1", "n2"} {
			c, err := checks.New(&checks.Definition{ID: "alias", AliasNode: node}, checks.Options{Notify: &results[i], Node: "n1", Registry: r, RPC: s})
			if err != nil {
				t.Fatal(err)
			}
			go run(t.Context(), c)
		}
		ofService := wire.HealthCheck{CheckID: "reports", ServiceID: "reports", Status: "critical"}
		r.set(new(ofService))
		for index, status := range []string{"passing", "warning", "critical"} {
			r.set(&wire.HealthCheck{CheckID: "disk", Status: status})
			s.put(false, uint64(1+index), &ofService, &wire.HealthCheck{CheckID: "disk", Status: status})
			synctest.Wait()
			for i := range results {
				if got := results[i].last(); got.status != status {
					t.Errorf("node n%d: %+v, want %s", i+1, got, status)
				}
			}
		}
	})
}

// A node or a service without checks comes and goes, which does not change the index of the node's checks.
func TestAliasOfATargetWithoutChecks(t *testing.T) {
	for _, service := range []string{"web", ""} {
		synctest.Test(t, func(t *testing.T) {
			h, s := &recorder{}, &servers{index: 1}
			c, err := checks.New(&checks.Definition{ID: "alias", AliasNode: "n2", AliasService: service},
				checks.Options{Notify: h, Node: "n1", Registry: newRegistry(), RPC: s})
			if err != nil {
				t.Fatal(err)
			}
			go run(t.Context(), c)
			for _, step := range []struct{ registered, want string }{{"", "critical"}, {"web", "passing"}, {"", "critical"}} {
				s.mu.Lock()
				s.service = step.registered // without a service, the servers have no such node
				s.mu.Unlock()
				if time.Sleep(11 * time.Second); h.last().status != step.want {
					t.Errorf("alias of %q: %+v, want %s", service, h.last(), step.want)
				}
			}
		})
	}
}

func TestAliasOfAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, s := &recorder{}, &servers{changed: make(chan struct{}, 1)}
		s.fail = true
		c, err := checks.New(&checks.Definition{ID: "alias", AliasNode: "n2", AliasService: "web"}, checks.Options{Notify: h, Node: "n1", Registry: newRegistry(), RPC: s})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { run(ctx, c); close(done) }()
		now := func(status, word string) {
			t.Helper()
			synctest.Wait()
			if got := h.last(); got.status != status || !strings.Contains(got.output, word) {
				t.Errorf("%+v, want %s %q", got, status, word)
			}
		}
		now("critical", "cannot read the checks of node n2 from the servers")
		s.put(false, 5)
		time.Sleep(10 * time.Second)
		now("critical", "could not be found on node n2")
		s.service = "Web"
		s.put(false, 6)
		now("passing", "No checks found.")
		s.put(false, 7, &wire.HealthCheck{Node: "n2", CheckID: "x", ServiceID: "Web", Status: "passing"})
		now("passing", "All checks passing")
		calls := s.count()
		time.Sleep(5 * time.Minute)
		if s.count() != calls {
			t.Errorf("asked %d times while nothing changed", s.count()-calls)
		}
		s.put(false, 8, &wire.HealthCheck{Node: "n2", CheckID: "serfHealth", Name: "Serf", Status: "critical", Output: "dead"})
		now("critical", `"Serf" failing: dead`)
		cancel()
		<-done
	})
}
