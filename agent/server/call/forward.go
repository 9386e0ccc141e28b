package call

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"

	"lictor/agent/members"
	"lictor/internal/sleep"
	"lictor/rpc"
	rpcroute "lictor/rpc/client/route"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// This file forwards calls: to another datacenter (forward), and to the leader of this datacenter (AtLeader). While there is no
// leader, a server holds a call: it retries with a backoff, for up to the hold timeout (rpc_hold_timeout). A server is "behind"
// if it does not keep up with the leader's log, and "cut off" if it has had no leader for longer than an election takes (see
// monitor.go).

// ErrSecondHop means that a request came from another datacenter and is for a third one.
// Such requests are not forwarded.
var ErrSecondHop = fmt.Errorf("%w: the request is from another datacenter, and is not for this one", wire.ErrNoPath)

// forward sends a request to the other datacenter dc, and decodes the answer into reply.
func (ms *Methods) forward(ctx context.Context, method, dc string, args, reply any) error {
	if rpcserver.FromRemote(ctx) {
		return ErrSecondHop
	}
	dc = wire.Fold(dc)
	if id := rpc.WriteIDOf(ctx, method); id != nil && id.Datacenter != dc {
		return wire.ErrWriteIDRefused // this server has redirected the write, and the ID says nothing about the log there
	}
	err := ms.cfg.CallRemote(ctx, method, args, reply, rpcroute.CallOptions{Datacenter: dc})
	if !errors.Is(err, wire.ErrNoPath) { // callers may name any datacenter, so unknown names must not become labels
		metrics.IncrCounterWithLabels([]string{"rpc", "cross-dc"}, 1, []metrics.Label{{Name: "datacenter", Value: dc}})
	}
	return Hop(err)
}

// Hop adds the prefix "rpc error making call" to the error of a call to another server.
// Clients expect this prefix. Errors that mean that no server was called stay as they are.
func Hop(err error) error {
	if err == nil {
		return nil
	}
	if _, isRemoteError := errors.AsType[rpc.RemoteError](err); !isRemoteError {
		for _, notSent := range [...]wire.Error{wire.ErrNoPath, wire.ErrNoServers, wire.ErrRemoteDCUnreachable, wire.ErrRateLimited} {
			if errors.Is(err, notSent) {
				return err
			}
		}
	}
	return fmt.Errorf("rpc error making call: %w", err)
}

// LeaderCall is a call that the leader must answer.
type LeaderCall struct {
	Method      string
	Args, Reply any
	Read        *wire.QueryOptions // nil if the call is not a read
}

// onlyReads reports whether the call may be abandoned at any moment, and sent to another server.
func (c LeaderCall) onlyReads() bool {
	facts := wire.Methods[c.Method]
	countsAsRead := facts.Repeatable && facts.Counted == wire.Reads
	return c.Read != nil || countsAsRead || c.Method == wire.MethodStatusWriteMark
}

// hasID reports whether the call is a write with an ID, which is abandoned and sent again like a read.
func (c LeaderCall) hasID(ctx context.Context) bool { return rpc.WriteIDOf(ctx, c.Method) != nil }

// repeatable reports whether the call may be sent again although it may have run.
func (c LeaderCall) repeatable(ctx context.Context) bool {
	return wire.Methods[c.Method].Repeatable || c.hasID(ctx)
}

// blocks reports whether the call is a blocking query.
func (c LeaderCall) blocks() bool { return c.Read != nil && c.Read.MinQueryIndex > 0 }

