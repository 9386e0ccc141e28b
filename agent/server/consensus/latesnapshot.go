package consensus

import (
	"io"

	"github.com/hashicorp/raft"
)

// Raft installs every snapshot that the current leader sends, even one that was delayed while the leader sent later
// entries. That would roll back the state. It would also lose the configuration changes that came after the snapshot,
// because Raft reads such a change only once, when it stores the entry. This file keeps delayed snapshots away from
// Raft.

// deliverSnapshot gives a snapshot to Raft. If this server already has all entries that the snapshot covers,
// deliverSnapshot discards it and reports success to the leader.
func (n *Node) deliverSnapshot(rpc raft.RPC, m *raft.InstallSnapshotRequest) error {
	// This heartbeat is a barrier: when Raft's main loop takes it, the loop has finished all earlier messages. One of
	// those may be a newer snapshot.
	heartbeat := &raft.AppendEntriesRequest{RPCHeader: m.RPCHeader, Term: m.Term}
	_, addr := sender(m)
	heartbeat.Addr = []byte(addr) // the header of an old release of Consul lacks the address
	if err := n.deliver(oneWayRPC(heartbeat)); err != nil {
		return err
	}
	if m.Term != n.raft.CurrentTerm() || !n.hasEntriesOf(m) {
		return n.deliver(rpc)
	}
	n.tasks.Go(func() {
		_, err := io.Copy(io.Discard, rpc.Reader) // the leader reads the answer only after it has sent everything
		rpc.Respond(&raft.InstallSnapshotResponse{RPCHeader: n.header(), Term: m.Term, Success: err == nil}, err)
	})
	return nil
}

// hasEntriesOf reports whether this server is sure to have all entries that the leader's snapshot m covers. Comparing m's
// index with the index of this server's own snapshot is not enough: the own snapshot may come from a restore that the
// other servers never got.
func (n *Node) hasEntriesOf(m *raft.InstallSnapshotRequest) bool {
	ownSnapshot, appliedIndex := n.store.SnapshotEnd(), n.raft.AppliedIndex()
	// If the last applied entry came from the log and not from a snapshot, all applied entries are committed.
	appliedFromLog := ownSnapshot == nil || appliedIndex > ownSnapshot.Index
	switch {
	case appliedFromLog && appliedIndex >= m.LastLogIndex:
		// This case does not read the disk, whose errors may be the reason why the leader has sent a snapshot.
		return true
	case ownSnapshot != nil && ownSnapshot.Index > appliedIndex: // the state machine has failed to restore this server's own snapshot
		return false
	case ownSnapshot != nil && ownSnapshot.Index > m.LastLogIndex:
		// Terms never decrease along a log. If m ends earlier but in a later term, the two snapshots come from different logs.
		return m.LastLogTerm <= ownSnapshot.Term
	}
	// A log that has the last entry of m, with the same term, also agrees with m on all earlier entries.
	var last raft.Log
	return n.store.Logs.GetLog(m.LastLogIndex, &last) == nil && last.Term == m.LastLogTerm
}
