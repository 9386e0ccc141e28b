// Package views keeps the instances of services up to date on a client agent. A view is a copy
// of the instances of one service, which a stream from a server updates. All callers that ask
// for the same service with the same token share one view.
//
// A view lives for some minutes after its last caller has left. If it loses its server,
// it keeps its instances. If it finds no other server within seconds, it becomes
// unavailable, and callers have to ask the servers themselves. A view without instances
// becomes unavailable as soon as a stream fails.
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
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

const (
	// maxViews is the maximum number of views. It is needed because any client of the HTTP
	// API can ask for new ones.
	maxViews = 1024
	// keepFor is how long a view lives without callers.
	keepFor = 5 * time.Minute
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
	Log   hclog.Logger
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
	cfg    Config
	ctx    context.Context // canceled by Close
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu               sync.Mutex // guards the fields below
	views            map[Service]*entry
	unsupportedUntil time.Time
}

// entry is a view with its callers.
type entry struct {
	*view
	cancel    context.CancelFunc
	callers   int
	idleSince time.Time // when the last caller left
}

// New returns a Set without views. The caller must close it.
func New(cfg Config) *Set {
	cfg.LostAfter = cmp.Or(cfg.LostAfter, defaultLostAfter)
	if cfg.Nodes == nil {
		cfg.Nodes = func() int { return 1 }
	}
	s := &Set{cfg: cfg, views: map[Service]*entry{}}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.tasks.Go(s.removeIdleViews)
	return s
}

// Close stops all views and returns when they have ended. Callers that wait get
// ErrNoView.
func (s *Set) Close() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.tasks.Wait()
}

// Get returns the instances of a service as soon as their index is higher than minIndex. If
// that does not happen within wait, it returns the current instances. If minIndex is 0, Get
// waits only for the first answer of a server. It returns ErrNoView, ErrBehind, or the
// error of ctx.
func (s *Set) Get(ctx context.Context, service Service, minIndex uint64, wait time.Duration) (*Revision, error) {
	const unknownRights = 0
	return s.GetWithRights(ctx, service, minIndex, unknownRights, wait)
}

// GetWithRights is like Get, but also detects a change of the token's rights. rights is the hash that came with the caller's last
// answer. If the view has another hash, GetWithRights returns ErrBehind at once, because only the servers know which of the two is
// current. A hash of 0 matches any other, and a minIndex of 0 skips the comparison.
func (s *Set) GetWithRights(ctx context.Context, service Service, minIndex, rights uint64, wait time.Duration) (*Revision, error) {
	e := s.enter(service)
	if e == nil {
		return nil, ErrNoView
	}
	defer s.leave(e)
	return e.get(ctx, minIndex, rights, wait)
}

// enter adds a caller to the view of a service, which it creates if there is none. The
// caller must call leave. It returns nil if no view is possible.
func (s *Set) enter(service Service) *entry {
	if service.Datacenter == s.cfg.Datacenter {
		service.Datacenter = ""
	}
	key := Service{service.Datacenter, wire.Fold(service.Name), service.Token}
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.views[key]
	if e == nil {
		if s.ctx.Err() != nil || time.Now().Before(s.unsupportedUntil) || !s.makeRoomLocked() {
			return nil
		}
		ctx, cancel := context.WithCancel(s.ctx)
		e = &entry{view: newView(s.cfg.LostAfter), cancel: cancel}
		s.views[key] = e
		s.tasks.Go(func() {
			defer e.abandon()
			s.run(ctx, service, e.view)
		})
	}
	e.callers++
	return e
}

func (s *Set) leave(e *entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e.callers--
	if e.callers == 0 {
		e.idleSince = time.Now()
	}
}

// makeRoomLocked makes room for one more view: at maxViews, it removes the view that has been
// without callers for the longest time. It returns false if it cannot, because all have callers.
func (s *Set) makeRoomLocked() bool {
	if len(s.views) < maxViews {
		return true
	}
	var oldest Service
	var found *entry
	for service, e := range s.views {
		isOlder := found == nil || e.idleSince.Before(found.idleSince)
		if e.callers == 0 && isOlder {
			oldest, found = service, e
		}
	}
	if found == nil {
		return false
	}
	found.cancel()
	delete(s.views, oldest)
	return true
}

// removeIdleViews removes views that had no callers for keepFor. It returns when the set is
// closed.
func (s *Set) removeIdleViews() {
	tick := time.NewTicker(keepFor / 5)
	defer tick.Stop()
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-tick.C:
		}
		s.mu.Lock()
		for service, e := range s.views {
			if e.callers == 0 && time.Since(e.idleSince) >= keepFor {
				e.cancel()
				delete(s.views, service)
			}
		}
		s.mu.Unlock()
	}
}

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
	mu      sync.Mutex // guards results
	results map[string]func() any
}

// maxResults is the maximum number of results that are kept for one revision. Callers could
// ask for any number with different filters.
const maxResults = 16

// Once returns the result of compute. All callers with the same key share one call of it.
// If there are too many keys, compute may run again.
func (r *Revision) Once(key string, compute func() any) any {
	r.shared.mu.Lock()
	result := r.shared.results[key]
	if result == nil {
		result = sync.OnceValue(compute)
		if len(r.shared.results) < maxResults {
			r.shared.results[key] = result
		}
	}
	r.shared.mu.Unlock()
	return result()
}
