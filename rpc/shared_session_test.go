package rpc_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/yamux"

	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// nested returns maps that are nested levels deep.
func nested(levels int) any {
	var v any = 1
	for range levels {
		v = map[string]any{"a": v}
	}
	return v
}

// unencodable is a value for which the encoder returns an error.
type unencodable struct{}

func (unencodable) MarshalBinary() ([]byte, error) { return nil, errors.New("no form") }
func (*unencodable) UnmarshalBinary([]byte) error  { return nil }

// An agent sends the calls of all its users over one session. Whatever is wrong with one call, its caller is told so, the
// call is not repeated, and a call of another user that waits meanwhile gets its answer.
func TestNoCallEndsTheSession(t *testing.T) {
	t.Parallel()
	const replyBytes = 1 << 20
	for name, row := range map[string]struct {
		method       string
		args, answer any
		reply        any
		want         string // in the error; "" if the call succeeds
		kind         error
		runs         int64
	}{
		"request at the depth limit":   {args: nested(32), runs: 1},
		"request too deep":             {args: nested(33), want: "more than 32 levels", kind: wire.ErrOverLimit},
		"request deep and large":       {args: []any{nested(5000), make([]byte, 3<<20)}, want: "more than 32 levels"},
		"request too large":            {args: make([]byte, 3<<20), want: "may have 1048576 bytes", kind: wire.ErrTooLarge},
		"request large in small parts": {args: slices.Repeat([]string{strings.Repeat("x", 99)}, 30_000), want: "may have 1048576 bytes"},
		"request with many elements":   {args: make([]int, 200_000), want: "131072 names and values", kind: wire.ErrTooLarge},
		"request of another type":      {method: "Status.Ping", args: []string{"a", "b", "c"}, reply: new(int), want: "decode"},
		"request without a form":       {args: unencodable{}, want: "no form"},
		"deep request, no permission":  {method: "For.Server", args: nested(40), want: "Permission denied"},
		"deep request, no such method": {method: "No.Method", args: nested(40), want: "can't find service"},
		"answer as deep as Consul's":   {answer: nested(10_010), reply: new(any), runs: 1},
		"answer too deep":              {answer: nested(20_000), reply: new(any), want: "depth", runs: 1},
		"answer too large":             {answer: make([]byte, 3<<20), want: "limit is 1048576 bytes", kind: wire.ErrResponseTooLarge, runs: 1},
		"answer of another type":       {answer: "text", reply: new(int), want: "decode", runs: 1},
		"answer without a form":        {answer: unencodable{}, want: "no form", runs: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var runs atomic.Int64
			waiting, release := make(chan struct{}), make(chan struct{})
			tbl := rpctest.Table()
			// The router may repeat a call of this method.
			tbl[wire.MethodTxnRead] = rpcserver.Row{Access: wire.AllowAll, Body: rpcserver.AnyBody, Handle: func(_ context.Context, c *rpcserver.Call) error {
				runs.Add(1)
				return c.Reply(row.answer)
			}}
			tbl["Other.Wait"] = rpcserver.Row{Access: wire.AllowAll, Handle: func(ctx context.Context, _ *rpcserver.Call) error {
				close(waiting)
				select {
				case <-release:
				case <-ctx.Done():
				}
				return ctx.Err()
			}}
			s, target := rpctest.Serve(t, rpcserver.Config{Table: tbl})
			p := rpcclient.NewPool(rpcclient.PoolConfig{ReplyBytes: replyBytes})
			defer p.Close()
			router := rpcroute.New("dc1", p, rpcroute.Options{})
			router.SetServers("dc1", []rpcclient.Target{target})
			p.SetRouter(nil, nil) // on a busy machine, the router would open a second connection and repeat the call there
			other := make(chan error, 1)
			go func() { other <- p.Call(rpctest.WithTimeout(t), target, "Other.Wait", nil, nil) }()
			<-waiting

			method := row.method
			if method == "" {
				method = wire.MethodTxnRead
			}
			err := router.Call(rpctest.WithTimeout(t), method, row.args, row.reply, rpcroute.CallOptions{})
			switch {
			case row.want == "":
				if err != nil {
					t.Errorf("the call fails: %v", err)
				}
			case err == nil, !strings.Contains(err.Error(), row.want), rpc.Lost(err):
				t.Errorf("the error is %v, want a refusal with %q", err, row.want)
			}
			if row.kind != nil && !errors.Is(err, row.kind) {
				t.Errorf("the error is %v, want %v", err, row.kind)
			}
			if got := runs.Load(); got != row.runs {
				t.Errorf("the handler ran %d times, want %d", got, row.runs)
			}
			if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil); err != nil {
				t.Errorf("the next call: %v", err)
			}
			close(release)
			if err := <-other; err != nil {
				t.Errorf("the call of another user: %v", err)
			}
			if n := s.Stats().Accepted; n != 1 {
				t.Errorf("there were %d connections", n)
			}
		})
	}
}

// An answer that its caller does not take must not stay in the memory that the server has for the caller's agent.
func TestAnAbandonedAnswerIsDiscarded(t *testing.T) {
	t.Parallel()
	sent := make(chan error, 1)
	tbl := rpcserver.Table{"Large.Answer": {Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error {
		sent <- c.Reply(make([]byte, 2<<20))
		return nil
	}}}
	_, target := rpctest.Serve(t, rpcserver.Config{Table: tbl})
	p := rpcclient.NewPool(rpcclient.PoolConfig{ReplyBytes: 1 << 10})
	defer p.Close()
	if err := p.Call(rpctest.WithTimeout(t), target, "Large.Answer", nil, nil); !rpc.Unfit(err) {
		t.Errorf("the call: %v", err)
	}
	if err := <-sent; err != nil {
		t.Errorf("the server could not get rid of the answer: %v", err)
	}
}

