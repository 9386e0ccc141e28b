package cluster

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"lictor/agent/httpapi/handler"
	"lictor/agent/telemetry/health"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file answers /v1/health/failing from two sources. The catalog has the checks that fail. The servers report their own problems
// (wire.Problems), such as a missing leader. The route is needed most when the servers have problems, so it answers with as much as it
// can still read.

// Failing answers with everything that is not healthy. A problem of the servers may prevent the read of the catalog, or the read
// from the leader (reply.Unanswered). The answer is then an error, as for any other read. With ?explain, it is the list of problems.
func (a *API) Failing(w http.ResponseWriter, r *handler.Request) error {
	if r.Params.Flag("local") {
		return r.WriteJSON(w, a.knownProblems(r))
	}
	req := wire.DCSpecificRequest{Datacenter: r.DC()}
	if err := a.Servers.ParseOptions(r, handler.DiscoveryRead, &req.QueryOptions); err != nil {
		return err
	}
	reply, err := a.failingWithProblems(r, req)
	if err == nil && reply.Unanswered && !r.Params.Flag("explain") {
		err = a.unansweredError(r.DC(), reply.Problems[0])
	}
	if err != nil {
		handler.SetUnknownMeta(w.Header())
		return err
	}
	handler.SetMeta(w.Header(), handler.DiscoveryRead, reply.Meta())
	return r.WriteJSON(w, reply.Failing)
}

// knownProblems returns the answer for ?local, which costs the servers nothing.
func (a *API) knownProblems(r *handler.Request) wire.Failing {
	answer := catalogNotRead().Failing
	if a.KnownProblems != nil && a.Servers.IsLocal(r.DC()) {
		report := a.addVisible(r.Context(), r, &wire.ServerProblems{}, a.KnownProblems())
		answer.Problems, answer.Notices = report.Problems, report.Notices
	}
	return answer
}

// failingWithProblems reads the catalog, and adds the problems of the servers.
//
// Problems have no index, so a blocking query cannot wait for their end. The client polls instead:
//   - An answer with problems has the lowest index, 1. The client's next blocking query therefore does not wait for the catalog.
//   - If there are still problems, that query sleeps for problemsInterval before it is answered.
func (a *API) failingWithProblems(r *handler.Request, req wire.DCSpecificRequest) (*wire.IndexedFailing, error) {
	report, err := a.askProblems(r.Context(), r)
	if err == nil && needsPolling(report) && req.MinQueryIndex > 0 { // pause in place of the blocking query
		req.MinQueryIndex = 0
		sleep.For(r.Context(), min(problemsInterval, req.MaxQueryTime))
		report, err = a.askProblems(r.Context(), r)
	}
	var reply *wire.IndexedFailing
	if err == nil && !report.Problems.StopWrites() {
		reply, report, err = a.readUntilProblems(r, req, report)
	}
	if err == nil && reply == nil { // writes fail, or a new problem has ended the read
		reply, err = a.readDespiteProblems(r.Context(), req, report.Problems)
	}
	if wire.RefusedByLoad(err) && r.Params.Flag("explain") {
		report = a.addVisible(r.Context(), r, cmp.Or(report, &wire.ServerProblems{}), a.ownProblems(r))
		if slices.ContainsFunc(report.Problems, func(p wire.Problem) bool { return p.Kind == wire.ProblemLimit }) {
			reply, err = catalogNotRead(), nil
		}
	}
	if err != nil {
		return nil, err
	}
	reply.SetProblems(health.Combine(slices.Concat(report.Problems, report.Notices), &reply.Failing))
	reply.ResultsFilteredByACLs = reply.ResultsFilteredByACLs || report.ResultsFilteredByACLs
	if needsPolling(report) {
		reply.Index = 1
	}
	return reply, nil
}

// needsPolling reports whether the report has a problem whose end would not wake a blocking query.
func needsPolling(report *wire.ServerProblems) bool {
	return len(report.Problems.WithoutOwnField()) > 0
}

// differs reports whether a problem or a notice has begun or ended between two reports.
func differs(a, b *wire.ServerProblems) bool {
	same := func(x, y wire.Problem) bool { return x.ID() == y.ID() }
	return !slices.EqualFunc(a.Problems, b.Problems, same) || !slices.EqualFunc(a.Notices, b.Notices, same)
}

