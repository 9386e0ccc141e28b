package call

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// ReadRequest is a pointer to a request that has wire.QueryOptions.
type ReadRequest[Req any] interface {
	*Req
	wire.ReadRequest
}

// ReadReply is a pointer to a reply that has wire.QueryMeta.
type ReadReply[Reply any] interface {
	*Reply
	Meta() *wire.QueryMeta
}

// ErrNothing is returned by a query, together with an index, if the requested object does
// not exist. The caller of the method gets an empty reply and no error. A blocking query
// for a missing object goes on waiting if only other objects are created.
var ErrNothing = errors.New("nothing there")

// Query reads the store s and fills reply. It adds to ws the channels of everything that it has read, and returns the
// index that a blocking query compares. It runs again after each change, each time with an empty reply.
type Query[Req, Reply any] = func(s *state.Store, ws state.WatchSet, req *Req, reply *Reply) (uint64, error)

// Read returns a method that reads the state store, and applies a right to what the query has found. The function
// check, which may be nil, validates the request first.
//
// With AllowStale, this server answers. Otherwise the leader does. With RequireConsistent, a
// majority must first confirm that it is still the leader.
func Read[Req, Reply any, P ReadRequest[Req], R ReadReply[Reply]](ms *Methods, name string, right Right, check func(*Req) error, query Query[Req, Reply]) Method {
	r := right
	if ms.cfg.Caller == nil {
		r = Right{filter: right.filter}
	}
	return ReadAs[Req, Reply, P, R](ms, name, right, check, func(a *Asker, s *state.Store, ws state.WatchSet, req *Req, reply *Reply) (uint64, error) {
		if r.need != nil {
			if err := r.need(a, req); err != nil {
				return 0, err
			}
		}
		if r.sees != nil && !r.sees(a, req) {
			_, err := query(empty(), nil, req, reply)
			R(reply).Meta().SeesNothing = true
			return 0, err
		}
		idx, err := query(s, ws, req, reply)
		if err == nil || err == ErrNothing {
			r.shorten(a, req, reply)
		}
		if expr := P(req).Options().Filter; err == nil && expr != "" && r.filter != nil {
			err = r.filter(reply, expr)
		}
		return idx, err
	})
}

// ReadAs is like Read, for a method whose query applies the right and the filter itself. The asker may do
// everything if there is no access control. A blocking query asks again after each change of the
// caller's rights.
func ReadAs[Req, Reply any, P ReadRequest[Req], R ReadReply[Reply]](ms *Methods, name string, r Right,
	check func(*Req) error, query func(a *Asker, s *state.Store, ws state.WatchSet, req *Req, reply *Reply) (uint64, error)) Method {
	return unary(ms, name, r, func(ctx context.Context, req *Req, reply *Reply) error {
		o := P(req).Options()
		if dc := P(req).RequestDatacenter(); !ms.Here(dc) {
			ctx, cancel := ms.patience(ctx, o)
			defer cancel()
			return ms.forward(ctx, name, dc, req, reply)
		}
		ms.queries.Add(1)
		if check != nil {
			if err := check(req); err != nil {
				return err
			}
		}
		answer := func(ctx context.Context) error {
			return ms.query(ctx, o, R(reply).Meta(), func(s *state.Store, ws state.WatchSet) (uint64, error) {
				*reply = *new(Reply)
				a, err := ms.asker(ctx, r, s, ws, req)
				if err != nil {
					return 0, err
				}
				return query(a, s, ws, req, reply)
			})
		}
		if ms.MayAnswer(o) || o.MinQueryIndex == 0 && ms.leadsFor(o) {
			return answer(ctx)
		}
		return ms.AtLeader(ctx, LeaderCall{name, req, reply, o}, answer)
	})
}

// OrError returns the method m of Read, with the error missing in place of a reply in which found finds nothing. For some
// methods, client agents of Consul expect that. A blocking query still waits for the object.
func OrError[Req, Reply any](m Method, found func(*Reply) bool, missing error) Method {
	return Instead(m, func(ctx context.Context, req *Req, reply *Reply, read Func[Req, Reply]) error {
		if err := read(ctx, req, reply); err != nil || found(reply) {
			return err
		}
		return missing
	})
}

// ReadOnce returns a method that reads, but never blocks, even if its options have an
// index. The function run may call other servers. The function may reports whether this
// server may answer a stale read itself. It is MayAnswer if the answer depends on the state.
func ReadOnce[Req, Reply any, P ReadRequest[Req]](ms *Methods, name string, right Right, may func(*wire.QueryOptions) bool, run Func[Req, Reply]) Method {
	run = withRights(ms, name, right, run)
	return inDatacenter[Req, Reply, P](ms, name, right, func(ctx context.Context, req *Req, reply *Reply) error {
		here := func(ctx context.Context) error { return run(ctx, req, reply) }
		o := P(req).Options()
		if may(o) {
			return here(ctx)
		}
		return ms.AtLeader(ctx, LeaderCall{name, req, reply, o}, here)
	})
}

// blocks reports whether a request is a blocking query.
func blocks(req any) bool {
	r, ok := req.(interface{ Options() *wire.QueryOptions })
	return ok && r.Options().MinQueryIndex > 0
}

