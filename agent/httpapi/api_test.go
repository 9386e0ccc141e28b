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
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/encryption/proof"
	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/local"
	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/agent/telemetry"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

const patience = 20 * time.Second

// fake is a Backend with a few members.
type fake struct {
	members []serf.Member
	err     error
	keyring []*wire.KeyringResponse
	log     *logs.Log
	changed chan struct{}
	events  []wire.UserEvent
	*servers
	fakeTokens
	reg *registry.Registry

	encryption wire.EncryptionRequest // the last
	rows       []wire.EncryptionRow   // nil: one, of node-0
	imported   []byte                 // the last CA
	client     bool                   // it is a client agent
	reloaded   atomic.Pointer[wire.ReloadRequest]
}

// Registry implements Backend.
func (f *fake) Registry() *registry.Registry { return f.reg }

func (f *fake) addService(id, name string) {
	must(f.t, f.reg.RegisterService(&registry.Service{NodeService: wire.NodeService{ID: id, Service: name}}, false))
}

// addCheck registers a TTL check that passes. Without a service, it is one of the node.
func (f *fake) addCheck(id, serviceID string) {
	must(f.t, f.reg.RegisterCheck(&checks.Definition{ID: id, Name: id, ServiceID: serviceID, TTL: time.Hour, Status: wire.HealthPassing}))
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newFake(t testing.TB, n int) *fake {
	t.Helper()
	l, err := logs.New(logs.Options{Level: "ERROR", Output: io.Discard})
	if err != nil {
		t.Fatal(err)
	}
	f := &fake{log: l, changed: make(chan struct{}), servers: newServers(t), reg: runRegistry(t)}
	for i := range n {
		f.members = append(f.members, serf.Member{
			Name: fmt.Sprintf("node-%d", i), Addr: net.IPv4(10, 0, 0, byte(i)), Port: 8301, Status: serf.StatusAlive,
			Tags: map[string]string{"role": "node", "dc": "dc1", "build": "1.0.0:abc", "id": fmt.Sprint(i)},
		})
	}
	return f
}

// nowhere takes the calls of a registry, so that the catalog has only what the test puts there.
type nowhere struct{}

func (nowhere) Call(context.Context, string, any, any) error { return nil }

// runRegistry runs a registry until the test ends.
func runRegistry(t testing.TB) *registry.Registry {
	reg, err := registry.New(registry.Config{Node: wire.Node{Node: "node-0", Datacenter: "dc1"}, RPC: nowhere{}})
	must(t, err)
	var running sync.WaitGroup
	ctx := t.Context()
	running.Go(func() { reg.Run(ctx) })
	t.Cleanup(running.Wait)
	return reg
}

// agreeing returns a fake agent whose servers refuse nothing.
func agreeing(t testing.TB) *fake {
	f := newFake(t, 3)
	f.agreeing = true
	return f
}

func (f *fake) Members(kind gossip.Kind) []serf.Member {
	if kind == gossip.WAN {
		return nil
	}
	return f.members
}
func (f *fake) LocalMember() serf.Member                                            { return f.members[0] }
func (f *fake) Join(context.Context, []string, gossip.Kind) (int, error)            { return 1, f.err }
func (f *fake) Leave(context.Context) error                                         { return f.err }
func (f *fake) ForceLeave(context.Context, string, string, bool, gossip.Kind) error { return f.err }
func (f *fake) Reload(_ context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error) {
	f.reloaded.Store(&req)
	return &wire.ReloadReport{Changed: []string{"RPC: plain -> ready"}}, f.err
}
func (f *fake) Stats() map[string]map[string]string {
	return map[string]map[string]string{"agent": {"checks": "0"}}
}
func (f *fake) FireEvent(_ context.Context, _, _ string, ev *wire.UserEvent) error {
	ev.ID = "ae34ca96-4fc0-aa13-0061-d0408e7e0bd7"
	return f.err
}
func (f *fake) Events() []wire.UserEvent       { return f.events }
func (f *fake) EventsChanged() <-chan struct{} { return f.changed }
func (f *fake) Monitor(level string, json bool) (*logs.Stream, error) {
	return f.log.Monitor(level, json)
}
func (f *fake) VerifyEncryption(_ context.Context, lanOnly bool) (*proof.Report, error) {
	if f.err != nil {
		return nil, f.err
	}
	pool := "WAN"
	if lanOnly {
		pool = "LAN"
	}
	return &proof.Report{Node: "node-0", Strict: true, Verdict: []string{"Strict."}, Members: []proof.Member{{Name: "node-1", Pool: pool}}}, nil
}
func (f *fake) ImportCA(_ context.Context, ca []byte, _ wire.WriteRequest) error {
	f.imported = ca
	return f.err
}
func (f *fake) Self() local.Self {
	return local.Self{Config: local.SelfConfig{NodeName: "node-0", Server: !f.client}}
}
func (f *fake) Keyring(context.Context, *wire.KeyringRequest) (*wire.KeyringResponses, error) {
	return &wire.KeyringResponses{Responses: f.keyring}, f.err
}
func (f *fake) RotateKeys(context.Context, string) (*wire.RotateKeysReply, error) {
	return &wire.RotateKeysReply{Key: "8899aabbccddeeff", Agents: 3}, f.err
}

func (f *fake) Encryption(_ context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	f.servers.mu.Lock()
	defer f.servers.mu.Unlock()
	f.encryption = req
	out := &wire.EncryptionStatus{Rows: []wire.EncryptionRow{{Node: "node-0", Datacenter: "dc1", Gossip: "ready"}}}
	if f.rows != nil {
		out.Rows = f.rows
	}
	return out, f.err
}

func (f *fake) OwnEncryption() *wire.EncryptionStatus {
	status, _ := f.Encryption(context.Background(), wire.EncryptionRequest{})
	status.Rows[0].Note = "self"
	return status
}

// serve runs an API until the test ends, and returns its address.
func serve(t testing.TB, cfg Config, secure bool) (*API, string) {
	t.Helper()
	if cfg.Backend == nil {
		cfg.Backend = newFake(t, 3)
	}
	cfg.Data.Datacenter, cfg.Data.Node = "dc1", "node-0"
	cfg.Metrics = &telemetry.Memory{}
	a, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- a.Listener(ln, secure).Serve(ctx) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Serve: %v", err)
			}
		case <-time.After(patience):
			t.Error("Serve did not return")
		}
	})
	return a, ln.Addr().String()
}

