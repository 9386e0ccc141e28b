package consensus

import (
	"errors"
	"io"
	"runtime"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus/storage"
	"lictor/agent/server/fsm"
)

// machine wraps the state machine for Raft. It tracks the applied index, and halts the node at an entry or a snapshot that the
// state machine cannot read.
type machine struct {
	raft.BatchingFSM
	maySnapshot func() error // see Config.MaySnapshot
	store       *storage.Storage
	started     atomic.Bool // Raft has started

	applied  atomic.Uint64 // index of the last entry that was applied since the start
	restores atomic.Uint64 // number of calls of Restore since the start
	halted   chan error    // see Node.Halted; has room for one error
}

// haltOnUnreadableEntry is deferred by ApplyBatch. If the state machine has panicked because it cannot read an entry, it sends
// the error to Node.Halted and ends the goroutine that applies entries. Any other panic is raised again, and so is every panic
// before Raft has started.
func (m *machine) haltOnUnreadableEntry() {
	p := recover()
	if p == nil {
		return
	}
	err, _ := p.(error)
	for _, reason := range []error{fsm.ErrUnknownEntry, fsm.ErrCorruptEntry} {
		if errors.Is(err, reason) && m.started.Load() {
			m.halted <- err
			runtime.Goexit()
		}
	}
	panic(p)
}

// haltWith sends err to Node.Halted, unless an error is waiting there already.
func (m *machine) haltWith(err error) {
	select {
	case m.halted <- err:
	default:
	}
}

// ApplyBatch implements raft.BatchingFSM.
func (m *machine) ApplyBatch(entries []*raft.Log) []any {
	defer m.haltOnUnreadableEntry()
	out := m.BatchingFSM.ApplyBatch(entries)
	if len(entries) > 0 {
		m.applied.Store(entries[len(entries)-1].Index)
	}
	return out
}

// Snapshot implements raft.FSM. Before the start, only a recovery with peers.json takes a snapshot, and it cannot wait.
func (m *machine) Snapshot() (raft.FSMSnapshot, error) {
	if m.maySnapshot != nil && m.started.Load() {
		if err := m.maySnapshot(); err != nil {
			return nil, err
		}
	}
	return m.BatchingFSM.Snapshot()
}

// Restore implements raft.FSM. After the start, it halts the node if the snapshot is from a newer program.
func (m *machine) Restore(r io.ReadCloser) error {
	if !m.started.Load() {
		return m.store.LoadSnapshot(r, m.BatchingFSM.Restore)
	}
	m.restores.Add(1)
	err := m.store.LoadSnapshot(r, m.BatchingFSM.Restore)
	if errors.Is(err, fsm.ErrUnknownEntry) || errors.Is(err, fsm.ErrSnapshotVersion) {
		m.haltWith(err)
	}
	return err
}