// MayAnswer reports whether this server may answer a stale read itself, even if it is not
// the leader. Until it has caught up after a start, it does so only if there is no leader, and
// only if it has the state from before the start. Otherwise it would say that keys and services
// do not exist which it only does not know yet.
func (ms *Methods) MayAnswer(o *wire.QueryOptions) bool {
	if !o.AllowStale || o.RequireConsistent {
		return false
	}
	if ms.cfg.Consensus.CaughtUp() {
		return o.MaxStaleDuration <= 0 || ms.cfg.Consensus.Age() <= o.MaxStaleDuration
	}
	addr, _ := ms.cfg.Consensus.Leader()
	if addr != "" || time.Since(ms.started) < ms.cfg.Router.HoldTimeout()/2 { // a leader may be about to make contact
		return false
	}
	age := ms.cfg.Consensus.Age()
	return age != math.MaxInt64 && (o.MaxStaleDuration <= 0 || age <= o.MaxStaleDuration)
}

// AwaitLog waits until this server has applied the log that it had at its start. Until then, its state is that of a
// snapshot. It returns wire.ErrNotReady after the hold timeout, or when ctx ends.
func (ms *Methods) AwaitLog(ctx context.Context) error {
	var h Hold
	for !ms.cfg.Consensus.CaughtUp() {
		if !h.Wait(ctx, ms.cfg.Router.HoldTimeout) {
			return wire.ErrNotReady
		}
	}
	return nil
}

// AfterLog returns a handler that first waits for the log. Handlers that give away certificates or keys need that. Before
// the log is applied, this server may still have a CA that was dropped, whose certificates all others refuse, and lack a
// revocation. Or it may still be at a step of "lictor secure" that gives secrets to agents without a certificate.
func (ms *Methods) AfterLog(handle rpc.Handler) rpc.Handler {
	return func(ctx context.Context, c *rpc.Call) error {
		if err := ms.AwaitLog(ctx); err != nil {
			return err
		}
		return handle(ctx, c)
	}
}

// leadsFor reports whether this server is the leader and may answer a read without asking
// the other servers.
func (ms *Methods) leadsFor(o *wire.QueryOptions) bool {
	return !o.RequireConsistent && ms.cfg.Consensus.IsLeader() && ms.cfg.Consensus.ReadyForConsistentReads()
}

// Defaults for the limits of blocking queries in Config.
const (
	defaultQueryTime = 300 * time.Second
	maxQueryTime     = 600 * time.Second
	// waitJitter: a random time of up to 1/16 of the wait is added to each wait.
	waitJitter = 16
)

// Longest returns how long a blocking query takes at most that waits for a time.
func Longest(wait time.Duration) time.Duration { return wait + wait/waitJitter }

// wait returns how long a blocking query waits, without the random time.
func (ms *Methods) wait(o *wire.QueryOptions) time.Duration {
	wait := o.MaxQueryTime
	if wait <= 0 {
		wait = ms.cfg.DefaultQueryTime
	}
	return min(wait, ms.cfg.MaxQueryTime)
}

// patience returns a ctx for a read that another server answers. If the read is a
// blocking query, it ends after the longest time that the query may wait, plus the hold
// timeout.
func (ms *Methods) patience(ctx context.Context, o *wire.QueryOptions) (context.Context, context.CancelFunc) {
	if o.MinQueryIndex == 0 {
		return ctx, func() {}
	}
	wait := ms.wait(o)
	return context.WithTimeout(ctx, Longest(wait)+ms.cfg.Router.HoldTimeout())
}

// query runs a query once. If it is a blocking query, it runs again after each change of
// what it has watched, until its index is higher than o.MinQueryIndex. The last result is
// the answer. At the end of the wait, and if a restore replaces the store, the query runs
// once more and answers with any index. If ctx ends, query returns its error.
func (ms *Methods) query(ctx context.Context, o *wire.QueryOptions, m *wire.QueryMeta, run func(*state.Store, state.WatchSet) (uint64, error)) error {
	if o.MinQueryIndex == 0 {
		idx, err := run(ms.cfg.State(), nil)
		if err != nil && err != ErrNothing {
			return err
		}
		ms.Meta(m, idx)
		return nil
	}
	ms.blocking(1)
	defer ms.blocking(-1)
	wait := ms.wait(o)
	timed, cancel := context.WithTimeout(ctx, wait+rand.N(wait/waitJitter+1))
	defer cancel()

	nothing := false // the last run found nothing
	for last := false; ; {
		s := ms.cfg.State()
		ws := state.NewWatchSet()
		ws.Add(s.AbandonCh())
		idx, err := run(s, ws)
		if err != nil && err != ErrNothing {
			return err
		}
		ms.Meta(m, idx)
		if last || idx > o.MinQueryIndex && !(nothing && err == ErrNothing) {
			return nil
		}
		nothing = err == ErrNothing
		over := ws.WatchCtx(timed) != nil
		if ctx.Err() != nil || over && !ws.Changed() {
			ms.Meta(m, idx) // update LastContact
			return ctx.Err()
		}
		select {
		case <-s.AbandonCh():
			last = true
		default:
			last = over // other changes have raised the index of something that does not exist
		}
	}
}

func (ms *Methods) blocking(n int64) {
	metrics.SetGauge([]string{"rpc", "queries_blocking"}, float32(ms.blocked.Add(n)))
}

// Meta sets the index of an answer, and how fresh it is. The index is never 0, because a
// blocking query with the index 0 would not wait.
func (ms *Methods) Meta(m *wire.QueryMeta, idx uint64) {
	m.Index = max(idx, 1)
	if ms.cfg.Consensus.IsLeader() {
		m.KnownLeader, m.LastContact = true, 0
		return
	}
	addr, _ := ms.cfg.Consensus.Leader()
	m.KnownLeader, m.LastContact = addr != "", ms.cfg.Consensus.Age()
}
