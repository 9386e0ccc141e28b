package agent

import (
	"cmp"
	"context"
	"slices"
	"time"

	"lictor/agent/config"
	"lictor/agent/httpapi/views"
	"lictor/agent/members"
	"lictor/agent/members/calleraddr"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/subscribe"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file connects the agent to the servers: by calls, and by streams of the changes of a service.

// openRouter creates the connection pool, the stream client and the router, which this agent uses to call servers.
func (a *Agent) openRouter(cfg *config.Config) {
	a.callsFrom = calleraddr.New(calleraddr.Config{
		Datacenter: cfg.Node.Datacenter, Server: cfg.Node.Server,
		AdvertiseLAN: cfg.Network.AdvertiseLAN, AdvertiseWAN: cfg.Network.AdvertiseWAN, Changed: a.announcer.Soon, Log: a.log,
	})
	a.conns = rpcclient.NewPool(rpcclient.PoolConfig{
		TLS:         a.tls,
		Log:         a.log.Named("rpc"),
		LocalAddr:   cfg.Network.Source(),
		Introducer:  a.callsFrom,
		CallTimeout: cfg.Limits.RPCClientTimeout,
		ReplyBytes:  maxResponse(cfg.Limits),
		Memory:      a.memory,
	})
	a.streams = subscribe.NewClient(a.conns.Dial)
	a.router = rpcroute.New(cfg.Node.Datacenter, a.conns, rpcroute.Options{
		HoldTimeout: cfg.Limits.RPCHoldTimeout,
		Rate:        cfg.Limits.RPCRate,
		Burst:       cfg.Limits.RPCMaxBurst,
		Nodes:       func() int { return a.lan.NumAlive() }, // the pool is opened later
		// A server learns from Raft who leads, and forwards requests itself.
		FollowLeader: !cfg.Node.Server,
		Gossip:       lanPinger{a},
	})
	a.callsFrom.UseConnections(a.conns, a.router)
	a.writer = a.router.Writer(func() bool { return members.TakeWriteIDs(a.lan.ServerMembers(), cfg.Node.Datacenter) })
}

// lanPinger implements rpcclient.Pinger with the agent's LAN pool, which is opened after the router.
type lanPinger struct{ a *Agent }

func (p lanPinger) Ping(server string) bool {
	return slices.ContainsFunc(p.a.lan.MembersNamed(server), p.a.lan.AnswersOverUDP)
}

func (p lanPinger) PingOverTCP(server string) bool {
	return slices.ContainsFunc(p.a.lan.MembersNamed(server), p.a.lan.AnswersOverTCP)
}

// RPC calls a method of this agent's own server or, on a client agent, of a server of its
// datacenter. The server forwards requests for other datacenters. The caller must not
// change what reply points to, because it may be shared.
func (a *Agent) RPC(ctx context.Context, method string, args, reply any) error {
	err := a.servers.Call(ctx, method, args, reply)
	if err != nil {
		a.checkup.NoteFailedCall(method, err)
	} else {
		a.access.NoteCall(method, args, reply)
	}
	return err
}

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
		if slices.Contains(a.router.KnownDatacenters(), dc) {
			errIfNoServer = wire.ErrRemoteDCUnreachable
		}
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

// openViews creates the views of a client agent. A view is a local copy of the instances of a service, from which the agent answers
// blocking queries. A server agent reads its own state instead.
func (a *Agent) openViews(cfg *config.Config) {
	if !cfg.Node.Server && cfg.HTTP.Streaming {
		a.views = views.New(views.Config{
			Datacenter: cfg.Node.Datacenter,
			Subscribe: func(ctx context.Context, attempt int, r *subscribe.Request) (views.Stream, error) {
				if !a.directory.StreamsReadable() {
					return nil, subscribe.Status(subscribe.Unimplemented,
						"Consul 1.22 and later servers send ports in streams, which Lictor cannot read")
				}
				return a.subscribe(ctx, attempt, r)
			},
			Nodes:   func() int { return a.lan.NumAlive() },
			OnLimit: a.checkup.NoteLimit,
			Log:     a.log.Named("views"),
		})
	}
}

// recheckHTTPSEvery is how often the agent closes the HTTPS connections whose certificate has expired. RPC connections stay open: see
// tlsutil.OpenConn.
const recheckHTTPSEvery = time.Minute

// closeRefused closes the connections that the current TLS settings would refuse. Calls in progress finish first.
func (a *Agent) closeRefused() {
	a.role.Recheck()
	a.api.Recheck()
}

// renewConns replaces connections after a change of the TLS settings: connections that the new settings refuse, and
// long-lived connections whose handshake would now be different. The others stay, because their peer's certificate may have expired.
func (a *Agent) renewConns(oldRPCSettings tlsutil.Settings) {
	a.conns.Recheck()
	a.closeRefused()
	if oldRPCSettings.DialsLike(a.tls.RPC()) {
		return
	}
	a.streams.Reset()
	a.role.RenewConns()
}
