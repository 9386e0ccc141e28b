package call

import (
	"cmp"
	"context"
	"errors"
	"math"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
)

// This file builds the methods that read, and answers reads from the state of this server. route.go decides which server answers.
//
// A blocking query also ends when the rights of its caller change. To notice that, it compares stamps: a stamp (Asker.Stamp)
// is a number that changes with the rights on which the answer depends.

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

// ErrAnswerNow is returned by a query, together with an index, to end a blocking query although that index is not higher than the
// caller's. The caller of the method gets the reply and no error.
var ErrAnswerNow = errors.New("answer without waiting")

// hasReply reports whether a query that has returned err has filled its reply.
func hasReply(err error) bool { return err == nil || err == ErrNothing || err == ErrAnswerNow }

// Query reads the store s and fills reply. It adds to ws the channels of everything that it has read, and returns the index
// that a blocking query compares. It runs again after each change, each time with an empty reply.
type Query[Req, Reply any] = func(s *state.Store, ws state.WatchSet, req *Req, reply *Reply) (uint64, error)

// Read returns a method that reads the state store, and applies right to the result of the query. The function check, which
// may be nil, validates the request first.
//
// With AllowStale, this server answers, unless it is behind the leader. Otherwise the leader answers. With RequireConsistent,
// a quorum must first confirm the leadership.
func Read[Req, Reply any, P ReadRequest[Req], R ReadReply[Reply]](
	ms *Methods, name string, right Right, check func(*Req) error, query Query[Req, Reply],
) Method {
	run := func(_ *Asker, s *state.Store, ws state.WatchSet, req wire.ReadRequest, reply hasMeta) (uint64, error) {
		return query(s, ws, req.(P), reply.(R))
	}
	return readMethod(ms, signatureOf[Req, Reply](name), right, untypedCheck(check), queryWithRights(ms, right, run))
}

// untypedQuery is the query of ReadAs, with interfaces in place of the type parameters for the request and the reply.
type untypedQuery = func(a *Asker, s *state.Store, ws state.WatchSet, req wire.ReadRequest, reply hasMeta) (uint64, error)

// queryWithRights returns a query that applies r to the request and to the result of query.
func queryWithRights(ms *Methods, r Right, query untypedQuery) untypedQuery {
	if ms.cfg.Caller == nil { // without access control, only the request's filter expression applies
		r = Right{filter: r.filter}
	}
	return func(a *Asker, s *state.Store, ws state.WatchSet, req wire.ReadRequest, reply hasMeta) (uint64, error) {
		if r.need != nil {
			if err := r.need(a, req); err != nil {
				return 0, err
			}
		}
		var idx uint64
		var err error
		if r.mayReadSome != nil && !r.mayReadSome(a, req) {
			// The caller may read none of the data, and gets the answer of an empty cluster: see OnlyIf.
			_, err = query(a, emptyStore(), nil, req, reply)
			reply.Meta().SeesNothing = true
		} else if idx, err = query(a, s, ws, req, reply); hasReply(err) {
			r.hideUnreadable(a, req, reply)
		}
		if expr := req.Options().Filter; hasReply(err) && err != ErrNothing && expr != "" && r.filter != nil {
			err = cmp.Or(r.filter(reply, expr), err)
		}
		return idx, err
	}
}

// ReadAs is like Read, for a method whose query applies the right and the filter itself. If there is no access control, the
// Asker has all rights. A blocking query is also answered when the caller's rights change.
func ReadAs[Req, Reply any, P ReadRequest[Req], R ReadReply[Reply]](ms *Methods, name string, r Right,
	check func(*Req) error, query func(a *Asker, s *state.Store, ws state.WatchSet, req *Req, reply *Reply) (uint64, error)) Method {
	run := func(a *Asker, s *state.Store, ws state.WatchSet, req wire.ReadRequest, reply hasMeta) (uint64, error) {
		return query(a, s, ws, req.(P), reply.(R))
	}
	return readMethod(ms, signatureOf[Req, Reply](name), r, untypedCheck(check), run)
}

