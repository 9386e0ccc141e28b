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
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Autopilot removes a failed server within seconds: from Raft, from gossip and from the catalog. Programs that were written
// for Consul expect that, but then nothing shows that the cluster has a server less than its operator wants. So the leader
// first notes the loss in the state, from which health and the metrics read it.

// watchLost keeps the note up to date until ctx ends.
func (l *Leader) watchLost(ctx context.Context) {
	for pause(ctx, l.cfg.Times.AutopilotHealth) {
		if err := l.noteLost(ctx, nil); err != nil && ctx.Err() == nil {
			l.log.Warn("could not note which servers are lost, will try again", "error", err)
		}
	}
}

// noteLost brings the note up to date. edit, which may be nil, adds what only the caller knows.
func (l *Leader) noteLost(ctx context.Context, edit func(roll, *state.Lost)) error {
	l.noting.Lock()
	defer l.noting.Unlock()
	return l.noteLostLocked(ctx, edit)
}

func (l *Leader) noteLostLocked(ctx context.Context, edit func(roll, *state.Lost)) error {
	if !l.cfg.FSM.TakesNotes() {
		return nil
	}
	lost := l.state().Lost()
	before, stored := slices.Clone(lost.Servers), lost.Change()
	r := roll{Leader: l, peers: l.cfg.Raft.Servers(), gossip: l.cfg.LAN.Members()}
	for _, p := range r.peers {
		if r.isGone(string(p.ID)) {
			r.add(&lost, p)
		}
	}
	if edit != nil {
		edit(r, &lost)
	}
	lost.Servers = slices.DeleteFunc(lost.Servers, r.isSettled)
	r.dropReplaced(&lost)
	for i, s := range lost.Servers {
		lost.Servers[i].Back = r.isBack(s)
	}
	lost.MayFail = r.mayFail(lost)
	if bytes.Equal(stored.Value, lost.Change().Value) {
		return nil
	}
	_, err := l.cfg.Raft.ApplyEntry(ctx, fsm.MetadataEntry(lost.Change()))
	if err != nil {
		return err
	}
	for _, s := range lost.Servers {
		if !hasLost(before, s.ID) {
			l.log.Warn("a server is gone; "+lost.Margin(), "server", s.Node, "addr", s.Address)
		}
	}
	for _, s := range before {
		if hasLost(lost.Servers, s.ID) {
			continue
		}
		l.log.Info("a server no longer counts as lost", "server", s.Node)
		if n := l.state().NodeByID(nil, s.ID); n != nil && !r.inCluster(s.ID) && members.Named(r.gossip, n.Node) == nil {
			err = errors.Join(err, l.deregister(ctx, n.Node, "it was a server, and will not come back"))
		}
	}
	return err
}

func hasLost(list []wire.LostServer, id string) bool {
	return slices.ContainsFunc(list, func(s wire.LostServer) bool { return s.ID == id })
}

// roll is what Raft and gossip say about the servers at one moment.
type roll struct {
	*Leader
	peers  []raft.Server
	gossip []serf.Member
}

// member returns the server with this ID. Its status is serf.StatusNone if gossip does not have it. Of the names of a
// renamed server, one that is alive counts first, and one that has left counts last.
func (r roll) member(id string) (found members.Member) {
	for _, s := range members.Servers(r.gossip) {
		if s.ID == id && (found.Status == serf.StatusNone || found.Status == serf.StatusLeft || s.Alive()) {
			found = s
		}
	}
	return found
}

func (r roll) inCluster(id string) bool {
	return slices.ContainsFunc(r.peers, func(p raft.Server) bool { return string(p.ID) == id })
}

// responds reports whether a server has answered autopilot's last question.
func (r roll) responds(id string) bool {
	h := r.pilot.hearing(raftID(id))
	return id == r.cfg.NodeID || h.stats != nil && h.missed == 0
}

// isGone reports whether gossip and the leader's own questions agree that a server of the cluster is gone.
func (r roll) isGone(id string) bool {
	switch r.member(id).Status {
	case serf.StatusFailed:
		return !r.responds(id)
	case serf.StatusNone: // gossip forgets failed members, for example when all agents restart
		return r.pilot.hearing(raftID(id)).silent()
	}
	return false
}

