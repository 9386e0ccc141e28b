package route

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"lictor/internal/flight"
	"lictor/internal/sleep"
	"lictor/rpc/client"
)

// Options configures a Router. Zero fields mean the defaults in the comments.
type Options struct {
	HoldTimeout time.Duration // performance.rpc_hold_timeout; 7s
	Rate        float64       // limits.rpc_rate, in calls per second; no limit
	Burst       int           // limits.rpc_max_burst; 1000
	Rebalance   time.Duration // shortest time between changes of server; 2m
	// Nodes returns the size of the cluster. In a large cluster, the router changes its
	// server less often, and does not prefer the leader. The default returns 0.
	Nodes func() int
	// FollowLeader makes Run ask the servers of the local datacenter who the leader is, unless the cluster is large.
	FollowLeader bool
	// Gossip lets a client agent of a large cluster find out without a handshake whether a server is worth one. It may be nil.
	Gossip client.Pinger
}

// Router knows the servers of every datacenter and picks one for each call. Its methods
// may be called from any goroutine.
type Router struct {
	local             string // the name of this agent's datacenter
	pool              *client.Pool
	opts              Options
	limit             *rate.Limiter
	leaderQueryWanted chan struct{} // tells Run to ask a server for the leader
	// searches lets all blocking queries that leave one server share one search for another server.
	searches       flight.Group[client.Target, string]
	serverAppeared sleep.Signal // raised when a list gets a new server, or a silent connection answers

	mu sync.Mutex // guards the fields below
	// servers has the servers by datacenter. Calls go to the first server of each list: the "server in use". A datacenter that has lost all its
	// servers has an empty list. Calls to it fail with wire.ErrRemoteDCUnreachable instead of wire.ErrNoPath.
	servers map[string][]client.Target
	// leader is the name of the presumed leader of the local datacenter, or "". The name may be wrong, or missing from the list.
	leader string
	// lastLeaders has the address of the last known leader, by datacenter. It stays when the leader fails.
	lastLeaders map[string]string
	// remoteLeaderAskedAt has the time at which another datacenter was last asked for its leader.
	remoteLeaderAskedAt map[string]time.Time
	// leaderlessAt has the time at which a majority of the voters last had no leader, by datacenter.
	leaderlessAt map[string]time.Time
}

// New returns a router for an agent of localDC. The caller calls Run. The router registers itself with the pool, which
// tells it when a server stops answering. So a pool should have only one router.
func New(localDC string, pool *client.Pool, o Options) *Router {
	o.HoldTimeout = cmp.Or(o.HoldTimeout, 7*time.Second)
	o.Burst = cmp.Or(o.Burst, 1000)
	o.Rebalance = cmp.Or(o.Rebalance, 2*time.Minute)
	if o.Nodes == nil {
		o.Nodes = func() int { return 0 }
	}
	r := &Router{
		local: localDC, pool: pool, opts: o, limit: rate.NewLimiter(rateLimit(o.Rate), o.Burst),
		leaderQueryWanted: make(chan struct{}, 1), servers: map[string][]client.Target{},
		lastLeaders: map[string]string{}, remoteLeaderAskedAt: map[string]time.Time{}, leaderlessAt: map[string]time.Time{},
	}
	if pool != nil {
		pool.SetRouter(poolRouter{r}, o.Gossip)
	}
	return r
}

func rateLimit(perSecond float64) rate.Limit {
	if perSecond <= 0 {
		return rate.Inf
	}
	return rate.Limit(perSecond)
}

// SetRate replaces Options.Rate and Burst.
func (r *Router) SetRate(perSecond float64, burst int) {
	burst = cmp.Or(burst, 1000)
	r.limit.SetLimit(rateLimit(perSecond))
	r.limit.SetBurst(burst)
}

// SetServers replaces the list of servers of dc. Servers that were in the list keep their order. New servers are inserted at
// random positions, so that clients spread over them. But that costs no handshake: see connectedServer. The calls to a dropped server
// end, unless that server answers a ping.
func (r *Router) SetServers(dc string, servers []client.Target) {
	dropped := r.replaceServers(dc, servers, r.connectedServer(dc, servers))
	if r.pool == nil {
		return
	}
	for _, t := range dropped {
		r.pool.Suspect(dc, t.Addr)
		r.pool.ForgetHealth(t)
	}
}

