package command

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/encryption/proof"
	"lictor/agent/localrpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// httpClient implements agentClient over the HTTP API. Many calls of the API module take no
// context, so every request also ends with the context that was given to dialHTTP.
type httpClient struct {
	*api.Client
	conf      *api.Config // the configuration of Client
	err       error       // why there is no connection, and every request fails; see invocation.api
	addr      string
	elsewhere string // tells the user how to name another agent
	rpcTried  string // the address of the local RPC that was tried before, or ""
	token     string // a secret
	tokenFrom string // the flag or the variable that token comes from, or ""
	transport *http.Transport
	filtered  atomic.Bool // an answer left out what the token may not read

	beforeChange func() // called before each request that may change something
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// alteration changes a request in a way for which the API module has no option.
type alteration func(*http.Request)

type alterationKey struct{}

// altering returns the context for a request that send has to change.
func altering(alter alteration) context.Context {
	return context.WithValue(context.Background(), alterationKey{}, alter)
}

// withParameter returns the context for a request with one more query parameter.
func withParameter(parameter string) context.Context {
	return altering(func(r *http.Request) { r.URL.RawQuery = strings.TrimPrefix(r.URL.RawQuery+"&"+parameter, "&") })
}

// send sends a request, which ends with limit, as does the body of its answer. It sets h.filtered if the answer says that
// the agent left out what the token may not read.
func (h *httpClient) send(limit context.Context, r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodGet {
		h.beforeChange()
	}
	ctx, cancel := context.WithCancel(r.Context())
	stop := context.AfterFunc(limit, cancel)
	release := func() { stop(); cancel() }
	r = r.Clone(ctx)
	if alter, ok := ctx.Value(alterationKey{}).(alteration); ok {
		alter(r)
	}
	resp, err := h.transport.RoundTrip(r)
	if err != nil {
		release()
		return nil, err
	}
	if resp.Header.Get("X-Consul-Results-Filtered-By-Acls") == "true" || resp.Header.Get("X-Lictor-Sees-Nothing") == "true" {
		h.filtered.Store(true)
	}
	resp.Body = &boundBody{resp.Body, release}
	return resp, nil
}

type boundBody struct {
	io.ReadCloser
	release func()
}

func (b *boundBody) Close() error {
	defer b.release()
	return b.ReadCloser.Close()
}

// dialHTTP returns a client for h. It sends nothing yet, unless the user chose a local RPC.
func dialHTTP(ctx context.Context, h *httpTarget) (*httpClient, error) {
	if h.Agent != nil {
		found, err := findAPI(ctx, h)
		if err != nil {
			return nil, err
		}
		h = found
	}
	// We make the http.Client ourselves. The one of the API module reads
	// CONSUL_HTTP_SSL_VERIFY again, which could turn verification off.
	tc, err := clientTLS(h.TLS)
	if err != nil {
		return nil, fmt.Errorf("TLS for the HTTP API: %w", err)
	}
	dialer := &net.Dialer{Timeout: 10 * time.Second}
	transport := &http.Transport{
		Proxy:               http.ProxyFromEnvironment,
		DialContext:         dialer.DialContext,
		TLSClientConfig:     tc,
		TLSHandshakeTimeout: 10 * time.Second,
		DisableKeepAlives:   true,
	}
	conf := &api.Config{Address: h.Addr, Scheme: "http", Token: h.Token, Datacenter: h.Datacenter, TLSConfig: h.TLS, Transport: transport}
	if h.SSL {
		conf.Scheme = "https"
	}
	if path, ok := strings.CutPrefix(h.Addr, "unix://"); ok {
		conf.Address = "localhost"
		transport.Proxy = nil
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialer.DialContext(ctx, "unix", path)
		}
	}
	client := &httpClient{conf: conf, addr: h.Addr, elsewhere: elsewhereBoth, token: h.Token, tokenFrom: h.TokenFrom, transport: transport, beforeChange: func() {}}
	conf.HttpClient = &http.Client{Transport: roundTripper(func(r *http.Request) (*http.Response, error) { return client.send(ctx, r) })}
	if h.BasicAuth != "" {
		user, pass, _ := strings.Cut(h.BasicAuth, ":")
		conf.HttpAuth = &api.HttpBasicAuth{Username: user, Password: pass}
	}
	if client.Client, err = api.NewClient(conf); err != nil {
		return nil, err
	}
	return client, nil
}

// clientTLS makes the TLS settings of a client. It reads files as an agent does: the API module would not understand
// a byte order mark, or an odd file among the CAs.
func clientTLS(c api.TLSConfig) (*tls.Config, error) {
	var roots *x509.CertPool // nil means those of the system
	if c.CAFile != "" || c.CAPath != "" {
		cas, _, err := tlsutil.ReadCAs(c.CAFile, c.CAPath)
		if err != nil {
			return nil, err
		}
		roots, c.CAFile, c.CAPath = tlsutil.Pool(cas...), "", ""
	}
	var files []string
	for _, f := range []struct {
		path *string
		pem  *[]byte
	}{{&c.CertFile, &c.CertPEM}, {&c.KeyFile, &c.KeyPEM}} {
		if *f.path == "" {
			continue
		}
		var err error
		if *f.pem, err = tlsutil.ReadPEM(*f.path); err != nil {
			return nil, err
		}
		files = append(files, *f.path)
		*f.path = ""
	}
	tc, err := api.SetupTLSConfig(&c)
	if err != nil && len(files) > 0 {
		err = fmt.Errorf("%s: %w", strings.Join(files, ", "), err)
	}
	if err != nil {
		return nil, err
	}
	tc.RootCAs = cmp.Or(roots, tc.RootCAs)
	return tc, nil
}

