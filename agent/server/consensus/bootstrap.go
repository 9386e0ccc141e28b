package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus/storage"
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
	last, err := n.store.Logs.LastIndex()
	snapshots, listErr := n.store.Snapshots().List()
	return err == nil && listErr == nil && last == 0 && len(snapshots) == 0
}

// StartedEmpty reports whether Lictor, not Consul, has created the log of this server.
func (n *Node) StartedEmpty() bool { return n.store.StartedEmpty }

// hasEntries reports whether Raft has any entry, in the log or in a snapshot. If so, this server belongs to a cluster.
func (n *Node) hasEntries() bool { return n.raft.LastIndex() > 0 }

// bootstrapTerm is the term of the entry that a bootstrap writes. The first election has the next term.
const bootstrapTerm = 1

// undoPartialBootstrap resets the stored term if a bootstrap has stored its term, but has failed or crashed before it could store its
// entry. Raft refuses to bootstrap a server that has a term, so that server would never create its cluster.
//
// It is safe to lower this term, because no election takes place in it: the server has neither voted nor followed a leader.
func (n *Node) undoPartialBootstrap() error {
	// A store without a term may return an error. If the term cannot be read for another reason, the start of Raft reports that.
	term, _ := n.store.Stable.GetUint64([]byte(storage.CurrentTermKey))
	if term != bootstrapTerm || !n.IsEmpty() {
		return nil
	}
	return n.store.Stable.SetUint64([]byte(storage.CurrentTermKey), 0)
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
	logReason := func(waitReason string) {
		if waitReason != loggedReason || time.Since(loggedAt) > repeatLogAfter {
			n.log.Info("not bootstrapping the cluster yet", "reason", waitReason)
			loggedReason, loggedAt = waitReason, time.Now()
		}
	}
	// First wait until gossip has had time to find the other servers. Then try to bootstrap, until that succeeds or is needless.
	if searching := n.cfg.Bootstrap.Searching; searching != nil {
		n.pollUntil(n.runCtx, searchEvery, func() bool {
			waitReason := searching()
			searchIsOver := waitReason == ""
			if searchIsOver || n.hasEntries() {
				return true
			}
			logReason(waitReason)
			return false
		})
	}
	knownClusterMembers := map[string]bool{}
	n.pollUntil(n.runCtx, askEvery, func() bool {
		if n.hasEntries() {
			return true
		}
		waitReason := n.tryBootstrap(n.runCtx, knownClusterMembers)
		if waitReason != "" {
			logReason(waitReason)
			return false
		}
		return true
	})
}

// tryBootstrap creates the cluster if all expected servers are present and no server is in a cluster. It returns "" if
// it is done, or else the reason why it has to be called again.
func (n *Node) tryBootstrap(ctx context.Context, knownClusterMembers map[string]bool) (waitReason string) {
	candidates := n.cfg.Bootstrap.Servers()
	voters, waitReason := n.initialServers(candidates)
	if waitReason = cmp.Or(n.lookForCluster(ctx, candidates, voters, knownClusterMembers), waitReason); waitReason != "" {
		return waitReason
	}
	servers := raft.Configuration{}
	for _, s := range voters {
		voter := raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Addr)}
		servers.Servers = append(servers.Servers, voter)
	}
	n.log.Info("bootstrapping the cluster", "servers", len(voters))
	err := n.waitFuture(ctx, n.raft.BootstrapCluster(servers))
	switch {
	case errors.Is(err, raft.ErrCantBootstrap): // a leader has just reached this server
		return ""
	case err != nil:
		return err.Error()
	}
	n.StartElection(ctx) // starts the first election at once
	return ""
}

