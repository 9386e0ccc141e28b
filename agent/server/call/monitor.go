package call

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/members"
	"lictor/internal/sleep"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// This file tracks the leader, and whether this server is up to date. Waiting queries and streams share the contexts that
// announce a change, so none of them needs its own timer.
//
// Consensus.Age is the time since this server was last up to date. A server can be in these states:
//   - behind: it knows the leader, but does not keep up with it (see Consensus.Behind);
//   - cut off: it has been without a leader or a quorum for longer than an election takes;
//   - outdated: it is cut off, or its state is too old for a stream.
//
// A server that is behind or cut off looks for a relay: another server to which it forwards stale reads.

const (
	monitorEvery = 250 * time.Millisecond
	// confirmLeaderTimeout is how long a server may take to confirm that it leads. Stale reads wait at most this long for a leader that
	// hangs, which leaves a DNS query enough time for the answer from this server's own state.
	confirmLeaderTimeout = 2 * time.Second
	// OutdatedAfter is the Consensus.Age at which the state of a server is too old for a stream.
	OutdatedAfter = 10 * time.Second
	// cutOffAfter is the Consensus.Age at which a server without a leader counts as cut off. Most elections have ended by then.
	cutOffAfter = 2 * time.Second
)

// period is a time during which a value stays the same.
type period[T comparable] struct {
	value T
	ctx   context.Context // ends with the period
	end   context.CancelFunc
}

// watched is a value whose next change many goroutines can wait for. It is safe for concurrent use after the first call of set.
type watched[T comparable] struct{ atomic.Pointer[period[T]] }

// set begins a new period if the value has changed. It returns the period of the value.
func (w *watched[T]) set(value T) *period[T] {
	for {
		old := w.Load()
		if old != nil && old.value == value {
			return old
		}
		next := &period[T]{value: value}
		next.ctx, next.end = context.WithCancel(context.Background())
		if w.CompareAndSwap(old, next) {
			if old != nil {
				old.end()
			}
			return next
		}
	}
}

// during returns a context that ends when ctx or the period ends.
func (p *period[T]) during(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(p.ctx, cancel)
	return ctx, func() { stop(); cancel() }
}

// ended reports whether the period has ended.
func (p *period[T]) ended() bool { return p.ctx.Err() != nil }

// peer is another server of this datacenter. The zero value means none.
type peer struct{ addr, id string }

// leadership identifies the leader, as far as this server knows. The zero value means that there is no leader.
type leadership struct {
	self  bool
	other peer
}

// Monitor keeps track of the leader, and of whether this server is behind the leader. It returns when ctx ends.
func (ms *Methods) Monitor(ctx context.Context) error {
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { ms.followLeader(ctx) })
	for sleep.Tick(ctx, monitorEvery) {
		ms.Observe(ctx)
	}
	return nil
}