// connectedServer returns the server that must come first in the next list of dc, or the zero Target. That is the server in use if the
// pool is connected to it, or else a new server whose connection has outlasted its absence.
func (r *Router) connectedServer(dc string, next []client.Target) (connected client.Target) {
	current := r.Servers(dc)
	for _, t := range next {
		position := slices.Index(current, t)
		switch isInUse := position == 0; {
		case position > 0, r.pool == nil, !r.pool.IsConnected(t):
		case isInUse:
			return t
		default:
			connected = t
		}
	}
	return connected
}

// replaceServers replaces the list of servers of dc, and returns those that it has dropped. If it adds servers, first comes first, unless
// it is zero.
func (r *Router) replaceServers(dc string, servers []client.Target, first client.Target) (dropped []client.Target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var list []client.Target
	for _, old := range r.servers[dc] {
		if slices.Contains(servers, old) {
			list = append(list, old)
			continue
		}
		dropped = append(dropped, old)
	}
	for _, t := range servers {
		if !slices.Contains(list, t) {
			list = withFirst(slices.Insert(list, rand.IntN(len(list)+1), t), first)
			r.serverAppeared.Raise()
		}
	}
	// The new server may be the leader.
	if dc == r.local && len(list) > len(r.servers[dc]) {
		r.requestLeaderQuery()
	}
	r.servers[dc] = list
	return dropped
}

// Forget removes a datacenter. Calls to it then fail with wire.ErrNoPath.
func (r *Router) Forget(dc string) {
	r.SetServers(dc, nil)
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.servers[dc]) == 0 { // unless SetServers has run meanwhile
		delete(r.servers, dc)
	}
	delete(r.lastLeaders, dc)
	delete(r.leaderlessAt, dc)
	delete(r.remoteLeaderAskedAt, dc)
}

// HoldTimeout returns for how long a call is tried again while there is no server or no
// leader to answer it.
func (r *Router) HoldTimeout() time.Duration { return r.opts.HoldTimeout }

// Servers returns the servers of dc. The first one is in use.
func (r *Router) Servers(dc string) []client.Target {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.servers[dc])
}

// IsReachable reports whether dc has a server that is not known to be silent or to refuse connections. It makes no call.
func (r *Router) IsReachable(dc string) bool {
	return slices.ContainsFunc(r.Servers(dc), func(t client.Target) bool {
		return !r.pool.IsSilent(t) && !r.pool.LastDialFailed(t)
	})
}

// ServerLags reports whether the server in use is slow to answer a ping. Handshakes that can wait should then wait. It opens no connection.
func (r *Router) ServerLags(ctx context.Context) bool { return r.pool.Lags(ctx, r.Servers(r.local)) }

// awaitServer waits until dc has a server, for at most limit. It returns false if ctx has ended.
func (r *Router) awaitServer(ctx context.Context, dc string, limit time.Duration) bool {
	timeout := time.After(limit)
	for {
		r.mu.Lock()
		hasServer, added := len(r.servers[dc]) > 0, r.serverAppeared.Next()
		r.mu.Unlock()
		if hasServer { // all agents may have waited for it
			return sleep.For(ctx, min(r.pool.ReconnectPause(), limit))
		}
		select {
		case <-added:
		case <-timeout:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// serversExcept returns the other servers of dc than the one at the address of t.
func (r *Router) serversExcept(dc string, t client.Target) []client.Target {
	return slices.DeleteFunc(r.Servers(dc), func(other client.Target) bool { return other.Addr == t.Addr })
}

// Datacenters returns the names of all datacenters that have servers, sorted.
func (r *Router) Datacenters() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(r.servers)), func(dc string) bool { return len(r.servers[dc]) == 0 })
}

// KnownDatacenters is like Datacenters, but includes the datacenters whose list of servers is empty, because they are down.
func (r *Router) KnownDatacenters() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.servers))
}
