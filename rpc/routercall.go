package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/rpc/wire"
)

// This file finds a server that answers a Router's call. It decides which errors are
// worth another attempt, and which servers are treated as hanging.

// Retryable reports whether err is the error of a server that did not run the call, so
// that it may be sent again.
func Retryable(err error) bool {
	for _, kind := range [...]wire.Error{wire.ErrNoLeader, wire.ErrLeaderUnknown, wire.ErrNotReady, wire.ErrBusy, wire.ErrNotLeader, wire.ErrHandsOver, wire.ErrNotForwarded} {
		if errors.Is(err, kind) {
			return true
		}
	}
	return false
}

// CallOptions are the options of Router.Call.
type CallOptions struct {
	// Datacenter is the datacenter whose servers are called. "" means the local one.
	Datacenter string
	// FailFast makes Call fail at once if there is no leader or no server. Call then
	// pings all servers, and sends the call once, to the first that answers.
	FailFast bool
}

// Call calls method on a server. If only the leader can answer, Call asks it first, if it
// is known and the cluster is not too large. Other servers forward the call to it.
//
// Call tries other servers if the call was not sent or is repeatable (see wire.Methods).
// If there is no leader, it waits and tries again until the hold timeout has passed. It
// tries each known server once, even after that. If no server takes a connection, it waits
// only as waitsForServers says.
func (r *Router) Call(ctx context.Context, method string, args, reply any, o CallOptions) error {
	dc := cmp.Or(o.Datacenter, r.local)
	if o.FailFast {
		return r.callFirst(ctx, dc, method, args, reply)
	}
	if d := headStart(dc, args); d > 0 {
		return r.race(ctx, dc, method, args, reply, d)
	}
	return r.try(ctx, dc, method, args, reply, racer{})
}

// CallServer calls method once on the server of dc at addr. The caller decides whether to
// repeat a failed call (see NotSent). The rate limit does not apply, because servers use
// CallServer to forward calls that were already admitted.
func (r *Router) CallServer(ctx context.Context, dc, addr, method string, args, reply any) error {
	return r.pool.Call(ctx, r.target(dc, addr), method, args, reply)
}

// CallVerified is like CallServer, with Pool.CallVerified.
func (r *Router) CallVerified(ctx context.Context, dc, addr, method string, args, reply any) error {
	return r.pool.CallVerified(ctx, r.target(dc, addr), method, args, reply)
}

// Dial opens a new connection to the server of dc at addr, for another protocol than RPC.
func (r *Router) Dial(ctx context.Context, dc, addr string, protocol byte) (net.Conn, error) {
	return r.pool.Dial(ctx, r.target(dc, addr), protocol)
}

// target returns the server of dc at addr. If it is not known, its address is its name.
func (r *Router) target(dc, addr string) Target {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range r.servers[dc] {
		if t.Addr == addr {
			return t
		}
	}
	return Target{Addr: addr, Datacenter: dc, Name: addr}
}

// admit returns wire.ErrRateLimited if this agent has reached its own limit.
func (r *Router) admit() error {
	if r.opts.FollowLeader { // a client agent
		metrics.IncrCounter([]string{"client", "rpc"}, 1)
	}
	if r.limit.Allow() {
		return nil
	}
	metrics.IncrCounter([]string{"client", "rpc", "exceeded"}, 1)
	return wire.ErrRateLimited
}

// try calls method on one server after another, until one answers.
func (r *Router) try(ctx context.Context, dc, method string, args, reply any, racer racer) error {
	if err := r.admit(); err != nil {
		return err
	}
	hold := r.opts.HoldTimeout
	end := time.Now().Add(hold)
	pause := hold / 16
	leaderFirst := wantsLeader(dc, method, args)
	var down []Target // servers that take no connection
	for tried := 1; ; tried++ {
		t, known, err := r.pick(dc, leaderFirst, racer)
		leaderFirst = false // after a failure the leader is a server like the others
		if errors.Is(err, wire.ErrNoPath) || errors.Is(err, wire.ErrRemoteDCUnreachable) {
			return err
		}
		if err == nil {
			started := time.Now()
			err = r.pool.Call(ctx, t, method, args, reply)
			racer.release()
			if err == nil {
				return nil
			}
			remote, answered := errors.AsType[RemoteError](err)
			switch {
			case expired(ctx):
				if !answered && overdue(dc, args, time.Since(started)) {
					r.failed(dc, t) // it may hang, so the next call goes to another server
				}
				return r.unanswered(dc, err)
			case ctx.Err() != nil:
				return err
			case answered && !Retryable(remote):
				return err
			case !answered && !NotSent(err) && !wire.Methods[method].Repeatable:
				r.failed(dc, t)
				return err
			}
			r.failed(dc, t)
			metrics.IncrCounter([]string{"client", "rpc", "failed"}, 1)
			if errors.As(err, &unreached{}) && !slices.Contains(down, t) && !r.waitsForServers(dc, method, args) {
				if down = append(down, t); len(down) >= known {
					return r.unanswered(dc, err)
				}
			}
			stopping := errors.Is(err, wire.ErrStopping)
			if stopping && isBlocking(args) {
				end = time.Now().Add(hold) // until now it has waited for changes, not for a server
			}
			if (!answered || stopping) && tried < known {
				continue // this server has stopped or is about to stop: ask the next one at once
			}
		}
		left := time.Until(end)
		if left <= 0 {
			return r.unanswered(dc, err)
		}
		// The pause is random and doubles each time, so that clients that have lost the
		// same server do not all come back at the same moment.
		wait := min(pause/2+rand.N(pause/2+1), left)
		pause *= 2
		select {
		case <-ctx.Done():
			return r.unanswered(dc, err)
		case <-time.After(wait):
		}
	}
}

