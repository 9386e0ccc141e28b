package route

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"lictor/rpc/client"
	"lictor/rpc/wire"
)

// This file finds out whether only one server has lost the leader, or the whole datacenter. A program that holds a lock watches it
// with a blocking query, and gives the lock up if that query fails. So the query must fail if there may be a leader that this agent
// does not reach. But while a majority of the voters has no leader, nobody else can get the lock, and the query can wait.

// searchTimeout is how long servers may take to say whether they have a leader.
const searchTimeout = time.Second

// LeaderSearch is the request of Router.FindLeader. It names servers by their RPC addresses.
type LeaderSearch struct {
	Datacenter string
	CutOff     string   // a server that has no leader
	Voters     []string // as that server knows them
	Ask        []string // other servers
}

// FindLeader returns the first of s.Ask that names a leader other than s.CutOff, or "". If it finds that a majority of the voters has
// no leader, it extends ElectionDeadline.
func (r *Router) FindLeader(ctx context.Context, s LeaderSearch) (addr string) {
	begun := time.Now()
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	var leaderlessVoters atomic.Int64
	countLeaderless := func(addr string) {
		if slices.Contains(s.Voters, addr) {
			leaderlessVoters.Add(1)
		}
	}
	countLeaderless(s.CutOff)
	var servers []client.Target
	for _, addr := range s.Ask { // gossip can have two names for one address, which must count once
		if t := r.target(s.Datacenter, addr); addr != s.CutOff && !slices.Contains(servers, t) {
			servers = append(servers, t)
		}
	}
	found, _, err := race(ctx, servers, 0, func(ctx context.Context, t client.Target) (leader string, err error) {
		if err := r.pool.Call(ctx, t, wire.MethodStatusLeader, wire.DCSpecificRequest{Datacenter: s.Datacenter}, &leader); err != nil {
			return "", err
		}
		if leader == "" {
			countLeaderless(t.Addr)
		}
		if leader == "" || leader == s.CutOff {
			return "", wire.ErrNoLeader
		}
		return leader, nil
	})
	if isMajority := int(leaderlessVoters.Load()) > len(s.Voters)/2; isMajority && err != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.leaderlessAt[s.Datacenter] = begun
	}
	return found.Addr
}

// ElectionDeadline returns until when a blocking query may wait for dc to elect a leader, even if its own hold timeout has passed. That
// is one hold timeout after FindLeader has last seen a majority without a leader, or after the query's waitEnd if that is earlier.
func (r *Router) ElectionDeadline(dc string, waitEnd time.Time) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	from := r.leaderlessAt[dc]
	if waitEnd.Before(from) {
		from = waitEnd
	}
	return from.Add(r.opts.HoldTimeout)
}

// votersPrefix precedes the voters in the text of a CutOffError. Text is all that an error has on the wire.
const votersPrefix = "; the voters are "

// CutOffError returns wire.ErrCutOff or wire.ErrCutOffStale, as given by kind, with the voters that the caller needs for FindLeader.
func CutOffError(kind wire.Error, voters []string) error {
	return fmt.Errorf("%w%s%s", kind, votersPrefix, strings.Join(voters, " "))
}

// votersIn returns the voters of a CutOffError.
func votersIn(err error) []string {
	_, voters, _ := strings.Cut(err.Error(), votersPrefix)
	return strings.Fields(voters)
}