// AtLeader calls runLocally if this server is the leader. Otherwise it forwards the call to the leader. If there is no
// leader, it retries until the hold timeout. It also retries a failed call that certainly did not run, or that may run twice.
// A write that was sent and has no answer is retried only if it has an ID (see once.go).
//
// The caller gets the error of the last attempt, with these exceptions:
//
//   - If the retries end, and an attempt has failed with raft.ErrLeadershipLost, the caller gets the error of that attempt.
//   - Otherwise, if the retries end early so that the caller can try another server, the caller gets wire.ErrNoLeader.
//   - If this server could not connect to the leader, another agent gets wire.ErrNoLeader with that error.
//   - If the error says that nothing was done, but an earlier attempt may have written, the caller gets wire.ErrOutcomeUnknown instead.
//   - If raft.ErrLeadershipLost ends a call that may not be retried, wire.ErrOutcomeUnknown is added to that error.
//
// Forwarding cannot loop. If server A forwards a call to B, the leader of term n, B forwards it again only to the leader of a term
// after n.
func (ms *Methods) AtLeader(ctx context.Context, c LeaderCall, runLocally func(context.Context) error) error {
	attempts := rpc.Attempts{Method: c.Method}
	err := ms.retryAtLeader(ctx, c, runLocally, &attempts)
	return attempts.Result(err) // replaces "nothing was done" if an attempt may have written
}

// retryAtLeader is the retry loop of AtLeader. It records in attempts each failure that permits a retry.
func (ms *Methods) retryAtLeader(ctx context.Context, c LeaderCall, runLocally func(context.Context) error, attempts *rpc.Attempts) error {
	var hold Hold
	var leadershipLost error // the latest error that was a raft.ErrLeadershipLost
	arrived := time.Now()
	for {
		begun := time.Now()
		leaderChanged := ms.cfg.Consensus.LeaderChanged()
		retry, err := ms.tryLeader(ctx, c, runLocally)
		if err == nil || !retry {
			return markOutcomeUnknown(err)
		}
		attempts.Failed(err)
		// A blocking query may wait at the leader for minutes before it fails. The search for the next leader then gets a new hold timeout.
		failedWhileBlocking := c.blocks() && ms.cfg.Router.Interrupted(c.Read, err, begun)
		if failedWhileBlocking {
			hold = Hold{}
		}
		if errors.Is(err, raft.ErrLeadershipLost) {
			leadershipLost = err
		}
		if ms.mustStopHolding(ctx, c, time.Since(arrived)) {
			// The caller must try another server. It does so after wire.ErrNoLeader, but perhaps not after err.
			return cmp.Or[error](leadershipLost, wire.ErrNoLeader)
		}
		if !hold.waitFor(ctx, ms.cfg.Router.HoldTimeout, leaderChanged) {
			if rpc.NotSent(err) && ctx.Value(overNetworkKey{}) != nil {
				err = fmt.Errorf("%w: %w", wire.ErrNoLeader, err) // another server may reach the leader
			}
			return cmp.Or(leadershipLost, err)
		}
	}
}

// markOutcomeUnknown adds wire.ErrOutcomeUnknown to the error of a write during which this server has lost the leadership.
func markOutcomeUnknown(err error) error {
	if errors.Is(err, raft.ErrLeadershipLost) && !errors.Is(err, wire.ErrOutcomeUnknown) {
		return fmt.Errorf("%w: %w", err, wire.ErrOutcomeUnknown)
	}
	return err
}

// overNetworkKey marks the context of a call that has come from another agent.
type overNetworkKey struct{}

// cutOffHold is how long a server that is cut off from the leader holds the call of another agent. The other servers may have
// elected a leader that this server does not know. The caller needs the rest of its own hold timeout to ask them.
const cutOffHold = 500 * time.Millisecond

// mustStopHolding reports whether a call that has found no leader must fail now, because its caller may find the leader through
// another server. That applies only to calls from other agents. For blocking queries, the function route makes that decision.
func (ms *Methods) mustStopHolding(ctx context.Context, c LeaderCall, heldFor time.Duration) bool {
	if c.blocks() || ctx.Value(overNetworkKey{}) == nil {
		return false
	}
	lostItsLeader := ms.cfg.Consensus.CaughtUp() && ms.isCutOff() // CaughtUp excludes a server that is still starting
	heldLongEnough := lostItsLeader && heldFor >= cutOffHold
	// The monitor sets preferOtherServer if this server is behind, or is cut off and knows that the other servers have a leader. Then
	// the call is not held at all.
	return ms.preferOtherServer.Load() || heldLongEnough
}

