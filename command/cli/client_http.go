package cli

import (
	"context"
	"crypto/rand"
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
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// HTTPClient implements AgentClient over the HTTP API. Many calls of the API module (Consul's client library)
// take no context, so every request also ends with the context that was given to DialHTTP.
type HTTPClient struct {
	*api.Client
	Config      *api.Config // the configuration of Client
	Err         error       // if not nil, why there is no connection; every request then fails. See Invocation.API
	Addr        string
	addressHint string   // tells the user how to name another agent
	rpcTried    string   // the address of the local RPC that was tried before, or ""
	Token       string   // a secret
	TokenFrom   string   // the flag or the variable that Token comes from, or ""
	omit        []string // query parameters that overrideEnvSettings removes from each request
	transport   *http.Transport
	unusedPEM   []error     // what is not used in the files of TLS; see unusedPEMNote
	Filtered    atomic.Bool // a response has omitted results that the token may not read
	notSaved    atomic.Bool // the agent could not save a change

	beforeChange func() // called before each request that may change something
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// Alteration changes a request in a way for which the API module has no option.
type Alteration func(*http.Request)

type alterationKey struct{}

// WithAlteration returns a context that makes an HTTPClient apply alter to the request.
func WithAlteration(alter Alteration) context.Context {
	return context.WithValue(context.Background(), alterationKey{}, alter)
}

// WithParameter returns a context that makes an HTTPClient add a query parameter to the request.
func WithParameter(parameter string) context.Context {
	return WithAlteration(func(r *http.Request) { r.URL.RawQuery = strings.TrimPrefix(r.URL.RawQuery+"&"+parameter, "&") })
}

type answerHeaderKey struct{}

// WithResponseHeader returns a context that makes an HTTPClient store the response headers in header. It is for headers that
// the API module drops.
func WithResponseHeader(ctx context.Context, header *http.Header) context.Context {
	return context.WithValue(ctx, answerHeaderKey{}, header)
}

// send sends a request. When clientCtx ends, the request and the read of the response body are cancelled. send sets h.Filtered
// if the agent has omitted results that the token may not read.
func (h *HTTPClient) send(clientCtx context.Context, r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodGet {
		h.beforeChange()
	}
	ctx, cancel := context.WithCancel(r.Context())
	stop := context.AfterFunc(clientCtx, cancel)
	release := func() { stop(); cancel() }
	r = r.Clone(ctx)
	h.overrideEnvSettings(r)
	if alter, ok := ctx.Value(alterationKey{}).(Alteration); ok {
		alter(r)
	}
	resp, err := h.transport.RoundTrip(r)
	if err != nil {
		release()
		return nil, err
	}
	if h.isNotFromAPI(r, resp) {
		resp.Body.Close()
		release()
		return nil, h.wrongAddressAdvice(errors.New("status 404 without an index"))
	}
	if resp.Header.Get("X-Consul-Results-Filtered-By-Acls") == "true" || resp.Header.Get("X-Lictor-Sees-Nothing") == "true" {
		h.Filtered.Store(true)
	}
	if resp.Header.Get(wire.NotSavedHeader) == "true" {
		h.notSaved.Store(true)
	}
	if header, ok := ctx.Value(answerHeaderKey{}).(*http.Header); ok {
		*header = resp.Header
	}
	resp.Body = &boundBody{resp.Body, release}
	return resp, nil
}

// tokenPlaceholder keeps the API module from choosing a token itself. The module would take one from CONSUL_HTTP_TOKEN or
// CONSUL_HTTP_TOKEN_FILE if its configured token were empty, or equal to CONSUL_HTTP_TOKEN. So the module is configured with this
// random text, and overrideEnvSettings puts the real token into each request.
var tokenPlaceholder = rand.Text()

// overrideEnvSettings reverts what the API module takes from environment variables. It replaces tokenPlaceholder with the token that
// the command has chosen, and removes the query parameters that flags override.
func (h *HTTPClient) overrideEnvSettings(r *http.Request) {
	const header = "X-Consul-Token"
	if r.Header.Get(header) == tokenPlaceholder {
		r.Header.Del(header)
		if h.Token != "" {
			r.Header.Set(header, h.Token)
		}
	}
	if len(h.omit) > 0 {
		query := r.URL.Query()
		for _, parameter := range h.omit {
			query.Del(parameter)
		}
		r.URL.RawQuery = query.Encode()
	}
}

// boundBody is a response body that releases the context of its request when it is closed.
type boundBody struct {
	io.ReadCloser
	release func()
}

func (b *boundBody) Close() error {
	defer b.release()
	return b.ReadCloser.Close()
}

// DialHTTP returns a client for h. It sends no request yet, except to ask h.Agent for the address of the API.
func DialHTTP(ctx context.Context, h *HTTPTarget) (*HTTPClient, error) {
	if h.Agent != nil {
		found, err := findAPI(ctx, h)
		if err != nil {
			return nil, err
		}
		h = found
	}
	// We create the http.Client ourselves. The API module's client would read CONSUL_HTTP_SSL_VERIFY again, which could
	// turn verification off.
	tc, unusedPEM, err := clientTLS(h.TLS, h.pipes)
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
	conf := &api.Config{Address: h.Addr, Scheme: "http", Token: tokenPlaceholder,
		Datacenter: h.Datacenter, TLSConfig: h.TLS, Transport: transport}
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
	client := &HTTPClient{
		Config: conf, Addr: h.Addr, addressHint: bothAddressesHint, Token: h.Token, TokenFrom: h.TokenFrom, omit: h.Omit,
		transport: transport, unusedPEM: unusedPEM, beforeChange: func() {},
	}
	conf.HttpClient = &http.Client{
		Transport:     roundTripper(func(r *http.Request) (*http.Response, error) { return client.send(ctx, r) }),
		CheckRedirect: checkRedirect,
	}
	if h.BasicAuth != "" {
		user, pass, _ := strings.Cut(h.BasicAuth, ":")
		conf.HttpAuth = &api.HttpBasicAuth{Username: user, Password: pass}
	}
	if client.Client, err = api.NewClient(conf); err != nil {
		return nil, err
	}
	// NewClient has made its own copy of conf, and has filled conf from environment variables. Commands read conf as
	// client.Config, so put the real token and the chosen TLS settings back.
	conf.Token, conf.TLSConfig = h.Token, h.TLS
	return client, nil
}

const maxRedirects = 10

// checkRedirect refuses a redirect to another address, which would receive the token and the request body. It allows a
// redirect from HTTP to HTTPS on the same host, as a proxy on the default ports may send, but not the reverse.
func checkRedirect(r *http.Request, via []*http.Request) error {
	from, to := via[len(via)-1].URL, r.URL
	keepsTLS := to.Scheme == from.Scheme || to.Scheme == "https"
	switch {
	case !keepsTLS || !strings.EqualFold(to.Host, from.Host):
		return fmt.Errorf("%s redirects to %s://%s: if you trust that address with your token, pass it with -http-addr",
			from.Host, to.Scheme, to.Host)
	case len(via) >= maxRedirects:
		return fmt.Errorf("stopped after %d redirects", maxRedirects)
	}
	return nil
}

// clientTLS returns the TLS configuration of a client. It reads the files as an agent does, because the API module would
// fail on a byte order mark, or on a stray file in the folder of CAs. unused names the blocks and files that it has skipped.
func clientTLS(c api.TLSConfig, pipes *pipeCache) (tc *tls.Config, unused []error, err error) {
	var cas []*x509.Certificate // none means the system's roots
	if c.CAFile != "" || c.CAPath != "" {
		cas, err = readCredential(pipes, c.CAFile, func(file string) (cas []*x509.Certificate, err error) {
			cas, unused, err = tlsutil.ReadCAs(file, c.CAPath)
			return cas, err
		})
		if err != nil {
			return nil, nil, err
		}
		c.CAFile, c.CAPath = "", "" // so that the API module does not read them
	}
	// Read the client's certificate and key, and give their content to the API module in place of their paths. files keeps the
	// paths for the error message.
	var files []string
	for _, f := range []struct {
		path *string
		pem  *[]byte
	}{{&c.CertFile, &c.CertPEM}, {&c.KeyFile, &c.KeyPEM}} {
		if *f.path == "" {
			continue
		}
		content, err := readCredential(pipes, *f.path, tlsutil.ReadPEM)
		if err != nil {
			return nil, nil, err
		}
		clean, damaged := tlsutil.CleanPEM(content)
		for _, reason := range damaged {
			unused = append(unused, fmt.Errorf("%s: %w", *f.path, reason))
		}
		*f.pem = append(clean, '\n') // the API module would take an empty content for no file at all
		files = append(files, *f.path)
		*f.path = ""
	}
	tc, err = api.SetupTLSConfig(&c)
	if err != nil && len(files) > 0 {
		err = fmt.Errorf("%s: %w%s", strings.Join(files, ", "), err, unusedPEMNote(unused))
	}
	if err != nil {
		return nil, nil, err
	}
	if len(cas) > 0 {
		tc.RootCAs = tlsutil.Pool(cas...)
	}
	if chain, err := tlsutil.ParseCertificates(c.CertPEM); err == nil && len(tc.Certificates) > 0 {
		for _, ca := range tlsutil.MissingIntermediates(chain, cas, time.Now()) {
			tc.Certificates[0].Certificate = append(tc.Certificates[0].Certificate, ca.Raw)
		}
	}
	return tc, unused, nil
}

// unusedPEMNote returns lines to append to the message about a failure of TLS, which an unused block may have caused. A command that
// succeeds does not mention such blocks.
func unusedPEMNote(unused []error) (note string) {
	for _, reason := range unused {
		note += "\n" + reason.Error()
	}
	return note
}

// ReuseConnections keeps up to n idle connections open, for a command that sends many requests. By default, each request has a
// connection of its own.
func (h *HTTPClient) ReuseConnections(n int) {
	h.transport.DisableKeepAlives, h.transport.MaxIdleConnsPerHost = false, n
}

// Close closes the idle connections.
func (h *HTTPClient) Close() error {
	h.transport.CloseIdleConnections()
	return nil
}

// Members implements AgentClient.
func (h *HTTPClient) Members(_ context.Context, kind gossip.Kind) ([]*api.AgentMember, error) {
	out, err := h.Agent().MembersOpts(api.MembersOpts{WAN: kind == gossip.WAN, Segment: api.AllSegments})
	return out, h.Explain(err)
}

// Join implements AgentClient.
func (h *HTTPClient) Join(_ context.Context, addr string, kind gossip.Kind) error {
	return h.Explain(h.Agent().Join(addr, kind == gossip.WAN))
}

// Leave implements AgentClient.
func (h *HTTPClient) Leave(context.Context) error { return h.Explain(h.Agent().Leave()) }

// ForceLeave implements AgentClient.
func (h *HTTPClient) ForceLeave(_ context.Context, node string, prune bool, kind gossip.Kind) error {
	return h.Explain(h.Agent().ForceLeaveOpts(node, api.ForceLeaveOpts{Prune: prune, WAN: kind == gossip.WAN}))
}

// Reload implements AgentClient.
func (h *HTTPClient) Reload(_ context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error) {
	w := new(api.WriteOptions)
	if req.AllowLowerSecurity {
		w = w.WithContext(WithParameter("allow-lower-security"))
	}
	var report wire.ReloadReport
	_, err := h.Raw().Write("/v1/agent/reload", nil, &report, w)
	if errors.Is(err, io.EOF) {
		return nil, nil // Consul's agents answer without a body
	}
	return &report, h.Explain(err)
}

// Stats implements AgentClient.
func (h *HTTPClient) Stats(context.Context) (map[string]map[string]string, error) {
	self, err := h.Agent().Self()
	if err != nil {
		return nil, h.Explain(err)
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

// Keyring implements AgentClient.
func (h *HTTPClient) Keyring(_ context.Context, req *wire.KeyringRequest) ([]*wire.KeyringResponse, error) {
	op := h.Operator()
	w := &api.WriteOptions{RelayFactor: req.RelayFactor}
	switch req.Operation {
	case wire.KeyringInstall:
		return nil, h.Explain(op.KeyringInstall(req.Key, w))
	case wire.KeyringUse:
		return nil, h.Explain(op.KeyringUse(req.Key, w))
	case wire.KeyringRemove:
		return nil, h.Explain(op.KeyringRemove(req.Key, w))
	}
	var all wire.KeyringResponses
	_, err := h.Raw().Query("/v1/operator/keyring", &all.Responses,
		&api.QueryOptions{RelayFactor: req.RelayFactor, LocalOnly: req.LocalOnly})
	if err != nil {
		return nil, h.Explain(err)
	}
	all.DropNil()
	return all.Responses, nil
}

// Encryption implements AgentClient.
func (h *HTTPClient) Encryption(_ context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	var out wire.EncryptionStatus
	_, err := h.Raw().Query("/v1/operator/encryption", &out, &api.QueryOptions{Datacenter: req.Datacenter, LocalOnly: req.LocalOnly})
	return &out, h.Explain(err)
}

// OwnEncryption implements AgentClient.
func (h *HTTPClient) OwnEncryption(context.Context) (*wire.EncryptionStatus, error) {
	var out wire.EncryptionStatus
	_, err := h.Raw().Query("/v1/agent/encryption", &out, nil)
	return &out, h.Explain(err)
}

// VerifyEncryption implements AgentClient.
func (h *HTTPClient) VerifyEncryption(_ context.Context, dc string, pools proof.Pools) (*proof.Report, error) {
	var out proof.Report
	body := map[string]bool{"LANOnly": pools == proof.LANOnly}
	_, err := h.Raw().Write("/v1/operator/encryption/verify", body, &out, &api.WriteOptions{Datacenter: dc})
	return &out, h.Explain(err)
}

// FireEvent implements AgentClient.
func (h *HTTPClient) FireEvent(_ context.Context, dc string, ev *wire.UserEvent) (string, error) {
	id, _, err := h.Event().Fire(&api.UserEvent{
		Name: ev.Name, Payload: ev.Payload,
		NodeFilter: ev.NodeFilter, ServiceFilter: ev.ServiceFilter, TagFilter: ev.TagFilter,
	}, &api.WriteOptions{Datacenter: dc})
	return id, h.Explain(err)
}

// Monitor implements AgentClient.
func (h *HTTPClient) Monitor(ctx context.Context, level string, onLine func(string)) error {
	return h.monitor(ctx, h.Agent().Monitor, level, onLine)
}

// MonitorJSON implements AgentClient.
func (h *HTTPClient) MonitorJSON(ctx context.Context, level string, onLine func(string)) error {
	return h.monitor(ctx, h.Agent().MonitorJSON, level, onLine)
}

// logOpener is a method of the API module that opens a stream of log lines.
type logOpener func(level string, stop <-chan struct{}, q *api.QueryOptions) (chan string, error)

func (h *HTTPClient) monitor(ctx context.Context, start logOpener, level string, onLine func(string)) error {
	lines, err := start(level, ctx.Done(), nil)
	if err != nil {
		return h.Explain(err)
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
		onLine(text)
	}
}

// SecurePath is the route that shows and sets the encryption step of the cluster.
const SecurePath = "/v1/operator/secure"
