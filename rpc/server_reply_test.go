package rpc_test

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"slices"
	"strings"
	"testing"

	"lictor/rpc"
	"lictor/rpc/wire"
)

func TestLargeReplies(t *testing.T) {
	const mib = 1 << 20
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
			tbl := table()
			tbl[row.method] = rpc.Row{Access: wire.AllowAll, Handle: func(_ context.Context, c *rpc.Call) error { return c.Reply(sent) }}
			_, target := serve(t, rpc.ServerConfig{Table: tbl, Limits: rpc.Limits{PeerMemory: 4 * mib, ReplyBytes: row.serverLimit}})
			p := rpc.NewPool(rpc.PoolConfig{ReplyBytes: row.clientLimit})
			defer p.Close()
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			var got [][]byte
			// The request is large enough to hold a part of the budget.
			err := p.Call(withTimeout(t), target, row.method, echo{Bytes: make([]byte, 32<<10)}, &got)
			runtime.ReadMemStats(&after)
			isRefusal := strings.HasPrefix(row.want, "the limit")
			switch allocated := (after.TotalAlloc - before.TotalAlloc) / mib; {
			case row.want == "" && (err != nil || !slices.EqualFunc(got, sent, bytes.Equal)):
				t.Errorf("%d values have arrived: %v", len(got), err)
			case row.want != "" && (err == nil || !strings.Contains(err.Error(), row.want) || rpc.Retryable(err) || rpc.Lost(err)):
				t.Errorf("the error is %v, want %q", err, row.want)
			case errors.Is(err, wire.ErrResponseTooLarge) != isRefusal:
				t.Errorf("the error is %v", err)
			case allocated > 4*24:
				t.Errorf("a reply of 24 MiB has allocated %d MiB on both sides together", allocated)
			}
			if err := p.Call(withTimeout(t), target, "Status.Ping", echo{}, nil); err != nil {
				t.Errorf("the next call: %v", err)
			}
		})
	}
}
