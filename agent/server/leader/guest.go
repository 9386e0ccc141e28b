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
	"lictor/rpc/wire"
)

// While servers of Consul are in the cluster, one of them should lead: it knows best what
// its own clients expect.

const (
	giveWayWithin = time.Minute
	giveWayMost   = 3 // times within giveWayWithin; then this server leads
)

// giveWay makes a server of Consul the leader, if there is one that can lead. It reports whether it
// did. The server that has led until now does not get the leadership back: it may have given it away because it is
// about to stop.
func (l *Leader) giveWay(ctx context.Context) bool {
	now := time.Now()
	l.gaveWay = slices.DeleteFunc(l.gaveWay, func(t time.Time) bool { return now.Sub(t) > giveWayWithin })
	if len(l.gaveWay) >= giveWayMost {
		return false
	}
	known := members.Servers(l.cfg.LAN.Members())
	for _, s := range l.cfg.Raft.Servers() {
		other := slices.ContainsFunc(known, func(m members.Member) bool { return m.ID == string(s.ID) && m.Alive() && !m.IsLictor() })
		if !other || s.Suffrage != raft.Voter || string(s.ID) == l.cfg.Raft.PreviousLeader() {
			continue
		}
		l.gaveWay = append(l.gaveWay, now)
		// ctx ends with the leadership, so the transfer may return an error although it has succeeded.
		if err := l.cfg.Raft.TransferLeadership(ctx, string(s.ID)); err != nil && l.cfg.Raft.IsLeader() {
			l.log.Warn("could not give the leadership to a server of another program", "to", s.Address, "error", err)
			continue
		}
		l.log.Info("gave the leadership to a server of another program", "to", s.Address)
		return true
	}
	return false
}

// A leader of Consul that is stopped does not transfer the leadership. With Raft's default timers, the others would notice after 5 to
// 10 seconds, which is longer than requests wait for a leader.

const (
	silentFor  = 300 * time.Millisecond // before a follower asks whether its leader is gone; a leader sends something every 100 ms
	standAfter = 700 * time.Millisecond // between two servers that stand for election, so that they do not split the vote
)

// followConsul starts an election as soon as a leader of Consul is gone, until ctx ends. It does that once for each leader.
func (l *Leader) followConsul(ctx context.Context) {
	missed := "" // the id of the leader that has not been heard since it was found gone
	for pause(ctx, silentFor/2) {
		if !l.state().MayGoBack() {
			pause(ctx, l.cfg.Times.Retry) // a server that has just started may not have the state yet
			continue
		}
		if l.cfg.Raft.LastContact() < silentFor {
			missed = ""
			continue
		}
		addr, id := l.cfg.Raft.Leader()
		if id == "" || id == missed {
			continue
		}
		place := l.placeAfter(id)
		if place < 0 || !l.isGone(ctx, addr) {
			continue
		}
		missed = id
		if !pause(ctx, time.Duration(place)*standAfter) {
			return
		}
		if _, now := l.cfg.Raft.Leader(); (now == "" || now == id) && l.cfg.Raft.LastContact() >= silentFor {
			l.log.Info("the leader, a server of Consul, has stopped: standing for election", "leader", addr)
			l.cfg.Raft.Stand(ctx)
		}
	}
}

// placeAfter returns how many servers stand for election before this one, if the leader with this id is gone. It returns -1
// if this server has no vote, or if the leader does not run Consul.
func (l *Leader) placeAfter(leader string) int {
	lictors, isConsuls := map[string]bool{}, false
	for _, m := range members.Servers(l.cfg.LAN.Members()) {
		lictors[m.ID] = lictors[m.ID] || m.IsLictor() && m.Alive()
		isConsuls = isConsuls || m.ID == leader && !m.IsLictor()
	}
	if !isConsuls {
		return -1
	}
	voters := slices.DeleteFunc(slices.Clone(l.cfg.Raft.Servers()), func(s raft.Server) bool { return s.Suffrage != raft.Voter || !lictors[string(s.ID)] })
	return slices.IndexFunc(voters, func(s raft.Server) bool { return string(s.ID) == l.cfg.NodeID })
}

// isGone reports whether a connection to addr is refused. A server that does not answer may still lead.
func (l *Leader) isGone(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, successorTimeout)
	defer cancel()
	return errors.Is(l.cfg.Call(ctx, addr, wire.MethodStatusPing, &wire.Empty{}, nil), syscall.ECONNREFUSED)
}

// pause waits for d, and reports whether ctx has not ended.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// awaitTakeover restarts the duties when the takeover has ended. Until then, they leave out what Consul would not write.
func (l *Leader) awaitTakeover(ctx context.Context) {
	ended := state.Await(ctx, l.state, func(s *state.Store, ws state.WatchSet) bool {
		s.ConsulObjects(ws, state.KindMetadata)
		return !s.MayGoBack()
	})
	if ended && ctx.Err() == nil {
		l.Restored()
	}
}
