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
	"lictor/internal/text/shell"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file adds servers to the Raft configuration and removes them. Gossip tells the leader which servers have joined,
// left or moved, but anybody with the gossip key can forge such a message. So before the leader adds, changes or
// removes a server, it asks that server over RPC.

// askTimeout limits each RPC to a server.
const askTimeout = 2 * time.Second

// askStatus asks the server at addr for its status. A server of Consul returns an error: see lacksStatusMethod.
func (l *Leader) askStatus(ctx context.Context, addr string) (s wire.NodeStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	err = l.cfg.Call(ctx, addr, wire.MethodInternalAgentInfo, &wire.DCSpecificRequest{Datacenter: l.cfg.Datacenter}, &s)
	return s, err
}

// lacksStatusMethod reports whether an error of askStatus comes from the server itself. The callers then assume that the
// server is running but does not know the method, as with Consul.
func lacksStatusMethod(err error) bool {
	_, ok := errors.AsType[rpc.RemoteError](err)
	return ok
}

// intent says whether a server wants to stay in the cluster.
type intent uint8

const (
	intentGone    intent = iota // the server is leaving, or does not answer at its address in the Raft configuration
	intentStays                 // the server answers that it stays
	intentUnknown               // the server answers, but runs Consul, and cannot say
)

// askIntent asks the server with this id whether it wants to stay in the cluster.
func (l *Leader) askIntent(ctx context.Context, id string) intent {
	peer, ok := l.cfg.Raft.Server(id)
	if !ok {
		return intentGone
	}
	switch s, err := l.askStatus(ctx, string(peer.Address)); {
	case lacksStatusMethod(err):
		return intentUnknown
	case err != nil || s.ID != id || s.Place == wire.PlaceLeaves:
		return intentGone
	case s.Place == wire.PlaceStays:
		return intentStays
	}
	return intentUnknown
}

// errOtherCluster means that a server is in another cluster.
var errOtherCluster = errors.New("it has a cluster of its own")

// errYields keeps a new server out of a cluster that is about to be given up. With two servers, that cluster would stay.
var errYields = errors.New("this server is about to join another cluster")

// errStillAnswers means that a server has left according to gossip, but still answers.
var errStillAnswers = errors.New("it answers, and does not say that it leaves")

// unfitServerError says which of a server's settings keep it out of the cluster. A retry would not help.
type unfitServerError string

func (e unfitServerError) Error() string { return string(e) }

func isUnfitServer(err error) bool {
	_, ok := errors.AsType[unfitServerError](err)
	return ok
}

// addServer adds a server that is alive to the cluster, or updates its address there.
// Autopilot gives it a vote when it is stable. addServer does nothing for members that
// are not servers, or are being evicted.
//
// It refuses a server that is incompatible, whose certificate was just revoked, that does not confirm its ID over RPC, or that
// belongs to another cluster. A server that is new to the cluster is also refused if it protects the data less than the
// others. For an incompatible server and for a missing setting, addServer logs the reason once and returns an unfitServerError.
func (m *memberSync) addServer(ctx context.Context, s members.Member) error {
	if !s.RPCAddr.IsValid() {
		return nil
	}
	if reason := m.incompatibility(s); reason != "" {
		if isNew := m.recordRefusal(s.Name, reason); isNew {
			m.log.Error("not adding a server to the cluster", "member", s.Name, "reason", reason)
		}
		return unfitServerError(reason)
	}
	if m.inClusterAtGossipAddr(s) {
		m.clearRefusal(s.Name)
		m.recordUnnamed(ctx, s)
		return nil
	}
	// A manually created certificate may have no name, and then outlives the revocation. This keeps out a machine that merely goes on
	// running. Only a firewall stops a thief who renames it.
	if slices.ContainsFunc(m.state().EvictedNames(), func(name string) bool { return wire.SameName(name, s.Name) }) {
		if isNew := m.recordRefusal(s.Name, "evicted"); isNew {
			m.log.Warn("not adding a server to the cluster, because it is being evicted. A replacement needs another name, or a join token",
				"member", s.Name)
		}
		return nil
	}
	_, inRaftConfig := m.cfg.Raft.Server(s.ID) // if true, only the address of the server has changed
	revocationCutoff := time.Now().Add(-revocationDelay)
	if m.revokedAfter(s, revocationCutoff) {
		return errRevokedServer
	}
	status, err := m.identify(ctx, s)
	if err != nil {
		return err
	}
	if status.Gossip != nil { // the tag in gossip may be out of date
		s.Cluster = wire.ParseClusterIdentity(status.Gossip.Cluster)
	}
	if m.isForeign(s) {
		return errOtherCluster
	}
	if !inRaftConfig {
		if m.cfg.Yields != nil && m.cfg.Yields(ctx) {
			return errYields
		}
		if err := m.checkNewcomer(ctx, s, status); err != nil {
			return err
		}
	}
	m.clearRefusal(s.Name)
	m.log.Info("adding a server to the cluster", "member", s.Name, "id", s.ID, "addr", s.RPCAddr)
	m.raftConfigMu.Lock()
	defer m.raftConfigMu.Unlock()
	previousServers := m.cfg.Raft.Servers()
	if err := m.autopilot.AddServer(pilotServer(s)); err != nil {
		return err
	}
	m.recordUnnamed(ctx, s)
	if m.revokedAfter(s, revocationCutoff) {
		// The certificate was revoked while the server was being added. The server was not in the cluster at that moment, so
		// the revocation has not removed it.
		return cmp.Or(m.autopilot.RemoveServer(raftID(s.ID)), errRevokedServer)
	}
	if !inRaftConfig {
		return m.recordNewServer(ctx, s, previousServers)
	}
	return nil
}

