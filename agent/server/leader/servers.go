package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file adds servers to the Raft cluster and removes them. Gossip tells the leader which
// servers have joined, left or moved. Anybody with the gossip key can forge this. The leader
// therefore asks a server itself before it adds, changes or removes it.

// askTimeout limits each question to a server.
const askTimeout = 2 * time.Second

// ask asks the server at an address for its status. See isRemote for its errors.
func (l *Leader) ask(ctx context.Context, addr string) (s wire.NodeStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	err = l.cfg.Call(ctx, addr, wire.MethodInternalAgentInfo, &wire.DCSpecificRequest{Datacenter: l.cfg.Datacenter}, &s)
	return s, err
}

// isRemote reports whether an error of ask means that the server answers but does not know the method, as Consul does.
func isRemote(err error) bool {
	_, is := errors.AsType[rpc.RemoteError](err)
	return is
}

// place says whether a server wants to stay in the cluster.
type place uint8

const (
	placeGone   place = iota // the server leaves, or does not answer at its address in the cluster
	placeStays               // the server answers that it stays
	placeUnsaid              // the server answers but cannot say: it is older, or Consul's
)

// place asks the server with this id whether it stays in the cluster.
func (l *Leader) place(ctx context.Context, id string) place {
	peer, ok := l.cfg.Raft.Server(id)
	if !ok {
		return placeGone
	}
	switch s, err := l.ask(ctx, string(peer.Address)); {
	case isRemote(err):
		return placeUnsaid
	case err != nil || s.ID != id || s.Place == wire.PlaceLeaves:
		return placeGone
	case s.Place == wire.PlaceStays:
		return placeStays
	}
	return placeUnsaid
}

// errOtherCluster means that a server is in another cluster.
var errOtherCluster = errors.New("it has a cluster of its own")

// errStays means that a server has left according to gossip, but still answers.
var errStays = errors.New("it answers, and does not say that it leaves")

// addServer adds a server that is alive to the cluster, or updates its address there.
// Autopilot gives it a vote when it is stable. addServer does nothing for members that
// are not servers.
func (m *memberSync) addServer(ctx context.Context, s members.Member) error {
	if !s.RPCAddr.IsValid() {
		return nil
	}
	if why := m.unfit(s); why != "" {
		if m.refuses(s.Name, why) {
			m.log.Error("not adding a server to the cluster", "member", s.Name, "reason", why)
		}
		return nil
	}
	if m.inCluster(s) {
		m.accepts(s.Name)
		return nil
	}
	_, listed := m.cfg.Raft.Server(s.ID)
	since := time.Now().Add(-revocationSettles)
	if m.revokedAfter(s, since) {
		return errRevokedServer
	}
	if err := m.identify(ctx, s); err != nil {
		return err
	}
	if !listed {
		switch err := m.otherCluster(ctx, s); {
		case errors.Is(err, errOtherCluster):
			if m.refuses(s.Name, err.Error()) {
				m.log.Error("not adding a server to the cluster, which would take its data from it: two clusters have joined each other's gossip. "+
					"If it is to become part of this one, stop it and move its data directory away", "member", s.Name, "reason", err)
			}
			return nil
		case err != nil:
			return fmt.Errorf("ask server %s whether it is in a cluster: %w", s.Name, err)
		}
	}
	m.accepts(s.Name)
	m.log.Info("adding a server to the cluster", "member", s.Name, "id", s.ID, "addr", s.RPCAddr)
	m.changing.Lock()
	defer m.changing.Unlock()
	before := m.cfg.Raft.Servers()
	if err := m.autopilot.AddServer(pilotServer(s, false)); err != nil {
		return err
	}
	if m.revokedAfter(s, since) { // and it was not in the cluster then, so nobody has removed it
		return cmp.Or(m.autopilot.RemoveServer(raftID(s.ID)), errRevokedServer)
	}
	if !listed {
		return m.welcome(ctx, s, before)
	}
	return nil
}

// revocationSettles is how long the connections of a server may still be open after its
// certificate was revoked.
const revocationSettles = 10 * time.Second

var errRevokedServer = errors.New("its certificate was revoked a moment ago")

func (m *memberSync) revokedAfter(s members.Member, t time.Time) bool {
	r := m.state().Revocation(s.Name)
	return r != nil && r.Time.After(t)
}

// refuses records why a server is not added or removed. It returns false if the reason is
// the same as before.
func (m *memberSync) refuses(name, why string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	was := m.refused[name]
	m.refused[name] = why
	return was != why
}

// accepts deletes the reason that refuses has recorded.
func (m *memberSync) accepts(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.refused, name)
}

// identify checks that the server at the address in gossip has the node id in gossip.
func (m *memberSync) identify(ctx context.Context, s members.Member) error {
	who, err := m.ask(ctx, s.RPCAddr.String())
	if isRemote(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("ask server %s at %s who it is: %w", s.Name, s.RPCAddr, err)
	}
	if who.ID != s.ID {
		return fmt.Errorf("server %s has the node id %q in gossip, and says at %s that it has %q", s.Name, s.ID, s.RPCAddr, who.ID)
	}
	return nil
}

