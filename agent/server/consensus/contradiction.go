package consensus

import (
	"errors"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"lictor/atomicfile"
)

// Raft takes every snapshot for committed. But the snapshot of a restore is on the leader's disk before the others have it. If this
// leader is cut off then, the others may elect one that does not know of the restore. The old leader would refuse all its entries, and
// answer with the restored state for ever. So it has to throw the snapshot away, which the library cannot do while it runs.

// errContradicted halts a server that has to throw its newest snapshot away.
var errContradicted = errors.New("a snapshot was restored here, but the other servers did not get it, and have gone on without it: " +
	"start this agent again, and it gets their state")

// contradicts reports whether the leader that has sent this message has another entry where the snapshot ends that was restored on this
// server. A leader has all entries that are committed, so this snapshot is not.
func (n *Node) contradicts(m *raft.AppendEntriesRequest) bool {
	snapshot, running := n.store.newest(), n.running.Load()
	if !n.store.restoring.Load() || snapshot == nil || running == nil || m.PrevLogEntry > snapshot.Index || m.Term < running.CurrentTerm() {
		return false
	}
	if m.PrevLogEntry == snapshot.Index {
		return m.PrevLogTerm != snapshot.Term
	}
	return slices.ContainsFunc(m.Entries, func(e *raft.Log) bool { return e.Index == snapshot.Index && e.Term != snapshot.Term })
}

// receive passes the messages of other servers on to Raft, until the node stops.
func (n *Node) receive(from <-chan raft.RPC, to chan<- raft.RPC) {
	for {
		select {
		case <-n.life.Done():
			return
		case rpc := <-from:
			if m, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && n.contradicts(m) {
				n.machine.haltWith(errors.Join(errContradicted, n.store.noteContradicted()))
				rpc.Respond(nil, errContradicted)
				continue
			}
			select {
			case to <- rpc:
			case <-n.life.Done():
				return
			}
		}
	}
}

// noteContradicted makes the next start throw the newest snapshot away.
func (st *storage) noteContradicted() error {
	newest := st.newest()
	end := endOf(&raft.SnapshotMeta{Index: newest.Index, Term: newest.Term})
	return atomicfile.Write(filepath.Join(st.dir, contradictedFile), []byte(end), 0o600)
}
