package leader

import (
	"context"
	"errors"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file reconnects a server with the other servers in gossip.
//
// Serf retries only one failed member every 30 s, and never a member that has left or that it has forgotten in a
// restart. A server knows better which members it needs: the servers of its Raft configuration. Even a server that
// autopilot has removed while it was down still has them all in its own configuration.
//
// This is a step of watchGossip, and not of the pool's own loop (gossip/reconnect.go), because it needs Raft and RPC.

// reconnectBackoff has the pauses between the exchanges of member lists with a server that answers pings, but is still missing from
// gossip.
var reconnectBackoff = sleep.Backoff{First: gossipRound, Limit: 30 * time.Second}

// reconnector restores gossip with the servers of the Raft configuration. Only the goroutine of watchGossip uses it.
type reconnector struct {
	*Leader
	attempts sync.WaitGroup
	byID     map[raft.ServerID]*reconnectState
}

// reconnectState is the backoff of the attempts to reconnect with one server.
type reconnectState struct {
	running      sync.Mutex // held during an attempt; guards the fields below
	pause        time.Duration
	nextExchange time.Time // the earliest time for the next exchange of member lists
}

// reconnectMissing starts one attempt for each server that is missing from gossip, and reports whether any is missing.
func (r *reconnector) reconnectMissing(ctx context.Context) bool {
	// Without a leader, even servers that seem alive are tried. Gossip is slow to tell a server that it is cut off, and
	// may never tell it that the other members have declared it failed.
	leaderless := !r.cfg.Raft.IsLeader() && r.cfg.Raft.LastContact() >= contactLost
	view := r.view()
	missingServers := map[raft.ServerID]*reconnectState{}
	for _, peer := range view.peers {
		m := view.member(string(peer.ID))
		absent := m.Status == serf.StatusFailed || m.Status == serf.StatusNone
		mayBeUnreachable := leaderless && m.Alive()
		needsReconnect := absent || mayBeUnreachable
		if !needsReconnect || string(peer.ID) == r.cfg.NodeID {
			continue
		}
		s := r.byID[peer.ID]
		if s == nil {
			s = new(reconnectState)
		}
		missingServers[peer.ID] = s
		if s.running.TryLock() {
			r.attempts.Go(func() {
				defer s.running.Unlock()
				r.attempt(ctx, s, peer, m.Member)
			})
		}
	}
	r.byID = missingServers
	return len(missingServers) > 0
}

// attempt pings a server, and exchanges member lists with it if it answers. The size of an exchange grows with the
// cluster, so attempt backs off while the server answers and is still missing. m has StatusNone if gossip does not know the server.
func (r *reconnector) attempt(ctx context.Context, s *reconnectState, peer raft.Server, m serf.Member) {
	found := m.Status != serf.StatusNone
	if !found {
		m, found = r.locate(ctx, peer)
	}
	if !found || !r.cfg.Contacts.Answers(m) {
		s.pause, s.nextExchange = 0, time.Time{}
		return
	}
	if time.Now().Before(s.nextExchange) {
		return
	}
	s.pause = reconnectBackoff.After(s.pause)
	s.nextExchange = time.Now().Add(s.pause)
	if err := r.cfg.Contacts.Reconnect(ctx, m); err != nil && ctx.Err() == nil {
		r.log.Debug("could not restore gossip with a server", "addr", peer.Address, "error", err)
	}
}

// locate asks a server that is not in gossip for its gossip port, over RPC. It returns false if the server does not
// answer, has left, or does not belong to this cluster.
func (r *reconnector) locate(ctx context.Context, peer raft.Server) (serf.Member, bool) {
	rpcAddr, err := netip.ParseAddrPort(string(peer.Address))
	if err != nil {
		return serf.Member{}, false
	}
	// Servers of Consul do not report their gossip port. Most clusters use the same port everywhere.
	m := serf.Member{Addr: rpcAddr.Addr().AsSlice(), Port: r.cfg.Contacts.LocalMember().Port}
	status, err := r.askStatus(ctx, string(peer.Address))
	if errors.Is(err, wire.ErrNoMethod) {
		if node := r.state().NodeByID(nil, string(peer.ID)); node != nil {
			m.Name = node.Node
		}
		return m, true
	}
	if err != nil || status.ID != string(peer.ID) || status.Place == wire.PlaceLeaves {
		return m, false
	}
	m.Name = status.Node
	reported := status.Gossip
	if reported == nil { // it names no port
		return m, true
	}
	m.Port = reported.Port
	ownCluster := r.state().Identity(nil)
	if !ownCluster.Named() {
		ownCluster = r.cfg.Announced() // after a crash, the state may be empty until there is a leader
	}
	hasLeftGossip := reported.Withdrawn
	return m, !hasLeftGossip && !ownCluster.Excludes(wire.ParseClusterIdentity(reported.Cluster))
}
