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

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file chooses the servers for a Router's call. It decides which errors are worth a retry, and which servers are treated
// as hanging. To demote a server is to move it to the end of the list, so that calls try it last. The hold timeout is
// performance.rpc_hold_timeout. A hedged read also goes to other servers if the first server has not answered within its head start.

// retryable has the kinds of errors that Retryable looks for.
var retryable = []wire.Error{
	wire.ErrNoLeader, wire.ErrLeaderUnknown, wire.ErrNotReady, wire.ErrBusy, wire.ErrNotLeader, wire.ErrHandsOver, wire.ErrNotForwarded,
}

// Retryable reports whether err is the error of a server that did not run the call, so
// that it may be sent again.
func Retryable(err error) bool {
	for _, kind := range retryable {
		if errors.Is(err, kind) {
			return true
		}
	}
	return false
}

// consulInterruptions are the errors of a Consul server if the leader stops or steps down during a call. The call may have run.
var consulInterruptions = []wire.Error{
	"rpc error making call: EOF", "rpc error making call: stream closed", // from a server that has forwarded the call
	"shutdown waiting for leader", "leadership lost while committing log", "raft is already shutdown",
}

// mayRepeat reports whether a call may be sent again after a server has answered it with an error.
func mayRepeat(method string, err RemoteError) bool {
	if Retryable(err) {
		return true
	}
	wasInterrupted := slices.ContainsFunc(consulInterruptions, func(kind wire.Error) bool { return err.Is(kind) })
	return wire.Methods[method].Repeatable && wasInterrupted
}

// CallOptions are the options of Router.Call.
type CallOptions struct {
	// Datacenter is the datacenter whose servers are called. "" means the local one.
	Datacenter string
	// FailFast makes Call fail at once if there is no leader or no server. Call then
	// pings all servers, and sends the call once, to the first that answers.
	FailFast bool
}

// Call calls method on a server. If only the leader can answer, Call asks the leader first, provided that the leader is known
// and the cluster is not too large. Other servers forward the call to the leader.
//
// Call tries other servers if the call was not sent or is repeatable (see wire.Methods). If there is no leader, it waits and
// retries until the hold timeout has passed. It tries each known server once, even after that. If no server accepts a
// connection, waitsForServers decides whether Call waits. client_failover.go says what happens if a server goes silent.
func (r *Router) Call(ctx context.Context, method string, args, reply any, o CallOptions) error {
	dc := cmp.Or(o.Datacenter, r.local)
	if o.FailFast {
		return r.callFailFast(ctx, dc, method, args, reply)
	}
	if isBlocking(args) {
		return r.callBlocking(ctx, dc, method, args.(wire.ReadRequest), reply)
	}
	if d := headStart(dc, args); d > 0 {
		return r.callHedged(ctx, dc, method, args, reply, d)
	}
	return r.callAny(ctx, dc, method, args, reply, hedgedCall{})
}

// CallServer calls method once on the server of dc at addr. The caller decides whether to
// repeat a failed call (see NotSent). The rate limit does not apply, because servers use
// CallServer to forward calls that were already admitted.
func (r *Router) CallServer(ctx context.Context, dc, addr, method string, args, reply any) error {
	return r.pool.Call(ctx, r.target(dc, addr), method, args, reply)
}

// CallVerified is like CallServer, but makes the call over a new connection on which both ends show their certificates (see
// Pool.CallVerified).
func (r *Router) CallVerified(ctx context.Context, dc, addr, method string, args, reply any) error {
	return r.pool.CallVerified(ctx, r.target(dc, addr), method, args, reply)
}

// Dial opens a new connection to the server of dc at addr, for another protocol than RPC.
func (r *Router) Dial(ctx context.Context, dc, addr string, protocol byte) (net.Conn, error) {
	return r.pool.Dial(ctx, r.target(dc, addr), protocol)
}

// target returns the server of dc at addr. An unknown server gets its address as its name.
func (r *Router) target(dc, addr string) Target {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.targetLocked(dc, addr)
}

func (r *Router) targetLocked(dc, addr string) Target {
	for _, t := range r.servers[dc] {
		if t.Addr == addr {
			return t
		}
	}
	return Target{Addr: addr, Datacenter: dc, Name: addr}
}

