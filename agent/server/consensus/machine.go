package consensus

import (
	"errors"
	"io"
	"runtime"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
)

// machine wraps the state machine for Raft. It tracks the applied index, and halts the node at an entry or a snapshot that the
// state machine cannot read.
//
// While Raft starts, machine refuses all older snapshots once the newest one could not be restored. Raft would otherwise fall back
// to an older snapshot, although the log may lack the entries that follow it.
type machine struct {
	raft.BatchingFSM
	maySnapshot func() error       // see Config.MaySnapshot
	onLoaded    func(index uint64) // see Config.SnapshotLoaded
	journal     *journal           // nil if the log is in memory
	started     atomic.Bool        // Raft has started
	restoreErr  error              // why the newest snapshot could not be restored; not used after started is set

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
	if m.started.Load() {
		m.restores.Add(1)
		err := m.load(r)
		if err == nil && m.journal != nil {
			m.journal.justRestored.Store(true)
		}
		if errors.Is(err, fsm.ErrUnknownEntry) || errors.Is(err, fsm.ErrSnapshotVersion) {
			m.haltWith(err)
		}
		return err
	}
	if m.restoreErr != nil {
		r.Close()
		return errNewerSnapshotFailed
	}
	m.restoreErr = m.load(r)
	return m.restoreErr
}

// load passes a snapshot to the state machine, and then reports its index.
func (m *machine) load(r io.ReadCloser) error {
	if err := m.BatchingFSM.Restore(r); err != nil {
		return err
	}
	if wrapper, isWrapped := r.(raft.ReadCloserWrapper); isWrapped {
		r = wrapper.WrappedReadCloser()
	}
	if snapshot, hasIndex := r.(indexedReader); hasIndex && m.onLoaded != nil {
		m.onLoaded(snapshot.index)
	}
	return nil
}
