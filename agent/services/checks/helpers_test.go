package checks_test

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/rpc/wire"
)

func quiet() hclog.Logger { return hclog.NewNullLogger() }

// registry is a fake Registry. set adds a check; set(nil) adds the service "web".
type registry struct {
	mu      sync.Mutex
	checks  map[string]*wire.HealthCheck
	has     bool
	changed chan struct{}
}

func newRegistry() *registry {
	return &registry{checks: map[string]*wire.HealthCheck{}, changed: make(chan struct{})}
}

func (r *registry) set(hc *wire.HealthCheck) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if hc == nil {
		r.has = true
	} else {
		hc.Node = "n1"
		r.checks[hc.CheckID] = hc
	}
	close(r.changed)
	r.changed = make(chan struct{})
}

func (r *registry) ChecksOf(string) []*wire.HealthCheck {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.checks))
}

func (r *registry) HasService(string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.has
}

func (r *registry) Changed(string) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changed
}

// servers is a fake RPC. It answers Health.NodeChecks as a blocking query, and has one service at most.
type servers struct {
	mu      sync.Mutex
	fail    bool
	index   uint64
	checks  []*wire.HealthCheck
	service string // its ID
	calls   int
	changed chan struct{}
}

func (s *servers) put(fail bool, index uint64, list ...*wire.HealthCheck) {
	s.mu.Lock()
	s.fail, s.index, s.checks = fail, index, list
	s.mu.Unlock()
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

func (s *servers) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.calls
}

func (s *servers) Call(ctx context.Context, method string, args, reply any) error {
	req := args.(*wire.NodeSpecificRequest)
	if method == "Catalog.NodeServices" {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.service != "" {
			reply.(*wire.IndexedNodeServices).NodeServices = &wire.NodeServices{Services: map[string]*wire.NodeService{s.service: {ID: s.service}}}
		}
		return nil
	}
	for hasWaited := false; ; {
		s.mu.Lock()
		if s.fail {
			s.mu.Unlock()
			return errors.New("no servers")
		}
		if s.index > req.MinQueryIndex || hasWaited {
			s.calls++
			r := reply.(*wire.IndexedHealthChecks)
			r.HealthChecks, r.Index = s.checks, s.index
			s.mu.Unlock()
			return nil
		}
		s.mu.Unlock()
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-s.changed:
		case <-time.After(cmp.Or(req.MaxQueryTime, time.Hour)):
			hasWaited = true
		}
	}
}