// waitsForServers reports whether a call is tried again although no server of dc takes a connection. The servers of
// this datacenter may be restarting, so calls wait for them, except reads that any server can answer at once.
// No call waits for another datacenter: a prepared query, for example, can ask the next one.
func (r *Router) waitsForServers(dc, method string, args any) bool {
	return dc == r.local && (wantsLeader(dc, method, args) || isBlocking(args) || !wire.Methods[method].Repeatable)
}

// unanswered returns the error of a call that no server of dc has answered.
func (r *Router) unanswered(dc string, err error) error {
	if dc == r.local || isRemote(err) || errors.Is(err, wire.ErrRemoteDCUnreachable) {
		return err
	}
	return fmt.Errorf("%w: %w", wire.ErrRemoteDCUnreachable, err)
}

// expired reports whether the deadline of ctx has passed. A connection with the same
// deadline may fail a moment before ctx itself ends.
func expired(ctx context.Context) bool {
	end, ok := ctx.Deadline()
	return ok && !time.Now().Before(end)
}

// wantsLeader reports whether the leader of dc must answer a request: a write, or a read
// that may not be stale. For another datacenter, any server will do, because it forwards
// the request.
func wantsLeader(dc, method string, args any) bool {
	if !wire.Methods[method].Leader || isForwarded(dc, args) {
		return false
	}
	r, ok := args.(wire.ReadRequest)
	return !ok || !r.Options().AllowStale || r.Options().RequireConsistent
}

// isForwarded reports whether a server of dc forwards a request to another datacenter.
func isForwarded(dc string, args any) bool {
	r, ok := args.(interface{ RequestDatacenter() string })
	return ok && r.RequestDatacenter() != "" && r.RequestDatacenter() != dc
}

// isBlocking reports whether a request is a query that waits for changes.
func isBlocking(args any) bool {
	r, ok := args.(wire.ReadRequest)
	return ok && r.Options().MinQueryIndex > 0
}

const (
	// minOverdue is the shortest time after which a server counts as hanging.
	minOverdue = 100 * time.Millisecond
	// longestQuery is how long a blocking query may wait if it sets no time.
	longestQuery = 10 * time.Minute
)

// overdue reports whether a server of dc should have answered a request within the time
// took. It allows for the time that a blocking query may wait. It returns false if the
// server only forwards the request.
func overdue(dc string, args any, took time.Duration) bool {
	if took < minOverdue || isForwarded(dc, args) {
		return false
	}
	if !isBlocking(args) {
		return true
	}
	wait := cmp.Or(args.(wire.ReadRequest).Options().MaxQueryTime, longestQuery)
	return took > wait+wait/16 // servers add up to a sixteenth
}

// failFastTimeout is how long Call with FailFast looks for a server that answers.
const failFastTimeout = 2 * time.Second

// callFirst pings all servers of dc, and calls method once, on the first that answers.
func (r *Router) callFirst(ctx context.Context, dc, method string, args, reply any) error {
	if err := r.admit(); err != nil {
		return err
	}
	if _, _, err := r.pick(dc, false, racer{}); err != nil {
		return err
	}
	t, err := r.firstToAnswer(ctx, dc)
	if err != nil {
		return r.unanswered(dc, err)
	}
	return r.pool.Call(ctx, t, method, args, reply)
}

// firstToAnswer pings all servers of dc at once, and returns the one that answers first.
func (r *Router) firstToAnswer(ctx context.Context, dc string) (Target, error) {
	ctx, cancel := context.WithTimeout(ctx, failFastTimeout)
	var pings sync.WaitGroup
	defer pings.Wait()
	defer cancel() // before the wait
	type answer struct {
		from Target
		err  error
	}
	servers := r.Servers(dc)
	answers := make(chan answer, len(servers))
	for _, t := range servers {
		pings.Go(func() { answers <- answer{t, r.pool.Call(ctx, t, wire.MethodStatusPing, struct{}{}, nil)} })
	}
	err := error(wire.ErrNoServers) // if they left a moment ago
	for range servers {
		a := <-answers
		if a.err == nil {
			return a.from, nil
		}
		err = a.err
	}
	return Target{}, err
}