// tryLeader is one attempt of AtLeader. retry means that AtLeader may retry. There are four cases: this server is the leader, there
// is no leader, the leader runs Consul and lacks the method, or the call is forwarded to the leader.
func (ms *Methods) tryLeader(ctx context.Context, c LeaderCall, runLocally func(context.Context) error) (retry bool, err error) {
	leadership := ms.refreshLeadership()
	if leadership.value.self {
		return ms.runAsLeader(ctx, c, runLocally)
	}
	leader := leadership.value.other
	if leader == (peer{}) {
		// A stale read can get here after a restart. This server may answer it once it has waited long enough for a leader.
		if c.Read != nil && ms.MayAnswer(c.Read) {
			return false, runLocally(ctx)
		}
		return true, wire.ErrNoLeader
	}
	if ms.lacksMethod(leader, c.Method) {
		if c.Read != nil {
			return false, runLocally(ctx) // Consul cannot answer the read, so this server answers from its replica of the state
		}
		return false, wire.ErrMayRollBack // the method is not available until the takeover from Consul is finished
	}
	return ms.forwardToLeader(ctx, c, leadership)
}

// runAsLeader is the attempt of a server that is the leader itself. Every call needs the leader's lease, or else a quorum that confirms
// the leadership. That includes writes, because a handler may answer from the state, without a log entry: it renews a session, or
// refuses a request. Neither proof needs a disk.
func (ms *Methods) runAsLeader(ctx context.Context, c LeaderCall, runLocally func(context.Context) error) (retry bool, err error) {
	// A new leader may not have applied all acknowledged writes yet. Writes must wait too, because they read the state first, for
	// example for a lock-delay.
	if !ms.cfg.Consensus.ReadyForConsistentReads() {
		return true, wire.ErrNotReady
	}
	if err := ms.RefuseDuringTakeover(c.Method); err != nil {
		return false, err
	}
	consistent := c.Read != nil && c.Read.RequireConsistent
	if consistent || !ms.mayReadUnderLease() {
		begun := time.Now()
		if err := ms.cfg.Consensus.VerifyLeader(ctx); err != nil {
			return ctx.Err() == nil, err
		}
		if consistent {
			metrics.MeasureSince([]string{"rpc", "consistentRead"}, begun)
		}
	}
	// Once runLocally has committed a write, runWriter turns errors such as wire.ErrNoLeader into raft.ErrLeadershipLost. So below,
	// wire.ErrNoLeader means that nothing was written, and any method may be retried.
	err = runWriter(ctx, runLocally)
	if errors.Is(err, raft.ErrLeadershipLost) { // the next leader may still commit the write
		return c.repeatable(ctx), err
	}
	return errors.Is(err, wire.ErrNoLeader), err
}

// forwardToLeader is the attempt of a follower. leaderPeriod is the time for which the current leader leads: its value
// identifies that leader.
func (ms *Methods) forwardToLeader(ctx context.Context, c LeaderCall, leaderPeriod *period[leadership]) (retry bool, err error) {
	leader := leaderPeriod.value.other
	if c.Read != nil {
		var cancel context.CancelFunc
		ctx, cancel = ms.withForwardTimeout(ctx, c.Read)
		defer cancel()
	}
	callCtx := ctx
	if c.onlyReads() || c.hasID(ctx) {
		// Abandon the call when the leader changes. A former leader that hangs does not answer, and does not close its connections.
		var cancel context.CancelFunc
		callCtx, cancel = leaderPeriod.during(ctx)
		defer cancel()
	}
	err = ms.CallServer(callCtx, leader.addr, c.Method, c.Args, c.Reply)
	leaderChanged := callCtx.Err() != nil && ctx.Err() == nil
	_, isRemoteError := errors.AsType[rpc.RemoteError](err)
	switch {
	case err == nil:
		return false, nil
	case leaderChanged && c.blocks():
		return false, errMoved // route, the caller of AtLeader, starts the query again
	case leaderChanged:
		return true, wire.ErrNoLeader
	case ctx.Err() != nil, rpc.Unfit(err): // Unfit: the request cannot be encoded, or the reply cannot be decoded
		retry = false
	case isRemoteError:
		// Retryable means that the leader did not run the call. That includes its rate limit, but a retry would reach the same leader.
		isRateLimited := errors.Is(err, wire.ErrBusy) && !errors.Is(err, wire.ErrNoMemory)
		retry = rpc.Retryable(err) && !isRateLimited || rpc.HasNoRole(err) || c.hasID(ctx) && rpc.LeaderLost(err)
	default: // the connection has failed
		retry = c.repeatable(ctx) || rpc.NotSent(err)
	}
	return retry, Hop(err)
}

