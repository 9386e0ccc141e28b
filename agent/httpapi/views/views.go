// Package views keeps the instances of services up to date on a client agent. A view is a copy
// of the instances of one service, which a stream from a server updates. All callers that ask
// for the same service with the same token share one view.
//
// If a view loses its server, it keeps its instances. If it finds no other server within seconds, it becomes unavailable, and callers
// have to ask the servers themselves. A view without instances becomes unavailable as soon as a stream fails.
//
// A view with instances keeps its stream until the cache drops it: see package refresh. The stream of an empty view ends some minutes
// after its last caller has left, or sooner if there are many. The next caller starts a new view, which inherits the empty result.
// Set.GetCached returns that if no server answers.
//
// The index of a view goes down only in a reset. A view is reset if the token's rights have
// changed, or if the servers were restored from a snapshot. It assumes a restore in three cases:
//   - A server reports the restore.
//   - The index goes down within one stream.
//   - For ten seconds, every server that the view tries has a lower index than the view.
//
// A value named rights is a hash of the token's ACL rights, which the server sends with the
// instances (wire.QueryMeta.Rights). 0 means that the rights are unknown.
package views

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/limit"
	"lictor/internal/memory"
	"lictor/internal/refresh"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

const (
	// idleAfter is how long an empty view without callers keeps its stream.
	idleAfter = 5 * time.Minute
	// defaultLostAfter is the default of Config.LostAfter.
	defaultLostAfter = 3 * time.Second
	// unsupportedFor is how long no view is created after a server answered that it does
	// not support streams.
	unsupportedFor = time.Minute
)

// ErrNoView is returned if no view can answer. The caller has to ask the servers.
var ErrNoView = errors.New("views: no view can answer")

// ErrBehind means that the caller may already have newer instances than the view, and has to
// ask the servers. There are two causes: the view's index is still below the caller's when the
// wait time is over, or the rights given to GetWithRights differ from those of the view.
var ErrBehind = errors.New("views: the view is older than the caller's index")

// Config has what a Set needs from its agent.
type Config struct {
	// Datacenter is the datacenter of this agent. A Service in it may leave out the
	// datacenter.
	Datacenter string
	// Subscribe opens a stream to a server. Different values of attempt start with
	// different servers.
	Subscribe func(ctx context.Context, attempt int, r *subscribe.Request) (Stream, error)
	// LostAfter is how long a view may be without a server before it becomes unavailable.
	// 0 means 3 seconds.
	LostAfter time.Duration
	// Nodes returns the number of nodes in the cluster. The more there are, the longer a view may
	// pause before it reconnects. If the function is nil, the number is 1.
	Nodes func() int
	// Bytes is the memory of all views, which any client of the HTTP API can ask for. 0 means their share of the agent's memory.
	Bytes   int
	OnLimit limit.Reporter
	Log     hclog.Logger
}

// Stream has the messages of a server. *subscribe.Stream implements it.
type Stream interface {
	Next() ([]byte, error) // the next message, without its frame
	Close()
}

// Service identifies a service as the holder of a token sees it. An empty Datacenter is that of
// this agent. Views are never shared between tokens, because the servers leave out what a token
// does not permit to read.
type Service struct {
	Datacenter, Name string
	Token            string // a secret
}

// Set has the views of an agent. It is safe for concurrent use.
type Set struct {
	cfg   Config
	views *refresh.Cache[Service, *atomic.Pointer[view]]
	stop  func()

	mu               sync.Mutex // guards unsupportedUntil, and makes the lookup and the start of a view one step
	unsupportedUntil time.Time
}

// entry has the latest view of a service. The view has a stream while the entry is refreshed.
type entry = refresh.Entry[Service, *atomic.Pointer[view]]

// New returns a Set without views. The caller must close it.
func New(cfg Config) *Set {
	cfg.LostAfter = cmp.Or(cfg.LostAfter, defaultLostAfter)
	if cfg.Nodes == nil {
		cfg.Nodes = func() int { return 1 }
	}
	s := &Set{cfg: cfg}
	s.views = refresh.New[Service, *atomic.Pointer[view]](refresh.Config{
		Bytes: cmp.Or(cfg.Bytes, memory.Views.Bytes()), IdleAfter: idleAfter, IsMemoryShort: memory.IsShort,
		OnFull: func() { cfg.OnLimit.Refused(limit.HTTPCache, nil) },
	})
	s.stop = sync.OnceFunc(s.views.Use())
	return s
}

// Close stops all views and returns when they have ended. Callers that wait get
// ErrNoView.
func (s *Set) Close() { s.stop() }

// Get returns the instances of a service as soon as their index is higher than minIndex. If
// that does not happen within wait, it returns the current instances. If minIndex is 0, Get
// waits only for the first answer of a server. It returns ErrNoView, ErrBehind, or the
// error of ctx.
func (s *Set) Get(ctx context.Context, service Service, minIndex uint64, wait time.Duration) (*Revision, error) {
	return s.GetWithRights(ctx, service, minIndex, new(uint64), wait)
}

// GetWithRights is like Get, but also detects a change of the token's rights. rights is the hash that came with the caller's last
// answer. If the view has another hash, GetWithRights returns ErrBehind at once, because only the servers know which of the two is
// current. A hash of 0 matches any other, and a minIndex of 0 skips the comparison.
//
// If rights is 0, it is set to the hash with which the caller has begun to wait. After ErrNoView, the caller must pass that on to wherever
// it goes on waiting. Otherwise it would miss a change of the rights that has happened while the view had no stream.
func (s *Set) GetWithRights(ctx context.Context, service Service, minIndex uint64, rights *uint64, wait time.Duration) (*Revision, error) {
	v := s.enter(service)
	if v == nil {
		return nil, ErrNoView
	}
	defer s.leave(v)
	return v.get(ctx, minIndex, rights, wait)
}