func do(t testing.TB, method, url, body string, header ...string) *http.Response {
	t.Helper()
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	resp, err := http.DefaultTransport.RoundTrip(req)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { resp.Body.Close() })
	return resp
}

func TestEveryRoute(t *testing.T) {
	a, addr := serve(t, Config{Backend: agreeing(t)}, false)
	for _, row := range a.table() {
		url := "http://" + addr + row.path
		resp := do(t, "PATCH", url, "")
		if resp.StatusCode != http.StatusMethodNotAllowed || resp.Header.Get("Allow") != allow(row) {
			t.Errorf("PATCH %s: %d, Allow %q", row.path, resp.StatusCode, resp.Header.Get("Allow"))
		}
		if resp := do(t, "OPTIONS", url, ""); resp.StatusCode != http.StatusOK || resp.Header.Get("Allow") != allow(row) {
			t.Errorf("OPTIONS %s: %d", row.path, resp.StatusCode)
		}
		for _, m := range row.methods {
			if slices.Contains(endless, row.path) {
				continue
			}
			resp := do(t, m, url, "")
			if resp.StatusCode == http.StatusMethodNotAllowed || resp.StatusCode == http.StatusInternalServerError && row.path != "/v1/agent/host" {
				t.Errorf("%s %s: %d", m, row.path, resp.StatusCode)
			}
			if resp.Header.Get("Content-Type") == "" || resp.Header.Get("X-Content-Type-Options") != "nosniff" {
				t.Errorf("%s %s: headers %v", m, row.path, resp.Header)
			}
		}
	}
}

