package route

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/client"
	"lictor/rpc/internal/socket"
	"lictor/rpc/wire"
)

// This file has the retry loop of Router.Call. retry_policy.go decides what follows a failed attempt.

// routedCall is a call for which the router chooses the servers. One goroutine owns it.
type routedCall struct {
	client.Request
	router *Router
	dc     string
	// waitsForServers means that the call is retried although no server accepts a connection.
	waitsForServers bool
	query           blockingQuery // zero for other calls
	round
}

// round is the state of the retries. A blocking query begins a new round each time that it has waited at a server.
type round struct {
	begun        time.Time
	holdEnd      time.Time     // the end of the hold timeout
	pause        time.Duration // the last one, without its jitter
	demotions    int
	moves        int
	skipsLeader  bool            // after a failure, the leader is not preferred
	down         []client.Target // the servers that have accepted no connection
	unknownSince time.Time       // since when all attempts were refused as those of an unknown caller
}

// attempt is one iteration of the retry loop.
type attempt struct {
	begun      time.Time
	server     client.Target // zero if there is none
	numServers int
	err        error
}

// callWithRetries calls one server of dc after another, until one answers or the policy ends the call.
func (r *Router) callWithRetries(ctx context.Context, dc string, req client.Request) error {
	req.CanFailOver = true
	c := routedCall{Request: req, router: r, dc: dc, waitsForServers: r.waitsForServers(dc, req), round: r.newRound()}
	if req.IsBlocking() {
		c.Args, c.query = newBlockingQuery(req.Args.(wire.ReadRequest))
	}
	attempts := rpc.Attempts{Method: req.Method}
	for {
		a := c.try(ctx)
		if a.err == nil {
			return nil
		}
		next, demote := c.describe(ctx, a).nextStep()
		if a.server != (client.Target{}) && next != introduce {
			attempts.Failed(a.err)
			c.unknownSince = time.Time{} // the next connection may need an introduction of its own
		}
		if a.server != (client.Target{}) && demote {
			r.demote(dc, a.server)
			c.demotions++
			c.skipsLeader = true
			if next != resume { // a server that restarts interrupts all its queries, which is routine
				metrics.IncrCounter([]string{"client", "rpc", "failed"}, 1)
			}
		}
		if err := c.takeStep(ctx, next, a); err != nil {
			return attempts.Result(err)
		}
	}
}

func (r *Router) newRound() round {
	now := time.Now()
	return round{begun: now, holdEnd: now.Add(r.opts.HoldTimeout)}
}

// try picks a server and sends the call.
func (c *routedCall) try(ctx context.Context) attempt {
	r, a := c.router, attempt{begun: time.Now()}
	if !c.skipsLeader && wantsLeader(c.dc, c.Method, c.Args) {
		a.server, a.numServers, a.err = r.pickLeader(c.dc)
	} else {
		a.server, a.numServers, a.err = r.pick(c.dc)
	}
	if a.err != nil {
		return a
	}
	// Only client agents adapt to a large cluster (see client/largecluster.go). Servers are too few to need that.
	if isClientAgent := r.opts.FollowLeader; isClientAgent {
		r.pool.SetClusterSize(r.opts.Nodes())
	}
	if c.dc != r.local && !c.Repeatable {
		r.learnRemoteLeader(a.server)
	}
	if d := headStart(c.dc, c.Request); d > 0 {
		a.server, a.err = r.sendHedged(ctx, c.dc, a.server, c.Request, d)
	} else {
		a.err = r.pool.Send(ctx, a.server, c.Request)
	}
	if a.err == nil && isFromLaggingServer(c.Reply) {
		r.demote(c.dc, a.server)
	}
	return a
}

// describe gathers the facts about a failed attempt for the policy, and adds an unreachable server to c.down.
func (c *routedCall) describe(ctx context.Context, a attempt) failedAttempt {
	isDown := rpc.Unreached(a.err)
	if isDown && !slices.Contains(c.down, a.server) {
		c.down = append(c.down, a.server)
	}
	noneIsLeft := isDown && len(c.down) >= a.numServers || a.err == wire.ErrRemoteDCUnreachable
	return failedAttempt{
		err:        a.err,
		repeatable: c.Repeatable,
		isLookup:   rpc.IsTokenLookup(c.Method) && !c.IsBlocking(),
		waited:     c.IsBlocking() && c.router.Interrupted(c.query.options, a.err, a.begun),
		cancelled:  ctx.Err() != nil,
		timedOut:   socket.DeadlinePassed(ctx),
		overdue:    overdue(c.dc, c.Request, time.Since(a.begun)),
		allDown:    noneIsLeft && !c.waitsForServers,
		moves:      c.moves,
	}
}

// takeStep returns nil when the next attempt is due, or else the error of the call.
func (c *routedCall) takeStep(ctx context.Context, next step, a attempt) error {
	r := c.router
	switch next {
	case giveUp:
		return r.unansweredError(c.dc, a.err)
	case introduce:
		if r.pool.Introduce(ctx, a.server, c.Method, &c.unknownSince) {
			return nil
		}
		if gossipMayBeLate := r.pool.HasIntroducer() && rpc.HasNoRole(a.err); gossipMayBeLate && c.backOff(ctx, a) {
			return nil
		}
	case tryNext, backOff:
		skipsPause := next == tryNext && c.demotions < a.numServers
		if skipsPause || c.backOff(ctx, a) {
			return nil
		}
		return r.unansweredError(c.dc, a.err)
	case awaitTurn:
		c.holdEnd = c.begun.Add(max(r.opts.HoldTimeout, rpc.MemoryWait))
		if c.backOff(ctx, a) {
			return nil
		}
	case move:
		c.moves++
		c.holdEnd, c.skipsLeader = time.Now().Add(r.opts.HoldTimeout), false
		return nil
	case resume:
		c.query.beginOutage(r.opts.HoldTimeout)
		return c.startAfresh(ctx)
	case findLeader:
		if !r.leaveCutOffServer(ctx, c.dc, &c.query, a) {
			return rpc.RemoteError(wire.ErrNoLeader)
		}
		return c.startAfresh(ctx)
	}
	return a.err
}

// backOff pauses, and returns false if the hold timeout has passed or ctx ends. The pause is random and doubles each time, so that
// agents that have lost the same server do not all come back at the same moment. The failed attempt counts as a part of the pause.
// If there was no server to call, the pause ends when there is one.
func (c *routedCall) backOff(ctx context.Context, failed attempt) bool {
	backoff := sleep.Backoff{First: c.router.opts.HoldTimeout / 16, Limit: math.MaxInt64} // only holdEnd limits a pause
	c.pause = backoff.After(c.pause)
	pause, timeLeft := sleep.Jitter(c.pause, 0.5, 1)-time.Since(failed.begun), time.Until(c.holdEnd)
	if timeLeft <= 0 {
		return false
	}
	if failed.numServers == 0 {
		return c.router.awaitServer(ctx, c.dc, min(pause, timeLeft))
	}
	return sleep.For(ctx, min(pause, timeLeft))
}

// startAfresh begins the next round of a blocking query. The query then also waits for the servers of another datacenter: it had a
// server there a moment ago, which may be restarting.
func (c *routedCall) startAfresh(ctx context.Context) error {
	c.round, c.waitsForServers = c.router.newRound(), true
	return ctx.Err()
}

// isFromLaggingServer reports whether a reply says that the called server lags behind the leader.
func isFromLaggingServer(reply any) bool {
	r, ok := reply.(interface{ Meta() *wire.QueryMeta })
	return ok && r.Meta().ServerBehind
}
