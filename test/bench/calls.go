package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os/exec"
	"time"
)

const patience = 3 * time.Minute

// A via is a way to reach the HTTP API.
type via int

const (
	plain        via = iota // HTTP/1.1 on a connection that stays open, without compression
	gzipped                 // the same with compression, which Go programs ask for
	newConn                 // a new connection for each request, like curl
	http2                   // HTTPS with HTTP/2
	newHTTPS                // a full TLS handshake for each request
	resumedHTTPS            // the same, but the caller offers the session of an earlier connection
)

type callers map[via]*http.Transport

func newCallers(ca []byte) callers {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	// Old and new programs get the same key exchange.
	config := &tls.Config{RootCAs: roots, ServerName: "localhost", CurvePreferences: []tls.CurveID{tls.X25519}}
	resuming := config.Clone()
	resuming.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	return callers{
		plain:        {MaxIdleConnsPerHost: 5000, DisableCompression: true},
		gzipped:      {MaxIdleConnsPerHost: *cheapCallers},
		newConn:      {DisableCompression: true, DisableKeepAlives: true},
		http2:        {DisableCompression: true, TLSClientConfig: config.Clone(), ForceAttemptHTTP2: true},
		newHTTPS:     {DisableCompression: true, TLSClientConfig: config.Clone(), DisableKeepAlives: true},
		resumedHTTPS: {DisableCompression: true, TLSClientConfig: resuming, DisableKeepAlives: true},
	}
}

// A request goes to the client agent, is a GET with the application's token, and expects 200, unless it says otherwise.
type request struct {
	agent  *agent
	via    via
	method string
	path   string
	token  string
	body   any // bytes are sent as they are, anything else as JSON
	status int
	keep   bool // return the whole body, and not only its start
}

type reply struct {
	body  []byte
	index string
}

func (c *cluster) do(r request) (reply, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return c.doContext(ctx, r)
}

func (c *cluster) doContext(ctx context.Context, r request) (reply, error) {
	body, isBytes := r.body.([]byte)
	if !isBytes && r.body != nil {
		body = toJSON(r.body)
	}
	base := "http://%s:8500"
	if r.via >= http2 {
		base = "https://%s:8501"
	}
	url := fmt.Sprintf(base, cmp.Or(r.agent, c.client()).addr) + r.path
	req, err := http.NewRequestWithContext(ctx, cmp.Or(r.method, "GET"), url, bytes.NewReader(body))
	if err != nil {
		return reply{}, err
	}
	if r.token != noToken {
		req.Header.Set("X-Consul-Token", cmp.Or(r.token, appToken))
	}
	resp, err := c.callers[r.via].RoundTrip(req)
	if err != nil {
		return reply{}, err
	}
	defer resp.Body.Close()
	var kept io.Reader = resp.Body
	if !r.keep && !c.keepAnswers.Load() {
		kept = io.LimitReader(kept, answerStart)
	}
	got, err := io.ReadAll(kept)
	if err != nil {
		return reply{}, err
	}
	rest, err := io.Copy(io.Discard, resp.Body)
	c.record(got, int64(len(got))+rest)
	refused := string(bytes.TrimSpace(got)) == "false" // by a write with a condition
	if resp.StatusCode != cmp.Or(r.status, 200) || refused || r.via == http2 && resp.ProtoMajor != 2 {
		err = fmt.Errorf("%s %s: %s %s: %.300s", req.Method, r.path, resp.Proto, resp.Status, got)
	}
	return reply{got, resp.Header.Get("X-Consul-Index")}, err
}

// answerStart is how many bytes of an answer go into the result.
const answerStart = 200

// record counts the bytes of an answer, and keeps its text, which may be only its start.
func (c *cluster) record(text []byte, size int64) {
	c.received.Add(size)
	c.lastAnswer.Store(&text)
}

// send sends requests one after the other.
func (c *cluster) send(requests ...request) error {
	for _, r := range requests {
		if _, err := c.do(r); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) decode(r request, into any) error {
	r.keep = true
	reply, err := c.do(r)
	if err != nil {
		return err
	}
	return json.Unmarshal(reply.body, into)
}

// create sends a request, and remembers the ID in the answer.
func (c *cluster) create(name any, r request) error {
	var created struct{ ID string }
	err := c.decode(r, &created)
	c.remember(name, created.ID)
	return err
}

// expectItems checks the length of a list.
func (c *cluster) expectItems(path string, want int) error {
	var items []struct{}
	if err := c.decode(request{path: path}, &items); err != nil {
		return err
	}
	if len(items) != want {
		return fmt.Errorf("%s has %d items, not %d", path, len(items), want)
	}
	return nil
}

func put(path string, body any) request { return request{method: "PUT", path: path, body: body} }

// manage makes a request use the management token.
func manage(r request) request {
	r.token = managementToken
	return r
}

// call is the operation that always sends the same request.
func call(r request) op { return func(c *cluster, _ int) error { return c.send(r) } }

func get(path string) op { return call(request{path: path}) }

// each is the operation that sends a request which depends on the cluster, or on the number of the operation.
func each(build func(c *cluster, i int) request) op {
	return func(c *cluster, i int) error { return c.send(build(c, i)) }
}

func filter(expression string) string { return "?filter=" + url.QueryEscape(expression) }

// numbered reads a path that has a number below the scene's size.
func numbered(format string) op {
	return each(func(c *cluster, i int) request { return request{path: fmt.Sprintf(format, i%c.size)} })
}

// inTurn is the operation that consists of several.
func inTurn(ops ...op) op {
	return func(c *cluster, i int) error {
		for _, o := range ops {
			if err := o(c, i); err != nil {
				return err
			}
		}
		return nil
	}
}

// command is the operation that runs the program as a command. Its own processor time counts too.
func command(token string, args ...string) op {
	return func(c *cluster, _ int) error {
		_, err := c.runCommand(token, args...)
		return err
	}
}

// runCommand runs a command against the client agent, and returns its standard output.
func (c *cluster) runCommand(token string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, c.program, args...)
	cmd.Dir, cmd.Stderr = c.dir, &stderr
	cmd.Env = []string{"HOME=" + c.dir, "CONSUL_HTTP_ADDR=" + c.client().addr + ":8500", "CONSUL_HTTP_TOKEN=" + token}
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%v: %w: %.300s%.300s", args, err, &stderr, out)
	}
	c.commandCPU.Add(int64(cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()))
	c.record(out, int64(len(out)))
	return out, nil
}