func catalogNotRead() *wire.IndexedFailing {
	return &wire.IndexedFailing{Failing: wire.Failing{
		Nodes: []*wire.FailingNode{}, Services: []*wire.FailingService{}, CatalogNotRead: true, Unanswered: true,
	}}
}

// readUntilProblems reads the failing checks from the catalog. The read can take long, because it is a blocking query or because
// the leader hangs. Meanwhile readUntilProblems polls for problems. Usually it returns the reply and knownProblems. If there are then
// other problems, or writes fail, or the servers stop answering, it gives up the read. It returns a nil reply, the latest problems and
// no error.
func (a *API) readUntilProblems(r *handler.Request, req wire.DCSpecificRequest, knownProblems *wire.ServerProblems) (
	*wire.IndexedFailing, *wire.ServerProblems, error) {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	var newProblems *wire.ServerProblems
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for sleep.For(ctx, problemsInterval) {
			latest, err := a.askProblems(ctx, r)
			if err != nil {
				continue // the read reports errors
			}
			if latest.Problems.StopWrites() || differs(latest, knownProblems) {
				newProblems = latest
				cancel()
			}
		}
	})
	reply, err := a.readFailing(ctx, req)
	cancel()
	watcher.Wait()
	switch {
	case newProblems != nil:
		return nil, newProblems, nil
	case health.MeansNoAnswer(err) && r.Context().Err() == nil: // the servers have stopped answering during the read
		return nil, a.noAnswerProblem(r.Context(), r, err), nil
	}
	return reply, knownProblems, err
}

// readDespiteProblems reads the failing checks from the catalog while the servers have problems. If writes fail, the leader may be
// gone, so it asks any server, unless the request has ?consistent. Two flags in the reply tell what is missing:
//   - Unanswered alone: the request has asked for the leader, but there is none. The data may be stale.
//   - Unanswered and CatalogNotRead: no server has answered. The reply has no data, but the caller can still add the problems.
func (a *API) readDespiteProblems(ctx context.Context, req wire.DCSpecificRequest, problems wire.Problems) (*wire.IndexedFailing, error) {
	req.MinQueryIndex = 0
	if !problems.StopWrites() {
		return a.readFailing(ctx, req)
	}
	if kind := problems[0].Kind; kind == wire.ProblemNoServer || kind == wire.ProblemUnreachable {
		return catalogNotRead(), nil
	}
	shortCtx, cancel := context.WithTimeout(ctx, lastResortTimeout)
	defer cancel()
	needsLeader := !req.AllowStale
	req.AllowStale = !req.RequireConsistent
	req.HeadStart = lastResortHeadStart // after this time, other servers are asked too
	reply, err := a.readFailing(shortCtx, req)
	gaveUp := shortCtx.Err() != nil || health.MeansNoAnswer(err)
	if err != nil && gaveUp && ctx.Err() == nil {
		return catalogNotRead(), nil
	}
	if err == nil && needsLeader {
		reply.Unanswered = problems.LackLeader() || !reply.KnownLeader
	}
	return reply, err
}

// readFailing reads what fails in the catalog.
func (a *API) readFailing(ctx context.Context, req wire.DCSpecificRequest) (*wire.IndexedFailing, error) {
	reply, err := a.Servers.SendToLictor[wire.IndexedFailing](ctx, wire.MethodHealthFailing, new(req))
	if errors.Is(err, wire.ErrNoMethod) {
		return a.gatherFailing(ctx, wire.ChecksInStateRequest{Datacenter: req.Datacenter, QueryOptions: req.QueryOptions})
	}
	return reply, err
}

// Limits of gatherFailing. They are needed because a failed network switch can take down a thousand nodes.
const (
	maxFailingDetails     = 50              // nodes and services about which the servers are asked again
	failingAtOnce         = 8               // concurrent calls to the servers
	failingDetailsTimeout = 5 * time.Second // for all calls about these nodes and services together
	maxFailingReads       = 5               // attempts of failingChecks to get two reads that agree
)

