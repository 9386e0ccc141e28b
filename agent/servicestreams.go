package agent

import (
	"cmp"
	"context"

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
