package rpc_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/yamux"

	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

const busy = "rate limit exceeded, try again later or against a different server"

// A method says how large its requests may be. A larger one is refused with both sizes, and
// the stream goes on.
func TestARequestTooLargeForItsMethod(t *testing.T) {
	tbl := table()
	row := tbl["Status.Ping"]
	row.Body = rpc.AnyBody
	tbl["Status.Any"] = row
	s, target := serve(t, rpc.ServerConfig{Table: tbl})
	p := pool(t, nil)
	large := echo{Bytes: make([]byte, 300<<10)}
	for range 3 {
		err := p.Call(withTimeout(t), target, "Status.Ping", large, nil)
		if remote := rpc.RemoteError(""); !errors.As(err, &remote) || !strings.Contains(err.Error(), "Status.Ping may have 81920 bytes") {
			t.Fatalf("the refusal is %v", err)
		}
		var got echo
		if err := p.Call(withTimeout(t), target, "Status.Any", large, &got); err != nil || len(got.Bytes) != len(large.Bytes) {
			t.Fatalf("the answer to a method that takes it has %d bytes, %v", len(got.Bytes), err)
		}
	}
	if n := s.Stats().Accepted; n != 1 {
		t.Errorf("there were %d connections", n)
	}
}

// What requests take is counted until they are answered; one that finds no room is refused
// with an error that clients retry.
func TestMemoryOfRequests(t *testing.T) {
	began, end := make(chan struct{}), make(chan struct{})
	tbl := table()
	tbl["KVS.Apply"] = rpc.Row{Access: wire.AllowAll, Body: rpc.AnyBody, Handle: func(context.Context, *rpc.Call) error {
		began <- struct{}{}
		<-end
		return nil
	}}
	_, target := serve(t, rpc.ServerConfig{Table: tbl, Limits: rpc.Limits{PeerMemory: 1 << 20}})
	p := pool(t, nil)
	large := echo{Bytes: make([]byte, 300<<10)}
	first := make(chan error, 1)
	go func() { first <- p.Call(withTimeout(t), target, "KVS.Apply", large, nil) }()
	<-began
	err := p.Call(withTimeout(t), target, "KVS.Apply", large, nil)
	if err == nil || !rpc.Retryable(err) || !strings.Contains(err.Error(), "one address may take 1 MiB") {
		t.Errorf("the second one: %v", err)
	}
	// Many empty elements take more memory than bytes.
	err = p.Call(withTimeout(t), target, "KVS.Apply", map[string]any{"List": emptyMaps(1024)}, nil)
	if err == nil || !rpc.Retryable(err) {
		t.Errorf("a short one with many elements: %v", err)
	}
	// An agent would repeat this one for ever, and send none of its other registrations meanwhile.
	err = p.Call(withTimeout(t), target, "KVS.Apply", map[string]any{"List": emptyMaps(4096)}, nil)
	if !errors.Is(err, wire.ErrTooLarge) {
		t.Errorf("one for which there is never enough memory: %v", err)
	}
	if err := p.Call(withTimeout(t), target, "Status.Ping", echo{Text: "small"}, nil); err != nil {
		t.Errorf("a small one: %v", err)
	}
	end <- struct{}{}
	if err := <-first; err != nil {
		t.Error(err)
	}
	go func() { <-began; end <- struct{}{} }()
	if err := p.Call(withTimeout(t), target, "KVS.Apply", large, nil); err != nil {
		t.Errorf("after the first one: %v", err)
	}
}

func emptyMaps(n int) []map[string]any {
	maps := make([]map[string]any, n)
	for i := range maps {
		maps[i] = map[string]any{}
	}
	return maps
}

// openStreams is a session in which a test does what no pool does.
func openStreams(t *testing.T, target rpc.Target) *yamux.Session {
	t.Helper()
	conn, err := net.Dial("tcp", target.Addr)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Write([]byte{rpc.ByteMux}); err != nil {
		t.Fatal(err)
	}
	conf := yamux.DefaultConfig()
	conf.LogOutput = io.Discard
	session, err := yamux.Client(conn, conf)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { session.Close() })
	return session
}

func request(method string) []byte {
	b := append([]byte("\x82\xa3Seq\x01\xadServiceMethod"), 0xa0|byte(len(method)))
	return append(b, method+"\x80"...)
}

