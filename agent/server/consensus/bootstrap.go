package consensus

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// This file creates a new cluster, for the settings bootstrap and bootstrap_expect. The danger is a second cluster
// beside an existing one. So a server first asks the other servers in gossip whether they are in a cluster, and only
// one server writes the first Raft configuration.

// isOnlyVoter reports whether this server is the only voter.
func (n *Node) isOnlyVoter() bool {
	voters := slices.DeleteFunc(slices.Clone(n.Servers()), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	return len(voters) == 1 && string(voters[0].ID) == n.cfg.NodeID
}

// IsEmpty reports whether this server has neither a log nor a snapshot. It may be called before Start.
func (n *Node) IsEmpty() bool {
	last, err := n.store.logs.LastIndex()
	snapshots, listErr := n.store.snaps.List()
	return err == nil && listErr == nil && last == 0 && len(snapshots) == 0
}

// isImmediate reports whether the server bootstraps its cluster during Start, because it has no other servers to ask.
func (b Bootstrap) isImmediate() bool { return b.Alone && b.Servers == nil }

// asksPeersFirst reports whether the server bootstraps a cluster after it has checked that no other server is in one.
func (b Bootstrap) asksPeersFirst() bool {
	bootstraps := b.Alone || b.Expect > 1
	return bootstraps && !b.isImmediate()
}

// Intervals and timeouts of the bootstrap.
const (
	searchEvery    = 50 * time.Millisecond  // between two checks whether the search for other servers has ended
	askEvery       = 250 * time.Millisecond // between two attempts to bootstrap, after the search
	peersTimeout   = 2 * time.Second        // for the answer of one server
	repeatLogAfter = 30 * time.Second       // before the same reason is logged again
)

// bootstrap tries to create a cluster. It returns when this server has a log: it has created the cluster, or a leader
// has added it to an existing one.
func (n *Node) bootstrap() {
	var loggedReason string
	var loggedAt time.Time
	logReason := func(why string) {
		if why != loggedReason || time.Since(loggedAt) > repeatLogAfter {
			n.log.Info("not founding the cluster yet", "reason", why)
			loggedReason, loggedAt = why, time.Now()
		}
	}
	// First wait until gossip has had time to find the other servers. Then try to bootstrap, until that succeeds or is needless.
	if searching := n.cfg.Bootstrap.Searching; searching != nil {
		n.await(n.life, searchEvery, func() bool {
			why := searching()
			if why == "" || n.raft.LastIndex() > 0 {
				return true
			}
			logReason(why)
			return false
		})
	}
	inCluster := map[string]bool{}
	n.await(n.life, askEvery, func() bool {
		if n.raft.LastIndex() > 0 {
			return true
		}
		why := n.tryBootstrap(n.life, inCluster)
		if why != "" {
			logReason(why)
		}
		return why == ""
	})
}

// tryBootstrap creates the cluster if all expected servers are present and no server is in a cluster. It returns "" if
// it is done, or else the reason why it has to be called again.
func (n *Node) tryBootstrap(ctx context.Context, inCluster map[string]bool) (why string) {
	all := n.cfg.Bootstrap.Servers()
	if why := n.existingCluster(ctx, all, inCluster); why != "" {
		return why
	}
	founders, why := n.initialServers(all)
	if why != "" {
		return why
	}
	servers := raft.Configuration{}
	for _, s := range founders {
		voter := raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Addr)}
		servers.Servers = append(servers.Servers, voter)
	}
	n.log.Info("founding the cluster", "servers", len(founders))
	err := n.waitFuture(ctx, n.raft.BootstrapCluster(servers))
	switch {
	case errors.Is(err, raft.ErrCantBootstrap): // a leader has just reached this server
		return ""
	case err != nil:
		return err.Error()
	}
	n.Stand(ctx)
	return ""
}

// initialServers returns the servers of the first Raft configuration, or the reason why this server must not write that
// configuration. Only the server with the lowest id writes it, and replicates it to the other servers. If each server
// wrote its own, two servers that see different members would create two clusters with the same name.
func (n *Node) initialServers(all []Candidate) (list []Candidate, why string) {
	b, self := n.cfg.Bootstrap, n.cfg.NodeID
	for _, s := range all {
		// A server with bootstrap goes before those with bootstrap_expect. Of two servers with bootstrap, the lower id goes first.
		goesFirst := !b.Alone || s.ID < self
		if s.ID != self && s.Alone && goesFirst {
			return nil, s.Name + " has bootstrap set, and its cluster will add this server"
		}
	}
	if b.Alone {
		return []Candidate{{ID: self, Addr: n.cfg.Address}}, ""
	}
	for _, s := range all {
		if s.Expect == b.Expect {
			list = append(list, s)
		} else if s.Expect != 0 {
			return nil, s.Name + " has another bootstrap_expect"
		}
	}
	if len(list) < b.Expect {
		return nil, fmt.Sprintf("%d of the %d servers that bootstrap_expect waits for are there", len(list), b.Expect)
	}
	slices.SortFunc(list, func(a, b Candidate) int { return strings.Compare(a.ID, b.ID) })
	if list[0].ID != self {
		return nil, list[0].Name + " has the lowest id, and will found the cluster"
	}
	return list, ""
}

// existingCluster asks all other servers, whatever their settings, whether they are in a cluster. It returns "" if no
// server is, or else the reason not to bootstrap.
//
// inCluster is kept between calls. It has the names of the servers that were in a cluster when they last answered. Such
// a server may be down only for a moment, while an operator repairs its cluster, so it still prevents a bootstrap.
func (n *Node) existingCluster(ctx context.Context, all []Candidate, inCluster map[string]bool) (why string) {
	for _, s := range all {
		if s.ID == n.cfg.NodeID {
			continue
		}
		ask, cancel := context.WithTimeout(ctx, peersTimeout)
		peers, err := n.cfg.Bootstrap.Peers(ask, s.Addr)
		cancel()
		// A server that does not answer can be ignored only if it announces that it has no data, and is not needed for the
		// bootstrap.
		isFounder := !n.cfg.Bootstrap.Alone && s.Expect != 0
		mustAnswer := isFounder || !s.Empty
		if err != nil && mustAnswer {
			return s.Name + " does not say whether it is in a cluster: " + err.Error()
		}
		delete(inCluster, s.Name)
		if len(peers) > 0 {
			inCluster[s.Name] = true
			return fmt.Sprintf("%s is in a cluster already, whose leader will add this server: %s", s.Name, strings.Join(peers, ", "))
		}
	}
	for name := range inCluster {
		return name + " is in a cluster, and is off now. If that cluster is gone for good, restart this server"
	}
	return ""
}
