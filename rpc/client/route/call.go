package route

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/rpc"
	"lictor/rpc/client"
	"lictor/rpc/wire"
)

// This file has the ways to call servers through a Router.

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
// Call tries other servers if the call was not sent or is repeatable (see wire.Methods and rpc.WriteID). If there is no leader, or the server
// does not know this agent (see rpc.HasNoRole), it waits and retries until the hold timeout has passed. It tries each known server once, even
// after that. If no server accepts a connection, waitsForServers decides whether Call waits. slowserver.go says what happens if a
// server goes silent.
func (r *Router) Call(ctx context.Context, method string, args, reply any, o CallOptions) error {
	dc := cmp.Or(o.Datacenter, r.local)
	if method == wire.MethodStatusWriteMark {
		return r.callForMark(ctx, dc, client.NewRequest(ctx, method, args, reply))
	}
	if err := r.checkRateLimit(); err != nil {
		return err
	}
	req := client.NewRequest(ctx, method, args, reply)
	if o.FailFast {
		return r.callFailFast(ctx, dc, req)
	}
	return r.callWithRetries(ctx, dc, req)
}

// CallServer calls method once on the server of dc at addr. The caller decides whether to
// repeat a failed call (see rpc.NotSent). The rate limit does not apply, because servers use
// CallServer to forward calls that were already admitted.
func (r *Router) CallServer(ctx context.Context, dc, addr, method string, args, reply any) error {
	return r.pool.Call(ctx, r.target(dc, addr), method, args, reply)
}

// CallVerified is like CallServer, but makes the call over a new connection on which both ends show their certificates (see
// client.Pool.CallVerified).
func (r *Router) CallVerified(ctx context.Context, dc, addr, method string, args, reply any) error {
	return r.pool.CallVerified(ctx, r.target(dc, addr), method, args, reply)
}

// Dial opens a new connection to the server of dc at addr, for another protocol than RPC.
func (r *Router) Dial(ctx context.Context, dc, addr string, protocol byte) (net.Conn, error) {
	return r.pool.Dial(ctx, r.target(dc, addr), protocol)
}

// target returns the server of dc at addr. An unknown server gets its address as its name.
func (r *Router) target(dc, addr string) client.Target {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.targetLocked(dc, addr)
}

func (r *Router) targetLocked(dc, addr string) client.Target {
	for _, t := range r.servers[dc] {
		if t.Addr == addr {
			return t
		}
	}
	return client.Target{Addr: addr, Datacenter: dc, Name: addr}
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

// unansweredError returns the error of a call that no server of dc has answered.
func (r *Router) unansweredError(dc string, err error) error {
	if dc == r.local || rpc.IsRemote(err) || errors.Is(err, wire.ErrRemoteDCUnreachable) {
		return err
	}
	return fmt.Errorf("%w: %w", wire.ErrRemoteDCUnreachable, err)
}

// failFastTimeout is how long Call with FailFast looks for a server that answers.
const failFastTimeout = 2 * time.Second

// callFailFast pings all servers of dc, and calls method once, on the server that answers first.
func (r *Router) callFailFast(ctx context.Context, dc string, req client.Request) error {
	if _, _, err := r.pick(dc); err != nil { // only for the error if dc has no servers
		return err
	}
	search, cancel := context.WithTimeout(ctx, failFastTimeout)
	defer cancel()
	t, _, err := race(search, r.Servers(dc), 0, r.ping)
	if err != nil {
		return r.unansweredError(dc, err)
	}
	return r.pool.Do(ctx, t, req)
}

// ping calls Status.Ping on t, for a race.
func (r *Router) ping(ctx context.Context, t client.Target) (struct{}, error) {
	return struct{}{}, r.pool.Call(ctx, t, wire.MethodStatusPing, struct{}{}, nil)
}
