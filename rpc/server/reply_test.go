package server_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lictor/internal/limit"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/internal/rpctest"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/test/harness"
	"lictor/test/harness/expect"
	"lictor/test/harness/memnet"
)

func TestLargeReplies(t *testing.T) {
	value := bytes.Repeat([]byte("x"), mib)
	for name, row := range map[string]struct {
		method                   string
		serverLimit, clientLimit int
		want                     string // in the error; "" if the reply arrives
	}{
		"larger than the budget":     {wire.MethodTxnRead, 64 * mib, 64 * mib, ""},
		"above the server's limit":   {wire.MethodTxnRead, 2 * mib, 64 * mib, "the limit is 2097152 bytes"},
		"above the client's limit":   {wire.MethodTxnRead, 64 * mib, 3 * mib, "the limit is 3145728 bytes"},
		"keys have no limit":         {wire.MethodKVSList, 2 * mib, 64 * mib, ""},
		"a write has no limit":       {wire.MethodTxnApply, 2 * mib, 64 * mib, ""},
		"a write is not called back": {wire.MethodTxnApply, 2 * mib, 3 * mib, "the request was done"},
	} {
		t.Run(name, func(t *testing.T) {
			sent := slices.Repeat([][]byte{value}, 24)
			tbl := rpctest.Table()
			tbl[row.method] = rpcserver.Row{Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error { return c.Reply(sent) }}
			_, target := rpctest.Serve(t, rpcserver.Config{Table: tbl, Limits: rpcserver.Limits{TotalMemory: 4 * mib, ReplyBytes: row.serverLimit}})
			p := rpcclient.NewPool(rpcclient.PoolConfig{ReplyBytes: row.clientLimit})
			defer p.Close()
			var got [][]byte
			var err error
			// The request is large enough to hold a part of the budget.
			allocated := expect.Allocated(t, func() {
				err = p.Call(rpctest.WithTimeout(t), target, row.method, rpctest.Echo{Bytes: make([]byte, 32<<10)}, &got)
			}) / mib
			isRefusal := strings.HasPrefix(row.want, "the limit")
			switch {
			case row.want == "" && (err != nil || !slices.EqualFunc(got, sent, bytes.Equal)):
				t.Errorf("%d values have arrived: %v", len(got), err)
			case row.want != "" && (err == nil || !strings.Contains(err.Error(), row.want) || rpc.Retryable(err) || rpc.Lost(err)):
				t.Errorf("the error is %v, want %q", err, row.want)
			case errors.Is(err, wire.ErrResponseTooLarge) != isRefusal:
				t.Errorf("the error is %v", err)
			case allocated > 4*24 && !harness.Race: // with the race detector, slices.Grow allocates twice
				t.Errorf("a reply of 24 MiB has allocated %d MiB on both sides together", allocated)
			}
			if err := p.Call(rpctest.WithTimeout(t), target, "Status.Ping", rpctest.Echo{}, nil); err != nil {
				t.Errorf("the next call: %v", err)
			}
		})
	}
}

// A server that forwards reads must not receive large replies faster than it passes them on.
// The clock is simulated, because on a slow machine the last reply would wait too long for its turn.
func TestLargeRepliesTakeTurns(t *testing.T) { expect.BubbleWithYamux(t, largeRepliesTakeTurns) }

