package agent

import (
	"cmp"
	"context"
	"errors"
	"time"

	"lictor/agent/config"
	"lictor/agent/httpapi/views"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
)

// subscribe opens a stream of changes from a server. A server agent asks the datacenter
// that the request names. A client agent asks its own datacenter, whose servers forward
// the request. subscribe tries all known servers; attempt selects the first one.
func (a *Agent) subscribe(ctx context.Context, attempt int, req *subscribe.Request) (stream *subscribe.Stream, err error) {
	node := &a.cfg.Load().Node
	dc, err := node.Datacenter, wire.ErrNoServers
	if node.Server && req.Datacenter != dc {
		dc, err = cmp.Or(req.Datacenter, dc), wire.ErrNoPath
	}
	targets := a.router.Servers(dc)
	for i := range targets {
		if stream, err = a.streams.Subscribe(ctx, targets[(attempt+i)%len(targets)], req); err == nil {
			return stream, nil
		}
	}
	return nil, err
}

// openViews creates the views of a client agent. A server agent reads its own state
// instead.
func (a *Agent) openViews(cfg *config.Config) {
	if !cfg.Node.Server && cfg.HTTP.Streaming {
		a.views = views.New(views.Config{
			Datacenter: cfg.Node.Datacenter,
			Subscribe: func(ctx context.Context, attempt int, r *subscribe.Request) (views.Stream, error) {
				if !a.directory.StreamsReadable() {
					return nil, subscribe.Status(subscribe.Unimplemented, "servers of Consul 1.22 or later send ports in streams, which Lictor cannot read")
				}
				return a.subscribe(ctx, attempt, r)
			},
			Log: a.log.Named("views"),
		})
	}
}

// viewedForDNS answers a blocking query for the instances of a service from a view. It returns
// false if it cannot. The caller then sends args to the servers, for the rest of the wait. set may be nil.
func viewedForDNS(ctx context.Context, set *views.Set, method string, args, reply any) bool {
	req, ok := args.(*wire.ServiceSpecificRequest)
	if set == nil || !ok || method != wire.MethodHealthServiceNodes || req.MinQueryIndex == 0 || !req.AllowStale {
		return false
	}
	end := time.Now().Add(req.MaxQueryTime)
	revision, err := set.Get(ctx, views.Service{Datacenter: req.Datacenter, Name: req.ServiceName, Token: req.Token}, req.MinQueryIndex, req.MaxQueryTime)
	switch {
	case errors.Is(err, views.ErrBehind):
		req.MinQueryIndex, req.MaxQueryTime = 0, 0 // the wait is over
		return false
	case err != nil:
		req.MaxQueryTime = max(time.Until(end), time.Millisecond)
		return false
	}
	out := reply.(*wire.IndexedCheckServiceNodes)
	for _, n := range revision.Nodes {
		if !req.TagFilter || wire.HasTags(n.Service.Tags, req.ServiceTags) {
			out.Nodes = append(out.Nodes, n)
		}
	}
	out.QueryMeta = wire.QueryMeta{Index: revision.Index, KnownLeader: true, ConsistencyLevel: "stale", Backend: 1}
	return true
}
