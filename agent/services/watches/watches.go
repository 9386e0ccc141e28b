// Package watches runs a handler when something in the cluster changes. The handler is a
// program that gets the new data as JSON on its standard input, or an HTTP request with
// that JSON as its body. A watch reads the data from the HTTP API of this agent, with
// blocking queries. The handler runs once at the start, and then only if the data has changed. The recovery from a failed
// query is not a change.
//
// Set runs the watches of an agent. The command "watch" uses the same types of watches (Kinds, Query) and the same Loop.
//
// The data is untrusted, because other users write it to the cluster. So it is passed only as input, and never on the
// command line. The next change waits until the handler has ended. A program has no time limit, and may finish if a reload
// removes or changes its watch. An HTTP request has a timeout, and such a reload cancels it. If the agent stops, all handlers are
// stopped.
package watches

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/go-hclog"

	"lictor/agent/services/script"
	"lictor/tlsutil"
)

// maxOutput is how many bytes of a handler's output are logged.
const maxOutput = 4096

// stopTimeout is how long Run waits for handlers after it has killed them.
const stopTimeout = 3 * time.Second

// Config has what watches need from the agent.
type Config struct {
	// API sends requests to the HTTP API of this agent and ignores their host. See
	// inprocess.RoundTripper.
	API http.RoundTripper
	Log hclog.Logger
}

// Set has the watches of an agent. It is safe for concurrent use.
type Set struct {
	cfg   Config
	tasks sync.WaitGroup

	mu      sync.Mutex      // guards the fields below
	runCtx  context.Context // nil unless Run is active
	running []*running
	wanted  []*Definition
}

type running struct {
	def    *Definition
	cancel context.CancelFunc
}

// New returns a Set without watches.
func New(cfg Config) *Set {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}
	return &Set{cfg: cfg}
}

// Replace replaces the watches. An unchanged watch keeps running. A new watch first runs its handler with the current
// data.
func (s *Set) Replace(defs []*Definition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wanted = defs
	s.updateLocked()
}

// Run runs the watches until ctx ends. It returns when they and their handlers have
// ended, except for a handler that cannot be killed. It must be called only once.
func (s *Set) Run(ctx context.Context) error {
	s.mu.Lock()
	s.runCtx = ctx
	s.updateLocked()
	s.mu.Unlock()
	<-ctx.Done()
	s.mu.Lock()
	s.runCtx = nil
	s.mu.Unlock()
	ended := make(chan struct{})
	go func() {
		s.tasks.Wait()
		close(ended)
	}()
	select {
	case <-ended:
	case <-time.After(stopTimeout):
		s.cfg.Log.Warn("the handler of a watch cannot be killed, the agent stops without waiting for it")
	}
	return nil
}

// updateLocked stops the watches that are not in s.wanted any more, and starts the new
// ones.
func (s *Set) updateLocked() {
	if s.runCtx == nil {
		return
	}
	old := s.running
	s.running = nil
	for _, def := range s.wanted {
		if i := slices.IndexFunc(old, func(r *running) bool { return reflect.DeepEqual(r.def, def) }); i >= 0 {
			s.running = append(s.running, old[i])
			old = slices.Delete(old, i, i+1)
			continue
		}
		runCtx := s.runCtx
		ctx, cancel := context.WithCancel(runCtx)
		s.running = append(s.running, &running{def, cancel})
		s.tasks.Go(func() { s.watch(ctx, runCtx, def) })
	}
	for _, r := range old {
		r.cancel()
	}
}

// watch runs one watch until ctx ends. An HTTP handler is canceled with ctx. A program that is still running is killed only when
// runCtx ends: it may be in the middle of its work, or have asked for the reload itself.
func (s *Set) watch(ctx, runCtx context.Context, def *Definition) {
	handlerCtx := runCtx
	if def.HTTP != nil {
		handlerCtx = ctx
	}
	log := s.cfg.Log.With("type", def.Query.Type)
	client, err := api.NewClient(&api.Config{
		Address: "127.0.0.1", Scheme: "http", HttpClient: &http.Client{Transport: s.cfg.API},
		Datacenter: def.Datacenter, Token: def.Token,
	})
	if err != nil {
		log.Error("cannot start a watch", "error", err)
		return
	}
	loop := NewLoop(def.Query, client, func(err error, wait time.Duration) {
		log.Named("watch").Error("Watch errored", "error", err, "retry", wait)
	})
	err = loop.Run(ctx, func(version Version, data []byte) error {
		err := s.handle(handlerCtx, def, version.String(), data, log)
		if err != nil && handlerCtx.Err() == nil {
			log.Error("the handler of a watch failed", "error", err)
		}
		return nil // the watch continues
	})
	if err != nil {
		log.Error("a watch stopped and will not run again", "error", err)
	}
}

// handle runs the handler of d with the new data and its index.
func (s *Set) handle(ctx context.Context, d *Definition, index string, data []byte, log hclog.Logger) error {
	if d.HTTP != nil {
		return d.HTTP.send(ctx, index, data, log)
	}
	code, output, err := script.Command{Args: d.Args, Stdin: bytes.NewReader(data),
		Env: []string{"CONSUL_INDEX=" + index}, MaxOutput: maxOutput}.RunUntilExit(ctx)
	if err != nil {
		return err
	}
	// The output comes late if the program has left a background process that keeps the pipe open. The next change does not wait for it.
	s.tasks.Go(func() { log.Debug("the handler of a watch ended", "status", code, "output", <-output) })
	if code != 0 {
		return fmt.Errorf("exit status %d", code)
	}
	return nil
}

// send makes the request. It follows no redirects, so that the data goes only where the
// configuration says.
func (h *HTTPHandler) send(ctx context.Context, index string, data []byte, log hclog.Logger) error {
	ctx, cancel := context.WithTimeout(ctx, h.Timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, h.Method, h.Path, bytes.NewReader(data))
	if err != nil {
		return errors.New("cannot create the request")
	}
	for name, values := range h.Header {
		for _, v := range values {
			req.Header.Add(name, v)
		}
	}
	if host := req.Header.Get("Host"); host != "" {
		req.Host = host
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("X-Consul-Index", index)
	tr := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, ForceAttemptHTTP2: true,
		TLSClientConfig: tlsutil.CheckConfig(nil, "", h.TLSSkipVerify)}
	client := &http.Client{Transport: tr, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	resp, err := client.Do(req)
	if target, ok := errors.AsType[*url.Error](err); ok { // a url.Error quotes the whole URL, whose query may be secret
		err = fmt.Errorf("%s %s: %w", req.Method, req.URL.Host, target.Err)
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	out := script.NewOutput(maxOutput)
	_, _ = io.Copy(out, io.LimitReader(resp.Body, maxOutput))
	log.Debug("the handler of a watch answered", "status", resp.StatusCode, "output", out.String())
	if resp.StatusCode < 200 || resp.StatusCode > 299 {
		return fmt.Errorf("the handler answered %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	}
	return nil
}
