package leader

import (
	"context"
	"errors"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/members"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file has what a server does only during a takeover, while servers of Consul are in the cluster.
//
// One of Consul's servers should lead then, because it knows best what Consul's clients expect.

const (
	yieldWindow = time.Minute
	maxYields   = 3 // attempts of yieldToConsul within yieldWindow; after that, this server keeps the leadership
)

// yieldToConsul transfers the leadership to a server of Consul, if one can lead, and reports whether it did. The
// previous leader does not get the leadership back: that server may have handed over because it is about to stop.
func (l *Leader) yieldToConsul(ctx context.Context) bool {
	now := time.Now()
	l.yieldTimes = slices.DeleteFunc(l.yieldTimes, func(t time.Time) bool { return now.Sub(t) > yieldWindow })
	if len(l.yieldTimes) >= maxYields {
		return false
	}
	gossipServers := l.gossipServers()
	for _, s := range l.cfg.Raft.Servers() {
		runsConsul := slices.ContainsFunc(gossipServers, func(m members.Member) bool { return m.ID == string(s.ID) && m.Alive() && !m.IsLictor() })
		if !runsConsul || s.Suffrage != raft.Voter || string(s.ID) == l.cfg.Raft.PreviousLeader() {
			continue
		}
		l.yieldTimes = append(l.yieldTimes, now)
		// ctx ends with the leadership, so the transfer may return an error although it has succeeded.
		if err := l.cfg.Raft.TransferLeadership(ctx, string(s.ID)); err != nil && l.cfg.Raft.IsLeader() {
			l.log.Warn("could not transfer leadership to a server that runs another program", "to", s.Address, "error", err)
			continue
		}
		l.log.Info("transferred leadership to a server that runs another program", "to", s.Address)
		return true
	}
	return false
}

// announceConsulRestores announces a Consul leader each time this server has installed a snapshot from it, until ctx ends.
// Consul does not announce itself after a restore, so the catalog would keep the snapshot's health statuses for minutes. A
// snapshot that only lets this server catch up looks the same, and costs each agent one needless comparison.
func (l *Leader) announceConsulRestores(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.state().AbandonCh():
		}
		_, leaderID := l.cfg.Raft.Leader()
		if leader, ok := l.consulServer(leaderID); ok {
			l.announceLeader(leader.Name)
		}
	}
}

// consulServer returns the gossip member of the server with this ID, if that server runs Consul.
func (l *Leader) consulServer(id string) (members.Member, bool) {
	for _, m := range l.gossipServers() {
		if m.ID == id && !m.IsLictor() {
			return m, true
		}
	}
	return members.Member{}, false
}

// A leader of Consul does not transfer the leadership when it is stopped. With Raft's default timers, the other servers
// would notice after 5 to 10 seconds, which is longer than requests wait for a leader.

const (
	// leaderSilence is how long a follower waits before it checks whether its leader is gone. A leader of Consul sends a
	// message every 100 ms.
	leaderSilence = 300 * time.Millisecond
	// electionStagger is the delay between the elections of two servers, so that they do not split the vote.
	electionStagger = 700 * time.Millisecond
)

// watchConsulLeader starts an election as soon as a leader of Consul is gone, once for each leader. It returns when ctx
// ends.
func (l *Leader) watchConsulLeader(ctx context.Context) {
	goneLeader := "" // the id of the leader that was found gone, until a leader is heard from again
	for sleep.For(ctx, leaderSilence/2) {
		if inTakeover := l.state().MayRollBack(); !inTakeover {
			sleep.Tick(ctx, l.cfg.Times.Retry) // check again later: a server that has just started may not have the state yet
			continue
		}
		if l.cfg.Raft.LastContact() < leaderSilence {
			goneLeader = ""
			continue
		}
		addr, id := l.cfg.Raft.Leader()
		if id == "" || id == goneLeader {
			continue
		}
		rank := l.electionRank(id)
		if rank < 0 || !l.refusesConnection(ctx, addr) {
			continue
		}
		goneLeader = id
		if !sleep.For(ctx, time.Duration(rank)*electionStagger) {
			return
		}
		_, current := l.cfg.Raft.Leader()
		hasNewLeader := current != "" && current != id
		if !hasNewLeader && l.cfg.Raft.LastContact() >= leaderSilence {
			l.log.Info("the leader, a Consul server, has stopped: starting an election", "leader", addr)
			l.cfg.Raft.StartElection(ctx)
		}
	}
}

// electionRank returns how many servers start an election before this one, if the leader with this id is gone. It
// returns -1 if this server has no vote, or if the leader does not run Consul.
func (l *Leader) electionRank(leaderID string) int {
	if _, leaderRunsConsul := l.consulServer(leaderID); !leaderRunsConsul {
		return -1
	}
	liveLictors := map[string]bool{}
	for _, m := range l.gossipServers() {
		if m.IsLictor() && m.Alive() {
			liveLictors[m.ID] = true
		}
	}
	voters := slices.DeleteFunc(slices.Clone(l.cfg.Raft.Servers()), func(s raft.Server) bool {
		return s.Suffrage != raft.Voter || !liveLictors[string(s.ID)]
	})
	return slices.IndexFunc(voters, func(s raft.Server) bool { return string(s.ID) == l.cfg.NodeID })
}

// refusesConnection reports whether a connection to addr is refused. A timeout does not count, because a server that
// does not answer may still lead.
func (l *Leader) refusesConnection(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, successorTimeout)
	defer cancel()
	return errors.Is(l.cfg.Call(ctx, addr, wire.MethodStatusPing, &wire.Empty{}, nil), syscall.ECONNREFUSED)
}

// awaitEndOfTakeover restarts the duties when the takeover has ended. During a takeover, the duties write nothing that
// Consul would not write.
func (l *Leader) awaitEndOfTakeover(ctx context.Context) {
	ended := state.Await(ctx, l.state, func(s *state.Store, ws state.WatchSet) bool {
		s.ConsulObjects(ws, state.KindMetadata) // only adds a watch: the end of the takeover is recorded in the metadata
		return !s.MayRollBack()
	})
	if ended && ctx.Err() == nil {
		l.Restored() // no snapshot was restored: the call only restarts the duties
	}
}
