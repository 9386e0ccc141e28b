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

// This file connects the agent to the streams over which servers send the changes of a service. A client agent keeps a view of
// each service that it follows: a local copy of the instances, from which it answers blocking queries.

// subscribe opens a stream of changes from a server. A server agent asks the datacenter
// that the request names. A client agent asks its own datacenter, whose servers forward
// the request. subscribe tries all known servers; the number attempt selects the server that it tries first.
func (a *Agent) subscribe(ctx context.Context, attempt int, req *subscribe.Request) (stream *subscribe.Stream, err error) {
	node := &a.cfg.Load().Node
	dc := node.Datacenter
	errIfNoServer := wire.ErrNoServers
	if node.Server && req.Datacenter != dc {
		dc = cmp.Or(req.Datacenter, dc)
		errIfNoServer = wire.ErrNoPath
	}
	targets := a.router.Servers(dc)
	if len(targets) == 0 {
		return nil, errIfNoServer
	}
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
					return nil, subscribe.Status(subscribe.Unimplemented,
						"servers of Consul 1.22 or later send ports in streams, which Lictor cannot read")
				}
				return a.subscribe(ctx, attempt, r)
			},
			Nodes: func() int { return a.lan.NumAlive() },
			Log:   a.log.Named("views"),
		})
	}
}

// answerDNSFromView answers a blocking query for the instances of a service from a streaming view. serviceViews may be nil. If the
// view cannot answer, answerDNSFromView reduces the wait time in args to what remains and returns false. The caller then
// sends args to the servers.
func answerDNSFromView(ctx context.Context, serviceViews *views.Set, method string, args, reply any) bool {
	req, ok := args.(*wire.ServiceSpecificRequest)
	if serviceViews == nil || !ok || method != wire.MethodHealthServiceNodes {
		return false
	}
	isStaleBlockingQuery := req.MinQueryIndex != 0 && req.AllowStale
	if !isStaleBlockingQuery {
		return false
	}
	deadline := time.Now().Add(req.MaxQueryTime)
	service := views.Service{Datacenter: req.Datacenter, Name: req.ServiceName, Token: req.Token}
	revision, err := serviceViews.GetWithRights(ctx, service, req.MinQueryIndex, req.KnownRights, req.MaxQueryTime)
	switch {
	case errors.Is(err, views.ErrBehind):
		// The wait time is used up, and the view may be older than the data of the caller. The servers must answer at once.
		req.MinQueryIndex, req.MaxQueryTime = 0, 0
		return false
	case err != nil:
		req.MaxQueryTime = max(time.Until(deadline), time.Millisecond)
		return false
	}
	out := reply.(*wire.IndexedCheckServiceNodes)
	for _, n := range revision.Nodes {
		if !req.TagFilter || wire.HasTags(n.Service.Tags, req.ServiceTags) {
			out.Nodes = append(out.Nodes, n)
		}
	}
	// Backend 1 says that the answer is from a stream.
	out.QueryMeta = wire.QueryMeta{Index: revision.Index, KnownLeader: true, ConsistencyLevel: "stale", Backend: 1, Rights: revision.Rights}
	return true
}