func readMethod(ms *Methods, sig signature, r Right, check func(req any) error, query untypedQuery) Method {
	answerLocally := func(ctx context.Context, moved <-chan struct{}, req wire.ReadRequest, out any) error {
		reply := out.(hasMeta)
		resolveCaller := func(ctx context.Context, s *state.Store, ws state.WatchSet) (*Asker, error) {
			return ms.asker(ctx, r, s, ws, req)
		}
		return ms.query(ctx, moved, req.Options(), reply.Meta(), resolveCaller, func(a *Asker, ws state.WatchSet) (uint64, error) {
			clearReply(reply)
			s := a.State
			if p, ok := req.(interface{ ForPeer() bool }); ok && p.ForPeer() {
				// The request asks for data from one of Consul's cluster peerings. Lictor imports no such data.
				s, ws = emptyStore(), nil
			}
			idx, err := query(a, s, ws, req, reply)
			if !r.free {
				reply.Meta().Rights = a.Stamp()
			}
			return idx, err
		})
	}
	method := read{method: sig.name, mayAnswer: ms.MayAnswer, answerLocally: answerLocally}
	return unary(ms, sig, r, func(ctx context.Context, args, reply any) error {
		req := args.(wire.ReadRequest)
		if dc := req.RequestDatacenter(); !ms.Here(dc) {
			req = withWaitEnd(ms, req)
			ctx, cancel := ms.withForwardTimeout(ctx, req.Options())
			defer cancel()
			return ms.forward(ctx, sig.name, dc, req, reply)
		}
		ms.queries.Add(1)
		if err := check(req); err != nil {
			return err
		}
		return route(ctx, ms, method, req, reply)
	})
}

// OrError returns a variant of the read method m that returns errNotFound if the function found reports that the reply is empty. For
// some methods, Consul's client agents expect that. A blocking query still waits for the object.
func OrError[Req, Reply any](m Method, found func(*Reply) bool, errNotFound error) Method {
	return Wrap(m, func(ctx context.Context, req *Req, reply *Reply, read Func[Req, Reply]) error {
		if err := read(ctx, req, reply); err != nil || found(reply) {
			return err
		}
		return errNotFound
	})
}

// ReadOnce returns a method that reads but never blocks, even if the request has a MinQueryIndex. The function run may call other
// servers. mayAnswer reports whether this server may answer a stale read itself. Pass Methods.MayAnswer if the answer depends
// on the state store.
func ReadOnce[Req, Reply any, P ReadRequest[Req]](
	ms *Methods, name string, right Right, mayAnswer func(*wire.QueryOptions) bool, run Func[Req, Reply],
) Method {
	return readOnce(ms, signatureOf[Req, Reply](name), right, mayAnswer, untyped(run))
}

func readOnce(ms *Methods, sig signature, right Right, mayAnswer func(*wire.QueryOptions) bool, run untypedFunc) Method {
	run = withRights(ms, sig.name, right, run)
	answerLocally := func(ctx context.Context, _ <-chan struct{}, req wire.ReadRequest, reply any) error {
		return run(ctx, req, reply)
	}
	return inDatacenter(ms, sig, right, func(ctx context.Context, req, reply any) error {
		return route(ctx, ms, read{sig.name, mayAnswer, answerLocally}, req.(wire.ReadRequest), reply)
	})
}

// blocks reports whether a request is a blocking query.
func blocks(req any) bool {
	r, ok := req.(interface{ Options() *wire.QueryOptions })
	return ok && r.Options().MinQueryIndex > 0
}

// MayAnswer reports whether this server may answer a stale read itself, even if it is not the leader. A server that has not
// caught up since its start answers only if there is no leader, and only if it has its state from before the start. Without
// these conditions, it would report keys and services as missing that it just has not received yet.
func (ms *Methods) MayAnswer(o *wire.QueryOptions) bool {
	if !o.AllowStale || o.RequireConsistent {
		return false
	}
	if ms.cfg.Consensus.CaughtUp() {
		return o.MaxStaleDuration <= 0 || ms.cfg.Consensus.Age() <= o.MaxStaleDuration
	}
	// Shortly after the start, an unknown leader does not mean that there is none: a leader may be about to make contact.
	addr, _ := ms.cfg.Consensus.Leader()
	if addr != "" || time.Since(ms.started) < ms.cfg.Router.HoldTimeout()/2 {
		return false
	}
	age := ms.cfg.Consensus.Age()
	hasUsableState := age != math.MaxInt64
	isFreshEnough := o.MaxStaleDuration <= 0 || age <= o.MaxStaleDuration
	return hasUsableState && isFreshEnough
}

// errBehind makes a caller ask another server.
const errBehind = wire.ErrNotReady + ": this server is behind the leader, ask another server"

