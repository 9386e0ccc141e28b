package views

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lictor/internal/memory"
	"lictor/internal/refresh"
	"lictor/internal/sleep"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// This file has the two halves of a view. The type view holds the instances, and callers wait on it. The type subscription feeds the
// view from a server's stream, which sends a snapshot of all instances first, and then each change.

// view has the instances of one service as this agent knows them.
type view struct {
	lostAfter time.Duration // how long the view stays available without a server; from Config.LostAfter
	cache     *refresh.Cache[Service, *atomic.Pointer[view]]
	entry     *entry

	mu          sync.Mutex   // guards the fields below
	changed     sleep.Signal // raised when a field below changes
	latest      *Revision    // nil until a server has answered
	inherited   *Revision    // what the previous view of the service knew; nil once a server has answered
	incoming    int          // the bytes of a snapshot that is not complete yet
	resets      int          // counts the resets: restores of the servers, and changes of the token's rights
	restoredAt  uint64       // highest index that a restore may have undone: see wire.RolledBack
	awaited     uint64       // highest minIndex that a caller has asked for since the last wakeLocked
	lostSince   time.Time    // when the view lost its server; zero while it has one
	unavailable bool         // the view cannot answer, so callers have to ask the servers
	timer       *time.Timer  // sets unavailable when the view has had no server for lostAfter

	queue map[*Ticket]struct{} // the callers that wait with a callback, and not on changed
}

func newView(lostAfter time.Duration) *view {
	v := &view{lostAfter: lostAfter, lostSince: time.Now(), queue: map[*Ticket]struct{}{}}
	v.mu.Lock() // setUnavailable uses the timer
	defer v.mu.Unlock()
	v.timer = time.AfterFunc(lostAfter, v.setUnavailable)
	return v
}

// start makes v the view of an entry, in place of one whose stream has ended.
func (v *view) start(cache *refresh.Cache[Service, *atomic.Pointer[view]], e *entry) {
	previous := e.Value.Load()
	previous.markDisconnected()
	inherited, _ := previous.lastKnown()
	v.mu.Lock()
	defer v.mu.Unlock()
	v.cache, v.entry, v.inherited = cache, e, inherited
	e.Value.Store(v)
	v.resizeLocked()
}

// resizeLocked tells the cache how much memory the view takes.
func (v *view) resizeLocked() {
	if v.entry.Value.Load() != v {
		return
	}
	const structs = 1024
	key := v.entry.Key
	size := refresh.Size{Bytes: structs + len(key.Datacenter) + 2*len(key.Name) + len(key.Token) + v.incoming, Empty: v.incoming == 0}
	if known := cmp.Or(v.latest, v.inherited); known != nil {
		size.Bytes += int(known.shared.bytes.Load())
		size.Empty = size.Empty && len(known.Nodes) == 0
	}
	v.cache.Resize(v.entry, size)
}

// setIncoming counts the memory of a snapshot while it arrives.
func (v *view) setIncoming(bytes int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.incoming = bytes
	v.resizeLocked()
}

// newShared returns the shared part of a revision whose instances take the given memory. It does not refer to v, because later views
// may inherit the revision.
func (v *view) newShared(bytes int) *shared {
	latest := v.entry.Value
	s := &shared{results: map[string]func() any{}, hasGrown: func() {
		v := latest.Load()
		v.mu.Lock()
		defer v.mu.Unlock()
		v.resizeLocked()
	}}
	s.bytes.Store(int64(bytes))
	return s
}

// lastKnown returns the instances that a server has last sent to this view or an earlier one, or nil. changed is closed when the view
// has found a server again, or has dropped the instances.
func (v *view) lastKnown() (_ *Revision, changed <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.latest == nil {
		return v.inherited, v.changed.Next()
	}
	known := *v.latest
	known.Lost = v.lostSince
	return &known, v.changed.Next()
}

// wakeLocked wakes all callers that wait.
func (v *view) wakeLocked() {
	v.changed.Raise()
	v.awaited = 0
	for t := range v.queue {
		t.wake()
	}
	clear(v.queue)
}

// markDisconnected records that the view has lost its server.
func (v *view) markDisconnected() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.lostSince.IsZero() {
		v.lostSince = time.Now()
		v.timer.Reset(v.lostAfter)
	}
}

// dropInstances makes the view unavailable at once, and drops its instances, because a server has answered, and will not send them.
func (v *view) dropInstances() {
	v.mu.Lock()
	v.latest, v.inherited = nil, nil
	v.resizeLocked()
	v.changed.Raise()
	v.mu.Unlock()
	v.abandon()
}