// checkNewcomer returns an error if a server that is not in the Raft configuration protects the data less than the other
// servers, or belongs to another cluster. status is the result of identify.
func (m *memberSync) checkNewcomer(ctx context.Context, s members.Member, status wire.NodeStatus) error {
	if lines := strings.Join(m.missingSettings(s, status), ", "); lines != "" {
		if isNew := m.recordRefusal(s.Name, lines); isNew {
			m.log.Error("not adding a server to the cluster, because it has less access control than the others, or less encryption",
				"member", s.Name, "lacks", lines)
		}
		return unfitServerError("its configuration lacks: " + lines)
	}
	err := m.checkNotInOtherCluster(ctx, s)
	if err != nil && !errors.Is(err, errOtherCluster) {
		return fmt.Errorf("ask server %s whether it is in a cluster: %w", s.Name, err)
	}
	return err
}

// refuseForeign logs once that a server is not added because it belongs to another cluster.
func (m *memberSync) refuseForeign(s members.Member, reason error) {
	if isNew := m.recordRefusal(s.Name, reason.Error()); isNew {
		m.log.Error("not adding a server to the cluster, which would take its data from it: two clusters have joined each other's gossip. "+
			"If it is to become part of this one, stop it and move its data directory away", "member", s.Name, "reason", reason)
	}
}

// revocationDelay is how long the connections of a server may still be open after its
// certificate was revoked.
const revocationDelay = 10 * time.Second

var errRevokedServer = errors.New("its certificate was revoked a moment ago")

// revokedAfter reports whether the server's certificate was revoked after the time t.
func (m *memberSync) revokedAfter(s members.Member, t time.Time) bool {
	r := m.state().Revocation(s.Name)
	return r != nil && r.Time.After(t)
}

// recordRefusal records why a server is not added or not removed. It reports whether the reason is new, and so should be
// logged.
func (m *memberSync) recordRefusal(name, reason string) (isNew bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	previous := m.refusalReasons[name]
	m.refusalReasons[name] = reason
	return previous != reason
}

// clearRefusal deletes the reason that recordRefusal has recorded.
func (m *memberSync) clearRefusal(name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.refusalReasons, name)
}

// identify checks that the server at the address from gossip really has the node id from gossip, and returns its
// status. A server of Consul cannot be checked, and gets an empty status.
func (m *memberSync) identify(ctx context.Context, s members.Member) (wire.NodeStatus, error) {
	status, err := m.askStatus(ctx, s.RPCAddr.String())
	switch {
	case lacksStatusMethod(err):
		return wire.NodeStatus{}, nil
	case err != nil:
		return status, fmt.Errorf("ask server %s at %s who it is: %w", s.Name, s.RPCAddr, err)
	case status.ID != s.ID:
		return status, fmt.Errorf("server %s has the node id %q in gossip, and says at %s that it has %q",
			s.Name, s.ID, s.RPCAddr, status.ID)
	}
	return status, nil
}

