package localrpc

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/agent/acl"
	"lictor/agent/encryption/proof"
	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

func TestClient(t *testing.T) {
	t.Parallel()
	for _, network := range []string{"tcp", "unix"} {
		t.Run(network, func(t *testing.T) {
			t.Parallel()
			f := newFake(t)
			var addr string
			if network == "unix" {
				addr = "unix://" + startUnix(t, Config{Backend: f})
			} else {
				addr = start(t, Config{Backend: f})
			}
			c, err := Dial(t.Context(), addr, Options{})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			checkClient(t, f, c)
		})
	}
}

func checkClient(t *testing.T, f *fakeAgent, c *Client) {
	t.Helper()
	ctx := t.Context()
	if m, err := c.Members(ctx, gossip.LAN); err != nil || len(m) != 1 || m[0].Name != "n1" || m[0].Status != "alive" {
		t.Fatal(m, err)
	}
	if m, err := c.Members(ctx, gossip.WAN); err != nil || len(m) != 0 {
		t.Fatal(m, err)
	}
	if s, err := c.Stats(ctx); err != nil || s["serf_lan"]["members"] != "1" {
		t.Fatal(s, err)
	}
	if a, err := c.Agent(ctx); err != nil || a.Name != "n1" || !slices.Equal(a.HTTP, []string{"127.0.0.1:8500"}) {
		t.Fatal(a, err)
	}
	if err := c.Join(ctx, "127.0.0.1:0", gossip.WAN); err == nil || err.Error() != "this agent is in no WAN pool" {
		t.Fatal(err)
	}
	res, err := c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringList})
	if err != nil || len(res) != 1 || res[0].PrimaryKeys[testKey] != 1 || res[0].NumNodes != 1 {
		t.Fatal(res, err)
	}
	if remote, err := c.VerifyEncryption(ctx, "dc2", proof.AllPools); err != nil || remote.Datacenter != "dc2" {
		t.Errorf("VerifyEncryption in dc2: %+v, %v", remote, err)
	}
	proved, err := c.VerifyEncryption(ctx, "", proof.LANOnly)
	if err != nil || !proved.Strict || len(proved.Members) != 1 || !slices.Equal(proved.Members[0].Checks, []proof.Check{{Probe: proof.HTTP, Saw: "closed", OK: true}}) {
		t.Fatal(proved, err)
	}
	ev := &wire.UserEvent{Name: "deploy"}
	if id, err := c.FireEvent(ctx, "dc2", ev); err != nil || id != "the id" {
		t.Fatal(id, err)
	}
	if err := c.ForceLeave(ctx, "n9", false, gossip.WAN); err != nil {
		t.Fatal(err)
	}
	report, err := c.Reload(ctx, wire.ReloadRequest{AllowLowerSecurity: true})
	if err != nil || !slices.Equal(report.Changed, []string{"RPC: plain -> ready"}) || !slices.Equal(report.RestartNeeded, []string{"ports.server"}) {
		t.Fatal(report, err)
	}
	if err := c.Leave(ctx); err != nil {
		t.Fatal(err)
	}
	want := []string{"keyring list", "verify true", "event dc2 deploy", "force-leave n9", "reload true", "leave"}
	if calls := f.list(); !slices.Equal(calls, want) {
		t.Fatal(calls)
	}
}

// keepLogging writes "a line" again and again until the test ends, because a monitor shows only new lines.
func (f *fakeAgent) keepLogging(t *testing.T) {
	var writer sync.WaitGroup
	t.Cleanup(writer.Wait)
	writer.Go(func() {
		for t.Context().Err() == nil {
			f.log.Error("a line")
			sleep.For(t.Context(), 10*time.Millisecond) // real time: the pace of the log
		}
	})
}