// AwaitLog waits until this server has applied the log that it had at its start. Until then, its state is only that of a
// snapshot. AwaitLog returns wire.ErrNotReady after the hold timeout, or when ctx ends. If the server has caught up once but
// has fallen behind since (see Relay), AwaitLog returns that error at once, so that the caller has time to ask another server.
func (ms *Methods) AwaitLog(ctx context.Context) error {
	var h Hold
	for !ms.cfg.Consensus.CaughtUp() {
		if !h.Wait(ctx, ms.cfg.Router.HoldTimeout) {
			return wire.ErrNotReady
		}
	}
	return ms.refuseIfBehind()
}

// refuseIfBehind returns errBehind while the state of this server is so old that another server, the relay, answers its stale reads.
func (ms *Methods) refuseIfBehind() error {
	if relayAddr, _ := ms.Relay(); relayAddr != "" {
		return errBehind
	}
	return nil
}

// UnlessBehind returns a handler that sends callers to another server while this server is behind the leader. A server that is
// behind may not know that the caller's certificate was revoked.
func (ms *Methods) UnlessBehind(handle rpcserver.Handler) rpcserver.Handler {
	return func(ctx context.Context, c *rpcserver.Call) error {
		if err := ms.refuseIfBehind(); err != nil {
			return err
		}
		return handle(ctx, c)
	}
}

// AfterLog returns a handler that first calls AwaitLog. Handlers that return certificates or keys need that. Before the log is
// applied, this server may miss a revocation, or still use a removed CA whose certificates all other agents refuse. It may
// also still be at a step of "lictor secure" that gives secrets to agents without a certificate.
func (ms *Methods) AfterLog(handle rpcserver.Handler) rpcserver.Handler {
	return func(ctx context.Context, c *rpcserver.Call) error {
		if err := ms.AwaitLog(ctx); err != nil {
			return err
		}
		return handle(ctx, c)
	}
}

// mayReadUnderLease reports whether this server is the leader and may answer a read without asking the other servers.
func (ms *Methods) mayReadUnderLease() bool {
	return ms.cfg.Consensus.HoldsLease() && ms.cfg.Consensus.ReadyForConsistentReads()
}

// Defaults for the limits of blocking queries in Config.
const (
	defaultQueryTime = 300 * time.Second
	maxQueryTime     = 600 * time.Second
	// waitJitter is the divisor for the jitter: a random time of up to 1/16 of the wait is added to each wait.
	waitJitter = 16
)

// Longest returns the longest duration of a blocking query with the given wait time, including the jitter.
func Longest(wait time.Duration) time.Duration { return wait + wait/waitJitter }

// waitTime returns how long a blocking query waits from now, without the jitter.
func (ms *Methods) waitTime(o *wire.QueryOptions) time.Duration {
	wait := o.RemainingWait()
	if wait <= 0 {
		wait = ms.cfg.DefaultQueryTime
	}
	return min(wait, ms.cfg.MaxQueryTime)
}

// withForwardTimeout returns the context for a read that another server answers. For a blocking query, the context ends after
// the longest time that the query may wait, plus the hold timeout.
func (ms *Methods) withForwardTimeout(ctx context.Context, o *wire.QueryOptions) (context.Context, context.CancelFunc) {
	if o.MinQueryIndex == 0 {
		return ctx, func() {}
	}
	wait := ms.waitTime(o)
	return context.WithTimeout(ctx, Longest(wait)+ms.cfg.Router.HoldTimeout())
}

// resolveFunc resolves the caller of a read. It adds to ws the channels that announce a change of the caller's token.
type resolveFunc = func(ctx context.Context, s *state.Store, ws state.WatchSet) (*Asker, error)

// runFunc runs a query for a caller, and returns its index.
type runFunc = func(*Asker, state.WatchSet) (uint64, error)

// query answers a read from the state of this server, and fills m.
func (ms *Methods) query(
	ctx context.Context, moved <-chan struct{}, o *wire.QueryOptions, m *wire.QueryMeta, resolveCaller resolveFunc, run runFunc,
) error {
	if o.MinQueryIndex > 0 {
		return ms.blockingQuery(ctx, moved, o, m, resolveCaller, run)
	}
	a, err := resolveCaller(ctx, ms.cfg.State(), nil)
	if err != nil {
		return err
	}
	idx, err := run(a, nil)
	if !hasReply(err) {
		return err
	}
	ms.Meta(m, idx)
	m.RestoredAt = a.State.RestoredAt
	return nil
}

