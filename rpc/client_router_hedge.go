package rpc

import (
	"context"
	"reflect"
	"slices"
	"sync"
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

// callHedged calls method on several servers and uses the first answer. It starts with one server, and asks another one after
// each headStart without an answer. When a server answers, the servers that were asked before it move to the end of the
// router's list. callHedged returns only when all its calls have ended, because they use args.
func (r *Router) callHedged(ctx context.Context, dc, method string, args, reply any, headStart time.Duration) error {
	type result struct {
		number int
		reply  reflect.Value
		err    error
	}
	ctx, cancel := context.WithCancel(ctx)
	var calls sync.WaitGroup
	defer calls.Wait()
	defer cancel()
	servers := &hedgedServers{}
	results := make(chan result, maxHedgedCalls)
	started := 0
	start := func() {
		n, answer := started, reflect.New(reflect.TypeOf(reply).Elem())
		started++
		calls.Go(func() {
			results <- result{n, answer, r.callAny(ctx, dc, method, args, answer.Interface(), hedgedCall{servers, n})}
		})
	}
	start()
	ticker := time.NewTicker(headStart)
	defer ticker.Stop()
	var err error // the error of the first call, which is returned if all calls fail
	for ended := 0; ended < started; {
		select {
		case <-ticker.C:
			if started < maxHedgedCalls {
				start()
			}
		case res := <-results:
			if res.err == nil {
				reflect.ValueOf(reply).Elem().Set(res.reply.Elem())
				for _, t := range servers.askedBefore(res.number) {
					r.demote(dc, t)
				}
				return nil
			}
			ended++
			if res.number == 0 {
				err = res.err
			}
		}
	}
	return err
}

// hedgedServers has the servers that the calls of one hedged request are asking now.
type hedgedServers struct {
	mu    sync.Mutex             // guards asked
	asked [maxHedgedCalls]Target // by the number of the call; the zero Target if that call is asking no server
}

// askedBefore returns the servers that the calls with a lower number are asking.
func (s *hedgedServers) askedBefore(number int) []Target {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.asked[:number]), func(t Target) bool { return t == Target{} })
}

// hedgedCall is one of the calls of a hedged request. The zero value is an ordinary call, which may ask any server.
type hedgedCall struct {
	servers *hedgedServers
	number  int
}

// reserve returns false if another call of the same request is asking t. Otherwise t belongs to this call until release.
func (h hedgedCall) reserve(t Target) bool {
	if h.servers == nil {
		return true
	}
	h.servers.mu.Lock()
	defer h.servers.mu.Unlock()
	if slices.Contains(h.servers.asked[:], t) {
		return false
	}
	h.servers.asked[h.number] = t
	return true
}

func (h hedgedCall) release() {
	if h.servers == nil {
		return
	}
	h.servers.mu.Lock()
	defer h.servers.mu.Unlock()
	h.servers.asked[h.number] = Target{}
}