// incompatibility returns why a server cannot be in this cluster, or "" if it can.
func (m *memberSync) incompatibility(s members.Member) string {
	switch {
	case s.ID == "":
		return "it has no node id"
	case s.ID == m.cfg.NodeID && s.Name != m.cfg.Node:
		return "it has the node id of this server"
	case s.Bootstrap && m.cfg.Bootstrap && s.ID != m.cfg.NodeID && s.Cluster.ID == "":
		// A server that announces a cluster identity is harmless: it looks for an existing cluster before it bootstraps.
		return "both this server and it are in bootstrap mode; only one server may be"
	case s.RaftProtocol != "" && s.RaftProtocol != members.RaftProtocol:
		return "its Raft protocol is " + s.RaftProtocol + ", and ours is " + members.RaftProtocol
	}
	return ""
}

// checkNotInOtherCluster returns errOtherCluster if a server is in another cluster, although its identity does not show that.
// Such a server must not be added, because it would lose its data.
func (m *memberSync) checkNotInOtherCluster(ctx context.Context, s members.Member) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	var peers []string
	req := &wire.DCSpecificRequest{Datacenter: m.cfg.Datacenter}
	if err := m.cfg.Call(ctx, s.RPCAddr.String(), wire.MethodStatusPeers, req, &peers); err != nil {
		return err
	}
	// ownPeers are the servers of this cluster, without the address of s. That address proves nothing: s may have taken it over
	// from a server that this cluster still lists.
	ownPeers := slices.DeleteFunc(m.cfg.Raft.Peers(), func(p string) bool { return p == s.RPCAddr.String() })
	if len(peers) == 0 {
		return nil // the server is new
	}
	hasCommonPeer := slices.ContainsFunc(peers, func(p string) bool { return slices.Contains(ownPeers, p) })
	hasOurIdentity := s.Cluster.Named() && s.Cluster.ID == m.state().Identity(nil).ID
	lacksIdentity := s.Cluster == wire.NoCluster || m.mayBeForeign(s)
	wasInThisCluster := hasCommonPeer
	switch {
	case hasOurIdentity && !hasCommonPeer: // the other servers have new addresses, or were replaced
		stats, err := m.askRaftStats(ctx, s.RPCAddr.String())
		if err != nil {
			return err
		}
		wasInThisCluster = !m.isInCopyOfCluster(s.RPCAddr.String(), peers, stats)
	case lacksIdentity && hasCommonPeer: // its log must not be ahead of ours, and its peers must fit a removal
		stats, err := m.askRaftStats(ctx, s.RPCAddr.String())
		if err != nil {
			return err
		}
		wasInThisCluster = stats.LastIndex <= m.cfg.Raft.LastIndex() && couldBeFormerServer(s.RPCAddr.String(), peers, ownPeers)
	}
	if wasInThisCluster {
		return nil
	}
	return fmt.Errorf("%w: %s", errOtherCluster, strings.Join(peers, ", "))
}

// isInCopyOfCluster reports whether the server at addr, which has this cluster's identity, has continued without this cluster.
// That happens if peers.json starts a cluster from copied data directories. peers and stats are the answers of that server.
func (m *memberSync) isInCopyOfCluster(addr string, peers []string, stats wire.RaftStats) bool {
	isAlone := slices.Equal(peers, []string{addr})
	hasNewerLog := cmp.Or(cmp.Compare(stats.LastTerm, m.cfg.Raft.LastTerm()), cmp.Compare(stats.LastIndex, m.cfg.Raft.LastIndex())) > 0
	return isAlone || hasNewerLog || hasLeader(stats)
}

// couldBeFormerServer reports whether the server at addr could be a former server of this cluster. peers are the addresses in its
// Raft configuration, and ownPeers are the addresses in this cluster's configuration, without addr. One common address is not
// enough: this cluster may be a second one, created at an address that the first cluster still lists.
func couldBeFormerServer(addr string, peers, ownPeers []string) bool {
	hasUnknownPeer := slices.ContainsFunc(peers, func(p string) bool { return p != addr && !slices.Contains(ownPeers, p) })
	if hasUnknownPeer {
		return false
	}
	if knowsOfRemoval := !slices.Contains(peers, addr); knowsOfRemoval {
		return true
	}
	// The server still lists itself, so this cluster must have removed it in its absence. That needs at least two other servers:
	// in a cluster of two, one server alone has no quorum.
	return len(ownPeers) > 1
}

