package httpapi

import (
	"context"
	"errors"
	"net/http"
	"time"

	"lictor/agent/acl"
	"lictor/agent/httpapi/views"
	"lictor/rpc/wire"
	"lictor/rpc/wire/answers"
	"lictor/rpc/wire/filter"
)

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
	return a.cfg.Views != nil && (o.MinQueryIndex > 0 || o.UseCache) &&
		req.Source.Node == "" && !req.MergeCentralConfig && !o.RequireConsistent && o.MaxStaleDuration == 0 && !r.q.flag("leader")
}

// seesInstances returns whether the caller may read a service and all nodes. A view has no word
// about what the servers have left out of it, so they answer everybody else.
func (a *API) seesInstances(r *request, req *wire.ServiceSpecificRequest) bool {
	if !a.cfg.Backend.AccessControl().Enabled {
		return true
	}
	c, err := a.caller(r)
	here := a.isLocal(req.Datacenter) // rights may differ elsewhere
	return err == nil && here && c.May(acl.Service, req.ServiceName, acl.Read) && c.SeesAll(acl.Node)
}

// answerViewed answers a request from this agent's view of the service. It returns false
// if the view cannot answer; the caller then sends req to the servers.
func (a *API) answerViewed(w http.ResponseWriter, r *request, read read, req *wire.ServiceSpecificRequest, passing bool) (bool, error) {
	o := &req.QueryOptions
	of := views.Service{Datacenter: req.Datacenter, Name: req.ServiceName, Token: r.token()}
	after, end := o.MinQueryIndex, time.Now().Add(withJitter(o.MaxQueryTime))
	before := r.resumed()
	if before.end.IsZero() {
		a.takePlace(r, o)
	} else { // it has had its turn
		end = before.end
	}
	if before.news {
		after = 0
	}
	if after > 0 && !before.stay && time.Now().Before(end) && a.park(w, r, of, after, end) {
		return true, nil
	}
	r.place.awaitTurn(r.Context())
	revision, err := a.cfg.Views.Get(r.Context(), of, after, time.Until(end))
	if r.Context().Err() != nil { // the agent stops: answer now, as if the wait were over
		revision, err = a.cfg.Views.Get(context.WithoutCancel(r.Context()), of, 1, 0)
	}
	switch {
	case errors.Is(err, views.ErrBehind):
		o.MinQueryIndex, o.MaxQueryTime = 0, 0 // the wait is over
		return false, nil
	case errors.Is(err, views.ErrNoView):
		waitUntil(o, end)
		return false, nil
	case err != nil:
		return true, err
	case after > 0 && !a.seesInstances(r, req): // the token has lost rights during the wait
		return false, nil
	}
	key := read.name
	if o.Filter != "" || req.TagFilter || len(req.NodeMetaFilters) > 0 {
		if key, err = read.key(anyAge); err != nil {
			return true, err
		}
	}
	got := revision.Once(key, func() any { return a.encodeViewed(revision, req, passing) }).(*answer)
	if got.err != nil {
		unknownMeta(w.Header())
		return true, got.err
	}
	setMeta(w.Header(), cacheable, &wire.QueryMeta{Index: revision.Index, KnownLeader: revision.Lost.IsZero(), ConsistencyLevel: "stale", Backend: 1})
	if o.UseCache {
		setCacheHeaders(w.Header(), true, ageSince(revision.Lost))
	}
	return true, a.writeAnswer(w, r, got)
}

// encodeViewed encodes the answer that all requests with the same parameters share.
func (a *API) encodeViewed(revision *views.Revision, req *wire.ServiceSpecificRequest, passing bool) *answer {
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
		return &answer{err: err}
	}
	nodes = wanAll(a.translates(req.Datacenter), nodes, wanInstance)
	return &answer{body: answers.AppendInstances(nil, nodes, passing)}
}