func TestEncryption(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	for _, c := range []struct {
		path string
		req  wire.EncryptionRequest
		note string
	}{
		{"/v1/operator/encryption", wire.EncryptionRequest{}, ""},
		{"/v1/operator/encryption?dc=dc2", wire.EncryptionRequest{Datacenter: "dc2"}, ""},
		{"/v1/operator/encryption?local-only=1", wire.EncryptionRequest{LocalOnly: true}, ""},
		{"/v1/operator/encryption?local-only=false", wire.EncryptionRequest{}, ""},
		{"/v1/agent/encryption", wire.EncryptionRequest{}, "self"},
		{"/v1/agent/encryption?dc=dc2", wire.EncryptionRequest{}, "self"},
	} {
		resp := do(t, "GET", "http://"+addr+c.path, "")
		var got struct {
			Rows []struct{ Node, Gossip, Note string }
			// Programs read these names.
			Verdict struct{ Ladders, Damage, Warnings []struct{} }
		}
		if err := json.NewDecoder(resp.Body).Decode(&got); err != nil || resp.StatusCode != 200 || len(got.Rows) != 1 {
			t.Errorf("%s: %d, %v, %+v", c.path, resp.StatusCode, err, got)
			continue
		}
		if r := got.Rows[0]; r.Node != "node-0" || r.Gossip != "ready" || r.Note != c.note || f.encryption != c.req {
			t.Errorf("%s: %+v, asked %+v", c.path, r, f.encryption)
		}
	}
	for path, want := range map[string]string{
		"/v1/operator/encryption?local-only=x": `400 Error parsing local-only: strconv.ParseBool: parsing "x": invalid syntax`,
	} {
		resp := do(t, "GET", "http://"+addr+path, "")
		b, _ := io.ReadAll(resp.Body)
		if got := fmt.Sprint(resp.StatusCode, " ", string(b)); got != want {
			t.Errorf("%s: %q, want %q", path, got, want)
		}
	}
	f.err = errors.New("No path to datacenter")
	if resp := do(t, "GET", "http://"+addr+"/v1/operator/encryption", ""); resp.StatusCode != 500 {
		t.Errorf("an error is %d", resp.StatusCode)
	}
}

