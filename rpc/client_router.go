package rpc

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
	"lictor/rpc/wire"
)

// RouterOptions configures a Router. Zero fields mean the defaults in the comments.
type RouterOptions struct {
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
	Gossip Pinger
}

// Router knows the servers of every datacenter and picks one for each call. Its methods
// may be called from any goroutine.
type Router struct {
	local             string // the name of this agent's datacenter
	pool              *Pool
	opts              RouterOptions
	limit             *rate.Limiter
	leaderQueryWanted chan struct{} // tells Run to ask a server for the leader
	// searches lets all blocking queries that leave one server share one search for another server.
	searches       flight.Group[Target, string]
	serverAppeared sleep.Signal // raised when a list gets a new server, or a silent connection answers

	mu sync.Mutex // guards the fields below
	// servers has the servers by datacenter. Calls go to the first server of each list: the "server in use". A datacenter that has lost all its
	// servers has an empty list. Calls to it fail with wire.ErrRemoteDCUnreachable instead of wire.ErrNoPath.
	servers map[string][]Target
	// leader is the name of the presumed leader of the local datacenter, or "". The name may be wrong, or missing from the list.
	leader string
	// lastLeaders has the address of the last known leader, by datacenter. It stays when the leader fails.
	lastLeaders map[string]string
	// remoteLeaderAskedAt has the time at which another datacenter was last asked for its leader.
	remoteLeaderAskedAt map[string]time.Time
	// leaderlessAt has the time at which a majority of the voters last had no leader, by datacenter.
	leaderlessAt map[string]time.Time
}