// blockingQuery runs a query again after each change of the data that it has read, delayed by o.Linger. The last result is the answer.
//
// It answers as soon as one of these holds:
//
//   - The index is higher than o.MinQueryIndex, unless the requested object was missing and still is.
//   - The query returns ErrAnswerNow.
//   - The caller's rights have changed.
//   - The wait time is over.
//   - A snapshot is restored during the wait. The query then runs once more, on the new store.
//   - o.MinQueryIndex belongs to data that an earlier restore has rolled back.
//
// If ctx ends, blockingQuery returns the error of ctx. The channel moved is closed when another server should answer the query. A
// waiting query then returns errMoved.
func (ms *Methods) blockingQuery(
	ctx context.Context, moved <-chan struct{}, o *wire.QueryOptions, meta *wire.QueryMeta, resolveCaller resolveFunc, run runFunc,
) error {
	ms.countBlocking(1)
	defer ms.countBlocking(-1)
	wait := ms.waitTime(o)
	waitCtx, cancel := context.WithTimeout(ctx, sleep.Jitter(wait, 1, 1+1.0/waitJitter))
	defer cancel()
	recheckRights := func(ctx context.Context) (*acl.Caller, error) {
		a, err := resolveCaller(ctx, ms.cfg.State(), nil)
		if err != nil {
			return nil, err
		}
		return a.Caller, nil
	}

	// knownMissing is true if the previous run has not found the object, and the caller cannot have seen the object either.
	knownMissing := false
	// knownRights is the stamp against which a change of rights is detected. The caller sends the stamp of its previous answer. If it
	// sends none (0), the first run sets the stamp.
	knownRights := o.KnownRights
	var lingered time.Duration
	for isLastRun := false; ; {
		s := ms.cfg.State()
		ws := state.NewWatchSet()
		ws.Add(s.AbandonCh())
		ws.Add(moved)
		a, err := resolveCaller(ctx, s, ws)
		if err != nil {
			return err
		}
		idx, err := run(a, ws)
		if !hasReply(err) {
			return err
		}
		ms.Meta(meta, idx)
		knownRights = cmp.Or(knownRights, a.Stamp())
		meta.RightsChanged = knownRights != a.Stamp()
		// If the object is still missing, only other objects have raised the index: see ErrNothing.
		stillMissing := knownMissing && err == ErrNothing
		hasNews := (idx > o.MinQueryIndex && !stillMissing) || err == ErrAnswerNow
		meta.RestoredAt, meta.Lingered = s.RestoredAt, lingered
		if isLastRun || hasNews || meta.RightsChanged || wire.RolledBack(o.MinQueryIndex, meta.Index, s.RestoredAt) {
			return nil
		}
		callerIsAhead := o.MinQueryIndex > meta.Index // it may have seen the object on a server that is more up to date
		knownMissing = err == ErrNothing && !callerIsAhead
		timedOut := !Watch(waitCtx, ws, a, recheckRights)
		if o.Linger > 0 {
			lingered = linger(waitCtx, moved, o.Linger)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		select {
		case <-moved:
			return errMoved
		default:
		}
		rightsHaveExpired := !a.Until.IsZero() && !time.Now().Before(a.Until)
		if timedOut && !ws.Changed() && !rightsHaveExpired {
			ms.Meta(meta, idx) // the last result is still the answer, and only its LastContact must be updated
			return nil
		}
		select {
		case <-s.AbandonCh(): // a restore has replaced the store
			isLastRun = true
		default:
			isLastRun = timedOut // the wait is over, but the data or the rights may have changed, so the result needs one more run
		}
	}
}

// linger waits for d, unless ctx ends or the query must move. It returns how long it has waited.
func linger(ctx context.Context, moved <-chan struct{}, d time.Duration) time.Duration {
	begun := time.Now()
	select {
	case <-time.After(d):
	case <-ctx.Done():
	case <-moved:
	}
	return time.Since(begun)
}

// blockedQueries counts the blocking queries that wait. Its lock keeps an older count from being the last one in the gauge.
type blockedQueries struct {
	mu    sync.Mutex
	count int64
}

// countBlocking adds n to the number of waiting queries, and updates its gauge.
func (ms *Methods) countBlocking(n int64) {
	ms.blocked.mu.Lock()
	defer ms.blocked.mu.Unlock()
	ms.blocked.count += n
	metrics.SetGauge([]string{"rpc", "queries_blocking"}, float32(ms.blocked.count))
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
