package leader

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/internal/sleep"
	"lictor/internal/text/shell"
	"lictor/rpc/wire"
)

// This file keeps the record of lost servers.
//
// Autopilot removes a failed server within seconds: from Raft, from gossip and from the catalog. Programs that were
// written for Consul expect that. But afterwards nothing would show that the cluster has one server fewer than its
// operator wants. So the leader first records the loss in the state (state.Lost), where "lictor health" and the metrics
// read it. A server stays in the record until it has its vote again, a new voter replaces it, or an operator gives it
// up. In the record:
//
//   - Servers has the lost servers. One with Back set has rejoined the cluster, and waits for its vote.
//   - Voters has the IDs of the voters that cannot replace a lost server: they had their vote before the loss, or have
//     replaced a server already. Every other voter is a new voter.

// watchLost keeps the record of lost servers up to date until ctx ends.
func (l *Leader) watchLost(ctx context.Context) {
	for sleep.Tick(ctx, l.cfg.Times.AutopilotHealth) {
		if err := l.updateLost(ctx, nil); err != nil && ctx.Err() == nil {
			l.log.Warn("could not record which servers are lost, will try again", "error", err)
		}
	}
}

// updateLost updates the record of lost servers. The caller can change the record with the function edit, which may be nil.
func (l *Leader) updateLost(ctx context.Context, edit func(serverView, *state.Lost)) error {
	l.lostMu.Lock()
	defer l.lostMu.Unlock()
	return l.updateLostLocked(ctx, edit)
}

// updateLostLocked is updateLost for a caller that holds lostMu. It adds the servers that are gone, removes those that vote
// again, were given up or were replaced, and writes the record if it has changed. If a server is removed from the record, and
// neither Raft nor gossip has it, its node is also removed from the catalog.
func (l *Leader) updateLostLocked(ctx context.Context, edit func(serverView, *state.Lost)) error {
	// The record must not be written while Consul may have to read the log.
	if !l.cfg.FSM.MayWriteNotes() {
		return nil
	}
	lost := l.state().Lost()
	lostBefore := slices.Clone(lost.Servers)
	encodedBefore := lost.Change().Value // Change only encodes the record, for a log entry
	view := l.view()
	for _, p := range view.peers {
		if view.isGone(string(p.ID)) {
			view.addLost(&lost, p)
		}
	}
	if edit != nil {
		edit(view, &lost)
	}
	lost.Servers = slices.DeleteFunc(lost.Servers, view.isResolved)
	view.dropReplaced(&lost)
	for i, s := range lost.Servers {
		lost.Servers[i].Back = view.isBack(s)
	}
	lost.MayFail = view.failureTolerance(lost)
	if bytes.Equal(encodedBefore, lost.Change().Value) {
		return nil
	}
	_, err := l.cfg.Raft.ApplyEntry(ctx, fsm.MetadataEntry(lost.Change()))
	if err != nil {
		return err
	}
	for _, s := range lost.Servers {
		if !hasLost(lostBefore, s.ID) {
			l.log.Warn("a server is lost; "+lost.Margin(), "server", s.Node, "addr", s.Address)
		}
	}
	for _, s := range lostBefore {
		if hasLost(lost.Servers, s.ID) {
			continue
		}
		l.log.Info("a server no longer counts as lost", "server", s.Node)
		if n := l.state().NodeByID(nil, s.ID); n != nil && !view.inCluster(s.ID) && len(l.cfg.LAN.MembersNamed(n.Node)) == 0 {
			err = errors.Join(err, l.deregister(ctx, n.Node, "it was a server, and will not come back"))
		}
	}
	return err
}

func hasLost(list []wire.LostServer, id string) bool {
	return slices.ContainsFunc(list, func(s wire.LostServer) bool { return s.ID == id })
}

// addLost adds a server that is gone to the record. A non-voter is not added while other servers are lost, because it
// was only the replacement for one of them.
func (view serverView) addLost(lost *state.Lost, p raft.Server) {
	id := string(p.ID)
	name := view.member(id).Name
	if n := view.state().NodeByID(nil, id); n != nil {
		name = n.Node
	}
	wasReplacement := p.Suffrage != raft.Voter && len(lost.Servers) > 0
	nameIsTaken := name == "" // neither gossip nor the catalog has the ID, because another machine has taken the server's name
	if wasReplacement || hasLost(lost.Servers, id) || nameIsTaken {
		return
	}
	lastAnswer := view.polls[p.ID].answeredAt
	if addedAt, wasAdded := view.addedAt.Load(id); wasAdded && lastAnswer.IsZero() {
		lastAnswer = addedAt.(time.Time)
	}
	if len(lost.Servers) == 0 {
		// Record the voters that cannot be replacements. A voter that was added after the lost server's last answer can be
		// one: it may get its vote before gossip notices the loss.
		lost.Voters = slices.DeleteFunc(view.voters(), func(voter string) bool {
			addedAt, wasAdded := view.addedAt.Load(voter)
			return wasAdded && voter != id && addedAt.(time.Time).After(lastAnswer)
		})
	}
	since := cmp.Or(lastAnswer, time.Now()).UTC().Format(time.RFC3339)
	lost.Servers = append(lost.Servers, wire.LostServer{Node: name, ID: id, Address: string(p.Address), Since: since})
}