// recordLeft records when gossip first said that a member is gone, and reports whether that was at least Times.Retry ago. If the
// message was wrong, the member has then had the time to refute it.
func (m *memberSync) recordLeft(name string) (leftLongAgo bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	since, ok := m.leftSince[name]
	if !ok {
		since = time.Now()
		m.leftSince[name] = since
	}
	return time.Since(since) >= m.cfg.Times.Retry
}

// recordPresent records that members have neither left nor failed.
func (m *memberSync) recordPresent(list ...serf.Member) {
	m.failureTests.forget(list...)
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, member := range list {
		delete(m.leftSince, member.Name)
	}
}

// removeServer removes from the cluster a server that has left gossip. It returns errStillAnswers if the server answers that it
// stays. A server that answers, but cannot say whether it stays (such as one of Consul), gets errStillAnswers only for
// Times.Retry.
func (m *memberSync) removeServer(ctx context.Context, s members.Member) error {
	if !s.RPCAddr.IsValid() || s.ID == "" || s.ID == m.cfg.NodeID {
		return nil
	}
	catalogName, renamed := m.renamed(s)
	for _, other := range m.gossipServers() {
		hasCatalogName := renamed && other.Status != serf.StatusLeft && wire.SameName(other.Name, catalogName)
		isCurrent := other.Alive() || hasCatalogName
		if other.ID == s.ID && other.Name != s.Name && isCurrent {
			return nil // the server was renamed, and only its old name has left
		}
	}
	switch m.askIntent(ctx, s.ID) {
	case intentUnknown:
		if leftLongAgo := m.recordLeft(s.Name); !leftLongAgo {
			return errStillAnswers
		}
	case intentStays:
		if isNew := m.recordRefusal(s.Name, errStillAnswers.Error()); isNew {
			m.log.Warn("a server that gossip lists as left still responds, so it stays in the cluster. "+
				"To take it out, stop it, or run: lictor operator raft remove-peer -id="+shell.Word(s.ID), "member", s.Name)
		}
		return errStillAnswers
	}
	m.clearRefusal(s.Name)
	m.raftConfigMu.Lock()
	defer m.raftConfigMu.Unlock()
	return m.autopilot.RemoveServer(raftID(s.ID))
}

// removeServersTurnedClients removes from the cluster the servers whose machines have come back as client agents. Gossip never says
// that such a server has failed or left. A machine is recognized by its node ID or, if it was reinstalled, by the name
// that the catalog still has for the old ID. removeServersTurnedClients returns false if it must be repeated.
func (m *memberSync) removeServersTurnedClients(ctx context.Context) bool {
	servers, ok := m.gossipServers(), true
	for _, peer := range m.cfg.Raft.Servers() {
		id := string(peer.ID)
		isRunningServer := func(s members.Member) bool { return s.ID == id && s.Answers() }
		if id == m.cfg.NodeID || slices.ContainsFunc(servers, isRunningServer) {
			continue
		}
		node, list := m.state().NodeByID(nil, id), m.cfg.LAN.Members()
		i := slices.IndexFunc(list, func(c serf.Member) bool {
			if !isLiveClient(c) {
				return false
			}
			hasServerName := node != nil && wire.SameName(c.Name, node.Node)
			return wire.SameName(c.Tags["id"], id) || hasServerName
		})
		if i < 0 {
			continue
		}
		if m.askIntent(ctx, id) != intentGone {
			ok = false // the server still answers: it is about to stop, or gossip is wrong
			continue
		}
		m.log.Info("removing a server that is a client agent now", "member", list[i].Name, "id", id)
		if err := m.autopilot.RemoveServer(peer.ID); err != nil {
			m.log.Warn("could not remove a server from the cluster, will try again", "member", list[i].Name, "error", err)
			ok = false
			continue
		}
		m.forceLeaveRemotePools(list[i].Name)
	}
	return ok
}

func isLiveClient(m serf.Member) bool {
	return m.Status == serf.StatusAlive && m.Tags["role"] == members.RoleClient
}

// forceLeaveRemotePools tells the servers of other datacenters that a server of this datacenter will not come back.
func (l *Leader) forceLeaveRemotePools(name string) {
	for _, pool := range l.cfg.Remote() {
		if err := pool.ForceLeave(name + "." + l.cfg.Datacenter); err != nil {
			l.log.Debug("could not remove a server from a pool with other datacenters", "server", name, "error", err)
		}
	}
}
