package rpc

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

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
	// FollowLeader makes Run ask the servers of the local datacenter who the leader is.
	FollowLeader bool
}

// Router knows the servers of every datacenter and picks one for each call. Its methods
// may be called from any goroutine.
type Router struct {
	local      string // datacenter
	pool       *Pool
	opts       RouterOptions
	limit      *rate.Limiter
	leaderLost chan struct{} // tells Run to ask who the leader is

	mu sync.Mutex // guards the fields below
	// servers has the servers by datacenter. The first of each list is in use.
	servers map[string][]Target
	// leader is the name of the server that is said to lead the local datacenter, or "".
	// It may be wrong, or missing in the list.
	leader string
	large  bool // the cluster had more than leaderNodes nodes when the servers were last set
	// unreachable has the datacenters that had servers before and have none now. They are
	// not unknown.
	unreachable map[string]bool
}

// NewRouter returns a router for an agent of the datacenter local. The caller calls Run.
func NewRouter(local string, pool *Pool, o RouterOptions) *Router {
	setDefault(&o.HoldTimeout, 7*time.Second)
	setDefault(&o.Burst, 1000)
	setDefault(&o.Rebalance, 2*time.Minute)
	if o.Nodes == nil {
		o.Nodes = func() int { return 0 }
	}
	return &Router{
		local: local, pool: pool, opts: o, limit: rate.NewLimiter(rateLimit(o.Rate), o.Burst),
		leaderLost: make(chan struct{}, 1), servers: map[string][]Target{}, unreachable: map[string]bool{},
	}
}

func rateLimit(perSecond float64) rate.Limit {
	if perSecond <= 0 {
		return rate.Inf
	}
	return rate.Limit(perSecond)
}

// SetRate replaces RouterOptions.Rate and Burst.
func (r *Router) SetRate(perSecond float64, burst int) {
	setDefault(&burst, 1000)
	r.limit.SetLimit(rateLimit(perSecond))
	r.limit.SetBurst(burst)
}

// SetServers replaces the list of servers of dc. Servers that were in the list keep their
// order. New ones are inserted at random places, so that clients spread over them.
func (r *Router) SetServers(dc string, servers []Target) {
	large := dc == r.local && r.opts.Nodes() > leaderNodes
	r.mu.Lock()
	defer r.mu.Unlock()
	var list []Target
	for _, old := range r.servers[dc] {
		if slices.Contains(servers, old) {
			list = append(list, old)
		}
	}
	for _, t := range servers {
		if !slices.Contains(list, t) {
			list = slices.Insert(list, rand.IntN(len(list)+1), t)
		}
	}
	if dc == r.local {
		r.large = large
		if len(list) > len(r.servers[dc]) {
			r.findLeader()
		}
	}
	if len(list) > 0 {
		r.servers[dc] = list
		delete(r.unreachable, dc)
		return
	}
	if _, had := r.servers[dc]; had {
		delete(r.servers, dc)
		r.unreachable[dc] = true
	}
}

// Forget removes a datacenter. Calls to it then fail with wire.ErrNoPath.
func (r *Router) Forget(dc string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.servers, dc)
	delete(r.unreachable, dc)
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

// Datacenters returns the names of all datacenters that have servers, sorted.
func (r *Router) Datacenters() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Sorted(maps.Keys(r.servers))
}

// leaderNodes is the size of the cluster up to which agents call the leader directly.
// Another server would forward the call over a second TLS connection, which costs more.
// But each agent then keeps a connection to the leader. The leader pays for their TLS state
// and keep-alives, and after an election for all their handshakes at once, which take half
// a second of a core. In larger clusters the connections therefore stay spread over all
// servers.
const leaderNodes = 512

// SetLeader sets the name of the server that leads the local datacenter, or "" if it is
// not known. The name may be wrong: the server that gets a call forwards it.
func (r *Router) SetLeader(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.leader = name
}

// findLeader makes Run ask who the leader is.
func (r *Router) findLeader() {
	select {
	case r.leaderLost <- struct{}{}:
	default:
	}
}