// checkRateLimit counts a call. It returns wire.ErrRateLimited if this agent has reached its own rate limit.
func (r *Router) checkRateLimit() error {
	if r.opts.FollowLeader { // a client agent
		metrics.IncrCounter([]string{"client", "rpc"}, 1)
	}
	if r.limit.Allow() {
		return nil
	}
	metrics.IncrCounter([]string{"client", "rpc", "exceeded"}, 1)
	return wire.ErrRateLimited
}

// maxMoves is how often a call whose connection has gone silent may start again at once, with a new hold timeout. A limit is needed
// because on a network path that drops only large packets, every new connection works at first.
const maxMoves = 8

// callAny applies the rate limit, and calls method on one server after another until one answers.
func (r *Router) callAny(ctx context.Context, dc, method string, args, reply any, hedge hedgedCall) error {
	if err := r.checkRateLimit(); err != nil {
		return err
	}
	return r.tryServers(ctx, dc, method, args, reply, hedge)
}

// tryServers calls method on one server after another, without the rate limit. It returns when a server answers, when the call must
// not be repeated, or when the hold timeout has passed. If a blocking query fails after it has waited at a server, the error has the
// type interruption, and callBlocking decides about a retry.
func (r *Router) tryServers(ctx context.Context, dc, method string, args, reply any, hedge hedgedCall) (result error) {
	attempts := Attempts{Method: method}
	defer func() { result = attempts.Result(result) }()
	holdTimeout := r.opts.HoldTimeout
	holdEnd := time.Now().Add(holdTimeout)
	pause := holdTimeout / 16
	leaderFirst := wantsLeader(dc, method, args)
	var unreachableServers []Target // servers that accept no connection
	moves := 0                      // how often the call has left a silent connection
	for tried := 1; ; tried++ {
		begun := time.Now()
		t, numServers, err := r.pick(dc, leaderFirst, hedge)
		leaderFirst = false // after a failure, the leader is no longer preferred
		if errors.Is(err, wire.ErrNoPath) || errors.Is(err, wire.ErrRemoteDCUnreachable) {
			return err
		}
		if err == nil {
			// Only client agents slow their pings in a large cluster (see client_pacing.go). Servers are too few to need that.
			if isClientAgent := r.opts.FollowLeader; isClientAgent {
				r.pool.pacing.nodes.Store(int64(r.opts.Nodes()))
			}
			if isRemoteWrite := dc != r.local && !wire.Methods[method].Repeatable; isRemoteWrite {
				r.learnRemoteLeader(t)
			}
			err = r.pool.call(ctx, t, method, args, reply, &pendingCall{canFailOver: true})
			hedge.release() // pick has reserved t; now the other calls of a hedged read may ask it
			if err == nil {
				if isFromLaggingServer(reply) {
					r.demote(dc, t)
				}
				return nil
			}
			// The call has failed. First handle the cases that need no ordinary retry.
			attempts.Failed(err)
			remoteErr, answered := errors.AsType[RemoteError](err)
			switch {
			case deadlinePassed(ctx):
				if !answered && overdue(dc, args, time.Since(begun)) {
					r.demote(dc, t) // the server may hang, so the next call goes to another server
				}
				return r.unansweredError(dc, err)
			case ctx.Err() != nil:
				return err
			case Unfit(err), answered && !mayRepeat(method, remoteErr): // a retry would fail in the same way, or is not safe
				return err
			case !answered && !NotSent(err) && !wire.Methods[method].Repeatable: // a write that may have run
				r.demote(dc, t)
				return err
			case errors.Is(err, errSilentServer) && moves < maxMoves:
				// failOver has moved a working server to the front. The time on the silent server does not count against the
				// hold timeout.
				moves++
				holdEnd = time.Now().Add(holdTimeout)
				leaderFirst = wantsLeader(dc, method, args)
				continue
			case isBlocking(args) && r.Interrupted(args.(wire.ReadRequest).Options(), err, begun):
				return interruption{err, t}
			}
			// The call may be sent again, to another server if there is one.
			r.demote(dc, t)
			metrics.IncrCounter([]string{"client", "rpc", "failed"}, 1)
			// A call that does not wait for restarting servers fails as soon as all servers have been found unreachable.
			isNewlyDown := errors.As(err, &unreached{}) && !slices.Contains(unreachableServers, t)
			if isNewlyDown && !r.waitsForServers(dc, method, args) {
				unreachableServers = append(unreachableServers, t)
				if len(unreachableServers) >= numServers {
					return r.unansweredError(dc, err)
				}
			}
			isGoneOrStopping := errors.Is(err, wire.ErrStopping) || !answered
			if isGoneOrStopping && tried < numServers {
				continue // ask the next server without a pause
			}
		}
		// No server could be picked, or the call has failed and may be repeated. Pause before the next attempt.
		timeLeft := time.Until(holdEnd)
		if timeLeft <= 0 {
			return r.unansweredError(dc, err)
		}
		// The pause is random and doubles each time, so that clients that have lost the same server do not all come back at
		// the same moment. The duration of the failed attempt is subtracted from the pause.
		jittered := min(pause/2+rand.N(pause/2+1)-time.Since(begun), timeLeft)
		pause *= 2
		if !sleep.For(ctx, jittered) {
			return r.unansweredError(dc, err)
		}
	}
}

