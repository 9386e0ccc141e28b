package rpc

import (
	"context"
	"reflect"
	"slices"
	"sync"
	"time"

	"lictor/rpc/wire"
)

// maxRacers limits how many servers a race asks. If all servers are slow because they are
// busy, a race multiplies their work by this number.
const maxRacers = 3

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

// race calls method on several servers and uses the first answer. It starts with one
// server, and asks another one after each headStart without an answer. If a server
// answers first, those that were asked before it are no longer preferred. race returns
// when all its calls have ended, because they use args.
func (r *Router) race(ctx context.Context, dc, method string, args, reply any, headStart time.Duration) error {
	type result struct {
		racer int
		reply reflect.Value
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	var calls sync.WaitGroup
	defer calls.Wait()
	defer cancel()
	servers := &racedServers{}
	results := make(chan result, maxRacers)
	started := 0
	start := func() {
		n, answer := started, reflect.New(reflect.TypeOf(reply).Elem())
		started++
		calls.Go(func() {
			results <- result{n, answer, r.try(ctx, dc, method, args, answer.Interface(), racer{servers, n})}
		})
	}
	start()
	next := time.NewTicker(headStart)
	defer next.Stop()
	var err error // of the first racer
	for ended := 0; ended < started; {
		select {
		case <-next.C:
			if started < maxRacers {
				start()
			}
		case res := <-results:
			if res.err == nil {
				reflect.ValueOf(reply).Elem().Set(res.reply.Elem())
				for _, t := range servers.askedBefore(res.racer) {
					r.failed(dc, t)
				}
				return nil
			}
			if ended++; res.racer == 0 {
				err = res.err
			}
		}
	}
	return err
}

// racedServers are the servers that the racers of one race are asking now.
type racedServers struct {
	mu    sync.Mutex        // guards asked
	asked [maxRacers]Target // by racer; the zero Target if it is asking none
}

// askedBefore returns the servers that earlier racers than this one are asking.
func (s *racedServers) askedBefore(racer int) []Target {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(s.asked[:racer]), func(t Target) bool { return t == Target{} })
}

// racer is one of the calls of a race. The zero racer is a call on its own, which may ask
// any server.
type racer struct {
	servers *racedServers
	number  int
}

// reserve returns false if another racer is asking t. Otherwise t belongs to this racer
// until it calls release.
func (r racer) reserve(t Target) bool {
	if r.servers == nil {
		return true
	}
	r.servers.mu.Lock()
	defer r.servers.mu.Unlock()
	if slices.Contains(r.servers.asked[:], t) {
		return false
	}
	r.servers.asked[r.number] = t
	return true
}

func (r racer) release() {
	if r.servers == nil {
		return
	}
	r.servers.mu.Lock()
	defer r.servers.mu.Unlock()
	r.servers.asked[r.number] = Target{}
}