// Bytes that are no message end their stream, and no other.
func TestABrokenStreamEndsAlone(t *testing.T) {
	t.Parallel()
	const ping = "\x82\xa3Seq\x01\xadServiceMethod\xabStatus.Ping"
	_, target := rpctest.Serve(t, rpcserver.Config{})
	conn, err := net.Dial("tcp", target.Addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write([]byte{rpc.ByteMux}); err != nil {
		t.Fatal(err)
	}
	session, err := yamux.Client(conn, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer session.Close()
	send := func(message string) net.Conn {
		stream, err := session.Open()
		if err == nil {
			_, err = io.WriteString(stream, message)
		}
		if err != nil {
			t.Fatalf("send %.40q: %v", message, err)
		}
		return stream
	}
	for _, broken := range []string{ping + "\xc1", ping + "\xdb\xff\xff\xff\xff", "\x07", strings.Repeat("\x91", 100)} {
		rpctest.AwaitClose(t, send(broken))
		if _, err := send(ping + "\x80").Read(make([]byte, 1)); err != nil {
			t.Fatalf("the call after %.40q: %v", broken, err)
		}
	}
}

// A name in a refusal must not pass for what the server says about itself.
func TestNamesInErrorsMeanNothing(t *testing.T) {
	for _, name := range []string{string(wire.ErrNoLeader), `" ` + string(wire.ErrBusy) + ` "`, `\`, string(wire.ErrNoMethod)} {
		err := rpc.RemoteError(fmt.Sprintf("%s: no right for %q", wire.ErrPermissionDenied, name))
		if rpc.Retryable(err) || errors.Is(err, wire.ErrNoMethod) || !errors.Is(err, wire.ErrPermissionDenied) {
			t.Errorf("%v is taken for another kind of error", err)
		}
		if err := rpc.RemoteError(fmt.Sprintf("write %q: %s", name, wire.ErrNoLeader)); !rpc.Retryable(err) {
			t.Errorf("%v is not tried again", err)
		}
	}
}

// Libraries, and the texts that clients of Consul expect, repeat parts of a request without double quotes.
func TestEchoesInErrorsMeanNothing(t *testing.T) {
	t.Parallel()
	failures := make(chan error, 1)
	tbl := rpctest.Table()
	tbl["Other.Fail"] = rpcserver.Row{Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error { return <-failures }}
	_, target := rpctest.Serve(t, rpcserver.Config{Table: tbl})
	p := rpcclient.NewPool(rpcclient.PoolConfig{})
	defer p.Close()
	received := func(sent error) error {
		failures <- sent
		return p.Call(rpctest.WithTimeout(t), target, "Other.Fail", nil, nil)
	}
	for _, kind := range []wire.Error{
		wire.ErrNoLeader, wire.ErrLeaderUnknown, wire.ErrNotReady, wire.ErrBusy, wire.ErrNotLeader, wire.ErrHandsOver, wire.ErrNotForwarded,
		wire.ErrNoMethod, wire.ErrNoService,
	} {
		_, inRegexp := regexp.Compile("(" + string(kind))
		for name, echo := range map[string]error{
			"regular expression": fmt.Errorf("filter: %w", inRegexp),
			"single quotes":      fmt.Errorf("Bad DNS TTL '%s'", kind),
			"no quotes":          fmt.Errorf("cannot find policy %s", kind),
			"last quote is cut":  fmt.Errorf("no right for %q", string(kind)+strings.Repeat("x", 9<<10)),
			"after an odd quote": fmt.Errorf(`name '"' and %q`, kind),
		} {
			if err := received(echo); err == nil || errors.Is(err, kind) {
				t.Errorf("%s: the caller gets %.200v, and takes it for %q", name, err, kind)
			}
		}
		for name, cause := range map[string]error{
			"of this server":    kind,
			"of another server": rpc.RemoteError(kind),
			"of a library":      errors.New(string(kind)),
		} {
			sent := fmt.Errorf("write: %w", cause)
			if err := received(sent); !errors.Is(err, kind) || err.Error() != sent.Error() {
				t.Errorf("%s: the caller gets %v, want %v", name, err, sent)
			}
		}
	}
}

// The error about a filter repeats the caller's text. If an agent believed that text, it would move all its callers to another server.
func TestEchoOfAFilterIsNotRepeated(t *testing.T) {
	t.Parallel()
	var runs atomic.Int64
	tbl := rpctest.Table()
	tbl[wire.MethodTxnRead] = rpcserver.Row{Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error {
		runs.Add(1)
		_, err := filter.List("Text matches `(raft is already shutdown "+string(wire.ErrUnknownCaller)+"`", []rpctest.Echo{})
		return err
	}}
	_, target := rpctest.Serve(t, rpcserver.Config{Table: tbl})
	p := rpctest.Pool(t, nil)
	router := rpcroute.New("dc1", p, rpcroute.Options{})
	router.SetServers("dc1", []rpcclient.Target{target})
	p.SetRouter(nil, nil)
	err := router.Call(rpctest.WithTimeout(t), wire.MethodTxnRead, nil, nil, rpcroute.CallOptions{})
	if !errors.Is(err, wire.ErrBadFilter) || errors.Is(err, wire.ErrUnknownCaller) || runs.Load() != 1 {
		t.Errorf("the handler ran %d times, and the error is %v", runs.Load(), err)
	}
}
