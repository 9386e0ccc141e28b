package localrpc

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/encryption/proof"
	"lictor/agent/telemetry/logs"
	"lictor/gossip"
	"lictor/internal/peercred"
	"lictor/rpc/wire"
)

// patience is the limit of every wait. A passing test never waits that long.
const patience = 20 * time.Second

const testKey = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="

// guardedKey is a key that fakeAgent does not permit to remove.
const guardedKey = "Z2dnZ2dnZ2dnZ2dnZ2dnZw=="

// fakeAgent is a Backend with a real LAN pool and log. It records calls.
type fakeAgent struct {
	pool *gossip.Pool
	log  *logs.Log

	mu    sync.Mutex // guards the field below
	calls []string
}

func (f *fakeAgent) called(name string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, name)
}

func (f *fakeAgent) list() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string{}, f.calls...)
}

// These tokens are for withACLs.
const (
	readsMembers = `node_prefix "" { policy = "read" }`
	readsAgent   = `agent "n1" { policy = "read" }`
)

// closedAPI is an API that only operators may operate. Other users may read, except for the log and the gossip keys.
type closedAPI struct{}

func (closedAPI) CheckSettings(string, string, netip.Addr) error { return nil }

func (closedAPI) CheckUser(method, path string, user peercred.User) error {
	if r := (route{method, path}); method == http.MethodGet && r != monitorRoute && r != listKeysRoute {
		return nil
	}
	return fmt.Errorf("%w: not for %s", wire.ErrPermissionDenied, user.Name)
}

// openAPI is an API that every user may operate.
type openAPI struct{ closedAPI }

func (openAPI) CheckUser(string, string, peercred.User) error { return nil }

// authorizeByText is a Config.Authorize for which a token is the text of its rules.
func authorizeByText(_ context.Context, token string) (*acl.Caller, error) {
	rules, err := acl.Parse(token)
	return acl.NewCaller("accessor", acl.Merge(acl.Deny, rules)), err
}

// withACLs returns a server of the agent n1 that uses authorizeByText.
func withACLs(defaultToken string) *Server {
	return &Server{node: "n1", api: closedAPI{}, authorize: authorizeByText, defaultToken: func() (string, string) { return defaultToken, "default" }}
}

func (f *fakeAgent) LAN() *gossip.Pool { return f.pool }

// CheckKeyRemoval refuses guardedKey.
func (f *fakeAgent) CheckKeyRemoval(_ context.Context, key string) error {
	if key == guardedKey {
		return errors.New("there is no leader")
	}
	return nil
}

func (f *fakeAgent) Members(kind gossip.Kind) []serf.Member {
	if kind == gossip.WAN {
		return nil
	}
	return f.pool.Members()
}

func (f *fakeAgent) Join(ctx context.Context, addrs []string, kind gossip.Kind) (int, error) {
	if kind == gossip.WAN {
		return 0, errors.New("this agent is in no WAN pool")
	}
	n, failed := f.pool.Join(ctx, addrs)
	if len(failed) > 0 {
		return n, failed[0]
	}
	return n, nil
}

func (f *fakeAgent) Leave(context.Context) error { f.called("leave"); return nil }

func (f *fakeAgent) Reload(_ context.Context, req wire.ReloadRequest) (*wire.ReloadReport, error) {
	f.called(fmt.Sprintf("reload %t", req.AllowLowerSecurity))
	return &wire.ReloadReport{Changed: []string{"RPC: plain -> ready"}, RestartNeeded: []string{"ports.server"}}, nil
}

func (f *fakeAgent) ForceLeave(_ context.Context, _, node string, _ bool, _ gossip.Kind) error {
	f.called("force-leave " + node)
	return nil
}

func (f *fakeAgent) Stats() map[string]map[string]string {
	return map[string]map[string]string{"serf_lan": f.pool.Stats()}
}

func (f *fakeAgent) Describe() *Agent {
	return &Agent{Name: "n1", ID: "id-1", HTTP: []string{"127.0.0.1:8500"}, HTTPS: []string{"unix:///run/https.sock"}}
}

func (f *fakeAgent) Keyring(_ context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error) {
	f.called("keyring " + req.Operation)
	r, err := f.pool.Keyring(req.Operation, req.Key, req.RelayFactor)
	res := &wire.KeyringResponse{Datacenter: "dc1", Messages: r.Messages, Keys: r.Keys, PrimaryKeys: r.PrimaryKeys, NumNodes: r.NumNodes}
	if err != nil {
		res.Error = err.Error()
	}
	return &wire.KeyringResponses{Responses: []*wire.KeyringResponse{res}}, nil
}

func (f *fakeAgent) Encryption(_ context.Context, req wire.EncryptionRequest) (*wire.EncryptionStatus, error) {
	f.called("encryption")
	row := wire.EncryptionRow{Node: "node-a", Datacenter: req.Datacenter, Report: &wire.EncryptionReport{
		LAN: wire.EncryptionGossip{Posture: "ready", Peers: []wire.EncryptionPeer{{Addr: "10.0.0.1", Plaintext: 7}}},
	}}
	return &wire.EncryptionStatus{Rows: []wire.EncryptionRow{row}}, nil
}

func (f *fakeAgent) OwnEncryption() *wire.EncryptionStatus {
	status, _ := f.Encryption(context.Background(), wire.EncryptionRequest{})
	status.Rows[0].Note = "self"
	return status
}