// NewRouter returns a router for an agent of localDC. The caller calls Run. The router registers itself with the pool, which
// tells it when a server stops answering. So a pool should have only one router.
func NewRouter(localDC string, pool *Pool, o RouterOptions) *Router {
	o.HoldTimeout = cmp.Or(o.HoldTimeout, 7*time.Second)
	o.Burst = cmp.Or(o.Burst, 1000)
	o.Rebalance = cmp.Or(o.Rebalance, 2*time.Minute)
	if o.Nodes == nil {
		o.Nodes = func() int { return 0 }
	}
	r := &Router{
		local: localDC, pool: pool, opts: o, limit: rate.NewLimiter(rateLimit(o.Rate), o.Burst),
		leaderQueryWanted: make(chan struct{}, 1), servers: map[string][]Target{},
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

// SetRate replaces RouterOptions.Rate and Burst.
func (r *Router) SetRate(perSecond float64, burst int) {
	burst = cmp.Or(burst, 1000)
	r.limit.SetLimit(rateLimit(perSecond))
	r.limit.SetBurst(burst)
}

// SetServers replaces the list of servers of dc. Servers that were in the list keep their order. New servers are inserted at
// random positions, so that clients spread over them. But that costs no handshake: see connectedServer. The calls to a dropped server
// end, unless that server answers a ping.
func (r *Router) SetServers(dc string, servers []Target) {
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
func (r *Router) connectedServer(dc string, next []Target) (connected Target) {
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
func (r *Router) replaceServers(dc string, servers []Target, first Target) (dropped []Target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var list []Target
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
func (r *Router) Servers(dc string) []Target {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.servers[dc])
}

// IsReachable reports whether dc has a server that is not known to be silent or to refuse connections. It makes no call.
func (r *Router) IsReachable(dc string) bool {
	return slices.ContainsFunc(r.Servers(dc), func(t Target) bool {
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
func (r *Router) serversExcept(dc string, t Target) []Target {
	return slices.DeleteFunc(r.Servers(dc), func(other Target) bool { return other.Addr == t.Addr })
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

// SetLeader sets the name of the leader of the local datacenter, or "" if the leader is not known. A wrong name does no harm,
// because a follower forwards the call. The calls to the previous leader end, unless that server answers a ping.
func (r *Router) SetLeader(name string) {
	r.mu.Lock()
	r.leader = name
	addr := name // the name stands in for the address of a server that is not in the list, such as this agent
	if t, known := r.leaderLocked(); known {
		addr = t.Addr
	}
	r.mu.Unlock()
	if name != "" {
		r.noteLeader(r.local, addr)
	}
}

// Leader returns the presumed leader of the local datacenter, if it is among the servers.
func (r *Router) Leader() (_ Target, known bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.leaderLocked()
}

func (r *Router) leaderLocked() (_ Target, known bool) {
	for _, t := range r.servers[r.local] {
		if t.Name == r.leader {
			return t, true
		}
	}
	return Target{}, false
}

// requestLeaderQuery makes Run ask a server for the leader.
func (r *Router) requestLeaderQuery() {
	sleep.Wake(r.leaderQueryWanted)
}

// pick returns the server of dc to call next, and how many servers dc has. Normally it picks the first server of the list. With
// leaderFirst it picks the leader, if the leader is known and not silent, because a follower would only forward the call. In a large cluster
// it does not: after an election, the leader would have to do the handshakes of all agents at once.
func (r *Router) pick(dc string, leaderFirst bool) (Target, int, error) {
	// opts.Nodes must not be called before the first server is known, nor with the lock held.
	leader, known := r.Leader()
	leaderFirst = leaderFirst && dc == r.local && known && leader.Name != "" && r.opts.Nodes() <= MaxSmallCluster && !r.pool.IsSilent(leader)
	r.mu.Lock()
	defer r.mu.Unlock()
	list, hadServers := r.servers[dc]
	switch {
	case leaderFirst && slices.Contains(list, leader):
		return leader, len(list), nil
	case len(list) > 0:
		return list[0], len(list), nil
	case dc == r.local:
		return Target{}, 0, wire.ErrNoServers
	case hadServers:
		return Target{}, 0, wire.ErrRemoteDCUnreachable
	}
	return Target{}, 0, wire.ErrNoPath
}

// Avoid makes the router prefer all other servers of dc to the server with this name. Its session takes no new calls, so that no saved
// handshake leads back to it.
func (r *Router) Avoid(dc, name string) {
	for _, t := range r.Servers(dc) {
		if wire.SameName(t.Name, name) {
			r.demote(dc, t)
			r.pool.Retire(t)
		}
	}
}

// prefer moves t to the front of the list of dc, so that calls go to t. It does nothing if t is not in the list.
func (r *Router) prefer(dc string, t Target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if list, known := r.servers[dc]; known {
		r.servers[dc] = withFirst(list, t)
	}
}

// withFirst returns list with t at its front, if it contains t. It does not change list.
func withFirst(list []Target, t Target) []Target {
	if i := slices.Index(list, t); i > 0 {
		return slices.Concat([]Target{t}, list[:i], list[i+1:])
	}
	return list
}

// demote moves a server to the end of its list, usually because it did not answer. If the server was the presumed leader, it
// is not preferred until SetLeader names it again.
func (r *Router) demote(dc string, t Target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := r.servers[dc]
	if i := slices.Index(list, t); i >= 0 && len(list) > 1 {
		r.servers[dc] = append(slices.Delete(slices.Clone(list), i, i+1), t)
	}
	if dc == r.local && t.Name == r.leader {
		r.leader = ""
		r.requestLeaderQuery()
	}
}

const (
	// rebalancePerNode makes clients of large clusters change their server less often. The time between changes is at least
	// rebalancePerNode for each member, divided by the number of servers. So the changes cost a server at most four handshakes a second.
	rebalancePerNode = 250 * time.Millisecond
	// findLeaderPause is the time between two queries for the leader.
	findLeaderPause = time.Second
	// After a query without a result, the pause doubles up to maxFindLeaderPause. A jitter of up to the same length is added.
	maxFindLeaderPause = 30 * time.Second
	// pingTimeout is how long a server may take to answer a ping or a query for the leader.
	pingTimeout = 5 * time.Second
)

// Run changes the server in use from time to time, so that clients also spread over servers that joined later. With
// FollowLeader it also keeps track of the leader of a small cluster. It returns when ctx ends.
func (r *Router) Run(ctx context.Context) error {
	var askAgain <-chan time.Time // nil unless the query for the leader must be repeated
	backoff := sleep.Backoff{First: findLeaderPause, Limit: maxFindLeaderPause}
	var pause time.Duration
	refreshLeader := func() {
		if done := r.askLeader(ctx); done {
			askAgain, pause = nil, 0
			return
		}
		pause = backoff.After(pause)
		askAgain = time.After(sleep.Jitter(pause, 1, 2))
	}
	var rebalanceDue <-chan time.Time // nil if the next change of server is not scheduled yet
	lastRebalance := time.Now()
	for {
		if rebalanceDue == nil {
			interval := r.rebalanceInterval()
			rebalanceDue = time.After(time.Until(lastRebalance.Add(sleep.Jitter(interval, 1, 1.5))))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-rebalanceDue:
			rebalanceDue = nil
			if time.Since(lastRebalance) < r.rebalanceInterval() {
				continue // the interval has grown with the number of known members, as it does after every start
			}
			r.rebalance(ctx)
			lastRebalance = time.Now()
			refreshLeader()
		case <-askAgain:
			refreshLeader()
		case <-r.leaderQueryWanted:
			if len(r.Servers(r.local)) < 2 {
				// There is no server to choose. Skip the pauses below too, which would delay the query when the next server appears.
				continue
			}
			refreshLeader()
			select {
			case <-ctx.Done():
			case <-time.After(findLeaderPause):
			}
		}
	}
}

// rebalanceInterval returns the minimum time between two changes of the server in use.
func (r *Router) rebalanceInterval() time.Duration {
	interval := r.opts.Rebalance
	if n := len(r.Servers(r.local)); n > 0 {
		interval = max(interval, time.Duration(r.opts.Nodes())*rebalancePerNode/time.Duration(n))
	}
	return interval
}

// askLeader asks the server in use for the leader. It returns false if the query must be repeated: either there is an election, or
// the server has not answered. In the second case the next query goes to another server. It asks nothing, and returns true, without
// FollowLeader, with fewer than two servers, and in a large cluster, where calls do not prefer the leader.
//
// If the leader is marked as silent, askLeader also calls the leader, and makes Run repeat that until the leader answers.
func (r *Router) askLeader(ctx context.Context) (done bool) {
	list := r.Servers(r.local)
	if !r.opts.FollowLeader || len(list) < 2 || r.opts.Nodes() > MaxSmallCluster {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	addr, err := r.queryLeader(ctx, list[0])
	if err != nil {
		r.demote(r.local, list[0])
		return false
	}
	i := slices.IndexFunc(list, func(t Target) bool { return t.Addr == addr })
	if i < 0 {
		// Either there is no leader, or gossip does not know the leader yet. In the second case, SetServers causes the next query.
		return addr != ""
	}
	leader := list[i]
	r.SetLeader(leader.Name)
	if !r.pool.IsSilent(leader) {
		return true
	}
	if _, err := r.queryLeader(ctx, leader); err != nil {
		r.requestLeaderQuery()
	}
	return true
}

// rebalance moves a random server that answers a ping to the front of the list of the local datacenter.
func (r *Router) rebalance(ctx context.Context) {
	list := r.Servers(r.local)
	if len(list) < 2 {
		return
	}
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	ctx, cancel := context.WithTimeout(ctx, time.Duration(len(list))*pingTimeout)
	defer cancel()
	if t, _, err := race(ctx, list, pingTimeout, r.ping); err == nil {
		r.prefer(r.local, t)
	}
}
