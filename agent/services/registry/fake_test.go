package registry_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"lictor/agent/services/checks"
	"lictor/agent/services/registry"
	"lictor/rpc/wire"
)

// catalog is a fake of the servers with the methods that anti-entropy needs. It stores
// registrations and answers reads, as servers of an old or a new version. The keys of its maps are
// IDs as wire.Fold returns them.
type catalog struct {
	mu       sync.Mutex
	node     *wire.Node
	services map[string]*wire.NodeService
	checks   map[string]*wire.HealthCheck
	calls    map[string]int
	log      [][]string // the writes of each call, such as "+service web"
	old      bool       // has neither Catalog.NodeServiceList nor Catalog.SetCheckResult
	fail     error
	newer    bool // names a missing service as Consul 1.21 does
	requests []*wire.RegisterRequest
	behind   *catalog // if not nil, a follower that answers stale reads
}

func newCatalog() *catalog {
	return &catalog{services: map[string]*wire.NodeService{}, checks: map[string]*wire.HealthCheck{}, calls: map[string]int{}}
}

func (c *catalog) Call(ctx context.Context, method string, args, reply any) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if req, ok := args.(*wire.NodeSpecificRequest); ok && req.AllowStale && c.behind != nil {
		return c.behind.Call(ctx, method, args, reply)
	}
	c.calls[method]++
	if err := ctx.Err(); err != nil {
		return err
	}
	if c.fail != nil {
		return c.fail
	}
	switch method {
	case "Catalog.NodeServiceList":
		if c.old {
			return wire.Error("rpc: can't find method Catalog.NodeServiceList")
		}
		if req := args.(*wire.NodeSpecificRequest); req.AllowStale && req.MaxStaleDuration == 0 {
			return errors.New("a read that is not bounded in its staleness")
		}
		if c.node != nil {
			reply.(*wire.IndexedNodeServiceList).NodeServices = wire.NodeServiceList{Node: c.node, Services: slices.Collect(maps.Values(c.services))}
		}
	case "Catalog.NodeServices":
		if c.node != nil {
			reply.(*wire.IndexedNodeServices).NodeServices = &wire.NodeServices{Node: c.node, Services: maps.Clone(c.services)}
		}
	case "Health.NodeChecks":
		reply.(*wire.IndexedHealthChecks).HealthChecks = slices.Collect(maps.Values(c.checks))
	case "Catalog.Register":
		return c.register(args.(*wire.RegisterRequest))
	case "Catalog.SetCheckResult":
		if c.old {
			return wire.Error("rpc: can't find method " + method)
		}
		return c.setResult(args.(*wire.CheckResultRequest))
	case "Catalog.Deregister":
		req := args.(*wire.DeregisterRequest)
		switch {
		case req.ServiceID != "":
			c.log = append(c.log, []string{"-service " + req.ServiceID})
			delete(c.services, wire.Fold(req.ServiceID))
			maps.DeleteFunc(c.checks, func(_ string, hc *wire.HealthCheck) bool { return wire.SameName(hc.ServiceID, req.ServiceID) })
		case req.CheckID != "":
			c.log = append(c.log, []string{"-check " + req.CheckID})
			delete(c.checks, wire.Fold(req.CheckID))
		}
	default:
		return wire.Error("rpc: can't find method " + method)
	}
	return nil
}

func (c *catalog) register(req *wire.RegisterRequest) error {
	c.requests = append(c.requests, req)
	var writes []string
	defer func() {
		if writes != nil {
			c.log = append(c.log, writes)
		}
	}()
	if !req.SkipNodeUpdate || c.node == nil {
		writes = append(writes, "+node")
		c.node = &wire.Node{ID: req.ID, Node: req.Node, Address: req.Address, Datacenter: req.Datacenter, TaggedAddresses: req.TaggedAddresses, Meta: req.NodeMeta}
	}
	if req.Service != nil {
		writes = append(writes, "+service "+req.Service.ID)
		ns := *req.Service
		ns.CreateIndex, ns.ModifyIndex = 7, 8
		c.services[wire.Fold(ns.ID)] = &ns
	}
	list := req.Checks
	if req.Check != nil {
		list = append(list, req.Check)
	}
	for _, hc := range list {
		if hc.ServiceID != "" && c.services[wire.Fold(hc.ServiceID)] == nil {
			if c.newer {
				return wire.Error("Unknown service ID '" + hc.ServiceID + "' for check ID '" + hc.CheckID + "'")
			}
			return wire.Error("Missing service registration")
		}
		writes = append(writes, "+check "+hc.CheckID)
		own := *hc
		own.ModifyIndex = 9
		c.checks[wire.Fold(hc.CheckID)] = &own
	}
	return nil
}

func (c *catalog) setResult(req *wire.CheckResultRequest) error {
	hc := c.checks[wire.Fold(req.CheckID)]
	if wire.IsMaintenance(req.CheckID) {
		hc = wire.MaintenanceCheck(req.Node, req.ServiceID, req.Reason)
	}
	isMissing := hc == nil || !wire.SameName(hc.ServiceID, req.ServiceID)
	if isMissing && req.AddAs != "" {
		hc = &wire.HealthCheck{Node: req.Node, CheckID: req.CheckID, Name: req.AddAs, ServiceID: req.ServiceID}
	} else if isMissing {
		return wire.ErrPermissionDenied
	}
	updated := *hc
	updated.Status, updated.Output = req.Status, req.Output
	return c.register(&wire.RegisterRequest{SkipNodeUpdate: true, Check: &updated})
}

// with calls fn with the mutex held.
func (c *catalog) with(fn func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fn()
}

// writes returns the writes since the last call. Consecutive calls of the same kind may have been concurrent, so they are sorted.
func (c *catalog) writes() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	kind := func(call []string) string { return strings.Fields(call[0])[0] }
	var out []string
	for len(c.log) > 0 {
		n := 1
		for n < len(c.log) && kind(c.log[n]) == kind(c.log[0]) {
			n++
		}
		slices.SortStableFunc(c.log[:n], func(a, b []string) int { return strings.Compare(a[0], b[0]) })
		out, c.log = append(out, slices.Concat(c.log[:n]...)...), c.log[n:]
	}
	return out
}

func nodeOne() wire.Node {
	return wire.Node{ID: "11111111-1111-1111-1111-111111111111", Node: "n1", Address: "10.0.0.1", Datacenter: "dc1",
		TaggedAddresses: map[string]string{"lan": "10.0.0.1"}, Meta: map[string]string{"m": "1"}}
}

func newRegistry(t testing.TB, cfg registry.Config) *registry.Registry {
	t.Helper()
	cfg.Node = nodeOne()
	if cfg.RPC == nil {
		cfg.RPC = newCatalog()
	}
	s, err := registry.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// start runs s until the returned function is called.
func start(t testing.TB, s *registry.Registry) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := s.Run(ctx); err != nil {
			t.Error(err)
		}
	}()
	return func() { cancel(); <-done }
}

func service(id string, defs ...*checks.Definition) *registry.Service {
	return &registry.Service{NodeService: wire.NodeService{ID: id, Service: "web", Port: 80, Tags: []string{"a"}}, Checks: defs}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// gate is a catalog that calls a function before each registration. An error of the
// function is the answer of the servers.
type gate struct {
	*catalog
	ask func(*wire.RegisterRequest) error
}

func (g *gate) Call(ctx context.Context, method string, args, reply any) error {
	if req, ok := args.(*wire.RegisterRequest); ok {
		if err := g.ask(req); err != nil {
			g.with(func() { g.calls[method]++ })
			return err
		}
	}
	return g.catalog.Call(ctx, method, args, reply)
}