// isFromLaggingServer reports whether a reply says that the called server lags behind the leader.
func isFromLaggingServer(reply any) bool {
	r, ok := reply.(interface{ Meta() *wire.QueryMeta })
	return ok && r.Meta().ServerBehind
}

// waitsForServers reports whether a call is retried although no server of dc accepts a connection. The servers of the local
// datacenter may be restarting, so calls wait for them, except reads that any server can answer at once. No call waits for
// another datacenter: a prepared query, for example, can fail over to the next datacenter.
func (r *Router) waitsForServers(dc, method string, args any) bool {
	if dc != r.local {
		return false
	}
	return wantsLeader(dc, method, args) || isBlocking(args) || !wire.Methods[method].Repeatable
}

// unansweredError returns the error of a call that no server of dc has answered.
func (r *Router) unansweredError(dc string, err error) error {
	if dc == r.local || isRemote(err) || errors.Is(err, wire.ErrRemoteDCUnreachable) {
		return err
	}
	return fmt.Errorf("%w: %w", wire.ErrRemoteDCUnreachable, err)
}

// deadlinePassed reports whether the deadline of ctx has passed. A connection with the same deadline may fail a moment before
// ctx itself ends.
func deadlinePassed(ctx context.Context) bool {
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

// overdue reports whether a server of dc should have answered a request within the elapsed time. It allows for the time
// that a blocking query may wait. It returns false if the server only forwards the request.
func overdue(dc string, args any, elapsed time.Duration) bool {
	if elapsed < minOverdue || isForwarded(dc, args) {
		return false
	}
	return elapsed > longestWait(args)
}

// longestWait returns for how long a server may hold a request on purpose. That is 0 unless it is a blocking query.
func longestWait(args any) time.Duration {
	if !isBlocking(args) {
		return 0
	}
	wait := cmp.Or(args.(wire.ReadRequest).Options().MaxQueryTime, longestQuery)
	return wait + wait/16 // servers add up to a sixteenth
}

// failFastTimeout is how long Call with FailFast looks for a server that answers.
const failFastTimeout = 2 * time.Second

// callFailFast pings all servers of dc, and calls method once, on the server that answers first.
func (r *Router) callFailFast(ctx context.Context, dc, method string, args, reply any) error {
	if err := r.checkRateLimit(); err != nil {
		return err
	}
	const leaderFirst = false
	if _, _, err := r.pick(dc, leaderFirst, hedgedCall{}); err != nil { // only for the error if dc has no servers
		return err
	}
	t, err := r.firstToAnswer(ctx, dc)
	if err != nil {
		return r.unansweredError(dc, err)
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
	err := error(wire.ErrNoServers) // if the last server has left a moment ago
	for range servers {
		a := <-answers
		if a.err == nil {
			return a.from, nil
		}
		err = a.err
	}
	return Target{}, err
}