// GetCached is like GetWithRights, for a caller that prefers old instances to none. If no server answers, it returns the last known instances,
// with Revision.Lost set.
func (s *Set) GetCached(ctx context.Context, service Service, minIndex uint64, rights *uint64, wait time.Duration) (*Revision, error) {
	deadline := time.Now().Add(wait)
	if old := s.keptInOutage(ctx, service); old != nil && (minIndex == 0 || old.Index > minIndex) {
		return old, nil
	}
	v := s.enter(service)
	if v == nil {
		return nil, ErrNoView
	}
	defer s.leave(v)
	for {
		revision, err := v.get(ctx, minIndex, rights, time.Until(deadline))
		if !errors.Is(err, ErrNoView) {
			return revision, err
		}
		old, changed := v.lastKnown()
		switch {
		case old == nil || v.entry.Err() != nil:
			return nil, ErrNoView
		case old.Lost.IsZero(): // the view has just found a server
			continue
		case minIndex == 0 || old.Index > minIndex || !time.Now().Before(deadline):
			return old, nil
		}
		*rights = cmp.Or(*rights, old.Rights)
		select {
		case <-changed:
		case <-v.entry.Dropped():
		case <-time.After(time.Until(deadline)):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// keptInOutage returns the instances that an earlier stream has left, if a new stream finds no server. Otherwise it returns nil.
func (s *Set) keptInOutage(ctx context.Context, service Service) *Revision {
	e := s.views.Get(s.keyOf(service), time.Now())
	if e == nil {
		return nil
	}
	v := e.Value.Load()
	isUpToDate := e.IsRefreshed() && v.current() != nil
	if isUpToDate {
		return nil
	}
	if old, _ := v.lastKnown(); old == nil {
		return nil
	}
	err := s.views.TryLive(ctx, e.Key.Datacenter, func(ctx context.Context) error {
		_, err := s.Get(ctx, service, 0, 0)
		if old, _ := e.Value.Load().lastKnown(); old == nil || e.Err() != nil { // a server has refused the stream, or has sent too much
			return nil
		}
		return err
	})
	if !errors.Is(err, refresh.ErrNoServer) {
		return nil
	}
	old, _ := e.Value.Load().lastKnown()
	return old
}

// keyOf returns the same value for all spellings of a service.
func (s *Set) keyOf(service Service) Service {
	if service.Datacenter == s.cfg.Datacenter {
		service.Datacenter = ""
	}
	service.Name = wire.Fold(service.Name)
	return service
}

// enter adds a caller to the view of a service, which it starts if none is running. The
// caller must call leave. It returns nil if no view is possible.
func (s *Set) enter(service Service) *view {
	key, now := s.keyOf(service), time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.views.Get(key, now)
	if e != nil {
		s.views.Hold(e)
		if e.IsRefreshed() {
			return e.Value.Load()
		}
	}
	if now.Before(s.unsupportedUntil) {
		if e != nil {
			s.views.Drop(e, refresh.ErrDropped) // the servers answer, but not with a stream
		}
		return nil
	}
	v := newView(s.cfg.LostAfter)
	if e == nil {
		latest := new(atomic.Pointer[view])
		latest.Store(v)
		key = Service{strings.Clone(key.Datacenter), strings.Clone(key.Name), strings.Clone(key.Token)} // they are parts of a request
		e = s.views.Add(key, latest, refresh.Size{Empty: true})
		s.views.Hold(e)
	}
	v.start(s.views, e)
	service = Service{e.Key.Datacenter, strings.Clone(service.Name), e.Key.Token}
	isStarted := s.views.Refresh(e, func(ctx context.Context) {
		defer v.abandon()
		s.run(ctx, service, v)
	})
	if !isStarted {
		v.abandon()
	}
	return v
}

func (s *Set) leave(v *view) { s.views.Release(v.entry) }

// markUnsupported records that a server does not support streams.
func (s *Set) markUnsupported() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsupportedUntil = time.Now().Add(unsupportedFor)
}

// Revision has the instances of a service between two changes. It is shared: nothing that
// it refers to may be changed.
type Revision struct {
	Index uint64
	Nodes []wire.CheckServiceNode // in the order that the servers use
	// Rights is the hash of the ACL rights by which the server has filtered Nodes; 0 if it is unknown.
	Rights uint64
	// Lost is when the view lost its server, so that changes since then are missing. It is
	// zero while the view has a server.
	Lost time.Time

	shared *shared
}

// shared has the results that were computed from a revision.
type shared struct {
	bytes    atomic.Int64 // the memory of the instances and the results
	hasGrown func()       // counts bytes against the memory of the views

	mu      sync.Mutex // guards results
	results map[string]func() any
}

// maxResults is the maximum number of results that are kept for one revision. Callers could
// ask for any number with different filters.
const maxResults = 16

// Once returns the result of compute, which also returns the size of that result in bytes. All callers with the same key share one
// call of it. If there are too many keys, compute may run again.
func (r *Revision) Once(key string, compute func() (any, int)) any {
	shared := r.shared
	shared.mu.Lock()
	result := shared.results[key]
	if result == nil {
		isKept := len(shared.results) < maxResults
		result = sync.OnceValue(func() any {
			value, size := compute()
			if isKept {
				const structs = 512
				shared.bytes.Add(int64(structs + len(key) + size))
				shared.hasGrown()
			}
			return value
		})
		if isKept {
			shared.results[key] = result
		}
	}
	shared.mu.Unlock()
	return result()
}
