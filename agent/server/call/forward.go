package call

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"

	"lictor/agent/members"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// ErrSecondHop means that a request came from another datacenter and is for a third one.
// Such requests are not forwarded.
var ErrSecondHop = fmt.Errorf("%w: the request is from another datacenter, and is not for this one", wire.ErrNoPath)

// forward sends a request to the other datacenter dc, and decodes the answer into reply.
func (ms *Methods) forward(ctx context.Context, method, dc string, args, reply any) error {
	if rpc.FromRemote(ctx) {
		return ErrSecondHop
	}
	dc = wire.Fold(dc)
	err := ms.cfg.CallRemote(ctx, method, args, reply, rpc.CallOptions{Datacenter: dc})
	if !errors.Is(err, wire.ErrNoPath) { // callers may ask for any name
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
	if _, remote := errors.AsType[rpc.RemoteError](err); !remote {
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

// AtLeader runs the function here if this server is the leader. Otherwise it sends the call
// to the leader. If there is no leader, it retries until the hold timeout. It also retries a
// call that failed, if the call certainly did not run or may run twice. A write that was
// sent and has no answer is not retried, because it may have run.
//
// A call cannot be forwarded in a circle. A server forwards a call only to the leader of a
// later term than any in which it led itself.
func (ms *Methods) AtLeader(ctx context.Context, c LeaderCall, here func(context.Context) error) error {
	var h Hold
	for {
		retry, err := ms.tryLeader(ctx, c, here)
		if err == nil || !retry || !h.Wait(ctx, ms.cfg.Router.HoldTimeout) {
			return err
		}
	}
}

// tryLeader is one attempt of AtLeader. retry means that AtLeader may retry.
func (ms *Methods) tryLeader(ctx context.Context, c LeaderCall, here func(context.Context) error) (retry bool, err error) {
	if ms.cfg.Consensus.IsLeader() {
		// A new leader may not have applied all acknowledged writes yet. Writes must wait
		// too, because they read the state first, for example for a lock-delay.
		if !ms.cfg.Consensus.ReadyForConsistentReads() {
			return true, wire.ErrNotReady
		}
		if err := ms.AfterTakeover(c.Method); err != nil {
			return false, err
		}
		if c.Read != nil && c.Read.RequireConsistent {
			begun := time.Now()
			if err := ms.cfg.Consensus.VerifyLeader(ctx); err != nil {
				return ctx.Err() == nil, err
			}
			metrics.MeasureSince([]string{"rpc", "consistentRead"}, begun)
		}
		err := here(ctx)
		return errors.Is(err, wire.ErrNoLeader) || errors.Is(err, raft.ErrLeadershipLost) && wire.Methods[c.Method].Repeatable, err
	}
	addr, id := ms.cfg.Consensus.Leader()
	if addr == "" || id == ms.cfg.NodeID { // there is no leader, or this server is about to lead
		if c.Read != nil && ms.MayAnswer(c.Read) { // it no longer waits for a leader after its start
			return false, here(ctx)
		}
		return true, wire.ErrNoLeader
	}
	if wire.Methods[c.Method].Program >= wire.LictorMethod && ms.isConsuls(id) {
		if c.Read != nil {
			return false, here(ctx) // this server has the same state
		}
		return false, wire.ErrMayGoBack
	}
	if c.Read != nil {
		var cancel context.CancelFunc
		ctx, cancel = ms.patience(ctx, c.Read)
		defer cancel()
	}
	call := ctx
	if c.Read != nil && c.Read.HeadStart > 0 {
		var cancel context.CancelFunc
		call, cancel = ms.WhileLeader(ctx, id, c.Read.HeadStart)
		defer cancel()
	}
	err = ms.CallServer(call, addr, c.Method, c.Args, c.Reply)
	switch _, remote := errors.AsType[rpc.RemoteError](err); {
	case err == nil:
		return false, nil
	case ctx.Err() != nil:
		retry = false
	case remote:
		retry = rpc.Retryable(err) && !errors.Is(err, wire.ErrBusy)
	default:
		retry = wire.Methods[c.Method].Repeatable || rpc.NotSent(err)
	}
	return retry, Hop(err)
}

// CallServer calls a method on the server of this datacenter at addr. If the caller must have a
// certificate, it uses TLS, also while verify_outgoing is off. If one of them has no certificate yet,
// it calls as always, and the other server says what to do.
func (ms *Methods) CallServer(ctx context.Context, addr, method string, args, reply any) error {
	if ms.rows[method].certificate && ms.cfg.HasCertificate() && !ms.LacksTLS(addr) {
		return ms.cfg.Router.CallVerified(ctx, ms.cfg.Datacenter, addr, method, args, reply)
	}
	return ms.cfg.Router.CallServer(ctx, ms.cfg.Datacenter, addr, method, args, reply)
}

// LacksTLS reports whether the server at addr announces that it has no certificate.
func (ms *Methods) LacksTLS(addr string) bool {
	return slices.ContainsFunc(members.Servers(ms.cfg.Members()), func(s members.Member) bool { return !s.TLS && s.RPCAddr.String() == addr })
}

// WhileLeader returns a context that ends when the server id is no longer the leader. It
// checks that after each interval. A leader that hangs does not answer, and does not close
// its connections.
func (ms *Methods) WhileLeader(ctx context.Context, id string, interval time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for leader := id; leader == id && Sleep(ctx, interval); {
			_, leader = ms.cfg.Consensus.Leader()
		}
	}()
	return ctx, cancel
}

// Hold is the backoff of a call that is retried until a timeout. The zero value is ready to
// use. The time starts with the first call of Wait.
type Hold struct {
	end   time.Time
	max   time.Duration // longest pause
	pause time.Duration // next pause
}

// firstPause is short, because an election takes only some tens of milliseconds if all
// servers answer.
const firstPause = 16 * time.Millisecond

// Wait sleeps before the next attempt. Each pause is about twice as long as the one before,
// up to a 16th of the total time. It returns false if the time is over or ctx has ended.
func (h *Hold) Wait(ctx context.Context, total func() time.Duration) bool {
	if h.end.IsZero() {
		t := total()
		h.end, h.max, h.pause = time.Now().Add(t), t/16, firstPause
	}
	left := time.Until(h.end)
	if left <= 0 || ctx.Err() != nil {
		return false
	}
	pause := min(h.pause/2+rand.N(h.pause/2+1), left)
	h.pause = min(2*h.pause, max(h.max, firstPause))
	return Sleep(ctx, pause)
}

// Sleep waits until d has passed. It returns false if ctx ends before.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}
