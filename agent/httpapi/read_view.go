package httpapi

import (
	"context"
	"errors"
	"net/http"
	"time"

	"lictor/agent/acl"
	"lictor/agent/httpapi/listener"
	"lictor/agent/httpapi/reads"
	"lictor/agent/httpapi/views"
	"lictor/rpc/wire"
	"lictor/rpc/wire/answers"
	"lictor/rpc/wire/filter"
)

// This file answers requests for the instances of a service from a view. A view is this agent's copy of the instances, which a stream
// from a server keeps up to date (package views). A request that waits for a change of the view is parked if possible, which frees most
// of its memory (listener/parked.go).

// Views keeps the instances of services up to date. *views.Set implements it.
type Views interface {
	Get(ctx context.Context, of views.Service, after uint64, wait time.Duration) (*views.Revision, error)
	Queue(of views.Service, after uint64) *views.Ticket
}

// viewable returns whether a view may answer the request. It may answer requests with
// ?index or ?cached, unless they sort by distance or choose a consistency, which only
// servers can do.
func (a *API) viewable(r *request, req *wire.ServiceSpecificRequest) bool {
	o := &req.QueryOptions
	acceptsView := o.MinQueryIndex > 0 || o.UseCache
	return a.cfg.Views != nil && acceptsView &&
		req.Source.Node == "" && !req.MergeCentralConfig && !o.RequireConsistent && o.MaxStaleDuration == 0 && !r.q.flag("leader")
}

// seesInstances reports whether the caller may read a service and all nodes. Only such a caller is answered from a view, because a
// view does not know whether the servers have filtered its instances.
func (a *API) seesInstances(r *request, req *wire.ServiceSpecificRequest) bool {
	if !a.cfg.Backend.AccessControl().Enabled {
		return true
	}
	c, err := a.caller(r)
	here := a.isLocal(req.Datacenter) // rights may differ elsewhere
	return err == nil && here && c.May(acl.Service, req.ServiceName, acl.Read) && c.SeesAll(acl.Node)
}

// answerViewed answers a request from this agent's view of the service, or parks the request. In both cases it returns true. It returns
// false if the view cannot answer. It has then shortened the wait time in req to what is left, and the caller sends req to the servers.
func (a *API) answerViewed(w http.ResponseWriter, r *request, read reads.Read, req *wire.ServiceSpecificRequest,
	passing bool) (bool, error) {
	o := &req.QueryOptions
	of := views.Service{Datacenter: req.Datacenter, Name: req.ServiceName, Token: r.token()}
	after, end := o.MinQueryIndex, time.Now().Add(reads.WithJitter(o.MaxQueryTime))
	resumed := r.resumed
	if resumed.End.IsZero() {
		a.joinPacing(r, o)
	} else { // the request was parked, and has been paced already
		end = resumed.End
	}
	mayPark := after > 0 && !resumed.Stay && time.Now().Before(end)
	if mayPark && a.park(w, r, of, after, end) {
		return true, nil
	}
	r.pacing.AwaitTurn(r.Context())
	revision, err := a.cfg.Views.Get(r.Context(), of, after, time.Until(end))
	if r.Context().Err() != nil { // the agent stops: answer now, as if the wait were over
		// The index 1 with no wait returns the current instances at once.
		revision, err = a.cfg.Views.Get(context.WithoutCancel(r.Context()), of, 1, 0)
	}
	switch {
	case errors.Is(err, views.ErrBehind):
		o.MinQueryIndex, o.MaxQueryTime = 0, 0 // the wait is over
		return false, nil
	case errors.Is(err, views.ErrNoView):
		reads.WaitUntil(o, end)
		return false, nil
	case err != nil:
		return true, err
	}
	// Requests with the same key share one encoded answer. The full key is costly, and only needed if the request filters the
	// instances.
	key := read.Name
	if o.Filter != "" || req.TagFilter || len(req.NodeMetaFilters) > 0 {
		key, err = read.CacheKey()
		if err != nil {
			return true, err
		}
	}
	got := revision.Once(key, func() any { return a.encodeViewed(revision, req, passing) }).(*reads.Answer)
	if got.Err != nil {
		unknownMeta(w.Header())
		return true, got.Err
	}
	setMeta(w.Header(), cacheable, &wire.QueryMeta{
		Index: revision.Index, KnownLeader: revision.Lost.IsZero(), LastContact: reads.AgeSince(revision.Lost),
		ConsistencyLevel: "stale", Backend: streamingBackend,
	})
	if o.UseCache {
		setCacheHeaders(w.Header(), true, reads.AgeSince(revision.Lost))
	}
	return true, a.writeAnswer(w, r, got)
}

// encodeViewed encodes the answer that all requests with the same parameters share.
func (a *API) encodeViewed(revision *views.Revision, req *wire.ServiceSpecificRequest, passing bool) *reads.Answer {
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
		return &reads.Answer{Err: err}
	}
	nodes = wanAll(a.translates(req.Datacenter), nodes, wanInstance)
	return &reads.Answer{Body: answers.AppendInstances(nil, nodes, passing)}
}

// park parks a request that waits for a service until end. It returns false if that is not possible. The handler must then wait itself.
func (a *API) park(w http.ResponseWriter, r *request, of views.Service, after uint64, end time.Time) bool {
	if r.head {
		return false
	}
	parked, ok := listener.CanPark(r.Request)
	if !ok {
		return false
	}
	ticket := a.cfg.Views.Queue(of, after)
	if ticket == nil && !r.pacing.IsPaced() { // there is neither a change nor a pause to wait for
		return false
	}
	if !parked.Hijack(w, end) {
		ticket.Leave()
		return false
	}
	if t, ok := w.(*timedWriter); ok && t.audit != nil { // the audit entry stays open, and moves to the connection
		t.audit.Shrink()
		parked.KeepAudit(t.audit)
		t.audit, r.audit = nil, nil
	}
	parked.Wait(a.whileCredential(r), ticket, r.pacing)
	r.pacing = nil // the parked request leaves the group itself
	return true
}
