package route

import (
	"cmp"
	"context"
	"errors"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/client"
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
)

// blockingQuery is the state of a blocking query across its rounds.
type blockingQuery struct {
	options   *wire.QueryOptions // those of the request that is sent
	waitEnd   time.Time          // like options.WaitEnd, but also set if the server chooses the wait time
	outageEnd time.Time          // the end of the hold timeout for finding a leader; zero before the first interruption
}

// newBlockingQuery starts the wait of a query. It returns a copy of req, whose options change between attempts.
func newBlockingQuery(req wire.ReadRequest) (wire.ReadRequest, blockingQuery) {
	req = wire.CopyRead(req)
	o := req.Options()
	o.StartWait(o.MaxQueryTime)
	o.LeaveAfter = minLeaveAfter
	return req, blockingQuery{options: o, waitEnd: cmp.Or(o.WaitEnd, time.Now().Add(client.LongestQuery))}
}

// beginOutage gives the query a new hold timeout to find a leader.
func (q *blockingQuery) beginOutage(holdTimeout time.Duration) {
	q.outageEnd, q.options.LeaveAfter = time.Now().Add(holdTimeout), minLeaveAfter
}

// Interrupted reports whether an attempt of a blocking query had waited for changes before it failed with err. Such a query
// is sent again with a new hold timeout.
//
// wire.ErrCutOff, with which a server ends a query because it has lost its leader, always counts as an interruption. After
// other errors, the attempt must have begun within the query's wait time, and must have waited for at least minWaited.
func (r *Router) Interrupted(o *wire.QueryOptions, err error, attemptStart time.Time) bool {
	waited := time.Since(attemptStart)
	switch {
	case rpc.NotSent(err):
		return false
	case errors.Is(err, wire.ErrCutOff):
		return true
	case rpc.IsRemote(err) && !errors.Is(err, wire.ErrStopping):
		// The server may have waited for a leader for the hold timeout and its jitter. That time was not spent waiting for
		// changes.
		waited -= r.opts.HoldTimeout + r.opts.HoldTimeout/16
	}
	beganInTime := o.WaitEnd.IsZero() || attemptStart.Before(o.WaitEnd)
	return waited >= minWaited && beganInTime
}

// leaveCutOffServer prepares the next attempt of a query whose server is cut off from the leader. It prefers a server that has
// a leader. If there is none, it doubles the time that the query stays at a server. It returns false if the query needs a
// leader and may not wait any longer.
func (r *Router) leaveCutOffServer(ctx context.Context, dc string, q *blockingQuery, a attempt) bool {
	o := q.options
	// A server that is cut off ends a query after o.LeaveAfter. So a clearly longer attempt began while the server had a leader.
	if hadLeader := time.Since(a.begun) > o.LeaveAfter+searchTimeout; hadLeader || q.outageEnd.IsZero() {
		q.beginOutage(r.opts.HoldTimeout)
	}
	// The result of a search that another query has begun is good enough.
	found, _ := r.searches.Do(ctx, a.server, func() (string, error) {
		search := LeaderSearch{Datacenter: dc, CutOff: a.server.Addr, Voters: votersIn(a.err)}
		for _, t := range r.Servers(dc) {
			search.Ask = append(search.Ask, t.Addr)
		}
		return r.FindLeader(ctx, search), ctx.Err() // if this query is cancelled, the others search again
	})
	if found != "" {
		r.demote(dc, a.server)
		r.prefer(dc, r.target(dc, found))
		return true
	}
	o.LeaveAfter = sleep.Backoff{First: minLeaveAfter, Limit: maxLeaveAfter}.After(o.LeaveAfter)
	if errors.Is(a.err, wire.ErrCutOffStale) { // the query permits stale data, so it needs no leader
		return true
	}
	timeLeft := max(time.Until(q.outageEnd), time.Until(r.ElectionDeadline(dc, q.waitEnd)))
	// The query must come back before the server's own hold timeout fails it, and early enough for one search to go wrong.
	o.LeaveAfter = max(min(o.LeaveAfter, timeLeft, r.opts.HoldTimeout/2), minLeaveAfter)
	return timeLeft > 0
}