// isResolved reports whether a lost server has its vote again, or an operator has given it up: the server has left, was
// evicted, or has come back as a client agent.
func (view serverView) isResolved(s wire.LostServer) bool {
	if slices.Contains(view.voters(), s.ID) && view.responds(s.ID) {
		return true
	}
	status := view.member(s.ID).Status
	hasLeft := status == serf.StatusLeaving || status == serf.StatusLeft
	if s.Back && hasLeft && !view.isBack(s) {
		// The server came back, and then left on purpose. The status alone would not show that, because removeFailed gives a
		// failed server the same status. But removeFailed updates the record first, which clears Back.
		return true
	}
	// An evicted server may still answer for revocationDelay, so its revocation can be older than its last answer (Since).
	since, _ := time.Parse(time.RFC3339, s.Since)
	if evicted := view.state().Revocation(s.Node); evicted != nil && evicted.Time.After(since.Add(-revocationDelay)) {
		return true
	}
	return slices.ContainsFunc(view.cfg.LAN.Members(), func(c serf.Member) bool {
		if !isLiveClient(c) {
			return false
		}
		return wire.SameName(c.Tags["id"], s.ID) || wire.SameName(c.Name, s.Node)
	})
}

// dropReplaced removes one lost server from the record for each new voter: the lost server with the voter's name or
// address, or else the first one. A lost server that is still in the Raft configuration stays in the record, because it
// still counts for the quorum.
func (view serverView) dropReplaced(lost *state.Lost) {
	for _, id := range view.voters() {
		if slices.Contains(lost.Voters, id) || !view.responds(id) {
			continue
		}
		m := view.member(id)
		i := slices.IndexFunc(lost.Servers, func(s wire.LostServer) bool {
			return wire.SameName(s.Node, m.Name) || s.Address == m.RPCAddr.String()
		})
		if i < 0 {
			i = slices.IndexFunc(lost.Servers, func(s wire.LostServer) bool { return !view.inCluster(s.ID) })
		}
		if i >= 0 && !view.inCluster(lost.Servers[i].ID) {
			lost.Servers = slices.Delete(lost.Servers, i, i+1)
			lost.Voters = append(lost.Voters, id)
		}
	}
}

// isBack reports whether a lost server, or a new server with its name, is in the Raft configuration and alive in gossip. To
// count as back for the first time, the server must also have answered autopilot's last poll.
func (view serverView) isBack(s wire.LostServer) bool {
	return slices.ContainsFunc(view.members, func(m members.Member) bool {
		isSame := m.ID == s.ID || wire.SameName(m.Name, s.Node)
		if !m.Alive() || !isSame || !view.inCluster(m.ID) {
			return false
		}
		return s.Back || view.responds(m.ID)
	})
}

// failureTolerance returns how many more voters may fail without a loss of quorum. Autopilot's own number is not used,
// because it is up to two seconds old, and a new leader has none.
func (view serverView) failureTolerance(lost state.Lost) int {
	voters, working := view.voters(), 0
	for _, id := range voters {
		if view.responds(id) {
			working++
			continue
		}
		// A new leader has not polled the voter yet, and trusts gossip.
		if view.member(id).Alive() && view.polls[raftID(id)].missed == 0 && !hasLost(lost.Servers, id) {
			working++
		}
	}
	return max(0, working-quorum(len(voters)))
}

// removeFailed records a server that does not answer as lost, and removes it from the cluster.
//
// It does nothing if gossip or the last poll shows that the server is still there.
func (l *Leader) removeFailed(ctx context.Context, id, name string) error {
	l.lostMu.Lock()
	defer l.lostMu.Unlock()
	view := l.view()
	m := view.member(id)
	failedOnlyInGossip := m.Status == serf.StatusFailed && view.responds(id)
	aliveOrLeaving := m.Answers()
	if aliveOrLeaving || failedOnlyInGossip {
		return nil // the server answered a moment ago, so it would not be recorded as lost. Autopilot tries again
	}
	if err := l.updateLostLocked(ctx, nil); err != nil {
		return err
	}
	l.log.Info("removing a server that is down", "server", name, "id", id)
	defer l.forceLeaveRemotePools(name)
	if !l.cfg.FSM.MayWriteNotes() && m.Status == serf.StatusFailed && m.IsLictor() {
		// The state cannot have the record (see updateLostLocked), so a failed Lictor server stays in gossip to show the loss.
		return l.autopilot.RemoveServer(raftID(id))
	}
	return l.cfg.LAN.ForceLeave(name) // gossip then reports that the server has left, and removeLeft removes it from Raft
}

