package rpc

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file keeps a blocking query going while servers stop, close their connections, or lose their leader. The router sends
// the query again with the rest of its original wait time. Time spent waiting for changes does not count against the hold
// timeout (performance.rpc_hold_timeout), which limits how long a call is retried.

const (
	// minWaited is how long an attempt must last to count as having waited for changes. An attempt that fails sooner gets no
	// new hold timeout, so the router does not retry forever on a server that refuses every call.
	minWaited = 100 * time.Millisecond
	// minLeaveAfter and maxLeaveAfter bound wire.QueryOptions.LeaveAfter: how long a query stays at a server that is cut off from the
	// leader. That time doubles while no server has a leader.
	minLeaveAfter = 250 * time.Millisecond
	maxLeaveAfter = 16 * time.Second
	// searchTimeout is how long the other servers may take to say whether they have a leader.
	searchTimeout = time.Second
	// turnCheckInterval is how often a query that waits for its turn to dial looks whether another call has connected.
	turnCheckInterval = 500 * time.Millisecond
)

// interruption is the error of a blocking query that failed after it had waited for changes at a server.
type interruption struct {
	error
	server Target
}

// Interrupted reports whether an attempt of a blocking query had waited for changes before it failed with err. Such a query
// is sent again with a new hold timeout.
//
// wire.ErrCutOff, with which a server ends a query because it has lost its leader, always counts as an interruption. After
// other errors, the attempt must have begun within the query's wait time, and must have waited for at least minWaited.
func (r *Router) Interrupted(o *wire.QueryOptions, err error, attemptStart time.Time) bool {
	waited := time.Since(attemptStart)
	switch {
	case NotSent(err):
		return false
	case errors.Is(err, wire.ErrCutOff):
		return true
	case isRemote(err) && !errors.Is(err, wire.ErrStopping):
		// The server may have waited for a leader for the hold timeout and its jitter. That time was not spent waiting for
		// changes.
		waited -= r.opts.HoldTimeout + r.opts.HoldTimeout/16
	}
	beganInTime := o.WaitEnd.IsZero() || attemptStart.Before(o.WaitEnd)
	return waited >= minWaited && beganInTime
}

// withRemainingWait returns args, or a copy whose MaxQueryTime is the remaining wait time if args is a blocking query in progress.
func withRemainingWait(args any) any {
	req, ok := args.(wire.ReadRequest)
	if !ok || req.Options().WaitEnd.IsZero() {
		return args
	}
	req = wire.CopyRead(req)
	req.Options().MaxQueryTime = req.Options().RemainingWait()
	return req
}

// callBlocking calls the servers of dc with a blocking query, and sends it again after each interruption.
func (r *Router) callBlocking(ctx context.Context, dc, method string, req wire.ReadRequest, reply any) error {
	if err := r.checkRateLimit(); err != nil {
		return err
	}
	req = wire.CopyRead(req)
	o := req.Options()
	o.StartWait(o.MaxQueryTime)
	o.LeaveAfter = minLeaveAfter
	var holdEnd time.Time // the end of the hold timeout; zero until the first interruption
	for {
		begun := time.Now()
		err := r.tryServers(ctx, dc, method, req, reply, hedgedCall{})
		failure, interrupted := errors.AsType[interruption](err)
		switch {
		case interrupted && errors.Is(failure.error, wire.ErrCutOff):
			// A server that is cut off from the leader ends a query after o.LeaveAfter. A clearly longer attempt therefore began while
			// the server still had a leader. So this is a new outage, with a new hold timeout.
			hadLeader := time.Since(begun) > o.LeaveAfter+searchTimeout
			if hadLeader || holdEnd.IsZero() {
				holdEnd, o.LeaveAfter = time.Now().Add(r.opts.HoldTimeout), minLeaveAfter
			}
			mayRetry := r.leaveCutOffServer(ctx, dc, failure, o, holdEnd)
			if !mayRetry {
				return RemoteError(wire.ErrNoLeader)
			}
		case interrupted:
			r.demote(dc, failure.server)
			if !r.awaitTurnToDial(ctx, dc, o.WaitEnd) {
				return ctx.Err()
			}
			holdEnd, o.LeaveAfter = time.Now().Add(r.opts.HoldTimeout), minLeaveAfter
		case errors.Is(err, wire.ErrRemoteDCUnreachable) && !isRemote(err) && time.Now().Before(holdEnd):
			// Other calls fail at once if a remote datacenter is unreachable. This query retries, because it had a server there
			// a moment ago, which may be restarting.
			if !sleep.For(ctx, rand.N(2*minLeaveAfter)) {
				return err
			}
		default:
			return err
		}
	}
}