func TestRefusals(t *testing.T) {
	t.Parallel()
	_, addr := serve(t, Config{
		BlockEndpoints:     []string{"/v1/agent/host"},
		AllowWriteHTTPFrom: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
	}, false)
	big := strings.Repeat("x", maxBodyBytes+1)
	for _, row := range []struct {
		method, path, body string
		header             []string
		code               int
		text               string
	}{
		{"GET", "/v1/nothing", "", nil, 404, unknownEndpoint},
		{"GET", "/nothing", "", nil, 404, unknownPath},
		{"GET", "/v1//agent/host", "", nil, 403, "Endpoint is blocked by agent configuration"},
		{"GET", "/v1/agent/self/..", "", nil, 404, ""},
		{"GET", "/v1/agent/self;x", "", nil, 404, ""},
		{"GET", "/v1/agent%2fself%00", "", nil, 400, ""},
		{"GET", "/v1/agent/host", "", nil, 403, "Endpoint is blocked by agent configuration"},
		{"GET", "/v1/acl/tokens", "", nil, 401, "ACL support disabled"},
		{"PUT", "/v1/agent/join/", "", nil, 400, "Missing address"},
		{"PUT", "/v1/agent/reload", "", []string{"Origin", "https://evil.example"}, 403, ""},
		{"PUT", "/v1/agent/leave", "", []string{"Sec-Fetch-Site", "cross-site"}, 403, ""},
		{"PUT", "/v1/operator/keyring", big, nil, 413, ""},
		{"PUT", "/v1/operator/keyring", `{"Kay":"x"}`, nil, 400, `Request decode failed: json: unknown field "Kay"`},
		{"PUT", "/v1/operator/keyring?relay-factor=9", `{"Key":"x"}`, nil, 400, "Invalid relay-factor: Relay factor must be in range: [0, 5]"},
		{"PUT", "/v1/operator/keyring?local-only=true", `{"Key":"x"}`, nil, 400, "Invalid use of local-only: local-only can only be set for list requests"},
		{"GET", "/v1/agent/monitor?loglevel=zz", "", nil, 400, "Unknown log level: zz"},
		{"GET", "/v1/agent/metrics?format=prometheus", "", nil, 415, ""},
		{"GET", "/v1/event/list?index=x", "", nil, 400, "Invalid index"},
		{"GET", "/v1/event/list?wait=x", "", nil, 400, "Invalid wait time"},
		{"GET", "/v1/agent/members?segment=x", "", nil, 500, ""},
		{"GET", "/v1/agent/members?wan=1&segment=x", "", nil, 400, "Cannot provide a segment with wan=true"},
		{"GET", "/v1/agent/members?filter=%3D%3D", "", nil, 500, ""},
		{"GET", "/debug/pprof/heap", "", nil, 404, ""},
		{"GET", "/v1/%3Cscript%3E", "", nil, 404, unknownEndpoint},
	} {
		resp := do(t, row.method, "http://"+addr+row.path, row.body, row.header...)
		b, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		if resp.StatusCode != row.code || row.text != "" && string(b) != row.text {
			t.Errorf("%s %s: %d %q, want %d %q", row.method, row.path, resp.StatusCode, b, row.code, row.text)
		}
		if ct := resp.Header.Get("Content-Type"); !strings.HasPrefix(ct, "text/plain") || resp.Header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s %s: Content-Type %q", row.method, row.path, ct)
		}
	}
}

func TestRoutesOfTheAgent(t *testing.T) {
	f := newFake(t, 3)
	f.keyring = []*wire.KeyringResponse{{WAN: true, Datacenter: "dc1", Keys: map[string]int{"k": 1}, PrimaryKeys: map[string]int{"k": 1}, NumNodes: 1}}
	_, addr := serve(t, Config{Backend: f}, false)
	const second = `{"Name":"node-1","Addr":"10.0.0.1","Port":8301,`
	for request, want := range map[string]string{
		"GET /v1/agent/members":       second,
		"GET /v1/agent/members?wan=1": "null",
		// These are the requests of the members commands of Consul and Lictor.
		"GET /v1/agent/members?segment=_all":       second,
		"GET /v1/agent/members?segment=_all&wan=1": "null",
		"GET /v1/agent/self":                       `"NodeName":"node-0"`,
		"GET /v1/status/peers":                     `["10.0.0.1:8300"]`,
		"GET /v1/operator/keyring":                 `[{"WAN":true,"Datacenter":"dc1","Segment":"","Keys":{"k":1},"PrimaryKeys":{"k":1},"NumNodes":1}]`,
		"PUT /v1/event/fire/deploy":                `{"ID":"ae34ca96-4fc0-aa13-0061-d0408e7e0bd7","Name":"deploy","Payload":null,"NodeFilter":"","ServiceFilter":"","TagFilter":"","Version":0,"LTime":0}`,
		"GET /v1/agent/host":                       `"CollectionTime":`,
		"GET /v1/agent/metrics":                    `"Gauges":`,
	} {
		answerHas(t, addr, request, http.StatusOK, want)
	}
	for query, allow := range map[string]bool{"": false, "?allow-lower-security": true, "?allow-lower-security=false": false} {
		resp := do(t, "PUT", "http://"+addr+"/v1/agent/reload"+query, "")
		var report wire.ReloadReport
		if err := json.NewDecoder(resp.Body).Decode(&report); err != nil || len(report.Changed) != 1 || f.reloaded.Load().AllowLowerSecurity != allow {
			t.Errorf("reload%s: %+v, %+v, %v", query, report, f.reloaded.Load(), err)
		}
		if ct := resp.Header.Get("Content-Type"); ct != "application/json" {
			t.Errorf("reload%s: Content-Type %q", query, ct)
		}
	}
	for _, action := range []string{"join/10.0.0.9", "force-leave/node-2", "reload", "leave"} {
		f.err = nil
		golden{"PUT", "/v1/agent/" + action, "", 200, ""}.check(t, addr)
		f.err = errors.New("the reason")
		golden{"PUT", "/v1/agent/" + action, "", 500, "the reason"}.check(t, addr)
	}
	f.err = nil
	f.keyring = []*wire.KeyringResponse{{WAN: true, Error: "1/2 nodes reported failure", Messages: map[string]string{"a.dc1": "no"}}}
	golden{"PUT", "/v1/operator/keyring", `{"Key":"x"}`, 500, "2 errors occurred:\n\t* WAN error: 1/2 nodes reported failure\n\t* a.dc1: no\n\n"}.check(t, addr)
}

