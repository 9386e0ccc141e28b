package server

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"lictor/agent/members"
	"lictor/agent/server/access/admission"
	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/state"
	"lictor/internal/atomicfile"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file tracks which cluster a server belongs to, and handles two clusters that meet in one gossip pool. If this
// server has bootstrapped a second cluster alone and nothing is stored in it, the server yields: it discards its log,
// and restarts to join the other cluster.

// identity holds the identity of this server's cluster: an ID that its members announce in gossip. A cluster that has an
// identity is called named. The state store has the identity too, but after a crash a server has no state until there is a
// leader. So a copy is kept in a file beside the log.
type identity struct {
	file    string // "" if the log is in memory
	current atomic.Pointer[wire.ClusterIdentity]
}

// load reads the identity from the file. If the server has no log, it belongs to no cluster, and load deletes the file instead.
func (i *identity) load(dataDir string, logIsEmpty bool) error {
	i.current.Store(&wire.NoCluster)
	if dataDir == "" {
		return nil
	}
	i.file = filepath.Join(dataDir, "raft", "cluster")
	var b []byte
	var err error
	if logIsEmpty {
		err = os.Remove(i.file)
	} else {
		b, err = os.ReadFile(i.file)
		i.current.Store(new(wire.ParseClusterIdentity(string(b))))
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// save writes c to the file, if there is one.
func (i *identity) save(c wire.ClusterIdentity) error {
	if i.file == "" {
		return nil
	}
	return atomicfile.Write(i.file, []byte(c.String()), 0o600)
}

// Cluster returns the identity of this server's cluster, or wire.NoCluster if it has no data yet.
func (l *RaftLog) Cluster() wire.ClusterIdentity { return *l.identity.current.Load() }

// pollForDataEvery is how often a server without data checks whether it has received any.
const pollForDataEvery = 100 * time.Millisecond

// followIdentity copies the identity from the state to the file and to gossip, until ctx ends.
func (s *Server) followIdentity(ctx context.Context) error {
	i := &s.log.identity
	for ctx.Err() == nil {
		store, ws := s.State(), state.NewWatchSet()
		ws.Add(store.AbandonCh())
		// A server that has received data must stop announcing wire.NoCluster, even if its cluster has no identity. Autopilot's
		// configuration is the sign of data: the first leader writes the identity first and that configuration afterwards. So if
		// the cluster was created with an identity, a store that has the configuration has the identity too.
		_, autopilot := store.AutopilotConfig()
		announced, stored := s.log.Cluster(), store.Identity(ws)
		gotFirstData := announced == wire.NoCluster && autopilot != nil
		changed := stored.Named() && stored != announced
		if changed || gotFirstData {
			i.current.Store(&stored)
			s.cfg.Announce()
			s.cfg.Directory.Refresh()
			s.serversChanged()
			if err := i.save(stored); err != nil {
				s.cfg.Log.Warn("could not record which cluster this server belongs to", "error", err)
			}
		}
		// Autopilot's configuration cannot be watched, so a server without data polls.
		waitCtx, cancel := ctx, func() {}
		if s.log.Cluster() == wire.NoCluster {
			waitCtx, cancel = context.WithTimeout(ctx, pollForDataEvery)
		}
		ws.WatchCtx(waitCtx)
		cancel()
	}
	return nil
}

// mayBeForeign reports whether the server at addr, which is not in the Raft configuration, may belong to another cluster than
// ownCluster. leaderAddr is the address of the leader that this server follows, or "".
//
// A Raft message from such a server is not always foreign: its sender may have been added while this server was down or cut off.
func mayBeForeign(addr, leaderAddr string, ownCluster wire.ClusterIdentity, servers []members.Member) bool {
	hasOtherLeader := leaderAddr != "" && leaderAddr != addr
	if !ownCluster.Named() { // there is no identity to compare
		return hasOtherLeader
	}
	isOurSender := func(s members.Member) bool {
		if s.RPCAddr.String() != addr || ownCluster.Excludes(s.Cluster) {
			return false
		}
		if s.Cluster.ID != "" {
			// s announces our cluster, or has no data yet. But if s is gone, a foreign server may have taken its address.
			return s.Answers() || !hasOtherLeader
		}
		if leaderAddr == addr {
			return true
		}
		// s announces no identity, so it may be a leader of Consul, which adds all servers in gossip to its own cluster. With
		// the setting bootstrap, Consul creates such a cluster without asking the other servers.
		// So this server also refuses its real leader, if that announces no identity, has bootstrap, and was added while this
		// server was down. The operator must then remove bootstrap from the leader, and restart it.
		return !hasOtherLeader && !s.Bootstrap
	}
	return !slices.ContainsFunc(servers, isOurSender)
}

// serversChanged wakes watchOtherClusters.
func (s *Server) serversChanged() {
	sleep.Wake(s.serverChanges)
}

// ErrStartAgain stops a server that gives up its empty cluster. When its agent starts again, it joins the other cluster.
var ErrStartAgain = errors.New("this server gives up its empty cluster, and starts again to join the other one")

// Times of watchOtherClusters.
const (
	yieldRetry      = 5 * time.Second // between two attempts to find out whether this server must yield
	askPeersTimeout = 2 * time.Second // for the answer of one server
)

// watchOtherClusters logs the servers of other clusters that appear in gossip. It returns ErrStartAgain if this server
// must join one of those clusters, and nil when ctx ends.
func (s *Server) watchOtherClusters(ctx context.Context) error {
	loggedServers := ""
	for {
		var retry <-chan time.Time
		if foreignServers := s.foreignServers(); len(foreignServers) > 0 && s.isLoneFounder() {
			retry = time.After(yieldRetry) // a server may not have answered, or this server is not the leader yet
			if serverName := s.findServerToJoin(ctx, foreignServers); serverName != "" {
				s.cfg.Log.Warn("this server bootstrapped a second, empty cluster: joining the first one",
					"server", serverName)
				s.yieldsCluster.Store(true)
				return ErrStartAgain
			}
		}
		serverNames := strings.Join(members.OtherServers(s.cfg.ServerMembers(), s.log.Cluster()), ", ")
		if serverNames != loggedServers && serverNames != "" {
			advice := wire.TwoClustersAdvice
			if s.log.dataDir == "" {
				advice = "A -dev agent gives up its cluster only if it is alone and empty: start it again with -retry-join."
			}
			s.cfg.Log.Error("gossip has servers of another cluster. "+advice, "servers", serverNames)
		}
		loggedServers = serverNames
		select {
		case <-ctx.Done():
			return nil
		case <-s.serverChanges:
		case <-retry:
		}
	}
}

// foreignServers returns the live servers that have data, and do not announce the cluster of this server.
func (s *Server) foreignServers() []members.Member {
	ownCluster := s.log.Cluster()
	return slices.DeleteFunc(members.Servers(members.Live(s.cfg.ServerMembers())), func(m members.Member) bool {
		return m.ID == s.cfg.NodeID || m.Cluster == wire.NoCluster || m.Cluster.ID == ownCluster.ID
	})
}

// isLoneFounder reports whether this server has bootstrapped a cluster that began empty, and is its only server.
func (s *Server) isLoneFounder() bool {
	ownCluster := s.log.Cluster()
	beganEmpty := ownCluster.Named() && ownCluster.From == "" // From would name the earlier cluster that the data came from
	return beganEmpty && s.cfg.Leader.Bootstrap && len(s.Raft.Servers()) == 1
}

// mayYield reports whether this server can give up its cluster without a loss. The state shows that only when the whole log is applied.
func (s *Server) mayYield() bool { return s.Raft.ReadyForConsistentReads() && s.isUnused() }

// isUnused reports whether this server is a lone founder, and its cluster has neither client agents nor data in the state.
func (s *Server) isUnused() bool {
	ownCluster := s.log.Cluster()
	// If the two identities differ, a snapshot has just been restored, and followIdentity has not seen its identity yet.
	if !s.isLoneFounder() || s.State().Identity(nil) != ownCluster {
		return false
	}
	// A client agent that announces this cluster means that the cluster is in use. The catalog nodes of all other gossip members
	// do not count as data: a client agent of the other cluster may have registered itself here before gossip told it that this
	// server's identity has changed.
	agents := map[string]bool{}
	for _, m := range s.cfg.Members() {
		if tags := members.ParseTags(m.Tags); tags.Role == members.RoleClient && tags.Cluster.ID == ownCluster.ID {
			return false
		}
		agents[wire.Fold(m.Name)] = true
	}
	hasAgent := func(node string) bool { return agents[wire.Fold(node)] }
	return !s.State().HasUserData(s.cfg.ACL.InitialManagement, hasAgent)
}

// findServerToJoin returns the name of a server whose cluster this server must join, or "". That cluster must be larger or
// older than this one. Gossip can be forged, so the other server is asked directly for its peers.
func (s *Server) findServerToJoin(ctx context.Context, foreignServers []members.Member) string {
	if len(foreignServers) == 0 || !s.mayYield() {
		return ""
	}
	ownCluster, ownAddrs := s.log.Cluster(), s.Raft.Peers()
	for _, m := range foreignServers {
		askCtx, cancel := context.WithTimeout(ctx, askPeersTimeout)
		peers, err := s.cfg.peersOf(askCtx, s.cfg.Datacenter, m.RPCAddr.String())
		cancel()
		// The other cluster may still list this server as a peer. That entry does not count toward the other cluster's size.
		peers = slices.DeleteFunc(peers, func(p string) bool { return slices.Contains(ownAddrs, p) })
		isLarger := len(peers) > 1
		isOlder := len(peers) == 1 && m.Cluster.ID < ownCluster.ID // an ID begins with the time of its creation
		takesPrecedence := isLarger || isOlder
		if err == nil && takesPrecedence {
			return m.Name
		}
	}
	return ""
}

// discardLogIfYielding discards the log of a server that gives up its cluster. Raft has stopped, so no write can follow
// the last check that the cluster is unused.
func (s *Server) discardLogIfYielding() {
	if s.log.dataDir == "" || !s.yieldsCluster.Load() || !s.isUnused() {
		return
	}
	if err := storage.Discard(s.log.dataDir, admission.RecordFile(s.log.dataDir)); err != nil {
		s.cfg.Log.Error("could not move the log of the empty cluster away", "error", err)
	}
}