// unfit returns why a server cannot be in this cluster, or "" if it can.
func (m *memberSync) unfit(s members.Member) string {
	switch {
	case s.ID == "":
		return "it has no node id"
	case s.ID == m.cfg.NodeID && s.Name != m.cfg.Node:
		return "it has the node id of this server"
	case s.Bootstrap && m.cfg.Bootstrap && s.ID != m.cfg.NodeID:
		return "both this server and it are in bootstrap mode; only one server may be"
	case s.RaftProtocol != "" && s.RaftProtocol != members.RaftProtocol:
		return "its Raft protocol is " + s.RaftProtocol + ", and ours is " + members.RaftProtocol
	}
	return ""
}

// otherCluster returns errOtherCluster if a server is in a cluster that has none of our servers.
// Such a server must not be added, because it would lose its data.
func (m *memberSync) otherCluster(ctx context.Context, s members.Member) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var peers []string
	if err := m.cfg.Call(ctx, s.RPCAddr.String(), wire.MethodStatusPeers, &wire.DCSpecificRequest{Datacenter: m.cfg.Datacenter}, &peers); err != nil {
		return err
	}
	ours := m.cfg.Raft.Peers()
	if len(peers) == 0 || slices.ContainsFunc(peers, func(p string) bool { return slices.Contains(ours, p) }) {
		return nil // the server is new, or was in this cluster before
	}
	return fmt.Errorf("%w: %s", errOtherCluster, strings.Join(peers, ", "))
}

// leftLongAgo reports whether gossip has said for a while that a server has left. If that is
// false, the server has had the time to contradict it.
func (m *memberSync) leftLongAgo(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	since, ok := m.gone[name]
	if !ok {
		since = time.Now()
		m.gone[name] = since
	}
	return time.Since(since) >= m.cfg.Times.Retry
}

// notePresent records that members have not left.
func (m *memberSync) notePresent(list []serf.Member) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, member := range list {
		delete(m.gone, member.Name)
	}
}

// removeServer removes a server that has left from the cluster. It returns errStays if the
// server still answers and does not say that it leaves.
func (m *memberSync) removeServer(ctx context.Context, s members.Member) error {
	if !s.RPCAddr.IsValid() || s.ID == "" || s.ID == m.cfg.NodeID {
		return nil
	}
	name, renamed := m.renamed(s)
	for _, other := range members.Servers(m.cfg.LAN.Members()) {
		now := other.Alive() || renamed && other.Status != serf.StatusLeft && wire.SameName(other.Name, name)
		if other.ID == s.ID && other.Name != s.Name && now {
			return nil // the server has another name now
		}
	}
	switch m.place(ctx, s.ID) {
	case placeUnsaid:
		if !m.leftLongAgo(s.Name) {
			return errStays
		}
	case placeStays:
		if m.refuses(s.Name, errStays.Error()) {
			m.log.Warn("a server is said to have left, and answers: it keeps its place in the cluster. To take it out, stop it, or run: lictor operator raft remove-peer -id="+wire.ShellWord(s.ID), "member", s.Name)
		}
		return errStays
	}
	m.accepts(s.Name)
	m.changing.Lock()
	defer m.changing.Unlock()
	return m.autopilot.RemoveServer(raftID(s.ID))
}

// removeClients removes the servers from the cluster whose machines are client agents now. Gossip never says
// that such a server has failed or left. A machine is known by its node ID or, if it was set up anew, by the
// name that the catalog still has for that ID. removeClients returns false if it must be repeated.
func (m *memberSync) removeClients(ctx context.Context, list []serf.Member) bool {
	servers, ok := members.Servers(list), true
	for _, peer := range m.cfg.Raft.Servers() {
		id := string(peer.ID)
		if id == m.cfg.NodeID || slices.ContainsFunc(servers, func(s members.Member) bool { return s.ID == id && s.Answers() }) {
			continue
		}
		node := m.state().NodeByID(nil, id)
		i := slices.IndexFunc(list, func(c serf.Member) bool {
			return c.Status == serf.StatusAlive && c.Tags["role"] == members.RoleClient &&
				(wire.SameName(c.Tags["id"], id) || node != nil && wire.SameName(c.Name, node.Node))
		})
		if i < 0 {
			continue
		}
		if m.place(ctx, id) != placeGone {
			ok = false // it is about to stop, or gossip is wrong
			continue
		}
		m.log.Info("removing a server that is a client agent now", "member", list[i].Name, "id", id)
		if err := m.autopilot.RemoveServer(peer.ID); err != nil {
			m.log.Warn("could not remove a server from the cluster, will try again", "member", list[i].Name, "error", err)
			ok = false
			continue
		}
		m.leaveRemote(list[i].Name)
	}
	return ok
}

// leaveRemote tells the servers of other datacenters that a server of this one will not come back.
func (l *Leader) leaveRemote(name string) {
	for _, pool := range l.cfg.Remote() {
		if err := pool.ForceLeave(name+"."+l.cfg.Datacenter, false); err != nil {
			l.log.Debug("could not remove a server from a pool with other datacenters", "server", name, "error", err)
		}
	}
}