// gatherFailing is the fallback of readFailing for Consul servers, which lack the method. It reads the failing checks,
// and then all instances of the failing services in order to count them.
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
	o.Filter = "" // the filter selects checks, and does not apply to the following reads
	// The details are optional: the answer leaves out those that the servers do not send in time.
	detailsCtx, cancel := context.WithTimeout(ctx, failingDetailsTimeout)
	defer cancel()
	var nodesRead atomic.Int64
	findServices := func(nodes []*wire.FailingNode) {
		readFirstDetails(nodes, func(n *wire.FailingNode) {
			nodeRequest := &wire.NodeSpecificRequest{Datacenter: req.Datacenter, Node: n.Node, QueryOptions: o}
			reply, err := a.Servers.Send[wire.IndexedNodeServices](detailsCtx, wire.MethodCatalogNodeServices, nodeRequest)
			if err != nil {
				return
			}
			nodesRead.Add(1)
			if reply.NodeServices == nil {
				return
			}
			var names []string
			for _, s := range reply.NodeServices.Services {
				names = append(names, s.Service)
			}
			n.SetServices(names)
		})
	}
	countInstances := func(services []*wire.FailingService) {
		readFirstDetails(services, func(s *wire.FailingService) {
			serviceRequest := &wire.ServiceSpecificRequest{Datacenter: req.Datacenter, ServiceName: s.Service, QueryOptions: o}
			reply, err := a.Servers.Send[wire.IndexedCheckServiceNodes](detailsCtx, wire.MethodHealthServiceNodes, serviceRequest)
			if err != nil {
				return
			}
			s.Instances = len(reply.Nodes)
			for _, i := range reply.Nodes {
				if slices.ContainsFunc(i.Checks, func(c *wire.HealthCheck) bool { return c.Status != wire.HealthPassing }) {
					s.Failing++
				}
				if wire.InMaintenance(i.Checks) {
					s.Maintenance++
				}
			}
		})
	}
	f := wire.NewFailing(checks.HealthChecks, findServices, countInstances)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	f.NodesNotRead = len(f.Nodes) - int(nodesRead.Load())
	return &wire.IndexedFailing{Failing: *f, QueryMeta: checks.QueryMeta}, nil
}

// waitForFailing returns when the set of failing checks changes, or when the wait time is over. It ignores errors, because the
// read that follows reports them.
func (a *API) waitForFailing(ctx context.Context, req wire.ChecksInStateRequest) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var waits sync.WaitGroup
	for _, state := range []string{wire.HealthCritical, wire.HealthWarning} {
		stateReq := req
		stateReq.State = state
		waits.Go(func() {
			defer cancel() // a change of one state is enough
			a.Servers.Send[wire.IndexedHealthChecks](ctx, wire.MethodHealthChecksInState, &stateReq)
		})
	}
	waits.Wait()
}

// failingChecks returns the checks that do not pass. The servers return only one state per call, and a check that changes between
// warning and critical between two calls could be missed. So the warnings are read before and after the critical checks, until
// both reads agree.
//
// After maxFailingReads attempts, failingChecks returns its last result, even if the reads disagree.
func (a *API) failingChecks(ctx context.Context, req wire.ChecksInStateRequest) (*wire.IndexedHealthChecks, error) {
	read := func(state string) (*wire.IndexedHealthChecks, error) {
		stateReq := req
		stateReq.State = state
		return a.Servers.Send[wire.IndexedHealthChecks](ctx, wire.MethodHealthChecksInState, &stateReq)
	}
	earlierWarning, err := read(wire.HealthWarning)
	if err != nil {
		return nil, err
	}
	for attempt := 1; ; attempt++ {
		critical, err := read(wire.HealthCritical)
		if err != nil {
			return nil, err
		}
		warning, err := read(wire.HealthWarning)
		if err != nil {
			return nil, err
		}
		index := max(critical.Index, warning.Index)
		if warning.Index != earlierWarning.Index {
			if attempt < maxFailingReads {
				earlierWarning = warning
				continue
			}
			index = min(critical.Index, warning.Index) // so that the next blocking query returns at once with any missed change
		}
		merged := warning // keeps the metadata of the latest read
		merged.HealthChecks = append(critical.HealthChecks, warning.HealthChecks...)
		merged.Index = index
		merged.ResultsFilteredByACLs = critical.ResultsFilteredByACLs || warning.ResultsFilteredByACLs
		return merged, nil
	}
}

// readFirstDetails calls readDetails for the first maxFailingDetails elements of a list, and returns when all calls have ended.
func readFirstDetails[T any](list []T, readDetails func(T)) {
	var calls errgroup.Group
	calls.SetLimit(failingAtOnce)
	for _, v := range list[:min(len(list), maxFailingDetails)] {
		calls.Go(func() error { readDetails(v); return nil })
	}
	calls.Wait()
}
