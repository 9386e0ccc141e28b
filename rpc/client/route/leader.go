package route

import (
	"context"
	"errors"
	"slices"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/client"
	"lictor/rpc/wire"
)

// This file keeps track of the leaders. Calls prefer the leader, and a write must not wait for a server that has been replaced.

const (
	// findLeaderPause is the time between two queries for the leader.
	findLeaderPause = time.Second
	// After a query without a result, the pause doubles up to maxFindLeaderPause. A jitter of up to the same length is added.
	maxFindLeaderPause = 30 * time.Second
	// remoteLeaderInterval is the minimum time between two queries for the leader of another datacenter.
	remoteLeaderInterval = 10 * time.Second
)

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

// SetLeaderAddr is like SetLeader, for any datacenter and with the RPC address of the leader. It ignores "".
func (r *Router) SetLeaderAddr(dc, addr string) {
	if addr == "" {
		return
	}
	if dc == r.local {
		r.mu.Lock()
		r.leader = r.targetLocked(dc, addr).Name
		r.mu.Unlock()
	}
	r.noteLeader(dc, addr)
}

// noteLeader records the leader of dc. If the leader has changed, the calls to the old leader end unless it answers a ping.
func (r *Router) noteLeader(dc, addr string) {
	r.mu.Lock()
	oldLeader := r.lastLeaders[dc]
	r.lastLeaders[dc] = addr
	r.mu.Unlock()
	if oldLeader != "" && oldLeader != addr {
		r.pool.Suspect(dc, oldLeader)
	}
}

// Leader returns the presumed leader of the local datacenter, if it is among the servers.
func (r *Router) Leader() (_ client.Target, known bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.leaderLocked()
}

func (r *Router) leaderLocked() (_ client.Target, known bool) {
	for _, t := range r.servers[r.local] {
		if t.Name == r.leader {
			return t, true
		}
	}
	return client.Target{}, false
}

// requestLeaderQuery makes Run ask a server for the leader.
func (r *Router) requestLeaderQuery() {
	sleep.Wake(r.leaderQueryWanted)
}

// askLeader asks the server in use for the leader. It returns false if the query must be repeated: either there is an election, or
// the server has not answered. In the second case the next query goes to another server. It asks nothing, and returns true, without
// FollowLeader, with fewer than two servers, and in a large cluster, where calls do not prefer the leader.
//
// If the leader is marked as silent, askLeader also calls the leader, and makes Run repeat that until the leader answers.
func (r *Router) askLeader(ctx context.Context) (done bool) {
	list := r.Servers(r.local)
	if !r.opts.FollowLeader || len(list) < 2 || r.opts.Nodes() > client.MaxSmallCluster {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	addr, err := r.queryLeader(ctx, list[0])
	if err != nil {
		r.demote(r.local, list[0])
		return false
	}
	i := slices.IndexFunc(list, func(t client.Target) bool { return t.Addr == addr })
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

// queryLeader returns the address of the leader as t knows it, or "". It returns an error if t does not answer, or is stopping.
func (r *Router) queryLeader(ctx context.Context, t client.Target) (addr string, err error) {
	req := client.NewRequest(ctx, wire.MethodStatusLeader, wire.DCSpecificRequest{Datacenter: t.Datacenter}, &addr)
	req.TestsConn = true
	err = r.pool.Do(ctx, t, req)
	if rpc.IsRemote(err) && !errors.Is(err, wire.ErrStopping) {
		return "", nil
	}
	return addr, err
}

// learnRemoteLeader asks t for the leader of its datacenter, in the background and at most once in remoteLeaderInterval. Gossip
// does not announce remote leaders. The router must know the leader to notice that a write waits for a server that has been
// replaced.
func (r *Router) learnRemoteLeader(t client.Target) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.remoteLeaderAskedAt[t.Datacenter]) < remoteLeaderInterval {
		return
	}
	r.remoteLeaderAskedAt[t.Datacenter] = time.Now()
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), pingTimeout)
		defer cancel()
		if addr, err := r.queryLeader(ctx, t); err == nil {
			r.SetLeaderAddr(t.Datacenter, addr)
		}
	}()
}