// voters returns the IDs of the servers that have a vote.
func (r roll) voters() (ids []string) {
	for _, p := range r.peers {
		if p.Suffrage == raft.Voter {
			ids = append(ids, string(p.ID))
		}
	}
	return ids
}

// add adds a server that is gone. One without a vote is left out while others are lost: it was to take the place of one of them.
func (r roll) add(lost *state.Lost, p raft.Server) {
	id := string(p.ID)
	name := r.member(id).Name
	if n := r.state().NodeByID(nil, id); n != nil {
		name = n.Node
	}
	if p.Suffrage != raft.Voter && len(lost.Servers) > 0 || hasLost(lost.Servers, id) || name == "" { // without a name, another machine has taken it
		return
	}
	heard := r.pilot.hearing(p.ID).at
	if at, added := r.added.Load(id); added && heard.IsZero() {
		heard = at.(time.Time)
	}
	if len(lost.Servers) == 0 { // a replacement can have its vote before gossip notices the loss
		lost.Voters = slices.DeleteFunc(r.voters(), func(voter string) bool {
			at, added := r.added.Load(voter)
			return added && voter != id && at.(time.Time).After(heard)
		})
	}
	since := cmp.Or(heard, time.Now()).UTC().Format(time.RFC3339)
	lost.Servers = append(lost.Servers, wire.LostServer{Node: name, ID: id, Address: string(p.Address), Since: since})
}

// isSettled reports whether a lost server has its vote again, or an operator has decided that it is no server any more.
func (r roll) isSettled(s wire.LostServer) bool {
	if slices.Contains(r.voters(), s.ID) && r.responds(s.ID) {
		return true
	}
	if status := r.member(s.ID).Status; s.Back && (status == serf.StatusLeaving || status == serf.StatusLeft) && !r.isBack(s) {
		return true // it came back and left. Had it failed again, Back would be false by now
	}
	since, _ := time.Parse(time.RFC3339, s.Since)
	if evicted := r.state().Revocation(s.Node); evicted != nil && evicted.Time.After(since.Add(-revocationSettles)) {
		return true
	}
	return slices.ContainsFunc(r.gossip, func(c serf.Member) bool {
		return c.Status == serf.StatusAlive && c.Tags["role"] == members.RoleClient && (wire.SameName(c.Tags["id"], s.ID) || wire.SameName(c.Name, s.Node))
	})
}

// dropReplaced gives each new voter the place of one lost server: of that with its name or address, or else of the first.
// A server that is still in the cluster counts for the quorum, so nobody has its place yet.
func (r roll) dropReplaced(lost *state.Lost) {
	for _, id := range r.voters() {
		if slices.Contains(lost.Voters, id) || !r.responds(id) {
			continue
		}
		m := r.member(id)
		i := slices.IndexFunc(lost.Servers, func(s wire.LostServer) bool { return wire.SameName(s.Node, m.Name) || s.Address == m.RPCAddr.String() })
		if i < 0 {
			i = slices.IndexFunc(lost.Servers, func(s wire.LostServer) bool { return !r.inCluster(s.ID) })
		}
		if i >= 0 && !r.inCluster(lost.Servers[i].ID) {
			lost.Servers, lost.Voters = slices.Delete(lost.Servers, i, i+1), append(lost.Voters, id)
		}
	}
}

// isBack reports whether a lost server, or a new one with its name, is in the cluster and alive.
func (r roll) isBack(s wire.LostServer) bool {
	return slices.ContainsFunc(members.Servers(r.gossip), func(m members.Member) bool {
		return m.Alive() && (m.ID == s.ID || wire.SameName(m.Name, s.Node)) && r.inCluster(m.ID) && (s.Back || r.responds(m.ID))
	})
}

// mayFail returns how many voters may fail before there is no quorum. Autopilot's number is up to two seconds old, and a
// new leader has none.
func (r roll) mayFail(lost state.Lost) int {
	voters, working := r.voters(), 0
	for _, id := range voters {
		// A new leader has not asked yet, and believes gossip.
		if r.responds(id) || r.member(id).Alive() && r.pilot.hearing(raftID(id)).missed == 0 && !hasLost(lost.Servers, id) {
			working++
		}
	}
	return max(0, working-(len(voters)/2+1))
}