// CallServer calls a method on the server of this datacenter at addr. If the method requires a certificate, CallServer uses
// TLS, even while verify_outgoing is off. If either server has no certificate yet, it makes an ordinary call, and the error of
// the other server tells the operator what to do.
func (ms *Methods) CallServer(ctx context.Context, addr, method string, args, reply any) error {
	useVerifiedTLS := ms.rows[method].needsCertificate && ms.cfg.HasCertificate() && !ms.LacksTLS(addr)
	if useVerifiedTLS {
		return ms.cfg.Router.CallVerified(ctx, ms.cfg.Datacenter, addr, method, args, reply)
	}
	return ms.cfg.Router.CallServer(ctx, ms.cfg.Datacenter, addr, method, args, reply)
}

// LacksTLS reports whether the server at addr announces that it has no certificate.
func (ms *Methods) LacksTLS(addr string) bool {
	return slices.ContainsFunc(members.Servers(ms.cfg.ServerMembers()), func(s members.Member) bool {
		return !s.TLS && s.RPCAddr.String() == addr
	})
}

// WhileLeader returns a context that ends when the server with this id is no longer the leader. It checks that after each
// interval. Calls to the leader need such a context, because a leader that hangs neither answers nor closes its connections.
func (ms *Methods) WhileLeader(ctx context.Context, id string, interval time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for leader := id; leader == id && sleep.For(ctx, interval); {
			_, leader = ms.cfg.Consensus.Leader()
		}
	}()
	return ctx, cancel
}

// Hold is the backoff of a call that is retried until a timeout. The zero value is ready to
// use. The time starts with the first call of Wait.
type Hold struct {
	end     time.Time
	backoff sleep.Backoff
	pause   time.Duration // the last one, without its jitter
}

// firstPause is short, because an election takes only some tens of milliseconds if all
// servers answer.
const firstPause = 16 * time.Millisecond

// Wait sleeps before the next attempt. Each pause is about twice as long as the one before,
// up to a 16th of the timeout. It returns false if the time is over or ctx has ended.
func (h *Hold) Wait(ctx context.Context, timeout func() time.Duration) bool {
	return h.waitFor(ctx, timeout, nil)
}

// waitFor is like Wait. It also returns when wake is closed, and then begins again with short pauses.
func (h *Hold) waitFor(ctx context.Context, timeout func() time.Duration, wake <-chan struct{}) bool {
	if h.end.IsZero() {
		t := timeout()
		h.end, h.backoff = time.Now().Add(t), sleep.Backoff{First: firstPause, Limit: max(t/16, firstPause)}
	}
	remaining := time.Until(h.end)
	if remaining <= 0 || ctx.Err() != nil {
		return false
	}
	h.pause = h.backoff.After(h.pause)
	pause := min(sleep.Jitter(h.pause, 0.5, 1), remaining)
	select {
	case <-ctx.Done():
		return false
	case <-wake:
		h.pause = 0
	case <-time.After(pause):
	}
	return true
}