// followLeader wakes the waiting queries as soon as the leader changes, so that they go to the new leader. It has its own goroutine,
// because Observe may be waiting for a server that hangs.
func (ms *Methods) followLeader(ctx context.Context) {
	for {
		changed := ms.cfg.Consensus.LeaderChanged()
		ms.refreshLeadership() // ends the period of the former leader, which the waiting queries watch
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// Observe is one round of Monitor. It records whether this server is behind, cut off or outdated, chooses the relay, and logs a
// change of the relay.
func (ms *Methods) Observe(ctx context.Context) {
	consensus := ms.cfg.Consensus
	// CaughtUp becomes true once after the start, when this server has applied the committed entries, and then stays true. Until then,
	// the server needs no relay: it forwards stale reads to the leader (MayAnswer), or lets callers wait for the hold timeout (AwaitLog).
	isStarting := !consensus.CaughtUp() && time.Since(ms.started) < ms.cfg.Router.HoldTimeout()
	behind := consensus.Behind() && !isStarting
	cutOff := ms.isCutOff()
	ms.cutOff.set(cutOff)
	ms.outdated.set(ms.isOutdated())
	leader := ms.refreshLeadership().value.other
	oldRelay := ms.relay.Load().value
	// If this server is cut off and the last round has found a relay, the other servers have a leader, so callers are better off there.
	othersHaveLeader := cutOff && oldRelay != peer{}
	ms.preferOtherServer.Store(behind || othersHaveLeader)

	var relay peer
	switch {
	case behind && ms.confirmsLeadership(ctx, leader):
		relay = leader
	case cutOff && consensus.CaughtUp(): // it has lost its leader, and is not just waiting for the first one
		relay = ms.serverWithLeader(ctx, oldRelay)
	}
	ms.relay.set(relay)
	switch {
	case relay == oldRelay, ctx.Err() != nil:
	case relay == peer{}:
		ms.cfg.Log.Info("this server answers stale reads itself again", "age", consensus.Age().Round(time.Millisecond))
	case relay == leader:
		ms.cfg.Log.Warn("this server is behind the leader, and passes stale reads on to it", "leader", relay.addr)
	default:
		ms.cfg.Log.Warn("this server is cut off from the leader, and passes stale reads on to another server", "server", relay.addr)
	}
}

// isCutOff reports whether this server has been without a leader, or without a majority, for longer than an election takes. It
// cannot tell whether the other servers have a leader. As a side effect, it updates ms.leader.
func (ms *Methods) isCutOff() bool {
	followsNobody := ms.refreshLeadership().value.other == peer{} // also true on a leader, but a working leader has the Age 0
	return followsNobody && ms.cfg.Consensus.Age() > cutOffAfter
}

// refreshCutOff returns the current period of ms.cutOff. If that says "cut off", refreshCutOff first updates it, so that the
// caller need not wait until Monitor notices a new leader.
func (ms *Methods) refreshCutOff() *period[bool] {
	if cutOff := ms.cutOff.Load(); !cutOff.value {
		return cutOff
	}
	return ms.cutOff.set(ms.isCutOff())
}

func (ms *Methods) isOutdated() bool { return ms.isCutOff() || ms.cfg.Consensus.Age() > OutdatedAfter }

// serverWithLeader returns another server that has a leader, or the zero peer. It asks preferred first, so that relayed
// queries stay at that server. The search also extends the router's ElectionDeadline: see awaitElection.
func (ms *Methods) serverWithLeader(ctx context.Context, preferred peer) peer {
	search := rpcroute.LeaderSearch{Datacenter: ms.cfg.Datacenter, Voters: ms.voters()}
	others := map[string]peer{} // by address
	for _, m := range members.Servers(ms.cfg.ServerMembers()) {
		switch s := (peer{m.RPCAddr.String(), m.ID}); {
		case m.ID == ms.cfg.NodeID:
			search.CutOff = s.addr
		case s == preferred:
			search.Ask = []string{s.addr}
			others[s.addr] = s
		case m.Answers():
			others[s.addr] = s
		}
	}
	if len(search.Ask) > 0 && ms.cfg.Router.FindLeader(ctx, search) != "" {
		return preferred
	}
	search.Ask = slices.Collect(maps.Keys(others))
	return others[ms.cfg.Router.FindLeader(ctx, search)]
}

// voters returns the addresses of the voters in this server's Raft configuration.
func (ms *Methods) voters() (addrs []string) {
	for _, s := range ms.cfg.Consensus.Servers() {
		if s.Suffrage == raft.Voter {
			addrs = append(addrs, string(s.Address))
		}
	}
	return addrs
}

// refreshLeadership updates ms.leader from Raft, and returns the period of the current leader.
func (ms *Methods) refreshLeadership() *period[leadership] {
	var current leadership
	addr, id := ms.cfg.Consensus.Leader()
	switch {
	case ms.cfg.Consensus.IsLeader():
		current.self = true
	case addr != "" && id != ms.cfg.NodeID: // otherwise there is no leader, or this server is about to lead
		current.other = peer{addr, id}
	}
	if ms.leader.Load().value != current { // tell the router, which ends the calls that wait for a silent former leader
		addr, _ := ms.cfg.Consensus.Leader()
		ms.cfg.Router.SetLeaderAddr(ms.cfg.Datacenter, addr)
	}
	return ms.leader.set(current)
}

// confirmsLeadership asks s whether it is the leader. Only a leader, of Lictor or of Consul, reports "0" as its last contact.
func (ms *Methods) confirmsLeadership(ctx context.Context, s peer) bool {
	if s == (peer{}) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, confirmLeaderTimeout)
	defer cancel()
	var stats wire.RaftStats
	err := ms.cfg.Router.CallServer(ctx, ms.cfg.Datacenter, s.addr, wire.MethodStatusRaftStats, &wire.Empty{}, &stats)
	return err == nil && stats.LastContact == "0"
}

// Relay returns the address of the server that answers stale reads in place of this server, or "" if there is none. That is
// the leader if this server is behind and can reach it, or a server that has a leader if this server is cut off. While there
// is a relay, the state of this server must not be used. The context ends when the result changes.
func (ms *Methods) Relay() (addr string, valid context.Context) {
	relay := ms.relay.Load()
	return relay.value.addr, relay.ctx
}

// Outdated reports whether this server is cut off from the leader, or its state is older than OutdatedAfter. The channel is closed
// when that changes.
func (ms *Methods) Outdated() (bool, <-chan struct{}) {
	outdated := ms.outdated.Load()
	if outdated.value { // the server may have caught up since the last round of Monitor
		outdated = ms.outdated.set(ms.isOutdated())
	}
	return outdated.value, outdated.ctx.Done()
}