// recordNewServer is called after a new server was added to the cluster. previousServers is the Raft configuration from before
// that change. If an old server had the same address, the new server has displaced it, perhaps before gossip has
// noticed the failure. The old server is then recorded as lost.
func (l *Leader) recordNewServer(ctx context.Context, s members.Member, previousServers []raft.Server) error {
	l.addedAt.Store(s.ID, time.Now())
	i := slices.IndexFunc(previousServers, func(p raft.Server) bool { return string(p.Address) == s.RPCAddr.String() })
	if i < 0 {
		l.forceOutReplacedServer(s)
		return nil
	}
	return l.updateLost(ctx, func(view serverView, lost *state.Lost) { view.addLost(lost, previousServers[i]) })
}

// forceOutReplacedServer forces out of gossip one failed server that is not in the Raft configuration, because the newcomer
// replaces it. Such a server exists if removeFailed has left it in gossip to show the loss.
func (l *Leader) forceOutReplacedServer(newcomer members.Member) {
	lost := l.state().Lost()
	if hasLost(lost.Servers, newcomer.ID) || len(l.state().ServicesWithID(newcomer.Name, wire.ConsulService)) > 0 {
		return // the newcomer is a former server that has returned, and replaces no other
	}
	view := l.view()
	for _, s := range l.gossipServers() {
		wasRemoved := s.Status == serf.StatusFailed && s.Datacenter == l.cfg.Datacenter && !view.inCluster(s.ID)
		if wasRemoved && l.cfg.LAN.ForceLeave(s.Name) == nil {
			return
		}
	}
}

// ForceLeave is the leader's part of the command force-leave, for a node that is gone for good. It removes what gossip
// cannot remove: the node's entry in the record of lost servers and, if gossip does not have the node, its entries in
// the Raft configuration and in the catalog. The reply wasKnown says whether the leader knew the node.
func (c *Operator) ForceLeave(ctx context.Context, req *wire.ForceLeaveRequest, wasKnown *bool) (err error) {
	l := c.l
	l.lostMu.Lock()
	defer l.lostMu.Unlock()
	_, node := l.state().Node(nil, req.Node)
	var id string // from the record of lost servers, or else from the catalog
	if node != nil {
		id = node.ID
	}
	lost := l.state().Lost()
	for _, s := range lost.Servers {
		if wire.SameName(s.Node, req.Node) {
			id = s.ID
			*wasKnown = true
		}
	}
	view := l.view()
	removed := false
	// First, remove the server from the Raft configuration, if gossip does not have it.
	if view.inCluster(id) && view.member(id).Status == serf.StatusNone {
		if l.askIntent(ctx, id) != intentGone {
			return fmt.Errorf("server %s still answers: stop it, or run: lictor operator raft remove-peer -id=%s",
				req.Node, shell.Word(id))
		}
		err = l.autopilot.RemoveServer(raftID(id))
		removed = err == nil
	}
	// Second, remove the node from the catalog: directly if gossip does not have it, and otherwise by marking a failed member as
	// left.
	switch m := members.Named(l.cfg.LAN.MembersNamed(req.Node), req.Node); {
	case err != nil:
	case m == nil && node != nil:
		*wasKnown = true
		err = l.deregister(ctx, node.Node, "force-leave")
		removed = removed || err == nil
	case m != nil && m.Status == serf.StatusFailed: // the caller's gossip may be late, or may not have the member
		*wasKnown = true
		err = l.cfg.LAN.ForceLeave(m.Name)
	}
	// Last, remove the node from the record of lost servers.
	if err == nil {
		err = l.updateLostLocked(ctx, func(_ serverView, lost *state.Lost) {
			lost.Servers = slices.DeleteFunc(lost.Servers, func(s wire.LostServer) bool { return wire.SameName(s.Node, req.Node) })
		})
	}
	// The caller retries automatically after ErrNoLeader. If something was removed already, that retry would report that there is
	// no such node. So return another error.
	if removed && errors.Is(err, wire.ErrNoLeader) {
		return fmt.Errorf("%w: %s was removed in part: repeat the command if lictor health still shows it",
			consensus.ErrLeadershipLost, req.Node)
	}
	return err
}
