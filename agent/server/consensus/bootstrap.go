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

// alone reports whether this server is the only voter.
func (n *Node) alone() bool {
	voters := slices.DeleteFunc(slices.Clone(n.Servers()), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	return len(voters) == 1 && string(voters[0].ID) == n.cfg.NodeID
}

// Times of bootstrapping with bootstrap_expect.
const (
	expectEvery = 250 * time.Millisecond // between two attempts
	peersWait   = 2 * time.Second        // for the answer of one server
	saySame     = 30 * time.Second       // before the same reason is logged again
)

// expect tries to found the cluster with the number of servers that bootstrap_expect
// names. It returns when this server has a log, because it founded a cluster or because a
// leader added it to one.
func (n *Node) expect() {
	var said string
	var saidAt time.Time
	belong := map[string]bool{}
	n.await(n.life, expectEvery, func() bool {
		if n.raft.LastIndex() > 0 {
			return true
		}
		done, why := n.tryBootstrap(n.life, belong)
		if !done && (why != said || time.Since(saidAt) > saySame) {
			n.log.Info("not founding the cluster yet", "reason", why)
			said, saidAt = why, time.Now()
		}
		return done
	})
}

// tryBootstrap founds the cluster if all expected servers are present and none of them is
// in a cluster. Only the server with the lowest id does this. It writes the first
// configuration, and the others receive it. If each server wrote its own, two servers that
// see different members would found two clusters with the same name. The result done means
// that there is nothing more to do; otherwise why is the reason.
//
// belong has the names of servers that were in a cluster when they last answered. They may only be off for a moment, because an
// operator repairs that cluster. A second one must not take its place.
func (n *Node) tryBootstrap(ctx context.Context, belong map[string]bool) (done bool, why string) {
	var found []Candidate
	for _, s := range n.cfg.Bootstrap.Servers() {
		switch {
		case s.Alone && s.ID != n.cfg.NodeID:
			return false, s.Name + " founds a cluster of its own (bootstrap), and will add this server"
		case s.Expect == 0:
			continue
		case s.Expect != n.cfg.Bootstrap.Expect:
			return false, s.Name + " has another bootstrap_expect"
		}
		found = append(found, s)
	}
	if len(found) < n.cfg.Bootstrap.Expect {
		return false, fmt.Sprintf("%d of the %d servers that bootstrap_expect waits for are there", len(found), n.cfg.Bootstrap.Expect)
	}
	slices.SortFunc(found, func(a, b Candidate) int { return strings.Compare(a.ID, b.ID) })
	if found[0].ID != n.cfg.NodeID {
		return false, found[0].Name + " has the lowest id, and will found the cluster"
	}
	servers := raft.Configuration{}
	for _, s := range found {
		servers.Servers = append(servers.Servers, raft.Server{Suffrage: raft.Voter, ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Addr)})
		if s.ID == n.cfg.NodeID {
			continue
		}
		ask, cancel := context.WithTimeout(ctx, peersWait)
		peers, err := n.cfg.Bootstrap.Peers(ask, s.Addr)
		cancel()
		if err != nil {
			return false, s.Name + " does not say whether it is in a cluster: " + err.Error()
		}
		if delete(belong, s.Name); len(peers) > 0 {
			belong[s.Name] = true
			return false, fmt.Sprintf("%s is in a cluster already, whose leader will add this server: %s", s.Name, strings.Join(peers, ", "))
		}
	}
	for name := range belong {
		return false, name + " is in a cluster, and is off now. If that cluster is gone for good, restart this server"
	}
	n.log.Info("founding the cluster", "servers", len(found))
	err := n.waitFuture(ctx, n.raft.BootstrapCluster(servers))
	switch {
	case errors.Is(err, raft.ErrCantBootstrap):
		return true, ""
	case err != nil:
		return false, err.Error()
	}
	n.Stand(ctx)
	return true, ""
}
