package localrpc

import (
	"bytes"
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"lictor/internal/limit"
	"lictor/internal/peercred"
	"lictor/test/harness/expect"
)

func frame(t testing.TB, head, body any) []byte {
	t.Helper()
	b, err := encodeFrame(head, body)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// Each row has what a hostile caller sends, and the last answer before the server closes
// the connection, or "" if there is none. The server must go on serving others.
func TestHostileCallers(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	// Callers that the server answers are in time, even on a busy machine. Only those that it hangs up on wait for a limit.
	silent := start(t, Config{Backend: f, Limits: Limits{HandshakeTimeout: 300 * time.Millisecond}})
	shaken := start(t, Config{Backend: f, Limits: Limits{HandshakeTimeout: patience, RequestTimeout: 300 * time.Millisecond}})
	hello := frame(t, &requestHeader{Command: cmdHandshake}, &handshakeRequest{Version: 1})
	head := func(cmd string) []byte { return frame(t, &requestHeader{Command: cmd}, nil) }
	for _, tt := range []struct {
		name      string
		handshake bool
		send      []byte
		answer    string
	}{
		{"nothing", false, nil, ""},
		{"half a handshake", false, hello[:len(hello)-1], ""},
		{"HTTP", false, []byte("GET / HTTP/1.1\r\n\r\n"), ""},
		{"command before handshake", false, head(cmdMembers), errHandshakeRequired},
		{"unknown command", true, head("eval"), errUnsupportedCommand},
		{"empty command", true, head(""), errUnsupportedCommand},
		{"unknown command before handshake", false, head("eval"), errUnsupportedCommand},
		{"half a request", true, head(cmdJoin), ""},
		{"string said to have 4 GiB", true, append(head(cmdJoin), 0xdb, 0xff, 0xff, 0xff, 0xff), ""},
		{"list said to have 4 G elements", true, append(head(cmdJoin), 0xdd, 0xff, 0xff, 0xff, 0xff), ""},
		{"map said to have 4 G elements", true, append(head(cmdJoin), 0xdf, 0xff, 0xff, 0xff, 0xff), ""},
		{"extension said to have 4 GiB", true, append(head(cmdJoin), 0xc9, 0xff, 0xff, 0xff, 0xff, 1), ""},
		{"nested without end", true, append(head(cmdJoin), bytes.Repeat([]byte{0x91}, 1000)...), ""},
		{"no msgpack", true, append(head(cmdJoin), 0xc1), ""},
		{"list instead of a map of strings", true, append(head(cmdMembersFiltered), 0x81, 0xa4, 'T', 'a', 'g', 's', 0x92, 0x90, 0x90), ""},
		{"number as a header", true, []byte{0x05}, ""},
		{"request that is too large", true, append(head(cmdEvent), frame(t, &eventRequest{Payload: make([]byte, 64<<10)}, nil)...), ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			addr := shaken
			if !tt.handshake && tt.answer == "" {
				addr = silent
			}
			c := dialRaw(t, "tcp", addr)
			if tt.handshake {
				c.handshake()
			}
			if _, err := c.Write(tt.send); err != nil {
				t.Fatal(err)
			}
			if tt.answer != "" {
				if h := c.answer(nil); h.Error != tt.answer {
					t.Fatalf("%q", h.Error)
				}
			}
			// If the server has not read everything, the connection may end with a reset.
			rest := make([]byte, 1)
			for {
				n, err := c.br.Read(rest)
				if n > 0 && tt.answer != errUnsupportedCommand {
					t.Fatalf("answered with %#x", rest)
				}
				if err == nil {
					continue
				}
				if ne, ok := err.(net.Error); ok && ne.Timeout() { // read errors are not wrapped
					t.Fatal("the server does not hang up")
				}
				break
			}
		})
	}
}

// Declared lengths allocate no memory: 60 callers that each announce 4 GiB use no more
// memory than their connections need.
func TestDeclaredLengthsAllocateNothing(t *testing.T) {
	addr := start(t, Config{Backend: newFake(t)})
	allocated := expect.Allocated(t, func() {
		for _, lead := range []byte{0xdb, 0xdd, 0xdf, 0xc6} {
			for range 15 {
				c := dialRaw(t, "tcp", addr)
				c.handshake()
				c.send(&requestHeader{Command: cmdJoin}, nil)
				c.write([]byte{0x81, 0xa8, 'E', 'x', 'i', 's', 't', 'i', 'n', 'g', lead, 0xff, 0xff, 0xff, 0xff})
				c.closedRoughly()
			}
		}
	})
	if allocated > 32<<20 {
		t.Errorf("%d bytes were allocated", allocated)
	}
}

