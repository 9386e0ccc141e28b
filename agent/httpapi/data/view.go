package data

import (
	"context"
	"errors"
	"net/http"
	"time"

	"lictor/agent/acl"
	"lictor/agent/httpapi/cache"
	"lictor/agent/httpapi/handler"
	"lictor/agent/httpapi/reads"
	"lictor/agent/httpapi/views"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
	"lictor/rpc/wire/filter"
)

// This file answers requests for the instances of a service from a view. A view is this agent's copy of the instances, which a stream
// from a server keeps up to date (package views). A request that waits for a change of the view is parked if possible, which frees most
// of its memory (listener/parked.go). The handler then runs twice: the first pass parks the request, and the second pass answers it.
//
// A request may also wait for its pacing group: the blocking queries for one path, which are paused now and then if they are many, so
// that they cannot take all processors (reads/pacing.go).

// Views keeps the instances of services up to date. *views.Set implements it.
type Views interface {
	GetWithRights(ctx context.Context, service views.Service, minIndex uint64, rights *uint64, wait time.Duration) (*views.Revision, error)
	GetCached(ctx context.Context, service views.Service, minIndex uint64, rights *uint64, wait time.Duration) (*views.Revision, error)
	Queue(service views.Service, minIndex uint64, rights *uint64) *views.Ticket
}

// viewMayAnswer returns whether a view may answer the request. It may answer requests with
// ?index or ?cached, unless they sort by distance, choose a consistency or ask for the
// instances of a mesh, which only servers can do.
func (a *API) viewMayAnswer(r *handler.Request, req *wire.ServiceSpecificRequest) bool {
	o := &req.QueryOptions
	acceptsView := o.MinQueryIndex > 0 || o.UseCache
	return a.Views != nil && acceptsView && !req.Connect &&
		req.Source.Node == "" && !req.MergeCentralConfig && !o.RequireConsistent && o.MaxStaleDuration == 0 && !r.Params.Flag("leader")
}

// mayReadAllInstances reports whether the caller may read a service and all nodes. Only such a caller is answered from a view, because a
// view does not know whether the servers have left out instances because of ACLs.
func (a *API) mayReadAllInstances(r *handler.Request, req *wire.ServiceSpecificRequest) bool {
	if !a.AccessControl().Enabled {
		return true
	}
	c, err := r.Caller()
	if err != nil || c.Unknown && !a.AccessControl().AllowsDespiteOutage(c) {
		return false
	}
	inLocalDC := a.Servers.IsLocal(req.Datacenter) // rights may differ in another datacenter
	return inLocalDC && c.May(acl.Service, req.ServiceName, acl.Read) && c.SeesAll(acl.Node)
}

// answerFromView answers a request from this agent's view of the service, or parks the request. In both cases it returns true. It returns
// false if the view cannot answer. It has then shortened the wait time in req to what is left, and the caller sends req to the servers.
func (a *API) answerFromView(w http.ResponseWriter, r *handler.Request, read reads.Read, req *wire.ServiceSpecificRequest,
	onlyPassing bool) (bool, error) {
	o := &req.QueryOptions
	service := views.Service{Datacenter: req.Datacenter, Name: req.ServiceName, Token: r.Token()}
	minIndex := o.MinQueryIndex
	deadline := time.Now().Add(reads.WithJitter(o.MaxQueryTime))
	if r.Resumed.WasParked() { // the first pass has set the deadline, and has waited for the pause of its pacing group
		deadline, o.KnownRights = r.Resumed.Deadline, r.Resumed.Rights
	} else {
		a.Servers.JoinPacing(r, o)
	}
	mayPark := minIndex > 0 && time.Now().Before(deadline)
	if mayPark && !r.Resumed.WasParked() && !o.UseCache && !a.awaitView(r.Context(), service, deadline) {
		reads.WaitUntil(o, deadline)
		return false, nil
	}
	if mayPark && a.park(w, r, service, o, deadline) {
		return true, nil
	}
	r.Pacing.AwaitResume(r.Context())
	get := a.Views.GetWithRights
	if o.UseCache {
		get = a.Views.GetCached
	}
	revision, err := get(r.Context(), service, minIndex, &o.KnownRights, time.Until(deadline))
	if r.Context().Err() != nil { // the agent stops: answer now, as if the wait were over
		const lowestIndex, noWait = 1, 0 // Get returns the current instances at once
		revision, err = get(context.WithoutCancel(r.Context()), service, lowestIndex, new(uint64), noWait)
	}
	switch {
	case errors.Is(err, views.ErrBehind): // the view has not reached the caller's index, or has other rights
		o.MinQueryIndex, o.MaxQueryTime = 0, 0 // the wait is over
		return false, nil
	case errors.Is(err, views.ErrNoView):
		reads.WaitUntil(o, deadline)
		return false, nil
	case err != nil:
		return true, err
	}
	return true, a.writeRevision(w, r, revision, read, req, onlyPassing)
}