// refuses reports whether a server has ended a stream because of the caller's certificate or token, or because of its load. That is no
// outage, so the instances must not be served: the server may still answer a read.
func refuses(s *subscribe.StatusError) bool {
	return s.Code == subscribe.PermissionDenied || s.Code == subscribe.ResourceExhausted || wire.RefusedByACLs(wire.Error(s.Text))
}

// abandon makes the view unavailable at once.
func (v *view) abandon() {
	v.markDisconnected()
	v.setUnavailable()
}

// setUnavailable makes the view unavailable, unless it has a server again. All callers
// that wait are woken.
func (v *view) setUnavailable() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.lostSince.IsZero() && !v.unavailable {
		v.unavailable = true
		v.timer.Stop() // it would keep an evicted view in memory
		v.wakeLocked()
	}
}

// publish replaces the instances, and makes the view available. It wakes the waiting callers if the instances have changed, if reset
// is true, or if a caller waits with a higher index than the view had.
//
// reset means that the state of the servers was replaced, or that the token has other rights, so the index may be lower than before.
// Without a reset, the view keeps its index if that is higher.
func (v *view) publish(state *streamState, reset bool) {
	index, rights, restoredAt, nodes := state.index, state.rights, state.restoredAt, state.nodes
	v.mu.Lock()
	defer v.mu.Unlock()
	v.timer.Stop()
	wasUnavailable := v.unavailable
	v.lostSince, v.unavailable, v.inherited, v.incoming = time.Time{}, false, nil, 0
	if reset {
		v.resets++
	}
	v.restoredAt = max(v.restoredAt, restoredAt)
	if reset && v.latest != nil {
		v.restoredAt = max(v.restoredAt, v.latest.Index) // servers of Consul do not report RestoredAt
	}
	unchanged := v.latest != nil && sameInstances(v.latest.Nodes, nodes)
	callerIsAhead := v.latest != nil && v.awaited > v.latest.Index
	if v.latest != nil && !reset {
		index = max(index, v.latest.Index)
	}
	if !unchanged || v.latest.Index != index || v.latest.Rights != rights {
		v.latest = &Revision{Index: index, Rights: rights, Nodes: nodes, shared: v.newShared(state.bytes)}
	}
	v.resizeLocked()
	// After a change of server, the instances are usually the same, and nobody has to be woken. The exception is a caller whose index was
	// higher than the view's. That caller has read from a server directly, so its instances may differ from the view's.
	if !unchanged || reset || callerIsAhead || wasUnavailable {
		v.wakeLocked()
	}
}

func sameInstances(a, b []wire.CheckServiceNode) bool {
	return slices.EqualFunc(a, b, func(a, b wire.CheckServiceNode) bool {
		// Revisions share the instances that have not changed.
		areShared := a.Node == b.Node && a.Service == b.Service && slices.Equal(a.Checks, b.Checks)
		return areShared || reflect.DeepEqual(a, b)
	})
}

// hasNewsLocked reports whether a caller that has seen minIndex must be answered at once.
func (v *view) hasNewsLocked(minIndex uint64) bool {
	if v.latest == nil {
		return false
	}
	return v.latest.Index > minIndex || wire.RolledBack(minIndex, v.latest.Index, v.restoredAt)
}

// current returns the latest revision, or nil if there is none.
func (v *view) current() *Revision {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.latest
}

