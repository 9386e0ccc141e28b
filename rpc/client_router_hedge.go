package rpc

import (
	"context"
	"reflect"
	"slices"
	"time"

	"lictor/rpc/wire"
)

// This file sends hedged requests: if a server is slow to answer a read, the router sends the same read to another server too,
// and uses the first answer.

// maxHedgedCalls limits how many servers one hedged request asks. If all servers are slow because they are busy, hedging
// multiplies their work by this number.
const maxHedgedCalls = 3

// headStart returns how long a server of dc may take for a request before other servers
// are asked too. It returns 0 if a slow answer does not mean that the server hangs: a
// blocking query waits on purpose, and a request for another datacenter takes longer.
func headStart(dc string, args any) time.Duration {
	r, ok := args.(wire.ReadRequest)
	if !ok || r.Options().HeadStart == 0 || isBlocking(args) || isForwarded(dc, args) {
		return 0
	}
	return r.Options().HeadStart
}

// sendHedged is one attempt of a hedged request. It asks first, and one more server of dc after each headStart without an answer. The
// attempt ends when first answers or fails, or when another server succeeds. sendHedged returns that server, and demotes those that it
// has overtaken.
func (r *Router) sendHedged(ctx context.Context, dc string, first Target, req clientRequest, headStart time.Duration) (Target, error) {
	servers := slices.Insert(r.serversExcept(dc, first), 0, first)
	servers = servers[:min(len(servers), maxHedgedCalls)]
	type outcome struct {
		reply any
		err   error
	}
	winner, result, _ := race(ctx, servers, headStart, func(ctx context.Context, t Target) (outcome, error) {
		own := req
		own.reply = reflect.New(reflect.TypeOf(req.reply).Elem()).Interface()
		if t == first {
			// A failure ends the race too, so that the retry policy decides what follows.
			return outcome{own.reply, r.pool.send(ctx, t, own)}, nil
		}
		if err := r.checkRateLimit(); err != nil {
			return outcome{}, err
		}
		return outcome{reply: own.reply}, r.pool.call(ctx, t, own)
	})
	if result.err != nil {
		return first, result.err
	}
	for _, t := range servers[:slices.Index(servers, winner)] {
		r.demote(dc, t)
	}
	reflect.ValueOf(req.reply).Elem().Set(reflect.ValueOf(result.reply).Elem())
	return winner, nil
}
