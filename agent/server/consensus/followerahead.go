package consensus

import "github.com/hashicorp/raft"

// If a follower's responses are lost, the follower is further ahead than its leader believes. It may already have
// replaced by a snapshot the entries that the leader sends again. Raft refuses such entries. The leader then goes
// further back, sends an older snapshot, and continues with the same entries, for ever. To end this loop, a follower
// acknowledges the entries that its snapshot covers, and does not pass them to Raft.

// skipCovered removes from m the entries that the newest snapshot covers.
func (n *Node) skipCovered(m *raft.AppendEntriesRequest) {
	snapshot := n.store.SnapshotEnd()
	if snapshot == nil || snapshot.Index > n.raft.AppliedIndex() || m.PrevLogEntry >= snapshot.Index {
		return
	}
	switch last := lastIndexOf(m); {
	case last >= snapshot.Index:
		// m reaches the end of the snapshot. Raft compares the term of m's entry at that index with the snapshot's term.
		coveredCount := snapshot.Index - m.PrevLogEntry
		m.PrevLogEntry, m.PrevLogTerm = snapshot.Index, m.Entries[coveredCount-1].Term
		m.Entries = m.Entries[coveredCount:]
	case last <= m.LeaderCommitIndex:
		// All of m is inside the snapshot, so no term can be compared. Acknowledging m is safe only because its entries are
		// committed already: the response cannot make the leader commit anything.
		// So m becomes a heartbeat, which Raft acknowledges without a look at its log.
		m.PrevLogEntry, m.PrevLogTerm, m.Entries, m.LeaderCommitIndex = 0, 0, nil, 0
	}
}

// matchSnapshot lets Raft accept a message that directly follows the newest snapshot.
//
// For example, this server's log ended with entry 100 of term 3. Then the server installed a snapshot that ends with
// entry 100 of term 4. Raft still remembers term 3 for entry 100, and would refuse the leader's next message, whose
// PrevLogTerm is 4. So matchSnapshot changes PrevLogTerm to 3.
func (n *Node) matchSnapshot(m *raft.AppendEntriesRequest) {
	snapshot := n.store.SnapshotEnd()
	followsSnapshot := snapshot != nil && m.PrevLogEntry == snapshot.Index && m.PrevLogTerm == snapshot.Term
	if !followsSnapshot || n.raft.AppliedIndex() != snapshot.Index {
		return
	}
	if index, term := n.lastLog(); index == snapshot.Index {
		m.PrevLogTerm = term
	}
}