// get is like Set.GetWithRights, for this view.
func (v *view) get(ctx context.Context, minIndex uint64, rights *uint64, wait time.Duration) (*Revision, error) {
	var timeout <-chan time.Time
	if minIndex > 0 {
		timeout = time.After(wait)
	}
	resets := -1 // v.resets at the start of the wait; the first round sets it
	for timedOut := false; ; {
		v.mu.Lock()
		latest, changed, unavailable, lost := v.latest, v.changed.Next(), v.unavailable, v.lostSince
		if resets < 0 {
			resets = v.resets
		}
		wasReset, hasNews := v.resets != resets, v.hasNewsLocked(minIndex)
		v.awaited = max(v.awaited, minIndex)
		v.mu.Unlock()
		switch {
		case latest != nil && minIndex == 0: // a caller that does not wait gets the instances even if the view has lost its server
			known := *latest
			known.Lost = lost
			return &known, nil
		case unavailable:
			return nil, ErrNoView
		case latest != nil && wasReset:
			return latest, nil
		case latest != nil && wire.RightsDiffer(*rights, latest.Rights):
			return nil, ErrBehind
		case latest != nil && hasNews:
			return latest, nil
		case timedOut && latest == nil:
			return nil, ErrNoView
		case timedOut && latest.Index < minIndex:
			return nil, ErrBehind
		case timedOut:
			return latest, nil
		case latest != nil:
			*rights = cmp.Or(*rights, latest.Rights)
		}
		select {
		case <-changed:
		case <-timeout:
			timedOut = true
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

const (
	// firstPause and maxPause are the shortest and the longest pause between attempts to
	// reach a server.
	firstPause = 50 * time.Millisecond
	maxPause   = 15 * time.Second
	// A server that stops ends the streams of many agents at once. So the first pause after a stream grows with the cluster.
	// It stays well below defaultLostAfter.
	pausePerNode  = 200 * time.Microsecond
	maxFirstPause = time.Second
	// snapshotTimeout is how long a server may take to send all instances.
	snapshotTimeout = 10 * time.Second
	// assumeRestoreAfter is how long all servers must have had a lower index than the view, before
	// the view accepts their older state.
	assumeRestoreAfter = 10 * time.Second
	// minStreamTime is the shortest duration of a stream; the longest is twice that. The next
	// stream goes to the server that the agent uses by then. This way clients spread over
	// servers that were added later.
	minStreamTime = 10 * time.Minute
	// maxStreamBytes is the maximum size in bytes of all messages of one stream: all instances
	// of a service, and then the changes. After that, the view starts a new stream.
	maxStreamBytes = 64 << 20
)

var (
	errServerLags = errors.New("this server has an older state than the one before it")
	errLarge      = errors.New("the stream has reached its maximum size")
)

// run keeps a view up to date until ctx ends.
func (s *Set) run(ctx context.Context, service Service, v *view) {
	backoff := sleep.Backoff{First: firstPause, Limit: maxPause}
	pause := backoff.First
	f := subscription{set: s, service: service, view: v}
	for {
		err := f.follow(ctx)
		if ctx.Err() != nil {
			return
		}
		v.markDisconnected()
		status, byServer := errors.AsType[*subscribe.StatusError](err)
		switch {
		case byServer && status.Code == subscribe.Aborted: // the server's state or the token's rights have changed
			f.reset = true
			if f.hasSnapshot {
				continue // no pause is needed: the server already has its new state
			}
		case byServer && status.Code == subscribe.Unimplemented:
			s.markUnsupported()
			v.dropInstances()
		case byServer && refuses(status):
			v.dropInstances()
		case errors.Is(err, errLarge) && v.current() == nil:
			v.dropInstances() // the servers answer, so the inherited instances must not be served
		case v.current() == nil:
			v.abandon() // the servers can tell the callers what is wrong
		}
		s.cfg.Log.Debug("the stream for a service ended, will retry",
			"service", redact.Text(service.Name), "error", redact.Text(fmt.Sprint(err)))
		if f.hasSnapshot { // the stream has worked, so the backoff starts again
			pause = min(max(firstPause, time.Duration(s.cfg.Nodes())*pausePerNode), maxFirstPause)
			f.attempt = 0
		} else {
			f.attempt++
		}
		if !sleep.For(ctx, sleep.Jitter(pause, 0, 1)) {
			return
		}
		pause = backoff.After(pause)
	}
}

// subscription keeps one view up to date. Only one goroutine uses it.
type subscription struct {
	set          *Set
	service      Service
	view         *view
	attempt      int       // failed attempts in a row; it selects the server: see Config.Subscribe
	reset        bool      // a server has reported a restore or new rights, so the next publish resets the view
	laggingSince time.Time // since when every server that was tried has had a lower index than the view; otherwise zero

	hasSnapshot  bool // the stream has sent all instances, and now sends changes
	hasPublished bool // the view has instances from this stream

	streamState
}

// streamState is what a stream has sent so far.
type streamState struct {
	index      uint64
	rights     uint64                  // hash of the token's ACL rights: see wire.QueryMeta.Rights
	restoredAt uint64                  // see view.restoredAt
	nodes      []wire.CheckServiceNode // sorted once the snapshot is complete; shared with the view
	bytes      int                     // the memory of nodes
}

// follow opens a stream and applies its events until it ends.
func (f *subscription) follow(ctx context.Context) error {
	f.hasSnapshot, f.hasPublished = false, false
	defer func() {
		f.nodes, f.bytes = nil, 0
		f.view.setIncoming(0)
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	snapshotTimer := time.AfterFunc(snapshotTimeout, cancel)
	defer snapshotTimer.Stop()
	streamTimer := time.AfterFunc(sleep.Jitter(minStreamTime, 1, 2), cancel)
	defer streamTimer.Stop()
	// The request never has an index. With one, a server without news would not answer,
	// and the view could not tell it from a server that hangs.
	req := &subscribe.Request{
		Topic: subscribe.ServiceHealth, Key: f.service.Name, Token: f.service.Token, Datacenter: f.service.Datacenter,
	}
	stream, err := f.set.cfg.Subscribe(ctx, f.attempt, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	for size := 0; ; {
		b, err := stream.Next()
		if err != nil {
			return err
		}
		size += len(b)
		if size > maxStreamBytes {
			return errLarge
		}
		event, err := subscribe.DecodeEvent(b)
		if err != nil {
			return err
		}
		if !f.apply(event) {
			if !f.hasSnapshot {
				f.view.setIncoming(f.bytes)
			}
			continue
		}
		snapshotTimer.Stop()
		if err := f.publish(); err != nil {
			return err
		}
	}
}

// apply applies an event to the instances. It returns true if the result is to be published: at the end of the snapshot, and
// after each later change.
func (f *subscription) apply(e *subscribe.Event) bool {
	switch {
	case e.NewSnapshotToFollow:
		f.hasSnapshot, f.nodes, f.bytes = false, nil, 0
		return false
	case e.EndOfSnapshot:
		slices.SortFunc(f.nodes, compare)
		f.hasSnapshot = true
		f.index, f.rights, f.restoredAt = e.Index, e.Rights, e.RestoredAt
		return true
	case e.Batch == nil && e.Health == nil:
		return false // a kind of event that this version does not know
	}
	if f.hasSnapshot {
		f.nodes = slices.Clone(f.nodes) // the view shares the old slice with its callers
		f.index = max(f.index, e.Index)
	}
	for i := range e.Batch {
		f.change(e.Batch[i].Health)
	}
	f.change(e.Health)
	return f.hasSnapshot
}

func compare(a, b wire.CheckServiceNode) int { return subscribe.Compare(&a, &b) }

// change applies the change of one instance.
func (f *subscription) change(c *subscribe.InstanceChange) {
	if c == nil || c.Instance.Node == nil || c.Instance.Service == nil {
		return
	}
	if !f.hasSnapshot {
		f.nodes = append(f.nodes, c.Instance)
		f.bytes += memory.SizeOf(&c.Instance)
		return
	}
	i, found := slices.BinarySearchFunc(f.nodes, c.Instance, compare)
	if found {
		f.bytes -= memory.SizeOf(&f.nodes[i])
	}
	if !c.Gone {
		f.bytes += memory.SizeOf(&c.Instance)
	}
	switch {
	case c.Gone && found:
		f.nodes = slices.Delete(f.nodes, i, i+1)
	case c.Gone:
	case found:
		f.nodes[i] = c.Instance
	default:
		f.nodes = slices.Insert(f.nodes, i, c.Instance)
	}
}

// publish gives the instances of the stream to the view. If their index is lower than that of the view, either the servers were
// restored, or this server lags. A restore resets the view. For a server that lags, publish returns errServerLags. If all servers have
// lagged for assumeRestoreAfter, publish assumes a restore too.
func (f *subscription) publish() error {
	reset := f.reset
	switch previous := f.view.current(); {
	case previous == nil || reset: // any index is acceptable
	case wire.RightsDiffer(previous.Rights, f.rights): // the rights have changed between two streams
		reset = true
	case f.index >= previous.Index: // the usual case; in all following cases the index has gone down
	case sameInstances(previous.Nodes, f.nodes):
		// A server that has restarted gives each service the index of its last Raft snapshot. So
		// servers have different indexes for a service that has not changed since.
	case wire.RolledBack(previous.Index, f.index, f.restoredAt): // the servers were restored between two streams
		reset = true
	case f.hasPublished: // within one stream, the index goes down only if the servers were restored from a backup
		reset = true
	default: // either this server lags, or no server has reported the restore
		if f.laggingSince.IsZero() {
			f.laggingSince = time.Now()
		}
		if time.Since(f.laggingSince) < assumeRestoreAfter {
			f.hasSnapshot = false // discard the snapshot: run then counts a failed attempt, and tries another server
			return errServerLags
		}
		reset = true
	}
	f.reset = false
	f.laggingSince = time.Time{}
	f.hasPublished = true
	f.view.publish(&f.streamState, reset)
	return nil
}