// writeRevision answers a request with the instances that a view has returned.
func (a *API) writeRevision(w http.ResponseWriter, r *handler.Request, revision *views.Revision, read reads.Read, req *wire.ServiceSpecificRequest,
	onlyPassing bool) (err error) {
	// Requests with the same key share one encoded answer. The full key is costly, and only needed if the request filters the
	// instances.
	key := read.Name
	if req.Filter != "" || req.TagFilter || len(req.NodeMetaFilters) > 0 {
		key, err = read.CacheKey()
		if err != nil {
			return err
		}
	}
	hasServer := revision.Lost.IsZero()
	answer := revision.Once(key, func() (any, int) {
		if hasServer {
			a.Servers.Cache.Forget(read) // an entry that has stood in for the view may be older than this answer, and must not do so again
		}
		answer := a.encodeRevision(revision, req, onlyPassing)
		return answer, cap(answer.Body) + len(answer.Body)/4 // WriteAnswer may add a compressed copy
	}).(*reads.Answer)
	if answer.Err != nil {
		handler.SetUnknownMeta(w.Header())
		return answer.Err
	}
	handler.SetMeta(w.Header(), handler.CacheableRead, &wire.QueryMeta{
		Index: revision.Index, KnownLeader: hasServer, LastContact: cache.AgeSince(revision.Lost),
		ConsistencyLevel: "stale", Backend: handler.StreamingBackend,
	})
	if req.UseCache {
		cache.SetHit(w.Header(), cache.AgeSince(revision.Lost))
	}
	return r.WriteAnswer(w, answer)
}

// encodeRevision encodes the answer that all requests with the same parameters share.
func (a *API) encodeRevision(revision *views.Revision, req *wire.ServiceSpecificRequest, onlyPassing bool) *reads.Answer {
	nodes := revision.Nodes
	if req.TagFilter || len(req.NodeMetaFilters) > 0 {
		nodes = nil
		for _, n := range revision.Nodes {
			if wire.HasTags(n.Service.Tags, req.ServiceTags) && wire.HasMeta(n.Node.Meta, req.NodeMetaFilters) {
				nodes = append(nodes, n)
			}
		}
	}
	nodes, err := filter.List(req.Filter, nodes)
	if err != nil {
		return &reads.Answer{Err: handler.FilterError(err)}
	}
	if a.translates(req.Datacenter) {
		nodes = handler.Convert(nodes, wanInstance)
	}
	body, _, err := apijson.Instances(nodes, onlyPassing).Encode(a.Servers.MaxResponse)
	return &reads.Answer{Body: body, Err: handler.RPCError(err)}
}

// awaitView waits for the first instances of a new view, because a request can be parked only on a view that has them. It returns false if
// no view can answer.
func (a *API) awaitView(ctx context.Context, service views.Service, deadline time.Time) bool {
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	_, err := a.Views.GetWithRights(ctx, service, 0, new(uint64), 0)
	return !errors.Is(err, views.ErrNoView)
}

// park parks a request that waits for a service until deadline. It returns false if that is not possible. The handler must then wait itself.
func (a *API) park(w http.ResponseWriter, r *handler.Request, service views.Service, o *wire.QueryOptions, deadline time.Time) bool {
	parked, ok := r.CanPark()
	if !ok {
		return false
	}
	ticket := a.Views.Queue(service, o.MinQueryIndex, &o.KnownRights) // nil if there is no need to wait for the view
	if ticket == nil && !r.Pacing.IsPaced() {                         // there is neither a change nor a pause to wait for
		return false
	}
	if !parked.Hijack(w, deadline, o.KnownRights) {
		ticket.Leave()
		return false
	}
	r.Park(parked, ticket)
	return true
}
