package route

import (
	"context"
	"reflect"
	"slices"
	"time"

	"lictor/rpc/client"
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
func headStart(dc string, req client.Request) time.Duration {
	r, ok := req.Args.(wire.ReadRequest)
	if !ok || r.Options().HeadStart == 0 || req.IsBlocking() || isForwarded(dc, req.Args) {
		return 0
	}
	return r.Options().HeadStart
}

// sendHedged is one attempt of a hedged request. It asks first, and one more server of dc after each headStart without an answer. The
// attempt ends when first answers or fails, or when another server succeeds. sendHedged returns that server, and demotes those that it
// has overtaken.
func (r *Router) sendHedged(ctx context.Context, dc string, first client.Target, req client.Request, headStart time.Duration) (client.Target, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// first nearly always answers in time, so its call needs no goroutine, and the others need only a timer.
	var other overtaker
	hedgeEnded := make(chan struct{})
	hedge := time.AfterFunc(headStart, func() {
		defer close(hedgeEnded)
		if other = r.askOthers(ctx, dc, first, req, headStart); other.reply != nil {
			cancel()
		}
	})
	err := r.pool.Send(ctx, first, req)
	cancel()
	if !hedge.Stop() {
		<-hedgeEnded
	}
	if err == nil || other.reply == nil {
		return first, err // after a failure, the retry policy decides what follows
	}
	for _, t := range other.overtaken {
		r.demote(dc, t)
	}
	reflect.ValueOf(req.Reply).Elem().Set(reflect.ValueOf(other.reply).Elem())
	return other.server, nil
}

// overtaker is a server that has answered before those that were asked earlier.
type overtaker struct {
	server    client.Target
	reply     any
	overtaken []client.Target
}

// askOthers sends req to the servers of dc other than first, one more after each headStart. It returns the zero value if none succeeds.
func (r *Router) askOthers(ctx context.Context, dc string, first client.Target, req client.Request, headStart time.Duration) overtaker {
	others := r.serversExcept(dc, first)
	others = others[:min(len(others), maxHedgedCalls-1)]
	winner, reply, err := race(ctx, others, headStart, func(ctx context.Context, t client.Target) (any, error) {
		if err := r.checkRateLimit(); err != nil {
			return nil, err
		}
		own := req
		own.Reply = reflect.New(reflect.TypeOf(req.Reply).Elem()).Interface()
		return own.Reply, r.pool.Do(ctx, t, own)
	})
	if err != nil {
		return overtaker{}
	}
	return overtaker{winner, reply, append([]client.Target{first}, others[:slices.Index(others, winner)]...)}
}
