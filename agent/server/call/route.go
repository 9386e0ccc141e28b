package call

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"lictor/internal/sleep"
	"lictor/rpc"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// This file decides which server answers a read, and moves a blocking query when that changes.
//
// A server is "cut off" if it has had no leader for longer than an election takes. A server that is cut off, or that lags behind the
// leader, may have a "relay": another server that answers its stale reads (see monitor.go).

// errMoved means that a waiting read must be routed again, because another server should answer it now. Callers never see this error.
var errMoved = errors.New("the read must go to another server")

// If the relay fails to answer a stale blocking query, the query waits on this server for a pause, and is then relayed again.
var relayBackoff = sleep.Backoff{First: time.Second, Limit: 16 * time.Second}

// hasMeta is a reply that has wire.QueryMeta.
type hasMeta interface{ Meta() *wire.QueryMeta }

// read describes a method that reads.
type read struct {
	method string
	// mayAnswer reports whether a server that is not the leader may answer.
	mayAnswer func(*wire.QueryOptions) bool
	// answerLocally answers from the state of this server. A blocking query returns errMoved when moved is closed.
	answerLocally func(ctx context.Context, moved <-chan struct{}, req wire.ReadRequest, reply any) error
}

// route answers a read on the right server. That is the leader, or this server if the read may be stale. A server that has a
// relay forwards stale reads to the relay, and answers them itself only if the relay does not answer.
func route(ctx context.Context, ms *Methods, r read, req wire.ReadRequest, reply any) error {
	leaveAfter := req.Options().LeaveAfter // withWaitEnd clears the field
	req = withWaitEnd(ms, req)
	for pause := relayBackoff.First; ; pause = relayBackoff.After(pause) {
		attempt, stop := ms.attemptContext(ctx, req.Options(), leaveAfter)
		err := routeOnce(attempt, ms, r, req, reply, pause)
		if err != nil && attempt.Err() != nil && ctx.Err() == nil {
			err = context.Cause(attempt) // attemptContext has ended the attempt, with errMoved or wire.ErrCutOff
		}
		stop()
		switch {
		case err == wire.ErrCutOff && r.mayAnswer(req.Options()):
			return rpcroute.CutOffError(wire.ErrCutOffStale, ms.voters()) // this server could still give a stale answer
		case err == wire.ErrCutOff:
			return rpcroute.CutOffError(wire.ErrCutOff, ms.voters())
		case err != errMoved:
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		}
		// The query moves to another server. It takes along the number that identifies the caller's rights, so that the next
		// server notices if the rights have changed.
		req = pointerToCopy(req).(wire.ReadRequest) // a copy, because the request belongs to the caller
		if m, ok := reply.(hasMeta); ok {
			o := req.Options()
			o.KnownRights = cmp.Or(o.KnownRights, m.Meta().Rights)
		}
		clearReply(reply) // the old reply shares objects with the state store, so the next answer must not be decoded into it
	}
}

// withWaitEnd returns a copy of a blocking query with WaitEnd set, so that all attempts end at the same time. It returns other
// reads unchanged.
func withWaitEnd(ms *Methods, req wire.ReadRequest) wire.ReadRequest {
	if req.Options().MinQueryIndex == 0 {
		return req
	}
	req = pointerToCopy(req).(wire.ReadRequest)
	o := req.Options()
	o.WaitEnd = time.Now().Add(ms.waitTime(o))
	o.LeaveAfter = 0 // meant for this server only, not for a server that the query is forwarded to
	return req
}