// initialServers returns the servers of the first Raft configuration, or the reason why this server must not write that
// configuration. Of the servers with bootstrap_expect, only the one with the lowest id writes it. If each server wrote its
// own configuration, two servers that see different members would create two clusters with the same name.
func (n *Node) initialServers(candidates []Candidate) (voters []Candidate, waitReason string) {
	b, ownID := n.cfg.Bootstrap, n.cfg.NodeID
	candidates = slices.DeleteFunc(slices.Clone(candidates), func(s Candidate) bool { return s.Unfit })
	slices.SortFunc(candidates, func(a, b Candidate) int { return strings.Compare(a.ID, b.ID) })
	for _, s := range candidates {
		// A server with the setting bootstrap (Alone) takes precedence over servers with bootstrap_expect. If two servers have
		// bootstrap, the lower id takes precedence.
		otherTakesPrecedence := !b.Alone || s.ID < ownID
		if s.ID != ownID && s.Alone && otherTakesPrecedence {
			return nil, s.Name + " has bootstrap set, and its cluster will add this server"
		}
	}
	if b.Alone {
		return []Candidate{{ID: ownID, Addr: n.cfg.Address}}, ""
	}
	for _, s := range candidates {
		if s.Expect == b.Expect {
			voters = append(voters, s)
		} else if s.Expect != 0 {
			return nil, s.Name + " has a different bootstrap_expect"
		}
	}
	// Servers without the setting count too, as they do with Consul. But such a server may also be a replacement, which waits for a
	// cluster whose other servers are down. So it counts only if all addresses of its retry_join, and of ours, have answered.
	var waiting []string
	for _, s := range candidates {
		if s.MayBeReplacement {
			waiting = append(waiting, s.Name)
		} else if s.Expect == 0 && len(voters) < b.Expect {
			voters = append(voters, s)
		}
	}
	const advice = "has not responded, and may be in a cluster. To bootstrap without it, give all servers bootstrap_expect"
	if len(voters) < b.Expect && len(waiting) > 0 {
		slices.Sort(waiting)
		return nil, fmt.Sprintf("an address in the retry_join of %s %s", strings.Join(waiting, ", "), advice)
	}
	if len(voters) < b.Expect {
		return nil, fmt.Sprintf("%d of the %d servers that bootstrap_expect waits for are up", len(voters), b.Expect)
	}
	if hasServerWithoutNumber := voters[len(voters)-1].Expect == 0; hasServerWithoutNumber && b.ReachedAll != nil && !b.ReachedAll() {
		return nil, "an address in retry_join " + advice
	}
	if voters[0].ID != ownID {
		return nil, voters[0].Name + " has the lowest id, and will bootstrap the cluster"
	}
	return voters, ""
}

// lookForCluster asks all other servers, whatever their settings, whether they are in a cluster. It returns "" if no
// server is, or else the reason not to bootstrap.
//
// knownClusterMembers is kept between calls. It has the names of the servers that were in a cluster when they last answered. Such
// a server may be down only for a moment, while an operator repairs its cluster, so it still prevents a bootstrap.
func (n *Node) lookForCluster(ctx context.Context, candidates, voters []Candidate, knownClusterMembers map[string]bool) (waitReason string) {
	for _, s := range candidates {
		if s.ID == n.cfg.NodeID {
			continue
		}
		askCtx, cancel := context.WithTimeout(ctx, peersTimeout)
		peers, err := n.cfg.Bootstrap.Peers(askCtx, s.Addr)
		cancel()
		// A server that does not answer can be ignored only if it announces that it has no data, and is not needed for the
		// bootstrap.
		mustAnswer := slices.Contains(voters, s) || !s.Empty
		if err != nil && mustAnswer {
			return s.Name + " did not report whether it is in a cluster: " + err.Error()
		}
		delete(knownClusterMembers, s.Name)
		if len(peers) > 0 {
			knownClusterMembers[s.Name] = true
			return fmt.Sprintf("%s is already in a cluster, whose leader will add this server: %s", s.Name, strings.Join(peers, ", "))
		}
	}
	// A name that is still in the map belongs to a server that gossip has stopped listing as alive. One is enough.
	for name := range knownClusterMembers {
		return name + " is in a cluster, and is down now. If that cluster will not come back, restart this server"
	}
	return ""
}