func (c *rawConn) closedRoughly() {
	c.t.Helper()
	if _, err := c.br.ReadByte(); err == nil {
		c.t.Fatal("an answer")
	} else if ne, ok := err.(net.Error); ok && ne.Timeout() { // read errors are not wrapped
		c.t.Fatal("the server does not hang up")
	}
}

func TestConnectionLimit(t *testing.T) {
	t.Parallel()
	addr := start(t, Config{Backend: newFake(t), Limits: Limits{MaxConns: 2}})
	first, second := dialRaw(t, "tcp", addr), dialRaw(t, "tcp", addr)
	first.handshake()
	second.handshake()
	dialRaw(t, "tcp", addr).closedRoughly()
	first.Close()
	for deadline := time.Now().Add(patience); ; { // the server may take a moment to notice that a connection has ended
		c, err := Dial(t.Context(), addr, Options{})
		if err == nil {
			c.Close()
			break
		}
		if time.Now().After(deadline) {
			t.Fatal(err)
		}
	}
}

// anonymousListener is a listener whose callers cannot be identified.
type anonymousListener struct{ net.Listener }

func (l anonymousListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return struct{ net.Conn }{c}, nil // a type for which no user can be looked up
}

// Callers that are not identified can use only half of the connections. The rest stays
// free for known users, even before they present the auth key.
func TestWithoutTheKeyOnlyHalfOfThePlaces(t *testing.T) {
	t.Parallel()
	ln, err := Listen(t.Context(), "127.0.0.1:0", true, SocketOptions{})
	if err != nil {
		t.Fatal(err)
	}
	own, err := Listen(t.Context(), "127.0.0.1:0", true, SocketOptions{})
	if err != nil {
		t.Fatal(err)
	}
	// No connection ends by a deadline in this test.
	s := serve(t, Config{Backend: newFake(t), AuthKey: []byte("secret"), Limits: Limits{MaxConns: 4, HandshakeTimeout: time.Hour}}, anonymousListener{ln})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, own) }()
	t.Cleanup(func() {
		cancel()
		if err := receive(t, "end of Serve", done); err != nil {
			t.Error(err)
		}
	})
	dialRaw(t, "tcp", ln.Addr().String()).handshake()
	dialRaw(t, "tcp", ln.Addr().String()).handshake()
	dialRaw(t, "tcp", ln.Addr().String()).closedRoughly()
	dialRaw(t, "tcp", own.Addr().String()).handshake()
	dialRaw(t, "tcp", own.Addr().String()).handshake()
	dialRaw(t, "tcp", own.Addr().String()).closedRoughly()
}

func TestStreamLimit(t *testing.T) {
	t.Parallel()
	refused := make(chan limit.Name, 1)
	c := dialRaw(t, "tcp", start(t, Config{Backend: newFake(t), OnLimit: func(name limit.Name, _ error) { refused <- name }}))
	c.handshake()
	for i := range maxStreams + 1 {
		c.send(&requestHeader{Command: cmdStream, Seq: uint64(10 + i)}, &streamRequest{Type: "user"})
		if h := c.answer(nil); (h.Error == "") != (i < maxStreams) {
			t.Fatalf("stream %d: %q", i, h.Error)
		}
	}
	if name := <-refused; name != limit.LocalRPCRequests {
		t.Errorf("the refusal is reported as %s", name)
	}
}

func TestAuthKey(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	addr := start(t, Config{Backend: f, AuthKey: []byte("secret"), Limits: Limits{AuthDelay: 1}})
	c := dialRaw(t, "tcp", addr)
	c.handshake()
	for _, cmd := range []string{cmdMembers, cmdStats, cmdLeave, cmdReload, cmdListKeys} {
		c.send(&requestHeader{Command: cmd}, nil)
		if h := c.answer(nil); h.Error != errAuthRequired {
			t.Fatal(cmd, h.Error)
		}
	}
	for range maxAuthFailures {
		c.send(&requestHeader{Command: cmdAuth}, &authRequest{AuthKey: "guess"})
		if h := c.answer(nil); h.Error != errAuthToken {
			t.Fatal(h.Error)
		}
	}
	c.closed()
	if calls := f.list(); len(calls) != 0 {
		t.Fatal(calls)
	}
	if _, err := Dial(t.Context(), addr, Options{AuthKey: "secret2"}); err == nil || !strings.Contains(err.Error(), errAuthToken) {
		t.Fatal(err)
	}
	own, err := Dial(t.Context(), addr, Options{AuthKey: "secret"})
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close()
	if err := own.call(t.Context(), shortTimeout, cmdReload, nil, nil); err != nil {
		t.Fatal(err)
	}
}

