package consensus

import (
	"context"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
)

// Servers returns the servers in the Raft configuration that this server knows. There are
// none if it was never in a cluster.
func (n *Node) Servers() []raft.Server { return n.raft.GetConfiguration().Configuration().Servers }

// Server returns the server with this id in the Raft configuration, or false if there is none.
func (n *Node) Server(id string) (raft.Server, bool) { return serverWithID(n.raft, id) }

func serverWithID(r *raft.Raft, id string) (raft.Server, bool) {
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if string(s.ID) == id {
			return s, true
		}
	}
	return raft.Server{}, false
}

// Peers returns the addresses of Servers.
func (n *Node) Peers() []string {
	peers := []string{}
	for _, s := range n.Servers() {
		peers = append(peers, string(s.Address))
	}
	return peers
}

// LastIndex returns the index of the last entry of this server's log.
func (n *Node) LastIndex() uint64 { return n.raft.LastIndex() }

// AppliedIndex returns the index of the last entry that Raft has handed to the state machine.
func (n *Node) AppliedIndex() uint64 { return n.raft.AppliedIndex() }

// OldestEntryAge returns how long ago the oldest entry of this server's log was added to it, or 0 if
// that is not known.
func (n *Node) OldestEntryAge() time.Duration {
	var oldest raft.Log
	first, err := n.store.Logs.FirstIndex()
	if err != nil || first == 0 || n.store.Logs.GetLog(first, &oldest) != nil || oldest.AppendedAt.IsZero() {
		return 0
	}
	return time.Since(oldest.AppendedAt)
}

// LastTerm returns the term of the last entry of this server's log.
func (n *Node) LastTerm() uint64 {
	_, term := n.lastLog()
	return term
}

// lastLog returns the index and the term of the last entry that Raft has stored, even if a snapshot has replaced it.
func (n *Node) lastLog() (index, term uint64) { return indexAndTerm(n.raft.Stats(), "last_log") }

// lastEntry returns the last entry that this server has, in its log or in a snapshot.
func (n *Node) lastEntry() (index, term uint64) {
	stats := n.raft.Stats()
	index, term = indexAndTerm(stats, "last_log")
	if snapshotIndex, snapshotTerm := indexAndTerm(stats, "last_snapshot"); snapshotIndex > index {
		return snapshotIndex, snapshotTerm
	}
	return index, term
}

// indexAndTerm reads an index and its term from Raft's Stats. The library exports the term in no other way.
func indexAndTerm(stats map[string]string, name string) (index, term uint64) {
	index, _ = strconv.ParseUint(stats[name+"_index"], 10, 64)
	term, _ = strconv.ParseUint(stats[name+"_term"], 10, 64)
	return index, term
}

// RemoveServer removes a server from the cluster. It works only on the leader.
func (n *Node) RemoveServer(ctx context.Context, id string) error {
	if s, ok := n.Server(id); ok {
		return n.withWriteGate(func() error {
			return leaderError(n.asLeader(ctx, func() error { return n.raft.RemoveServer(s.ID, 0, enqueueTimeout).Error() }))
		})
	}
	return ErrUnknownServer
}

// StartElection makes this server stand for election at once, as if the leader had transferred the leadership to it. The voters
// vote although their heartbeat timeout has not passed. An election is safe at any time, but it disturbs a working
// leader. Call StartElection only if no other server can be the leader. If this server is a candidate already, its election goes on, and
// no new one begins (see startElectionAfter).
func (n *Node) StartElection(ctx context.Context) {
	n.standsByCampaign.Store(false)
	select {
	case n.received <- timeoutNow():
	case <-ctx.Done():
	case <-n.runCtx.Done():
	}
}

// timeoutNow returns a message that makes this server's Raft a candidate.
func timeoutNow() raft.RPC {
	return oneWayRPC(&raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}})
}

// Leave prepares this server to leave the cluster. Call it before the server leaves gossip:
// the leader removes servers that have left gossip. If this server is the leader, Leave
// transfers the leadership to another server. If that fails, it removes this server from the
// cluster, while its own vote still counts. Leave does nothing if this server is the only
// voter.
func (n *Node) Leave(ctx context.Context) error {
	if !n.IsLeader() || n.isOnlyVoter() {
		return nil
	}
	err := n.TransferLeadership(ctx, "")
	if err == nil || !n.IsLeader() {
		return nil
	}
	n.log.Warn("could not transfer leadership, leaving the cluster as its leader", "error", err)
	return n.RemoveServer(ctx, n.cfg.NodeID)
}

// AwaitRemoval waits until this server is no longer in the cluster, or ctx ends. It returns
// at once if this server is the only voter, or was never in a cluster.
func (n *Node) AwaitRemoval(ctx context.Context) error {
	return n.pollUntil(ctx, 50*time.Millisecond, func() bool {
		_, isMember := n.Server(n.cfg.NodeID)
		return n.isOnlyVoter() || !isMember
	})
}

// WasRecovered reports whether this server has used peers.json at its start.
func (n *Node) WasRecovered() bool { return n.store.WasRecovered() }
