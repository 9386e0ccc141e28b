package httpapi

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"lictor/rpc/wire"
)

// healthFailing answers with everything that is not healthy.
func (a *API) healthFailing(w http.ResponseWriter, r *request) error {
	req := wire.DCSpecificRequest{Datacenter: r.dc()}
	if err := a.options(r, discovery, &req.QueryOptions); err != nil {
		return err
	}
	reply, err := callLictor[wire.IndexedFailing](r.Context(), a, wire.MethodHealthFailing, new(req))
	if errors.Is(err, wire.ErrNoMethod) {
		reply, err = a.gatherFailing(r.Context(), wire.ChecksInStateRequest{Datacenter: req.Datacenter, QueryOptions: req.QueryOptions})
	}
	if err != nil {
		unknownMeta(w.Header())
		return err
	}
	setMeta(w.Header(), discovery, reply.Meta())
	return a.writeJSON(w, r, reply.Failing)
}

// Limits of gatherFailing, because a failed switch can take a thousand nodes with it.
const (
	maxFailingDetails = 50 // nodes and services about which the servers are asked again
	failingAtOnce     = 8  // questions to the servers
	failingDetails    = 5 * time.Second
	maxFailingReads   = 5
)

// gatherFailing finds what fails if the servers are those of Consul, or older ones of Lictor. They have no method for
// that. So it reads all instances of the services that fail, only to count them.
func (a *API) gatherFailing(ctx context.Context, req wire.ChecksInStateRequest) (*wire.IndexedFailing, error) {
	if req.MinQueryIndex > 0 {
		a.waitForFailing(ctx, req)
		req.MinQueryIndex = 0
	}
	checks, err := a.failingChecks(ctx, req)
	if err != nil {
		return nil, err
	}
	o := req.QueryOptions
	o.Filter = "" // it was for the checks
	// The details are worth less than the rest of the answer. So it does without those that the servers do not give.
	details, cancel := context.WithTimeout(ctx, failingDetails)
	defer cancel()
	var read atomic.Int64
	f := wire.NewFailing(checks.HealthChecks, func(nodes []*wire.FailingNode) {
		inParallel(nodes, func(n *wire.FailingNode) {
			reply, err := call[wire.IndexedNodeServices](details, a, wire.MethodCatalogNodeServices, &wire.NodeSpecificRequest{Datacenter: req.Datacenter, Node: n.Node, QueryOptions: o})
			if err != nil {
				return
			}
			read.Add(1)
			if reply.NodeServices == nil {
				return
			}
			var names []string
			for _, s := range reply.NodeServices.Services {
				names = append(names, s.Service)
			}
			n.SetServices(names)
		})
	}, func(services []*wire.FailingService) {
		inParallel(services, func(s *wire.FailingService) {
			reply, err := call[wire.IndexedCheckServiceNodes](details, a, wire.MethodHealthServiceNodes, &wire.ServiceSpecificRequest{Datacenter: req.Datacenter, ServiceName: s.Service, QueryOptions: o})
			if err != nil {
				return
			}
			s.Instances = len(reply.Nodes)
			for _, i := range reply.Nodes {
				if slices.ContainsFunc(i.Checks, func(c *wire.HealthCheck) bool { return c.Status != wire.HealthPassing }) {
					s.Failing++
				}
				if inMaintenance(i.Checks) {
					s.Maintenance++
				}
			}
		})
	})
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	f.NodesNotRead = len(f.Nodes) - int(read.Load())
	return &wire.IndexedFailing{Failing: *f, QueryMeta: checks.QueryMeta}, nil
}

// waitForFailing returns when a check fails or no longer fails, or when the time of the request is over. An
// error shows in the read that follows.
func (a *API) waitForFailing(ctx context.Context, req wire.ChecksInStateRequest) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var waits sync.WaitGroup
	for _, req.State = range []string{wire.HealthCritical, wire.HealthWarning} {
		each := req
		waits.Go(func() {
			defer cancel() // a change of one state is enough
			call[wire.IndexedHealthChecks](ctx, a, wire.MethodHealthChecksInState, &each)
		})
	}
	waits.Wait()
}

// failingChecks returns the checks that do not pass. The servers give only one state at a time, and a check that changes
// from one to the other between two reads is in neither. So the warnings are read before and after the critical checks,
// until they are the same.
func (a *API) failingChecks(ctx context.Context, req wire.ChecksInStateRequest) (*wire.IndexedHealthChecks, error) {
	read := func(state string) (*wire.IndexedHealthChecks, error) {
		each := req
		each.State = state
		return call[wire.IndexedHealthChecks](ctx, a, wire.MethodHealthChecksInState, &each)
	}
	before, err := read(wire.HealthWarning)
	if err != nil {
		return nil, err
	}
	for reads := 1; ; reads++ {
		critical, err := read(wire.HealthCritical)
		if err != nil {
			return nil, err
		}
		warning, err := read(wire.HealthWarning)
		if err != nil {
			return nil, err
		}
		index := max(critical.Index, warning.Index)
		if warning.Index != before.Index {
			if reads < maxFailingReads {
				before = warning
				continue
			}
			index = min(critical.Index, warning.Index) // the next request that waits sees at once what is missing here
		}
		warning.HealthChecks = append(critical.HealthChecks, warning.HealthChecks...)
		warning.Index, warning.ResultsFilteredByACLs = index, critical.ResultsFilteredByACLs || warning.ResultsFilteredByACLs
		return warning, nil
	}
}

// inParallel calls ask for the first maxFailingDetails of a list.
func inParallel[T any](list []T, ask func(T)) {
	var calls errgroup.Group
	calls.SetLimit(failingAtOnce)
	for _, v := range list[:min(len(list), maxFailingDetails)] {
		calls.Go(func() error { ask(v); return nil })
	}
	calls.Wait()
}
