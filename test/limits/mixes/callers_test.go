//go:build linux && mixes

package mixes

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"lictor/test/harness"
	"lictor/test/harness/expect"
)

// errWrong marks an answer that contradicts the test's data. Callers do not retry after it, because they could not tell.
var errWrong = errors.New("wrong answer")

// tally records which callers of a load were not served. It is safe for concurrent use.
type tally struct {
	rounds atomic.Uint64 // counts the calls of each

	mu     sync.Mutex // guards the fields below
	failed []bool
	cause  error
}

func newTally(callers int) *tally { return &tally{failed: make([]bool, callers)} }

// record notes the result of one request of a caller.
func (t *tally) record(caller int, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failed[caller] = t.failed[caller] || err != nil
	t.noteLocked(err)
}

// add notes the result of a further caller.
func (t *tally) add(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.failed = append(t.failed, err != nil)
	t.noteLocked(err)
}

func (t *tally) noteLocked(err error) {
	if t.cause == nil || errors.Is(err, errBlamed) {
		t.cause = err
	}
}

func (t *tally) hasFailed(caller int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.failed[caller]
}

// each calls ask for all callers that have not failed, in a seeded order, and records the results. It must not run beside add.
func (t *tally) each(ask func(caller int) error) {
	order := expect.Random(*seed + t.rounds.Add(1)).Perm(len(t.failed))
	inParallel(len(order), func(i int) {
		if caller := order[i]; !t.hasFailed(caller) {
			t.record(caller, ask(caller))
		}
	})
}

func (t *tally) score(load string) score {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := score{load: load, asked: len(t.failed), cause: t.cause}
	for _, failed := range t.failed {
		if !failed {
			s.served++
		}
	}
	return s
}

// inParallel calls f for 0 to n-1. So few calls run at once that no socket buffer drops a DNS question.
func inParallel(n int, f func(i int)) {
	var calls errgroup.Group
	calls.SetLimit(16)
	for i := range n {
		calls.Go(func() error { f(i); return nil })
	}
	calls.Wait()
}

// retry calls request once. After the fault has begun, it repeats a failed request with backoff, as programs do.
func (r *run) retry(request func() error) error {
	err := request()
	deadline := time.Now().Add(patience)
	for pause := 250 * time.Millisecond; isTemporary(err) && r.faulted.Load(); pause = min(2*pause, 4*time.Second) {
		if time.Now().After(deadline) || !r.sleep(pause/2+rand.N(pause)) {
			break
		}
		err = request()
	}
	return err
}

// errRefused marks the status 429.
var errRefused = errors.New("a limit has refused the request")

func isTemporary(err error) bool {
	return err != nil && !errors.Is(err, errWrong) && !errors.Is(err, errBlamed)
}

// nextHost returns the address of another of the callers' hosts.
func (r *run) nextHost() net.IP {
	return net.ParseIP(r.cluster.IP(firstHost + int(r.lastHost.Add(1)%hosts)))
}

// api is a program's HTTP client for one agent.
type api struct {
	ctx       context.Context
	transport *http.Transport
	url       string
	timeout   time.Duration
}

// connect returns a client that keeps its connections open until the run ends.
func (r *run) connect(a *harness.Agent) *api {
	transport := &http.Transport{
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: r.nextHost()}}
			return dialer.DialContext(ctx, network, address)
		},
		DisableCompression:  true,
		MaxIdleConnsPerHost: 16,
	}
	r.t.Cleanup(transport.CloseIdleConnections)
	return &api{ctx: r.ctx, transport: transport, url: "http://" + a.Addr(harness.HTTPPort), timeout: patience}
}

// connectEachTime returns a client that opens a connection for each request, like a script.
func (r *run) connectEachTime(a *harness.Agent) *api {
	c := r.connect(a)
	c.transport.DisableKeepAlives = true
	return c
}

// connectHTTP2 returns a client whose requests share one connection to the client agent.
func (r *run) connectHTTP2() *api {
	c := r.connect(r.client)
	c.url = "https://" + r.client.Addr(harness.HTTPSPort)
	c.transport.TLSClientConfig = &tls.Config{ServerName: clientName, RootCAs: x509.NewCertPool()}
	c.transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(r.ca.PEM)
	c.transport.Protocols = new(http.Protocols)
	c.transport.Protocols.SetHTTP2(true)
	c.transport.MaxConnsPerHost = 1
	return c
}

// open sends a request. It returns an error unless the status is 200. The caller must close the body.
func (c *api) open(method, path string, body []byte) (*http.Response, error) {
	req, err := http.NewRequestWithContext(c.ctx, method, c.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if len(body) == largeValue {
		req.Body = io.NopCloser(slowLink{Reader: req.Body, perByte: uploadPace})
	}
	resp, err := (&http.Client{Transport: c.transport, Timeout: c.timeout}).Do(req)
	if err != nil || resp.StatusCode == http.StatusOK {
		return resp, err
	}
	defer resp.Body.Close()
	reason, _ := io.ReadAll(resp.Body) // the status is the error
	err = fmt.Errorf("%s %s: %s: %.200s", method, path, resp.Status, bytes.TrimSpace(reason))
	switch resp.StatusCode {
	case http.StatusBadRequest:
		err = fmt.Errorf("%w: %w", errBlamed, err)
	case http.StatusTooManyRequests:
		err = fmt.Errorf("%w: %w", errRefused, err)
	}
	return nil, err
}

// call sends a request, and decodes the JSON response into reply. It returns the response's index.
func (c *api) call(method, path string, body []byte, reply any) (index string, err error) {
	resp, err := c.open(method, path, body)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return "", err
	}
	if err := json.Unmarshal(text, reply); err != nil {
		return "", fmt.Errorf("%w to %s %s: %w", errWrong, method, path, err)
	}
	return resp.Header.Get("X-Consul-Index"), nil
}

func (c *api) putKey(key string, value []byte) error {
	var stored bool
	_, err := c.call(http.MethodPut, "/v1/kv/"+key, value, &stored)
	if err == nil && !stored {
		err = fmt.Errorf("%w: %s was not stored", errWrong, key)
	}
	return err
}

// wantKey returns an error unless the key has this value.
func (c *api) wantKey(key string, value []byte) error {
	var entries []entry
	_, err := c.call(http.MethodGet, "/v1/kv/"+key, nil, &entries)
	if err == nil && (len(entries) != 1 || !bytes.Equal(entries[0].Value, value)) {
		err = fmt.Errorf("%w: %s has another value than was written", errWrong, key)
	}
	return err
}