func TestClientMonitor(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	c, err := Dial(t.Context(), start(t, Config{Backend: f}), Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	f.keepLogging(t)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	err = c.MonitorJSON(ctx, "info", func(line string) {
		if !strings.HasPrefix(line, "{") {
			t.Error(line)
		}
		if strings.Contains(line, "a line") {
			cancel()
		}
	})
	if err != nil || ctx.Err() != context.Canceled {
		t.Fatal(err, ctx.Err())
	}
}

func TestMonitorTellsThatTheAgentEnded(t *testing.T) {
	t.Parallel()
	ln, err := Listen(t.Context(), "127.0.0.1:0", false, SocketOptions{})
	if err != nil {
		t.Fatal(err)
	}
	f := newFake(t)
	s, err := New(Config{Backend: f})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	c, err := Dial(t.Context(), ln.Addr().String(), Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	f.keepLogging(t)
	if err := c.Monitor(t.Context(), "error", func(string) { cancel() }); !errors.Is(err, ErrStreamEnded) {
		t.Fatal(err)
	}
	if err := receive(t, "end of Serve", done); err != nil {
		t.Fatal(err)
	}
}

// The commands of Consul before 0.8 work in their own dialect.
func TestConsulDialect(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	c := dialRaw(t, "unix", startUnix(t, Config{Backend: f}))
	token := ""
	call := func(cmd string, body, res any) string {
		t.Helper()
		c.send(&requestHeader{Command: cmd, Seq: 3, Token: &token}, body)
		h := c.answer(res)
		if h.Seq != 3 {
			t.Fatal(h)
		}
		return h.Error
	}
	if e := call(cmdHandshake, &handshakeRequest{Version: 2}, nil); e != errVersionConsul {
		t.Fatal(e)
	}
	if e := call(cmdHandshake, &handshakeRequest{Version: 1}, nil); e != "" {
		t.Fatal(e)
	}
	if e := call(cmdHandshake, &handshakeRequest{Version: 1}, nil); e != errHandshakeDone {
		t.Fatal(e)
	}
	var members membersResponse
	if e := call(cmdMembersLAN, nil, &members); e != "" || len(members.Members) != 1 || members.Members[0].Name != "n1" {
		t.Fatal(e, members)
	}
	if e := call(cmdMembersWAN, nil, &members); e != "" {
		t.Fatal(e)
	}
	if e := call(cmdJoin, &joinRequest{Existing: []string{"x"}, WAN: true}, &joinResponse{}); e != "this agent is in no WAN pool" {
		t.Fatal(e)
	}
	if e := call(cmdReload, nil, nil); e != "" {
		t.Fatal(e)
	}
	var keys consulKeyResponse
	relay := uint8(0)
	if e := call(cmdListKeys, &keyRequest{RelayFactor: &relay}, &keys); e != "" {
		t.Fatal(e)
	}
	if want := (consulKey{"dc1", "LAN", testKey, 1}); len(keys.Keys) != 1 || keys.Keys[0] != want {
		t.Fatal(keys)
	}
	if want := (consulInfo{"dc1", "LAN", 1, ""}); len(keys.Info) != 1 || keys.Info[0] != want {
		t.Fatal(keys)
	}
	// A RelayFactor alone selects Consul's dialect.
	c.send(&requestHeader{Command: cmdUseKey}, &keyRequest{Key: testKey, RelayFactor: &relay})
	keys = consulKeyResponse{}
	if h := c.answer(&keys); h.Error != "" || len(keys.Info) != 1 {
		t.Fatal(h, keys)
	}
	if calls := f.list(); !slices.Equal(calls, []string{"reload false", "keyring list", "keyring use"}) {
		t.Fatal(calls)
	}
}

// FuzzClient sends arbitrary bytes to a client as an answer. The call must end, and a
// client that did not understand the answer must send nothing more.
func FuzzClient(f *testing.F) {
	answer := func(errText string, body any) []byte {
		return frame(f, &responseHeader{Seq: 1, Error: errText}, body)
	}
	seeds := [][]byte{
		{}, {0x82}, {0xc1}, []byte("HTTP/1.1 400 Bad Request\r\n\r\n"),
		bytes.Repeat([]byte{0x91}, 1000),
		answer("", nil), answer(errAuthRequired, nil), answer("no such luck", emptyMap{}),
		answer("", &membersResponse{Members: []Member{{Name: "n", Addr: net.IPv4(10, 0, 0, 1), Tags: map[string]string{"a": "b"}, Status: "alive"}}}),
		answer("", map[string]map[string]string{"agent": {"checks": "0"}}),
		answer("", &wire.KeyringResponses{Responses: []*wire.KeyringResponse{{WAN: true, Keys: map[string]int{"k": 1}}, nil}}),
		answer("", &joinResponse{Num: -1}), answer("", &eventFireResponse{ID: "x"}),
		append(answer("", nil), append(frame(f, &responseHeader{}, &logRecord{Log: "one"}), frame(f, &responseHeader{}, &logRecord{Log: "two"})...)...),
		frame(f, &responseHeader{Seq: 2}, &membersResponse{}),
	}
	for _, lead := range []byte{0xdb, 0xc6, 0xdd, 0xdf, 0xc9} {
		huge := []byte{lead, 0x3b, 0x9a, 0xca, 0x00}
		seeds = append(seeds, huge, append(answer("", nil), huge...),
			append(answer("", nil), append([]byte{0x81, 0xa7, 'M', 'e', 'm', 'b', 'e', 'r', 's'}, huge...)...))
	}
	for _, s := range seeds {
		for kind := range byte(7) {
			f.Add(s, kind)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte, kind byte) {
		us, them := net.Pipe()
		defer us.Close()
		go func() {
			defer them.Close()
			if _, err := them.Read(make([]byte, 4096)); err == nil { // the client sends a request in one write
				them.Write(b)
			}
		}()
		c := &Client{conn: us, br: bufio.NewReader(us)}
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		var err error
		switch kind % 7 {
		case 0:
			_, err = c.Members(ctx, gossip.LAN)
		case 1:
			_, err = c.Stats(ctx)
		case 2:
			var res []*wire.KeyringResponse
			if res, err = c.Keyring(ctx, &wire.KeyringRequest{Operation: wire.KeyringList}); err == nil && slices.Contains(res, nil) {
				t.Error("there is nothing in the list of answers")
			}
		case 3:
			err = c.Join(ctx, "10.0.0.1", gossip.LAN)
		case 4:
			_, err = c.FireEvent(ctx, "", &wire.UserEvent{Name: "x"})
		case 5:
			err = c.Leave(ctx)
		case 6:
			err = c.Monitor(ctx, "info", func(string) {})
		}
		if ctx.Err() != nil {
			t.Fatalf("the call did not end by itself: %v", err)
		}
		if _, remote := err.(RemoteError); err != nil && !remote && kind%7 != 6 {
			if err := c.Leave(ctx); !errors.Is(err, ErrClosed) {
				t.Fatalf("after an error the client goes on: %v", err)
			}
		}
	})
}

// Each request has the caller's token, also the first one.
func TestClientSendsItsToken(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	received := make(chan []byte, 1)
	go func() {
		conn, err := ln.Accept()
		if err != nil {
			close(received)
			return
		}
		defer conn.Close()
		b := make([]byte, 256)
		n, _ := conn.Read(b)
		received <- b[:n]
	}()
	if _, err := Dial(t.Context(), ln.Addr().String(), Options{Token: "t0ken"}); err == nil {
		t.Error("a server that closes the connection is accepted")
	}
	if b := <-received; !bytes.Contains(b, []byte("t0ken")) {
		t.Errorf("the request is %q", b)
	}
}

func TestAnswersEndWithTheTokenOfAMonitor(t *testing.T) {
	t.Parallel()
	ln, err := Listen(t.Context(), "127.0.0.1:0", true, SocketOptions{})
	if err != nil {
		t.Fatal(err)
	}
	var checks atomic.Int32
	authorize := func(ctx context.Context, token string) (*acl.Caller, error) {
		switch checks.Add(1) {
		case 1:
			return authorizeByText(ctx, token)
		case 2:
			return nil, wire.ErrNoLeader // says nothing about the token
		}
		return nil, wire.ErrACLNotFound
	}
	serve(t, Config{Backend: newFake(t), Node: "n1", Authorize: authorize}, anonymousListener{ln})
	c, err := Dial(t.Context(), ln.Addr().String(), Options{Token: readsAgent})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ended := make(chan error, 1)
	go func() { ended <- c.Monitor(t.Context(), "INFO", func(string) {}) }()
	if err := receive(t, "end of the stream", ended); !errors.Is(err, ErrStreamEnded) || checks.Load() != 3 {
		t.Errorf("after %d checks of the token: %v", checks.Load(), err)
	}
}