// An answer that nobody reads is counted until it is given up. Others wait for that.
func TestMemoryOfAnswers(t *testing.T) {
	t.Parallel()
	began, end := make(chan struct{}), make(chan struct{})
	tbl := table()
	answer := func(_ context.Context, c *rpc.Call) error { return c.Reply(echo{Bytes: make([]byte, 600<<10)}) }
	tbl["KVS.List"] = rpc.Row{Access: wire.AllowAll, Handle: answer}
	tbl["KVS.Apply"] = rpc.Row{Access: wire.AllowAll, Handle: answer}
	tbl["KVS.Wait"] = rpc.Row{Access: wire.AllowAll, Body: rpc.AnyBody, Handle: func(context.Context, *rpc.Call) error {
		began <- struct{}{}
		<-end
		return nil
	}}
	_, target := serve(t, rpc.ServerConfig{Table: tbl, Limits: rpc.Limits{PeerMemory: 1 << 20, WriteTimeout: time.Second}})
	p := pool(t, nil)
	for range 3 {
		lazy, err := openStreams(t, target).OpenStream()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := lazy.Write(request("KVS.List")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(lazy, make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.Call(withTimeout(t), target, "KVS.List", echo{}, nil); err != nil {
		t.Errorf("an answer after those that nobody reads: %v", err)
	}

	// While there is no room for longer than an answer may take, calls are refused.
	done := make(chan error, 1)
	expect.Eventually(t, "the last answer that nobody reads is given up", func() bool {
		go func() { done <- p.Call(withTimeout(t), target, "KVS.Wait", echo{Bytes: make([]byte, 300<<10)}, nil) }()
		select {
		case <-began:
			return true
		case <-done:
			return false
		}
	})
	if err := p.Call(withTimeout(t), target, "KVS.List", echo{}, nil); err == nil || !rpc.Retryable(err) {
		t.Errorf("without room: %v", err)
	}
	// What cannot be done again must not look as if it had not been done.
	if err := p.Call(withTimeout(t), target, "KVS.Apply", echo{}, nil); err == nil || rpc.Retryable(err) || !strings.Contains(err.Error(), "was done") {
		t.Errorf("the answer to a write: %v", err)
	}
	end <- struct{}{}
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// A peer that sends on and on while its calls wait is cut off; the streams of one that
// reads its answers first carry as much as it likes.
func TestRequestsThatNobodyReads(t *testing.T) {
	began, ended := make(chan struct{}, 100), make(chan error, 100)
	_, target := serve(t, rpc.ServerConfig{
		Table:  waiting(began, ended),
		Limits: rpc.Limits{PeerMemory: 1 << 20, RequestTimeout: 100 * time.Millisecond},
	})
	session := openStreams(t, target)
	for range 20 {
		st, err := session.OpenStream()
		if err != nil {
			break // it has been cut off already
		}
		st.SetDeadline(time.Now().Add(patience))
		if _, err := st.Write(request("Wait.Gone")); err != nil {
			break
		}
		st.Write(make([]byte, 200<<10))
	}
	select {
	case <-session.CloseChan():
	case <-time.After(patience):
		t.Error("the session is still open")
	}
	_, target = serve(t, rpc.ServerConfig{Limits: rpc.Limits{PeerMemory: 1 << 20}}) // a busy machine needs more than 100 ms for a request
	p := pool(t, nil)
	for range 100 {
		if err := p.Call(withTimeout(t), target, "Status.Ping", echo{Bytes: make([]byte, 70<<10)}, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// A stream on which a large request was answered keeps no buffer of that size.
func TestIdleStreamsHoldLittle(t *testing.T) {
	_, target := serve(t, rpc.ServerConfig{})
	session := openStreams(t, target)
	heap := func() uint64 {
		var m runtime.MemStats
		for range 3 { // pools are emptied by the second collection
			runtime.GC()
		}
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	ask := request("Status.Ping")
	large := append(ask[:len(ask)-1:len(ask)-1], "\x81\xa4Junk\xdb\x00\x00\xf0\x00"...)
	large = append(large, make([]byte, 0xf000)...)
	before := heap()
	const streams = 300
	for range streams {
		st, err := session.OpenStream()
		if err != nil {
			t.Fatal(err)
		}
		st.SetDeadline(time.Now().Add(patience))
		if _, err := st.Write(large); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(st, make([]byte, 30)); err != nil {
			t.Fatal(err)
		}
	}
	// The last answers may be on their way out: their streams are not idle yet. An idle stream takes
	// 12 KiB, and up to 32 KiB under the race detector. One that keeps its buffer takes 60 KiB more.
	for end := time.Now().Add(patience); ; {
		each := (int64(heap()) - int64(before)) / streams
		if each < 48<<10 {
			t.Logf("each takes %d bytes", each)
			return
		}
		if time.Now().After(end) {
			t.Fatalf("each takes %d bytes", each)
		}
	}
}

func TestBudget(t *testing.T) {
	b := rpc.NewBudget(4<<20, 6<<20)
	one, two, three := netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2"), netip.Addr{}
	first, second := rpc.Reservation{Budget: b, Peer: one}, rpc.Reservation{Budget: b, Peer: one}
	if err := first.Cover(3 << 20); err != nil {
		t.Fatal(err)
	}
	if err := second.Cover(2 << 20); err == nil || !strings.Contains(err.Error(), busy+": requests and answers of one address may take 4 MiB") {
		t.Errorf("over the limit of one address: %v", err)
	}
	other := rpc.Reservation{Budget: b, Peer: two}
	if err := other.Cover(4 << 20); err == nil || !strings.Contains(err.Error(), "of all clients may take 6 MiB") {
		t.Errorf("over the limit of all: %v", err)
	}
	server := rpc.Reservation{Budget: b, Peer: three}
	if err := server.Cover(3 << 20); err != nil {
		t.Errorf("a server: %v", err)
	}
	waited := make(chan error, 1)
	go func() { waited <- other.Wait(t.Context(), 8<<20) }() // as much as one may have
	server.Release()
	first.Release()
	if err := <-waited; err != nil {
		t.Errorf("waited for room: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := second.Wait(ctx, 3<<20); err == nil {
		t.Error("there is room for more than all may have")
	}
	other.Release()
	if err := second.Cover(4 << 20); err != nil {
		t.Errorf("once all is given back: %v", err)
	}
}

// Where some addresses take all that they can get, there is room for one more.
func TestBudgetForNewcomers(t *testing.T) {
	b := rpc.NewBudget(128<<20, 512<<20)
	addr := netip.MustParseAddr("192.0.2.0")
	for range 8 {
		addr = addr.Next()
		for size := int64(64 << 20); size > rpc.FreeBytes; {
			greedy := rpc.Reservation{Budget: b, Peer: addr}
			if greedy.Cover(size) != nil {
				size /= 2
			}
		}
	}
	honest := rpc.Reservation{Budget: b, Peer: addr.Next()}
	if err := honest.Cover(4 << 20); err != nil {
		t.Error(err)
	}
}

// An agent that cannot look up a token applies acl.down_policy. Its callers must not bring that about by filling the memory.
func TestTokenLookupsNeedNoFreeMemory(t *testing.T) {
	lookups := []string{wire.MethodACLTokenRead, wire.MethodACLPolicyResolve, wire.MethodACLRoleResolve}
	tbl := table()
	for _, method := range lookups {
		tbl[method] = rpc.Row{Access: wire.AllowAll, Handle: func(context.Context, *rpc.Call) error { return nil }}
	}
	_, target := serve(t, rpc.ServerConfig{Table: tbl, Limits: rpc.Limits{PeerMemory: 1}})
	p := pool(t, nil)
	longest := strings.Repeat("x", 4<<10) // agents look up no longer secret
	req := &wire.ACLTokenReadRequest{TokenID: longest, TokenIDType: "secret", QueryOptions: wire.QueryOptions{Token: longest}}
	for _, method := range lookups {
		if err := p.Call(withTimeout(t), target, method, req, nil); err != nil {
			t.Errorf("%s: %v", method, err)
		}
		if err := p.Call(withTimeout(t), target, method, map[string]any{"List": emptyMaps(1024)}, nil); err == nil {
			t.Errorf("%s takes any memory", method)
		}
	}
}
