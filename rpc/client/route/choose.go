package route

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/client"
	"lictor/rpc/wire"
)

// This file chooses the server for a call. It keeps the order of each list of servers, and changes it from time to time.

// pick returns the server in use of dc, and how many servers dc has.
func (r *Router) pick(dc string) (client.Target, int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	list, hadServers := r.servers[dc]
	switch {
	case len(list) > 0:
		return list[0], len(list), nil
	case dc == r.local:
		return client.Target{}, 0, wire.ErrNoServers
	case hadServers:
		return client.Target{}, 0, wire.ErrRemoteDCUnreachable
	}
	return client.Target{}, 0, wire.ErrNoPath
}

// pickLeader is like pick, but returns the leader if that is known and not silent, because a follower would only forward the call. In a
// large cluster it does not: after an election, the leader would have to do the handshakes of all agents at once.
func (r *Router) pickLeader(dc string) (client.Target, int, error) {
	// opts.Nodes must not be called before the first server is known, nor with the lock held.
	leader, known := r.Leader()
	if dc == r.local && known && leader.Name != "" && r.opts.Nodes() <= client.MaxSmallCluster && !r.pool.IsSilent(leader) {
		r.mu.Lock()
		isListed, numServers := slices.Contains(r.servers[dc], leader), len(r.servers[dc])
		r.mu.Unlock()
		if isListed {
			return leader, numServers, nil
		}
	}
	return r.pick(dc)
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
func (r *Router) prefer(dc string, t client.Target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if list, known := r.servers[dc]; known {
		r.servers[dc] = withFirst(list, t)
	}
}

// withFirst returns list with t at its front, if it contains t. It does not change list.
func withFirst(list []client.Target, t client.Target) []client.Target {
	if i := slices.Index(list, t); i > 0 {
		return slices.Concat([]client.Target{t}, list[:i], list[i+1:])
	}
	return list
}

// demote moves a server to the end of its list, usually because it did not answer. If the server was the presumed leader, it
// is not preferred until SetLeader names it again.
func (r *Router) demote(dc string, t client.Target) {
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
