package storage

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"

	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"

	"lictor/internal/atomicfile"
)

// walMeta is wal-meta.db, which has the list of the log's files, the term and the vote. The file has no checksums, so
// walMeta serves reads from a copy in memory, and rebuilds the file if it differs from that copy. The file stays open
// when a repair replaces the instance of the library raft-wal (see walLog).
type walMeta struct {
	dir  string // DATA/raft/wal
	file types.MetaStore

	writing   sync.Mutex      // held during each use of file; guards the two fields below
	uncertain map[string]bool // keys whose last write has failed, so that the file may have either value
	damaged   error           // if not nil, the file must be rebuilt before the next write

	mu     sync.Mutex            // guards the fields below; only nextID may change while writing is not held
	state  types.PersistentState // the list of files that was last stored, with CommitState
	values map[string][]byte     // the term and the vote, by key
	nextID uint64                // no file of the log has had this ID or a higher one
}

// listKey stands for the list of files in walMeta.uncertain.
const listKey = ""

// rebuildDir is the folder below wal in which a new wal-meta.db is written.
const rebuildDir = "rebuild"

// stableKeys are the keys under which Raft stores the term and the vote.
var stableKeys = []string{CurrentTermKey, VoteTermKey, VoteCandidateKey}

// open reads the file.
func (m *walMeta) open() error {
	m.uncertain, m.values = map[string]bool{}, map[string][]byte{}
	return guardBolt(m.path(), func() (err error) {
		m.state, err = m.file.Load(m.dir)
		if err != nil {
			return err
		}
		m.nextID = m.state.NextSegmentID
		for _, key := range stableKeys {
			m.values[key], err = m.file.GetStable([]byte(key))
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func (m *walMeta) path() string { return filepath.Join(m.dir, metadb.FileName) }

// guardBolt calls use, which works on a bbolt file. bbolt panics on some damaged pages. It also reads the file through
// a memory mapping, so a read error becomes a memory fault. guardBolt turns both into ErrCorrupt.
func guardBolt(path string, use func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s is %w: %v", path, ErrCorrupt, p)
		}
	}()
	return use()
}

// Load implements types.MetaStore.
func (m *walMeta) Load(string) (types.PersistentState, error) { return m.stateWith(m.segments()), nil }

// segments returns the list of the log's files that was last stored.
func (m *walMeta) segments() []types.SegmentInfo {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.state.Segments)
}

// stateWith returns the state that has these files.
func (m *walMeta) stateWith(segments []types.SegmentInfo) types.PersistentState {
	m.mu.Lock()
	defer m.mu.Unlock()
	return types.PersistentState{NextSegmentID: m.nextID, Segments: slices.Clone(segments)}
}

// newID returns an ID that no file has had.
func (m *walMeta) newID() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.nextID++
	return m.nextID - 1
}

// CommitState implements types.MetaStore.
func (m *walMeta) CommitState(state types.PersistentState) error {
	m.mu.Lock()
	m.nextID = max(m.nextID, state.NextSegmentID)
	m.mu.Unlock()
	return m.write(listKey, func() error { return m.file.CommitState(state) }, func() { m.state = state })
}

// GetStable implements types.MetaStore. It knows only stableKeys, and the keys that were set since the start.
func (m *walMeta) GetStable(key []byte) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.values[string(key)]), nil
}

// SetStable implements types.MetaStore.
func (m *walMeta) SetStable(key, value []byte) error {
	remember := func() { m.values[string(key)] = slices.Clone(value) }
	return m.write(string(key), func() error { return m.file.SetStable(key, value) }, remember)
}

// write calls store to change the file. If that succeeds, it calls remember to change the copy in memory.
func (m *walMeta) write(key string, store func() error, remember func()) error {
	m.writing.Lock()
	defer m.writing.Unlock()
	if err := m.rebuildLocked(); err != nil {
		return err
	}
	err := guardBolt(m.path(), store)
	m.uncertain[key] = err != nil
	if errors.Is(err, ErrCorrupt) {
		m.damaged = err
	}
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	remember()
	return nil
}

// verify compares the file with the copy in memory, and rebuilds a damaged file. It returns the damage that it has
// found, and an error if the rebuild has failed.
func (m *walMeta) verify() (damage, err error) {
	m.writing.Lock()
	defer m.writing.Unlock()
	if m.damaged == nil {
		m.damaged = guardBolt(m.path(), m.compareLocked)
	}
	damage = m.damaged
	return damage, m.rebuildLocked()
}

func (m *walMeta) compareLocked() error {
	state, err := m.file.Load(m.dir)
	if err != nil {
		return fmt.Errorf("%s: %w", m.path(), err)
	}
	got, _ := json.Marshal(state)
	want, _ := json.Marshal(m.state)
	if !m.uncertain[listKey] && !bytes.Equal(got, want) {
		return fmt.Errorf("%s is %w: its list of files has changed", m.path(), ErrCorrupt)
	}
	for key, want := range m.values {
		got, err := m.file.GetStable([]byte(key))
		if err != nil {
			return fmt.Errorf("%s: %w", m.path(), err)
		}
		if !m.uncertain[key] && !bytes.Equal(got, want) {
			return fmt.Errorf("%s is %w: %s has changed", m.path(), ErrCorrupt, key)
		}
	}
	return nil
}

// rebuildLocked replaces the file if it is damaged.
func (m *walMeta) rebuildLocked() error {
	if m.damaged == nil {
		return nil
	}
	folder := filepath.Join(m.dir, rebuildDir)
	defer os.RemoveAll(folder)
	if err := m.writeCopy(folder); err != nil {
		return err
	}
	m.file.Close()
	if err := os.Rename(filepath.Join(folder, metadb.FileName), m.path()); err != nil {
		return err
	}
	if _, err := m.file.Load(m.dir); err != nil {
		return err
	}
	if err := atomicfile.SyncDir(m.dir); err != nil {
		return err
	}
	m.damaged = nil
	return nil
}

// writeCopy writes what is in memory to a wal-meta.db in a new folder.
func (m *walMeta) writeCopy(folder string) error {
	if err := errors.Join(os.RemoveAll(folder), os.Mkdir(folder, 0o700)); err != nil {
		return err
	}
	var db metadb.BoltMetaDB
	if _, err := db.Load(folder); err != nil {
		return errors.Join(err, db.Close())
	}
	_ = restrictToOwner(folder, os.Chmod) // if file modes cannot be set, Open has warned of that already
	err := db.CommitState(m.state)
	for key, value := range m.values {
		err = errors.Join(err, db.SetStable([]byte(key), value))
	}
	return errors.Join(err, db.Close())
}

// Close implements types.MetaStore. It leaves the file open for the next instance of the library. walLog.Close closes the file.
func (m *walMeta) Close() error { return nil }