func largeRepliesTakeTurns(t *testing.T) {
	const callers = 4
	network := new(memnet.Network)
	sent := slices.Repeat([][]byte{make([]byte, mib)}, 17)
	serveList := func(addr string, handle func(context.Context, *rpcserver.Call) error) (rpcclient.Target, *rpcclient.Pool) {
		tbl := rpctest.Table()
		tbl[wire.MethodKVSList] = rpcserver.Row{Access: wire.AllowAll, Handle: handle}
		ln, err := network.Listen(netip.MustParseAddrPort(addr))
		if err != nil {
			t.Fatal(err)
		}
		_, target := rpctest.ServeOn(t, ln, rpcserver.Config{Table: tbl})
		p := rpcclient.NewPool(rpcclient.PoolConfig{ReplyBytes: 20 * mib, Dialer: rpctest.MemoryDialer{Network: network}})
		t.Cleanup(func() { p.Close() })
		return target, p
	}
	leader, toLeader := serveList("127.0.0.2:8300", func(_ context.Context, c *rpcserver.Call) error { return c.Reply(sent) })
	var inMemory atomic.Int32
	follower, toFollower := serveList("127.0.0.3:8300", func(ctx context.Context, c *rpcserver.Call) error {
		var got [][]byte
		if err := toLeader.Call(ctx, leader, wire.MethodKVSList, rpctest.Echo{}, &got); err != nil {
			return err
		}
		defer inMemory.Add(-1)
		if n := inMemory.Add(1); n > 1 {
			return fmt.Errorf("%d replies of 17 MiB are in memory, and the limit is 20 MiB", n)
		}
		return c.Reply(got)
	})
	var calls sync.WaitGroup
	for range callers {
		calls.Go(func() {
			var got [][]byte
			if err := toFollower.Call(rpctest.WithTimeout(t), follower, wire.MethodKVSList, rpctest.Echo{}, &got); err != nil || len(got) != len(sent) {
				t.Errorf("%d values have arrived: %v", len(got), err)
			}
		})
	}
	calls.Wait()
}

// A reply that does not fit into the caller's memory waits until it does, and is refused if that takes too long.
func TestRepliesWaitForMemory(t *testing.T) {
	for _, row := range []struct {
		size    int
		freedIn time.Duration
		arrives bool
	}{
		{32 << 10, time.Hour, true}, {70 << 10, time.Hour, false}, {70 << 10, time.Second, true},
		{5 * mib, time.Hour, false}, {17 * mib, time.Second, true},
	} {
		expect.BubbleWithYamux(t, func(t *testing.T) {
			network, tbl, sent := new(memnet.Network), rpctest.Table(), bytes.Repeat([]byte("x"), row.size)
			tbl[wire.MethodKVSList] = rpcserver.Row{Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error { return c.Reply(sent) }}
			ln, err := network.Listen(netip.MustParseAddrPort("127.0.0.2:8300"))
			if err != nil {
				t.Fatal(err)
			}
			_, target := rpctest.ServeOn(t, ln, rpcserver.Config{Table: tbl})
			freedAt := time.Now().Add(row.freedIn)
			fitsOneReply := func(n int64) bool { return time.Now().After(freedAt) && n < 3*int64(row.size) }
			p := rpcclient.NewPool(rpcclient.PoolConfig{Dialer: rpctest.MemoryDialer{Network: network}, Memory: rpc.NewBudget(0, 0).Within(fitsOneReply)})
			defer p.Close()
			var calls sync.WaitGroup
			for range 3 {
				calls.Go(func() {
					var got []byte
					err := p.Call(t.Context(), target, wire.MethodKVSList, rpctest.Echo{}, &got)
					isRefused := errors.Is(err, wire.ErrBusy) && limit.Of(err) == limit.Memory
					if bytes.Equal(got, sent) != row.arrives || isRefused == row.arrives {
						t.Errorf("%+v: %d bytes have arrived: %v", row, len(got), err)
					}
				})
			}
			calls.Wait()
		})
	}
}

func TestAnIdleStreamKeepsNoReply(t *testing.T) {
	const mib = 1 << 20
	sent := slices.Repeat([][]byte{make([]byte, mib)}, 32)
	tbl := rpctest.Table()
	tbl[wire.MethodKVSList] = rpcserver.Row{Access: wire.AllowAll, Handle: func(_ context.Context, c *rpcserver.Call) error { return c.Reply(sent) }}
	_, target := rpctest.Serve(t, rpcserver.Config{Table: tbl})
	p := rpcclient.NewPool(rpcclient.PoolConfig{})
	defer p.Close()
	before := expect.LiveHeap(t)
	if err := p.Call(rpctest.WithTimeout(t), target, wire.MethodKVSList, rpctest.Echo{}, new([][]byte)); err != nil {
		t.Fatal(err)
	}
	if kept := (expect.LiveHeap(t) - before) / mib; kept > 16 {
		t.Errorf("%d MiB are still in use after a reply of 32 MiB", kept)
	}
}