// awaitTurnToDial keeps the thousands of agents that have lost a server from all dialling the other servers at the same moment. It waits
// until a random time, the agent's turn, which all queries of the agent share. The wait also ends at waitEnd, which may be zero, and when
// another call has connected. awaitTurnToDial returns false if ctx ends first.
func (r *Router) awaitTurnToDial(ctx context.Context, dc string, waitEnd time.Time) bool {
	r.mu.Lock()
	if now := time.Now(); now.After(r.turnToDial) {
		r.turnToDial = now.Add(r.pool.pacing.reconnectPause())
	}
	turn := r.turnToDial
	r.mu.Unlock()
	if !waitEnd.IsZero() && waitEnd.Before(turn) {
		turn = waitEnd
	}
	needsDial := func() bool {
		servers := r.Servers(dc)
		return len(servers) > 0 && r.pool.firstOpenSession(servers[:1]) == nil
	}
	for time.Now().Before(turn) && needsDial() {
		if !sleep.For(ctx, min(time.Until(turn), turnCheckInterval)) {
			return false
		}
	}
	return true
}

// leaveCutOffServer prepares the next attempt of a query whose server is cut off from the leader. It prefers a server that has
// a leader. If there is none, it doubles the time that the query stays at a server. It returns false if the query needs a
// leader and holdEnd has passed.
func (r *Router) leaveCutOffServer(ctx context.Context, dc string, failure interruption, o *wire.QueryOptions, holdEnd time.Time) bool {
	const needsFreshResult = false // the result of a search that another query has begun is good enough
	search := func() (Target, error) { return r.serverWithLeader(ctx, dc, failure.server), nil }
	otherServer, _ := r.searches.Do(ctx, failure.server, needsFreshResult, search)
	if otherServer != (Target{}) {
		r.demote(dc, failure.server)
		r.prefer(dc, otherServer)
		return true
	}
	o.LeaveAfter = min(2*o.LeaveAfter, maxLeaveAfter)
	if errors.Is(failure.error, wire.ErrCutOffStale) { // the query permits stale data, so it needs no leader
		return true
	}
	timeLeft := time.Until(holdEnd)
	o.LeaveAfter = min(o.LeaveAfter, max(timeLeft, minLeaveAfter))
	return timeLeft > 0
}

// serverWithLeader asks the other servers of dc for their leader. It returns the first server that names a leader other than
// cutOffServer, or the zero Target.
func (r *Router) serverWithLeader(ctx context.Context, dc string, cutOffServer Target) Target {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	var found Target
	var first sync.Once
	var calls sync.WaitGroup
	for _, t := range r.Servers(dc) {
		if t.Addr == cutOffServer.Addr {
			continue
		}
		calls.Go(func() {
			var leader string
			err := r.pool.Call(ctx, t, wire.MethodStatusLeader, wire.DCSpecificRequest{Datacenter: dc}, &leader)
			if err == nil && leader != "" && leader != cutOffServer.Addr {
				first.Do(func() { found = t; cancel() })
			}
		})
	}
	calls.Wait()
	return found
}

// prefer moves t to the front of the list of dc, so that calls go to t. It does nothing if t is not in the list.
func (r *Router) prefer(dc string, t Target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := r.servers[dc]
	if i := slices.Index(list, t); i > 0 {
		r.servers[dc] = slices.Insert(slices.Delete(slices.Clone(list), i, i+1), 0, t)
	}
}
