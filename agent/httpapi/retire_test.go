package httpapi

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/httpapi/listener"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// testListener is a listener with the API that it serves.
type testListener struct {
	*listener.Listener
	api *API
}

// retirable serves an API on one listener. done receives the result of Serve.
func retirable(t *testing.T, cfg Config, secure bool) (l testListener, addr string, cancel func(), done <-chan error) {
	t.Helper()
	if cfg.Backend == nil {
		cfg.Backend = newFake(t, 3)
	}
	a, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	l, ended := testListener{a.Listener(ln, secure), a}, make(chan error, 1)
	go func() { ended <- l.Serve(ctx) }()
	t.Cleanup(cancel)
	return l, ln.Addr().String(), cancel, ended
}

func ended(t *testing.T, done <-chan error) {
	t.Helper()
	select {
	case err := <-done:
		if err != nil {
			t.Errorf("Serve: %v", err)
		}
	case <-time.After(time.Minute):
		t.Fatal("Serve has not ended")
	}
}

// A retired listener accepts no new connections, finishes the running answers, and then
// ends.
func TestRetireLetsAnswersEnd(t *testing.T) {
	t.Parallel()
	l, addr, _, done := retirable(t, Config{DrainTimeout: time.Minute}, false)
	tr := &http.Transport{DisableKeepAlives: true}
	defer tr.CloseIdleConnections()
	events := make(chan error, 1)
	begun := make(chan struct{})
	go func() { // a blocking query
		req := httptest.NewRequest("GET", "http://"+addr+"/v1/event/list?index=1&wait=1500ms", nil)
		req.RequestURI = ""
		close(begun)
		resp, err := tr.RoundTrip(req)
		if err == nil {
			_, err = io.ReadAll(resp.Body)
			resp.Body.Close()
			if resp.StatusCode != 200 {
				err = errors.New(resp.Status)
			}
		}
		events <- err
	}()
	<-begun
	expect.Eventually(t, "the connection is accepted", func() bool { return l.api.listeners.OpenConns() > 0 })
	l.Retire()
	if c, err := net.Dial("tcp", addr); err == nil {
		c.Close()
		t.Error("it still takes connections")
	}
	if err := <-events; err != nil {
		t.Errorf("the answer under way: %v", err)
	}
	ended(t, done)
	l.Retire() // a second call does nothing
}

// An idle connection gets one more answer, which tells the client to disconnect.
func TestRetireTellsIdleConnections(t *testing.T) {
	t.Parallel()
	l, addr, _, done := retirable(t, Config{DrainTimeout: time.Minute}, false)
	tr := &http.Transport{}
	defer tr.CloseIdleConnections()
	for _, last := range []bool{false, true} {
		req, err := http.NewRequest("PUT", "http://"+addr+"/v1/agent/reload", nil)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := tr.RoundTrip(req)
		if err != nil {
			t.Fatal(err)
		}
		io.Copy(io.Discard, resp.Body)
		resp.Body.Close()
		if resp.Close != last {
			t.Errorf("told to go: %t, want %t", resp.Close, last)
		}
		l.Retire()
	}
	ended(t, done)
}

// Answers that do not end are cut after DrainTimeout, or at once if the API ends before.
func TestRetireCuts(t *testing.T) {
	t.Parallel()
	for name, drain := range map[string]time.Duration{"after the time": 300 * time.Millisecond, "at the end of the API": time.Hour} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, addr, cancel, done := retirable(t, Config{DrainTimeout: drain}, false)
			resp, err := http.Get("http://" + addr + "/v1/agent/monitor")
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			begun := time.Now()
			l.Retire()
			if drain == time.Hour {
				cancel()
			}
			ended(t, done)
			if took := time.Since(begun); drain < time.Hour && took < drain {
				t.Errorf("cut after %s", took)
			}
			if _, err := io.ReadAll(resp.Body); drain < time.Hour && err == nil {
				t.Error("the monitor ended as if it were complete")
			}
		})
	}
}

// If a listener is retired during a handshake, the handshake completes, and the request
// is answered.
func TestRetireLetsHandshakesEnd(t *testing.T) {
	t.Parallel()
	ca, cert, key, err := tlsutil.MakeDev("dc1", "consul", []net.IP{net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	conf, err := tlsutil.New(tlsutil.Config{HTTPS: tlsutil.Stanza{CAPEM: ca, CertPEM: cert, KeyPEM: key}, Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	l, addr, _, done := retirable(t, Config{TLS: conf, HandshakeTimeout: time.Minute}, true)
	raw, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	expect.Eventually(t, "the connection is accepted", func() bool { return l.api.listeners.OpenConns() > 0 })
	l.Retire()
	c := tls.Client(raw, &tls.Config{InsecureSkipVerify: true})
	if _, err := io.WriteString(c, "GET /v1/agent/self HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	answer, err := io.ReadAll(c)
	if err != nil || !strings.HasPrefix(string(answer), "HTTP/1.1 200") {
		t.Errorf("%.60q, %v", answer, err)
	}
	ended(t, done)
}

// pipes is a listener whose connections are pipes. What is written to them waits until it is
// read.
type pipes struct {
	conns  chan net.Conn
	closed context.Context
	close  context.CancelFunc
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed.Done():
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error   { p.close(); return nil }
func (p *pipes) Addr() net.Addr { return &net.TCPAddr{} }

// HTTPS clients that do not read delay the end of a listener once, and not one after the other.
func TestManyClientsThatDoNotRead(t *testing.T) {
	// While a goroutine waits for a lock, the clock of a bubble stands still.
	defer time.AfterFunc(30*time.Second, func() { panic("a client holds up the others") }).Stop()
	for name, retire := range map[string]bool{"retired": true, "stopped": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, cert, key, err := tlsutil.MakeDev("dc1", "consul", []net.IP{net.IPv4(127, 0, 0, 1)})
				must(t, err)
				conf, err := tlsutil.New(tlsutil.Config{HTTPS: tlsutil.Stanza{CertPEM: cert, KeyPEM: key}, Datacenter: "dc1", Domain: "consul"}, nil)
				must(t, err)
				a, err := New(Config{Backend: newFake(t, 3), TLS: conf, DrainTimeout: time.Millisecond})
				must(t, err)
				ln := &pipes{conns: make(chan net.Conn)}
				ln.closed, ln.close = context.WithCancel(t.Context())
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				l, done := a.Listener(ln, true), make(chan error, 1)
				go func() { done <- l.Serve(ctx) }()
				for range 5 {
					near, far := net.Pipe()
					ln.conns <- far
					c := tls.Client(near, &tls.Config{InsecureSkipVerify: true})
					_, err := io.WriteString(c, "GET /v1/status/leader HTTP/1.1\r\nHost: localhost\r\n\r\n")
					must(t, err)
					resp, err := http.ReadResponse(bufio.NewReader(c), nil)
					must(t, err)
					_, err = io.Copy(io.Discard, resp.Body)
					must(t, err)
				}
				synctest.Wait() // the connections are idle
				begun := time.Now()
				if retire {
					l.Retire()
				} else {
					cancel()
				}
				must(t, <-done)
				if took := time.Since(begun); took > listener.ShutdownGrace+time.Second {
					t.Errorf("it took %s", took)
				}
			})
		})
	}
}