func TestEventListBlocks(t *testing.T) {
	f := newFake(t, 1)
	_, addr := serve(t, Config{Backend: f}, false)
	resp := do(t, "GET", "http://"+addr+"/v1/event/list?index=1&wait=10ms", "")
	if resp.Header.Get("X-Consul-Index") != "1" {
		t.Errorf("index %q", resp.Header.Get("X-Consul-Index"))
	}
}

func TestConnectionCap(t *testing.T) {
	_, addr := serve(t, Config{MaxConnsPerClient: 3}, false)
	var open []net.Conn
	for range 3 + listener.OperatorConns { // this process is an operator
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		fmt.Fprint(c, "GET /v1/agent/version HTTP/1.1\r\nHost: x\r\n\r\n")
		var b [12]byte
		if _, err := io.ReadFull(c, b[:]); err != nil || string(b[9:]) != "200" {
			t.Fatalf("within the limit: %q, %v", b, err)
		}
		open = append(open, c)
	}
	over, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer over.Close()
	over.SetDeadline(time.Now().Add(patience))
	b, err := io.ReadAll(over)
	if err != nil || !strings.HasPrefix(string(b), "HTTP/1.1 429 ") {
		t.Errorf("one too many: %q, %v", b, err)
	}
	if i := strings.Index(string(b), "\r\n\r\n"); !strings.Contains(string(b), fmt.Sprintf("Content-Length: %d\r\n", len(b)-i-4)) {
		t.Errorf("the length of the refusal is wrong: %q", b)
	}
	open[0].Close()
	for end := time.Now().Add(patience); ; {
		resp, err := http.Get("http://" + addr + "/v1/agent/version")
		if err == nil {
			resp.Body.Close()
			if resp.StatusCode == 200 {
				break
			}
		}
		if time.Now().After(end) {
			t.Fatal("a place that became free was not given away")
		}
	}
}