// An empty auth key counts as no key and authenticates nobody.
func TestAuthWithoutAKeySet(t *testing.T) {
	t.Parallel()
	c := dialRaw(t, "tcp", start(t, Config{Backend: newFake(t), Limits: Limits{AuthDelay: 1}}))
	c.handshake()
	c.send(&requestHeader{Command: cmdAuth}, &authRequest{})
	if h := c.answer(nil); h.Error != errAuthToken {
		t.Fatal(h.Error)
	}
}

// A row that does not say who may use the command would be a security hole.
func TestEveryCommandSaysWhoMay(t *testing.T) {
	t.Parallel()
	levels := map[string]access{cmdHandshake: accessBeforeAuth, cmdAuth: accessBeforeAuth, cmdAgent: accessAnyone, cmdStop: accessAnyone}
	readers := map[string]string{ // the commands with accessRead, and the token that permits each
		cmdStats: readsAgent, cmdEncryption: readsAgent, cmdGetCoordinate: readsMembers,
		cmdMembers: readsMembers, cmdMembersFiltered: readsMembers, cmdMembersLAN: readsMembers, cmdMembersWAN: readsMembers,
	}
	for name := range readers {
		levels[name] = accessRead
	}
	for name, r := range table {
		want := accessPrivileged
		if a, ok := levels[name]; ok {
			want = a
		}
		if r.access != want {
			t.Errorf("%s has access %d, want %d", name, r.access, want)
		}
		for _, may := range []string{"", readsMembers, readsAgent} { // the default token
			outsider := session{caller: peercred.User{Name: "user 7"}, s: withACLs(may)}
			permitted := want == accessBeforeAuth || want == accessAnyone || want == accessRead && may == readers[name]
			if err := outsider.mayRun(t.Context(), &requestHeader{Command: name}, r, nil); (err == nil) != permitted {
				t.Errorf("%s for an outsider who may read %q: %v", name, may, err)
			}
		}
	}
}

// If the system cannot identify a caller, the error says what to do.
func TestUnknownCallerIsTold(t *testing.T) {
	t.Parallel()
	s := session{caller: peercred.User{Name: "unknown user", Unknown: peercred.ErrNoLookup}}
	err := s.mayRun(t.Context(), &requestHeader{Command: cmdTags}, table[cmdTags], nil)
	if err == nil || !strings.Contains(err.Error(), "rpc_auth_key") || !strings.Contains(err.Error(), "unix://") {
		t.Fatal(err)
	}
	s.s = withACLs(readsMembers)
	if err := s.mayRun(t.Context(), &requestHeader{Command: cmdMembers}, table[cmdMembers], nil); err != nil {
		t.Fatal(err)
	}
}

// A monitor whose client does not read delays neither the log nor the end of the server.
// The client is told how many lines it missed.
func TestSlowMonitor(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	c := dialRaw(t, "tcp", start(t, Config{Backend: f}))
	c.handshake()
	c.send(&requestHeader{Command: cmdMonitor, Seq: 7}, &monitorRequest{LogLevel: "info"})
	if h := c.answer(nil); h.Error != "" {
		t.Fatal(h.Error)
	}
	line := strings.Repeat("x", 16<<10)
	for range 2000 {
		f.log.Info(line)
	}
	for {
		var rec logRecord
		if h := c.answer(&rec); h.Seq != 7 || h.Error != "" {
			t.Fatal(h)
		}
		if strings.Contains(rec.Log, "log lines were dropped") {
			return
		}
	}
}

func TestServeEndsUnderAStreamThatIsNotRead(t *testing.T) {
	t.Parallel()
	f := newFake(t)
	ln, err := Listen(t.Context(), "127.0.0.1:0", false, SocketOptions{})
	if err != nil {
		t.Fatal(err)
	}
	s, err := New(Config{Backend: f, Limits: Limits{StopTimeout: 50 * time.Millisecond}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, ln) }()
	c := dialRaw(t, "tcp", ln.Addr().String())
	c.handshake()
	c.send(&requestHeader{Command: cmdMonitor, Seq: 7}, &monitorRequest{LogLevel: "info"})
	if h := c.answer(nil); h.Error != "" {
		t.Fatal(h.Error)
	}
	line := strings.Repeat("x", 64<<10)
	for range 1000 {
		f.log.Info(line)
	}
	cancel()
	if err := receive(t, "end of Serve", done); err != nil {
		t.Fatal(err)
	}
}