func (f *fakeAgent) VerifyDatacenter(_ context.Context, req wire.VerifyEncryptionRequest) (*proof.Report, error) {
	if req.Datacenter == "unreachable" {
		return nil, wire.ErrNoServers
	}
	return &proof.Report{Datacenter: req.Datacenter}, nil
}

func (f *fakeAgent) VerifyEncryption(_ context.Context, lanOnly bool) (*proof.Report, error) {
	f.called(fmt.Sprintf("verify %t", lanOnly))
	return &proof.Report{Node: "node-a", Strict: true, Members: []proof.Member{{Name: "b", Checks: []proof.Check{{Probe: proof.HTTP, Saw: "closed", OK: true}}}}}, nil
}

func (f *fakeAgent) FireEvent(_ context.Context, dc, _ string, ev *wire.UserEvent) error {
	f.called("event " + dc + " " + ev.Name)
	ev.ID = "the id"
	return nil
}

func (f *fakeAgent) Monitor(level string, json bool) (*logs.Stream, error) {
	return f.log.Monitor(level, json)
}

// startPool opens an encrypted pool on an address that no other test uses.
func startPool(t testing.TB, node, ip string) *gossip.Pool {
	t.Helper()
	p, err := gossip.Open(t.Context(), gossip.Config{
		Node:       node,
		NodeID:     "00000000-0000-0000-0000-0000" + node,
		Datacenter: "dc1",
		Tags:       map[string]string{"role": "node", "dc": "dc1"},
		Bind:       netip.AddrPortFrom(netip.MustParseAddr(ip), 0),
		Keyring:    gossip.KeyringConfig{Key: mustKey(t), VerifyIncoming: true, VerifyOutgoing: true},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Shutdown(); err != nil {
			t.Error(err)
		}
	})
	return p
}

func newFake(t testing.TB) *fakeAgent {
	t.Helper()
	log, err := logs.New(logs.Options{Level: "DEBUG", Output: io.Discard})
	if err != nil {
		t.Fatal(err)
	}
	return &fakeAgent{pool: startPool(t, "n1", "127.0.0.1"), log: log}
}

// serve runs a server on ln until the test ends. The test fails if Serve returns an
// error.
func serve(t testing.TB, cfg Config, ln net.Listener) *Server {
	t.Helper()
	cfg.API = cmp.Or[API](cfg.API, closedAPI{})
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("Serve: %v", err)
			}
		case <-time.After(patience):
			t.Error("Serve does not return")
		}
	})
	return s
}

// start serves a fake agent on a loopback address and returns the address.
func start(t testing.TB, cfg Config) string {
	t.Helper()
	ln, err := Listen(t.Context(), "127.0.0.1:0", len(cfg.AuthKey) > 0, SocketOptions{})
	if err != nil {
		t.Fatal(err)
	}
	serve(t, cfg, ln)
	return ln.Addr().String()
}

func startUnix(t testing.TB, cfg Config) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "s")
	ln, err := Listen(t.Context(), "unix://"+path, false, SocketOptions{})
	if err != nil {
		t.Fatal(err)
	}
	serve(t, cfg, ln)
	return path
}

// rawConn sends and reads single messages of the protocol.
type rawConn struct {
	net.Conn
	t  testing.TB
	br *bufio.Reader
}

func dialRaw(t testing.TB, network, addr string) *rawConn {
	t.Helper()
	c, err := net.Dial(network, addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if err := c.SetDeadline(time.Now().Add(patience)); err != nil {
		t.Fatal(err)
	}
	return &rawConn{Conn: c, t: t, br: bufio.NewReader(c)}
}

func (c *rawConn) send(head, body any) {
	c.t.Helper()
	frame, err := encodeFrame(head, body)
	if err != nil {
		c.t.Fatal(err)
	}
	c.write(frame)
}

func (c *rawConn) write(b []byte) {
	c.t.Helper()
	if _, err := c.Write(b); err != nil {
		c.t.Fatal(err)
	}
}

// answer reads a header and, if body is not nil, a body into it.
func (c *rawConn) answer(body any) responseHeader {
	c.t.Helper()
	h, err := readAnswer(c.br, body)
	if err != nil {
		c.t.Fatalf("read answer: %v", err)
	}
	return h
}

// closed waits until the server closes the connection.
func (c *rawConn) closed() {
	c.t.Helper()
	n, err := io.Copy(io.Discard, c.br)
	if timeout, ok := errors.AsType[net.Error](err); ok && timeout.Timeout() {
		c.t.Fatal("the server does not hang up")
	}
	if n > 0 {
		c.t.Fatalf("%d more bytes", n)
	}
}

func (c *rawConn) handshake() {
	c.t.Helper()
	c.send(&requestHeader{Command: cmdHandshake}, &handshakeRequest{Version: 1})
	if h := c.answer(nil); h.Error != "" {
		c.t.Fatal(h.Error)
	}
}

func receive[T any](t testing.TB, what string, ch <-chan T) T {
	t.Helper()
	select {
	case v, ok := <-ch:
		if !ok {
			t.Fatalf("%s: the channel is closed", what)
		}
		return v
	case <-time.After(patience):
		t.Fatalf("no %s", what)
	}
	panic("unreachable")
}