// pick returns the server of dc to call next, and how many servers dc has. It skips
// servers that other racers are asking.
func (r *Router) pick(dc string, leaderFirst bool, racer racer) (Target, int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := r.servers[dc]
	if leaderFirst && r.leader != "" && !r.large && dc == r.local {
		for _, t := range list {
			if t.Name == r.leader && racer.reserve(t) {
				return t, len(list), nil
			}
		}
	}
	for _, t := range list {
		if racer.reserve(t) {
			return t, len(list), nil
		}
	}
	switch {
	case dc == r.local || len(list) > 0:
		return Target{}, 0, wire.ErrNoServers
	case r.unreachable[dc]:
		return Target{}, 0, wire.ErrRemoteDCUnreachable
	}
	return Target{}, 0, wire.ErrNoPath
}

// Avoid makes the router prefer all other servers of a datacenter to the one with this name.
func (r *Router) Avoid(dc, name string) {
	for _, t := range r.Servers(dc) {
		if wire.SameName(t.Name, name) {
			r.failed(dc, t)
		}
	}
}

// failed moves a server that did not answer to the end of its list. If it was said to be
// the leader, it is not preferred until SetLeader names it again.
func (r *Router) failed(dc string, t Target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := r.servers[dc]
	if i := slices.Index(list, t); i >= 0 && len(list) > 1 {
		r.servers[dc] = append(slices.Delete(slices.Clone(list), i, i+1), t)
	}
	if dc == r.local && t.Name == r.leader {
		r.leader = ""
		r.findLeader()
	}
}

const (
	// rebalancePerNode makes clients of large clusters change their server less often.
	// The time between changes is at least rebalancePerNode for each member, divided by
	// the number of servers.
	rebalancePerNode = 15625 * time.Microsecond
	// findLeaderPause is the time between two questions who the leader is.
	findLeaderPause = time.Second
	// pingTimeout is how long a server may take to answer a question of Run.
	pingTimeout = 5 * time.Second
)

// Run changes the server in use from time to time, so that clients spread over servers
// that came later. With FollowLeader it also asks who the leader is. It returns when ctx
// ends.
func (r *Router) Run(ctx context.Context) error {
	var rebalance <-chan time.Time
	for {
		if rebalance == nil {
			rebalance = time.After(r.untilRebalance())
		}
		select {
		case <-ctx.Done():
			return nil
		case <-rebalance:
			rebalance = nil
			r.rebalance(ctx)
			r.askLeader(ctx)
		case <-r.leaderLost:
			if len(r.Servers(r.local)) < 2 {
				continue // there is no choice yet, and the question that comes with the next server must not wait
			}
			r.askLeader(ctx)
			select {
			case <-ctx.Done():
			case <-time.After(findLeaderPause):
			}
		}
	}
}

// untilRebalance returns for how long the server in use stays in use.
func (r *Router) untilRebalance() time.Duration {
	every := r.opts.Rebalance
	if n := len(r.Servers(r.local)); n > 0 {
		every = max(every, time.Duration(r.opts.Nodes())*rebalancePerNode/time.Duration(n))
	}
	return every + rand.N(every/2+1)
}

// askLeader asks the server in use who the leader is. If that server does not know, there
// is an election. The agent calls SetLeader when it ends.
func (r *Router) askLeader(ctx context.Context) {
	list := r.Servers(r.local)
	if !r.opts.FollowLeader || len(list) < 2 {
		return
	}
	var addr string
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	err := r.pool.Call(ctx, list[0], wire.MethodStatusLeader, wire.DCSpecificRequest{Datacenter: r.local}, &addr)
	if i := slices.IndexFunc(list, func(t Target) bool { return t.Addr == addr }); err == nil && i >= 0 {
		r.SetLeader(list[i].Name)
	}
}

// rebalance puts a random server that answers first in the list of the local datacenter.
func (r *Router) rebalance(ctx context.Context) {
	list := r.Servers(r.local)
	if len(list) < 2 {
		return
	}
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	for _, t := range list {
		ping, cancel := context.WithTimeout(ctx, pingTimeout)
		err := r.pool.Call(ping, t, wire.MethodStatusPing, struct{}{}, nil)
		cancel()
		if err != nil {
			continue
		}
		r.mu.Lock()
		now := r.servers[r.local]
		if i := slices.Index(now, t); i > 0 {
			r.servers[r.local] = slices.Insert(slices.Delete(slices.Clone(now), i, i+1), 0, t)
		}
		r.mu.Unlock()
		return
	}
}