// attemptContext returns the context for one attempt of a read. It matters only for a blocking query whose caller has set leaveAfter or
// MaxStaleDuration. Such a query must not wait for long at a server that is cut off, so the context ends early, with these causes:
//
//   - errMoved, when this server becomes cut off or finds a leader again. The next attempt then gets new limits.
//   - errMoved, when this server is cut off and its state becomes older than MaxStaleDuration. The next attempt needs a leader.
//   - wire.ErrCutOff, when the attempt has waited for leaveAfter while this server is cut off. The caller then tries another server.
func (ms *Methods) attemptContext(ctx context.Context, o *wire.QueryOptions, leaveAfter time.Duration) (context.Context, func()) {
	hasNoLimit := leaveAfter <= 0 && o.MaxStaleDuration <= 0
	if o.MinQueryIndex == 0 || hasNoLimit {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	cutOff := ms.refreshCutOff() // cutOff.ctx ends when cutOff.value is out of date
	unregister := context.AfterFunc(cutOff.ctx, func() { cancel(errMoved) })
	stop := func() { unregister(); cancel(nil) }
	if !cutOff.value {
		return ctx, stop
	}
	// This server is cut off. The attempt ends at the earlier of two times: when the state becomes too stale, or after leaveAfter.
	tooStaleIn := o.MaxStaleDuration - ms.cfg.Consensus.Age() // negative if the state is too stale already, or without MaxStaleDuration
	staleFirst := leaveAfter <= 0 || tooStaleIn < leaveAfter
	var limit time.Duration
	var cause error
	if tooStaleIn >= 0 && staleFirst {
		limit, cause = tooStaleIn+monitorEvery, errMoved
	} else {
		limit, cause = leaveAfter, wire.ErrCutOff
	}
	if limit <= 0 {
		// There is no leaveAfter, and the state is too stale already. So the query waits for a leader, which the hold timeout limits.
		return ctx, stop
	}
	timer := time.AfterFunc(limit, func() { cancel(cause) })
	return ctx, func() { timer.Stop(); stop() }
}

// routeOnce is one attempt of route. If the relay does not answer, this server does. A blocking query then waits here for pause or
// up to twice as long, and returns errMoved, so that route tries the relay again.
func routeOnce(ctx context.Context, ms *Methods, r read, req wire.ReadRequest, reply any, pause time.Duration) error {
	o := req.Options()
	c := LeaderCall{Method: r.method, Args: req, Reply: reply, Read: o}
	if !r.mayAnswer(o) {
		if !c.blocks() && !o.RequireConsistent && ms.mayReadUnderLease() {
			return r.answerLocally(ctx, nil, req, reply)
		}
		leadership := ms.refreshLeadership()
		err := ms.AtLeader(ctx, c, func(ctx context.Context) error { return r.answerLocally(ctx, leadership.ctx.Done(), req, reply) })
		if c.blocks() && foundNoLeader(err) && ms.awaitElection(ctx, o.WaitEnd) {
			return errMoved
		}
		return err
	}
	relay := ms.relay.Load() // relay.value is zero if there is no relay, and relay.ctx ends when the relay changes
	if relay.value == (peer{}) || ms.lacksMethod(relay.value, r.method) || ms.cfg.Consensus.IsLeader() {
		return r.answerLocally(ctx, relay.ctx.Done(), req, reply)
	}
	answered, err := ms.relayRead(ctx, relay, c)
	switch {
	case answered, ctx.Err() != nil:
		return err
	case relay.ended():
		return errMoved
	}
	clearReply(reply)
	untilNextRelayAttempt, cancel := context.WithTimeout(relay.ctx, sleep.Jitter(pause, 1, 2))
	defer cancel()
	return r.answerLocally(ctx, untilNextRelayAttempt.Done(), req, reply)
}

// foundNoLeader reports whether AtLeader has held a call in vain.
func foundNoLeader(err error) bool {
	return errors.Is(err, wire.ErrNoLeader) || errors.Is(err, wire.ErrNotReady) || errors.Is(err, raft.ErrLeadershipLost)
}

// awaitElection keeps a blocking query beyond its hold timeout, while Monitor finds that a majority of the voters has no leader. It
// reports whether a leader was elected in that time.
func (ms *Methods) awaitElection(ctx context.Context, waitEnd time.Time) bool {
	for {
		timeLeft := time.Until(ms.cfg.Router.ElectionDeadline(ms.cfg.Datacenter, waitEnd))
		if timeLeft <= 0 || ctx.Err() != nil {
			return false
		}
		leader := ms.refreshLeadership()
		if leader.value != (leadership{}) {
			return true
		}
		select {
		case <-leader.ctx.Done():
		case <-time.After(timeLeft):
		case <-ctx.Done():
		}
	}
}

// relayRead sends a stale read to the relay, and gives up when the relay changes. A final refusal of the request also counts
// as answered.
func (ms *Methods) relayRead(ctx context.Context, relay *period[peer], c LeaderCall) (answered bool, err error) {
	ctx, cancel := ms.withForwardTimeout(ctx, c.Read)
	defer cancel()
	ctx, stop := relay.during(ctx)
	defer stop()
	err = ms.CallServer(ctx, relay.value.addr, c.Method, c.Args, c.Reply)
	_, remote := errors.AsType[rpc.RemoteError](err)
	refused := remote && !rpc.Retryable(err) && !errors.Is(err, wire.ErrLeaderBusy)
	return err == nil || refused, Hop(err)
}