// removeFailed takes a server that does not answer out of the cluster, and leaves a trace of it.
func (l *Leader) removeFailed(ctx context.Context, id, name string) error {
	l.noting.Lock()
	defer l.noting.Unlock()
	r := roll{Leader: l, gossip: l.cfg.LAN.Members()}
	m := r.member(id)
	if m.Answers() || m.Status == serf.StatusFailed && r.responds(id) {
		return nil // it was there a moment ago, so it would not be noted. Autopilot tries again
	}
	if err := l.noteLostLocked(ctx, nil); err != nil {
		return err
	}
	l.log.Info("removing a failed server", "server", name, "id", id)
	defer l.leaveRemote(name)
	if !l.cfg.FSM.TakesNotes() && m.Status == serf.StatusFailed && m.IsLictor() {
		return l.autopilot.RemoveServer(raftID(id)) // without the note, the failed member is the trace
	}
	return l.cfg.LAN.ForceLeave(name, false) // removeLeft does the rest
}

// welcome notes that a new server is in the cluster. before has the servers that were there until now: one with the same
// address has lost its place, perhaps before gossip has missed it.
func (l *Leader) welcome(ctx context.Context, s members.Member, before []raft.Server) error {
	l.added.Store(s.ID, time.Now())
	i := slices.IndexFunc(before, func(p raft.Server) bool { return string(p.Address) == s.RPCAddr.String() })
	if i < 0 {
		l.dropFailed(s)
		return nil
	}
	return l.noteLost(ctx, func(r roll, lost *state.Lost) { r.add(lost, before[i]) })
}

// dropFailed forces one failed server out of gossip that is no longer in the cluster, because a new server takes its place.
func (l *Leader) dropFailed(newcomer members.Member) {
	lost := l.state().Lost()
	if hasLost(lost.Servers, newcomer.ID) || len(l.state().ServicesWithID(newcomer.Name, wire.ConsulService)) > 0 {
		return // it takes its own place
	}
	r := roll{Leader: l, peers: l.cfg.Raft.Servers()}
	for _, s := range members.Servers(l.cfg.LAN.Members()) {
		if s.Status == serf.StatusFailed && s.Datacenter == l.cfg.Datacenter && !r.inCluster(s.ID) && l.cfg.LAN.ForceLeave(s.Name, false) == nil {
			return
		}
	}
}

// ForceLeave ends what the leader knows of a node that is gone for good, and that gossip cannot end: the note that it is a
// lost server, and, if gossip does not have it, its vote and its entry in the catalog. It replies whether it knew the node.
func (c *Operator) ForceLeave(ctx context.Context, req *wire.ForceLeaveRequest, known *bool) (err error) {
	l := c.l
	l.noting.Lock()
	defer l.noting.Unlock()
	_, node := l.state().Node(nil, req.Node)
	var id string
	if node != nil {
		id = node.ID
	}
	lost := l.state().Lost()
	for _, s := range lost.Servers {
		if wire.SameName(s.Node, req.Node) {
			id, *known = s.ID, true
		}
	}
	r := roll{Leader: l, peers: l.cfg.Raft.Servers(), gossip: l.cfg.LAN.Members()}
	if r.inCluster(id) && r.member(id).Status == serf.StatusNone {
		if l.place(ctx, id) != placeGone {
			return fmt.Errorf("server %s still answers: stop it, or run: lictor operator raft remove-peer -id=%s", req.Node, wire.ShellWord(id))
		}
		err = l.autopilot.RemoveServer(raftID(id))
	}
	switch m := members.Named(r.gossip, req.Node); {
	case err != nil:
	case m == nil && node != nil:
		*known, err = true, l.deregister(ctx, node.Node, "force-leave")
	case m != nil && m.Status == serf.StatusFailed: // the caller's gossip may be late, or may not have the member
		*known, err = true, l.cfg.LAN.ForceLeave(m.Name, false)
	}
	if err == nil {
		err = l.noteLostLocked(ctx, func(_ roll, lost *state.Lost) {
			lost.Servers = slices.DeleteFunc(lost.Servers, func(s wire.LostServer) bool { return wire.SameName(s.Node, req.Node) })
		})
	}
	return err
}
