package httpapi

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"sync"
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
	here := req.Datacenter == "" || req.Datacenter == a.cfg.Data.Datacenter // rights may differ elsewhere
	return err == nil && here && c.May(acl.Service, req.ServiceName, acl.Read) && c.SeesAll(acl.Node)
}

// answerViewed answers a request from this agent's view of the service. It returns false
// if the view cannot answer; the caller then sends req to the servers.
func (a *API) answerViewed(w http.ResponseWriter, r *request, read cachedRead, req *wire.ServiceSpecificRequest, passing bool) (bool, error) {
	o := &req.QueryOptions
	of := views.Service{Datacenter: req.Datacenter, Name: req.ServiceName, Token: r.token()}
	after, end := o.MinQueryIndex, time.Now().Add(o.MaxQueryTime+rand.N(o.MaxQueryTime/16+1))
	before := r.resumed()
	if !before.end.IsZero() {
		end = before.end
		if before.news {
			after = 0
		}
	}
	if before.end.IsZero() { // otherwise, it has had its turn
		a.takePlace(r, o)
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
		if o.MinQueryIndex > 0 {
			o.MaxQueryTime = max(time.Until(end), time.Millisecond)
		}
		return false, nil
	case err != nil:
		return true, err
	case after > 0 && !a.seesInstances(r, req): // the token has lost rights during the wait
		return false, nil
	}
	key := read.variant
	if o.Filter != "" || req.TagFilter || len(req.NodeMetaFilters) > 0 {
		if key, err = read.key(); err != nil {
			return true, err
		}
	}
	body := revision.Once(key, func() any { return a.encodeViewed(revision, req, passing) }).(*sharedBody)
	if body.err != nil {
		unknownMeta(w.Header())
		return true, body.err
	}
	setMeta(w.Header(), cacheable, &wire.QueryMeta{Index: revision.Index, KnownLeader: revision.Lost.IsZero(), ConsistencyLevel: "stale", Backend: 1})
	if o.UseCache {
		age := time.Duration(0)
		if !revision.Lost.IsZero() {
			age = time.Since(revision.Lost)
		}
		setCacheHeaders(w.Header(), true, age)
	}
	a.writeShared(w, r, body)
	return true, nil
}

// encodeViewed encodes the answer that all requests with the same parameters share.
func (a *API) encodeViewed(revision *views.Revision, req *wire.ServiceSpecificRequest, passing bool) *sharedBody {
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
		return &sharedBody{err: err}
	}
	nodes = wanAll(a.translates(req.Datacenter), nodes, wanInstance)
	return a.newSharedBody(answers.AppendInstances(nil, nodes, passing))
}

// sharedBody is an answer that many requests share. It is compressed only once.
type sharedBody struct {
	plain      []byte
	compressed func() []byte // compresses plain with the first call
	err        error
}

func (a *API) newSharedBody(plain []byte) *sharedBody {
	return &sharedBody{plain: plain, compressed: sync.OnceValue(func() []byte { return a.compressor.compress(plain) })}
}

// writeShared answers with b, compressed if the client accepts that.
func (a *API) writeShared(w http.ResponseWriter, r *request, b *sharedBody) {
	if len(b.plain) < gzipAbove || a.pretty(r) || !wantsGzip(r.Header.Get("Accept-Encoding")) {
		a.writeEncoded(w, r, http.StatusOK, b.plain)
		return
	}
	w.Header()["Content-Encoding"] = encodingGzip
	a.writeWhole(w, http.StatusOK, b.compressed())
}
