package server_test

import (
	"context"
	"errors"
	"io"
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/yamux"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

const mib = 1 << 20

// A method says how large its requests may be. A larger one is refused with both sizes, and
// the stream goes on.
func TestARequestTooLargeForItsMethod(t *testing.T) {
	tbl := rpctest.Table()
	row := tbl["Status.Ping"]
	row.Body = rpcserver.AnyBody
	tbl["Status.Any"] = row
	s, target := rpctest.Serve(t, rpcserver.Config{Table: tbl})
	p := rpctest.Pool(t, nil)
	large := rpctest.Echo{Bytes: make([]byte, 300<<10)}
	for range 3 {
		err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", large, nil)
		if _, ok := errors.AsType[rpc.RemoteError](err); !ok || !strings.Contains(err.Error(), "Status.Ping may have 81920 bytes") {
			t.Fatalf("the refusal is %v", err)
		}
		var got rpctest.Echo
		if err := p.Call(rpctest.WithTimeout(t), target, "Status.Any", large, &got); err != nil || len(got.Bytes) != len(large.Bytes) {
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
	tbl := rpctest.Table()
	tbl["KVS.Apply"] = rpcserver.Row{Access: wire.AllowAll, Body: rpcserver.AnyBody, Handle: func(context.Context, *rpcserver.Call) error {
		began <- struct{}{}
		<-end
		return nil
	}}
	_, target := rpctest.Serve(t, rpcserver.Config{Table: tbl, Limits: rpcserver.Limits{TotalMemory: 1 << 20}})
	p := rpctest.Pool(t, nil)
	large := rpctest.Echo{Bytes: make([]byte, 300<<10)}
	first := make(chan error, 1)
	go func() { first <- p.Call(rpctest.WithTimeout(t), target, "KVS.Apply", large, nil) }()
	<-began
	err := p.Call(rpctest.WithTimeout(t), target, "KVS.Apply", large, nil)
	if err == nil || !rpc.Retryable(err) || !strings.Contains(err.Error(), "may take 1 MiB") {
		t.Errorf("the second one: %v", err)
	}
	// Many empty elements take more memory than bytes.
	err = p.Call(rpctest.WithTimeout(t), target, "KVS.Apply", map[string]any{"List": emptyMaps(1024)}, nil)
	if err == nil || !rpc.Retryable(err) {
		t.Errorf("a short one with many elements: %v", err)
	}
	// An agent would repeat this one for ever, and send none of its other registrations meanwhile.
	err = p.Call(rpctest.WithTimeout(t), target, "KVS.Apply", map[string]any{"List": emptyMaps(4096)}, nil)
	if !errors.Is(err, wire.ErrTooLarge) {
		t.Errorf("one for which there is never enough memory: %v", err)
	}
	if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{Text: "small"}, nil); err != nil {
		t.Errorf("a small one: %v", err)
	}
	end <- struct{}{}
	if err := <-first; err != nil {
		t.Error(err)
	}
	go func() { <-began; end <- struct{}{} }()
	if err := p.Call(rpctest.WithTimeout(t), target, "KVS.Apply", large, nil); err != nil {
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
func openStreams(t *testing.T, target rpcclient.Target) *yamux.Session {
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

// An answer that nobody reads is counted until it is given up. Others wait for that.
func TestMemoryOfAnswers(t *testing.T) {
	t.Parallel()
	tbl := rpctest.Table()
	answer := func(_ context.Context, c *rpcserver.Call) error {
		return c.Reply(rpctest.Echo{Bytes: make([]byte, 600<<10)})
	}
	tbl["KVS.List"] = rpcserver.Row{Access: wire.AllowAll, Handle: answer}
	tbl["KVS.Apply"] = rpcserver.Row{Access: wire.AllowAll, Handle: answer}
	budget := rpc.NewBudget(mib, mib)
	_, target := rpctest.Serve(t, rpcserver.Config{Table: tbl, Memory: budget, Limits: rpcserver.Limits{WriteTimeout: time.Second}})
	p := rpctest.Pool(t, nil)
	for range 4 {
		lazy, err := openStreams(t, target).OpenStream()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := lazy.Write(rpctest.RawRequest("KVS.List")); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(lazy, make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}
	if err := p.Call(rpctest.WithTimeout(t), target, "KVS.List", rpctest.Echo{}, nil); err != nil {
		t.Errorf("an answer after those that nobody reads: %v", err)
	}

	// While there is no room for longer than an answer may take, reads are refused.
	all, overdraft := rpc.Reservation{Budget: budget}, rpc.Reservation{Budget: budget, Use: rpc.ForReply}
	if err := errors.Join(all.Wait(rpctest.WithTimeout(t), mib), overdraft.Wait(rpctest.WithTimeout(t), mib)); err != nil {
		t.Fatal(err)
	}
	written := make(chan error, 1)
	go func() { written <- p.Call(rpctest.WithTimeout(t), target, "KVS.Apply", rpctest.Echo{}, nil) }()
	if err := p.Call(rpctest.WithTimeout(t), target, "KVS.List", rpctest.Echo{}, nil); !errors.Is(err, wire.ErrNoMemory) || !rpc.Retryable(err) {
		t.Errorf("without room: %v", err)
	}
	if err := <-written; err != nil {
		t.Errorf("a write has happened, and its answer is %v", err)
	}
}

// A peer that sends on and on while its calls wait is cut off; the streams of one that
// reads its answers first carry as much as it likes.
func TestRequestsThatNobodyReads(t *testing.T) {
	began, ended := make(chan struct{}, 100), make(chan error, 100)
	_, target := rpctest.Serve(t, rpcserver.Config{
		Table:  waiting(began, ended),
		Limits: rpcserver.Limits{TotalMemory: 1 << 20, RequestTimeout: 100 * time.Millisecond},
	})
	session := openStreams(t, target)
	for range 20 {
		st, err := session.OpenStream()
		if err != nil {
			break // it has been cut off already
		}
		st.SetDeadline(time.Now().Add(rpctest.Patience))
		if _, err := st.Write(rpctest.RawRequest("Wait.Gone")); err != nil {
			break
		}
		st.Write(make([]byte, 200<<10))
	}
	select {
	case <-session.CloseChan():
	case <-time.After(rpctest.Patience):
		t.Error("the session is still open")
	}
	_, target = rpctest.Serve(t, rpcserver.Config{Limits: rpcserver.Limits{TotalMemory: 1 << 20}}) // a busy machine needs more than 100 ms for a request
	p := rpctest.Pool(t, nil)
	for range 100 {
		if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{Bytes: make([]byte, 70<<10)}, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// A stream on which a large request was answered keeps no buffer of that size.
func TestIdleStreamsHoldLittle(t *testing.T) {
	_, target := rpctest.Serve(t, rpcserver.Config{})
	session := openStreams(t, target)
	heap := func() int {
		runtime.GC()
		runtime.GC() // empties the pools
		return expect.LiveHeap(t)
	}
	ask := rpctest.RawRequest("Status.Ping")
	large := append(ask[:len(ask)-1:len(ask)-1], "\x81\xa4Junk\xdb\x00\x00\xf0\x00"...)
	large = append(large, make([]byte, 0xf000)...)
	before := heap()
	const streams = 300
	for range streams {
		st, err := session.OpenStream()
		if err != nil {
			t.Fatal(err)
		}
		st.SetDeadline(time.Now().Add(rpctest.Patience))
		if _, err := st.Write(large); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(st, make([]byte, 30)); err != nil {
			t.Fatal(err)
		}
	}
	// The last answers may be on their way out: their streams are not idle yet. An idle stream takes
	// 12 KiB, and up to 32 KiB under the race detector. One that keeps its buffer takes 60 KiB more.
	for end := time.Now().Add(rpctest.Patience); ; {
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

// An agent that cannot look up a token applies acl.down_policy. Its callers must not bring that about by filling the memory.
func TestTokenLookupsNeedNoFreeMemory(t *testing.T) {
	lookups := []string{wire.MethodACLTokenRead, wire.MethodACLPolicyResolve, wire.MethodACLRoleResolve}
	tbl := rpctest.Table()
	for _, method := range lookups {
		tbl[method] = rpcserver.Row{Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error { return nil }}
	}
	_, target := rpctest.Serve(t, rpcserver.Config{Table: tbl, Limits: rpcserver.Limits{TotalMemory: 1}})
	p := rpctest.Pool(t, nil)
	longest := strings.Repeat("x", 4<<10) // agents look up no longer secret
	req := &wire.ACLTokenReadRequest{TokenID: longest, TokenIDType: "secret", QueryOptions: wire.QueryOptions{Token: longest}}
	for _, method := range lookups {
		if err := p.Call(rpctest.WithTimeout(t), target, method, req, nil); err != nil {
			t.Errorf("%s: %v", method, err)
		}
		if err := p.Call(rpctest.WithTimeout(t), target, method, map[string]any{"List": emptyMaps(1024)}, nil); err == nil {
			t.Errorf("%s takes any memory", method)
		}
	}
}