func secure(t *testing.T, verify bool) (*tlsutil.Configurator, tlsutil.Config) {
	t.Helper()
	caPEM, cert, key, err := tlsutil.MakeDev("dc1", "consul", []net.IP{net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	cfg := tlsutil.Config{Datacenter: "dc1", Domain: "consul", HTTPS: tlsutil.Stanza{CAPEM: caPEM, CertPEM: cert, KeyPEM: key, VerifyIncoming: verify}}
	c, err := tlsutil.New(cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	return c, cfg
}

func TestHTTPS(t *testing.T) {
	t.Parallel()
	conf, cfg := secure(t, false)
	a, addr := serve(t, Config{TLS: conf}, true)
	tc := api.TLSConfig{CAPem: cfg.HTTPS.CAPEM}
	c, err := api.NewClient(&api.Config{Address: addr, Scheme: "https", TLSConfig: tc})
	if err != nil {
		t.Fatal(err)
	}
	silent, err := net.Dial("tcp", addr) // a client that sends nothing delays nobody
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	if _, err := c.Status().Peers(); err != nil {
		t.Fatal(err)
	}

	plain := do(t, "GET", "http://"+addr+"/v1/agent/self", "")
	b, _ := io.ReadAll(plain.Body)
	if plain.StatusCode != 400 || string(b) != "Client sent an HTTP request to an HTTPS server.\n" {
		t.Errorf("HTTP to the HTTPS port: %d %q", plain.StatusCode, b)
	}

	// From now on, clients need a certificate. The open connection is closed, and a new
	// one is refused.
	cfg.HTTPS.VerifyIncoming = true
	if err := conf.Update(cfg); err != nil {
		t.Fatal(err)
	}
	a.Recheck()
	for end := time.Now().Add(patience); ; {
		if _, err := c.Status().Peers(); err != nil {
			break
		}
		if time.Now().After(end) {
			t.Fatal("a client without a certificate is still served")
		}
	}

	tc.CertPEM, tc.KeyPEM = cfg.HTTPS.CertPEM, cfg.HTTPS.KeyPEM
	if c, err = api.NewClient(&api.Config{Address: addr, Scheme: "https", TLSConfig: tc}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Status().Peers(); err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(conf.Expiries(), func(e tlsutil.Expiry) bool { return e.Kind == "peer" && e.Peer == "127.0.0.1" }) {
		t.Errorf("nobody will say when the client's certificate ends: %v", conf.Expiries())
	}
}

func TestServeEndsUnderOpenRequests(t *testing.T) {
	a, err := New(Config{Backend: newFake(t, 1)})
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- a.Listener(ln, false).Serve(ctx) }()
	monitor := do(t, "GET", "http://"+ln.Addr().String()+"/v1/agent/monitor", "")
	if monitor.StatusCode != 200 {
		t.Fatalf("monitor: %d", monitor.StatusCode)
	}
	cancel()
	select {
	case err := <-done:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(patience):
		t.Fatal("Serve waits for a monitor")
	}
}

// For any path, the answer has a Content-Type, and the API continues to work.
func FuzzPath(f *testing.F) {
	for _, p := range []string{"/v1/agent/self", "/v1/agent/join/%00", "//", "/v1/event/fire/..%2f", "/v1/agent/force-leave/a?prune=%zz"} {
		f.Add(p, "GET")
	}
	a, err := New(Config{Backend: agreeing(f), Metrics: &telemetry.Memory{}})
	if err != nil {
		f.Fatal(err)
	}
	f.Fuzz(func(t *testing.T, path, method string) {
		if strings.Contains(path, "monitor") || strings.Contains(path, "stream") || strings.Contains(path, "index") {
			return // these wait
		}
		req, err := http.NewRequest(method, "http://x"+path, strings.NewReader("{}"))
		if err != nil {
			return
		}
		w := &recorder{header: http.Header{}}
		a.serveHTTP(w, req)
		if w.header.Get("Content-Type") == "" || w.header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%s %q: %d %v", method, path, w.code, w.header)
		}
	})
}

type recorder struct {
	header http.Header
	code   int
}

func (r *recorder) Header() http.Header         { return r.header }
func (r *recorder) Write(b []byte) (int, error) { return len(b), nil }
func (r *recorder) WriteHeader(code int)        { r.code = code }

// If a client stops sending or reading, the API waits no longer than StallTimeout, even
// on routes without a body.
func TestStalls(t *testing.T) {
	_, addr := serve(t, Config{Backend: newFake(t, 200), StallTimeout: 500 * time.Millisecond}, false)
	gone := func(t *testing.T, c net.Conn) {
		t.Helper()
		c.SetReadDeadline(time.Now().Add(patience))
		_, err := io.Copy(io.Discard, c)
		var timeout net.Error
		if errors.As(err, &timeout) && timeout.Timeout() {
			t.Error("the connection is still open")
		}
	}
	for _, route := range []string{"GET /v1/agent/members", "PUT /v1/agent/reload", "PUT /v1/event/fire/x", "POST /v1/operator/keyring", "GET /nothing"} {
		t.Run("half a body for "+route, func(t *testing.T) {
			t.Parallel()
			c, err := net.Dial("tcp", addr)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			fmt.Fprintf(c, "%s HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nab", route)
			gone(t, c)
		})
	}
	t.Run("answers that nobody reads", func(t *testing.T) {
		t.Parallel()
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		c.SetWriteDeadline(time.Now().Add(patience))
		ask := []byte(strings.Repeat("GET /v1/agent/members HTTP/1.1\r\nHost: x\r\n\r\n", 1000))
		for err == nil {
			_, err = c.Write(ask)
		}
		if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
			t.Error("the connection is still open")
		}
	})
}

// gatedConn passes the first write at once, and the others after gate is closed.
type gatedConn struct {
	net.Conn
	wrote      bool
	held, gate chan struct{}
}

func (c *gatedConn) Write(b []byte) (int, error) {
	if c.wrote {
		select {
		case <-c.gate:
		default:
			close(c.held)
			<-c.gate
		}
	}
	c.wrote = true
	return c.Conn.Write(b)
}

// No connection outlives its TLS settings, neither during the handshake nor during an
// answer without an end.
func TestNothingOutlivesRecheck(t *testing.T) {
	conf, cfg := secure(t, false)
	a, addr := serve(t, Config{TLS: conf, DrainTimeout: 200 * time.Millisecond}, true)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(cfg.HTTPS.CAPEM)
	dial := func(wrap func(net.Conn) net.Conn) *tls.Conn {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		c.SetDeadline(time.Now().Add(patience))
		return tls.Client(wrap(c), &tls.Config{RootCAs: roots, ServerName: "127.0.0.1"})
	}
	monitor := dial(func(c net.Conn) net.Conn { return c })
	fmt.Fprint(monitor, "GET /v1/agent/monitor HTTP/1.1\r\nHost: x\r\n\r\n")
	if resp, err := http.ReadResponse(bufio.NewReader(monitor), nil); err != nil || resp.StatusCode != http.StatusOK {
		t.Fatal(err)
	}
	gated := &gatedConn{held: make(chan struct{}), gate: make(chan struct{})}
	half := dial(func(c net.Conn) net.Conn { gated.Conn = c; return gated })
	shaken := make(chan error, 1)
	go func() { shaken <- half.Handshake() }()
	<-gated.held

	cfg.HTTPS.VerifyIncoming = true
	if err := conf.Update(cfg); err != nil {
		t.Fatal(err)
	}
	a.Recheck()
	close(gated.gate)
	if err := <-shaken; err == nil {
		fmt.Fprint(half, "GET /v1/status/peers HTTP/1.1\r\nHost: x\r\n\r\n")
		if resp, err := http.ReadResponse(bufio.NewReader(half), nil); err == nil {
			t.Errorf("a client without a certificate, whose handshake began before the reload, got %s", resp.Status)
		}
	}
	_, err := io.Copy(io.Discard, monitor)
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		t.Error("the monitor of a client without a certificate goes on")
	}
}

// The profiles do not include the command line, which may have a key.
func TestDebugHasNoCommandLine(t *testing.T) {
	_, addr := serve(t, Config{EnableDebug: true}, false)
	for path, want := range map[string]int{"/debug/pprof/cmdline": http.StatusNotFound, "/debug/pprof/goroutine": http.StatusOK} {
		resp := do(t, "GET", "http://"+addr+path, "")
		b, _ := io.ReadAll(resp.Body)
		if resp.StatusCode != want || strings.Contains(string(b), os.Args[0]) && want != http.StatusOK {
			t.Errorf("%s: %d %.100q", path, resp.StatusCode, b)
		}
	}
}