func (h *httpClient) Close() error {
	h.transport.CloseIdleConnections()
	return nil
}

func (h *httpClient) Members(_ context.Context, wan bool) ([]*api.AgentMember, error) {
	out, err := h.Agent().MembersOpts(api.MembersOpts{WAN: wan, Segment: api.AllSegments})
	return out, h.explain(err)
}

func (h *httpClient) Join(_ context.Context, addr string, wan bool) error {
	return h.explain(h.Agent().Join(addr, wan))
}

func (h *httpClient) Leave(context.Context) error { return h.explain(h.Agent().Leave()) }

func (h *httpClient) ForceLeave(_ context.Context, node string, prune, wan bool) error {
	return h.explain(h.Agent().ForceLeaveOpts(node, api.ForceLeaveOpts{Prune: prune, WAN: wan}))
}

func (h *httpClient) Reload(_ context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error) {
	w := new(api.WriteOptions)
	if req.AllowLowerSecurity {
		w = w.WithContext(withParameter("allow-lower-security"))
	}
	var report wire.ReloadReport
	_, err := h.Raw().Write("/v1/agent/reload", nil, &report, w)
	if errors.Is(err, io.EOF) {
		return nil, nil // Consul's agents answer without a body
	}
	return &report, h.explain(err)
}

func (h *httpClient) Stats(context.Context) (map[string]map[string]string, error) {
	self, err := h.Agent().Self()
	if err != nil {
		return nil, h.explain(err)
	}
	out := map[string]map[string]string{}
	for group, v := range self["Stats"] {
		values, ok := v.(map[string]any)
		if !ok {
			continue
		}
		out[group] = map[string]string{}
		for k, v := range values {
			out[group][k] = fmt.Sprint(v)
		}
	}
	return out, nil
}

func (h *httpClient) Keyring(_ context.Context, req *wire.KeyringRequest) ([]*wire.KeyringResponse, error) {
	op := h.Operator()
	w := &api.WriteOptions{RelayFactor: req.RelayFactor}
	switch req.Operation {
	case wire.KeyringInstall:
		return nil, h.explain(op.KeyringInstall(req.Key, w))
	case wire.KeyringUse:
		return nil, h.explain(op.KeyringUse(req.Key, w))
	case wire.KeyringRemove:
		return nil, h.explain(op.KeyringRemove(req.Key, w))
	}
	var all wire.KeyringResponses
	_, err := h.Raw().Query("/v1/operator/keyring", &all.Responses, &api.QueryOptions{RelayFactor: req.RelayFactor, LocalOnly: req.LocalOnly})
	if err != nil {
		return nil, h.explain(err)
	}
	all.DropNil()
	return all.Responses, nil
}

func (h *httpClient) Encryption(_ context.Context, req wire.EncryptionRequest, self bool) (*wire.EncryptionStatus, error) {
	path := "/v1/operator/encryption"
	if self {
		path = "/v1/agent/encryption"
	}
	var out wire.EncryptionStatus
	_, err := h.Raw().Query(path, &out, &api.QueryOptions{Datacenter: req.Datacenter, LocalOnly: req.LocalOnly})
	return &out, h.explain(err)
}

func (h *httpClient) VerifyEncryption(_ context.Context, dc string, lanOnly bool) (*proof.Report, error) {
	var out proof.Report
	_, err := h.Raw().Write("/v1/operator/encryption/verify", map[string]bool{"LANOnly": lanOnly}, &out, &api.WriteOptions{Datacenter: dc})
	return &out, h.explain(err)
}

func (h *httpClient) FireEvent(_ context.Context, dc string, ev *wire.UserEvent) (string, error) {
	id, _, err := h.Event().Fire(&api.UserEvent{
		Name: ev.Name, Payload: ev.Payload,
		NodeFilter: ev.NodeFilter, ServiceFilter: ev.ServiceFilter, TagFilter: ev.TagFilter,
	}, &api.WriteOptions{Datacenter: dc})
	return id, h.explain(err)
}

func (h *httpClient) Monitor(ctx context.Context, level string, json bool, line func(string)) error {
	start := h.Agent().Monitor
	if json {
		start = h.Agent().MonitorJSON
	}
	lines, err := start(level, ctx.Done(), nil)
	if err != nil {
		return h.explain(err)
	}
	for {
		var text string
		select {
		case <-ctx.Done():
		case text = <-lines:
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case text == "": // the API module sends this at the end of the stream
			return localrpc.ErrStreamEnded
		}
		line(text)
	}
}
