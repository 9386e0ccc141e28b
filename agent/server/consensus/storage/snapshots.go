package storage

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"lictor/internal/atomicfile"
)

// errNewerSnapshotFailed means that an older snapshot is not used because the newest one has failed.
var errNewerSnapshotFailed = errors.New("not used: there is a newer one, which has failed")

// snapshots wraps Raft's snapshot store. While Raft starts, it refuses an older snapshot after the newest one
// has failed to open, or to be restored. Raft would otherwise fall back to the older snapshot, although the log may lack the entries that
// follow it. After the start, it verifies a snapshot at each read (see knownsnapshot.go).
type snapshots struct {
	raft.SnapshotStore
	dir        string             // DATA/raft
	journal    *journal           // nil if the snapshots are in memory
	started    atomic.Bool        // Raft has started
	openErr    error              // why the newest snapshot could not be opened; not used after started is set
	restoreErr error              // why the newest snapshot could not be restored; not used after started is set
	onLoaded   func(index uint64) // see Config.SnapshotLoaded

	byID sync.Map // snapshot ID -> *knownSnapshot, the copy of its meta.json; kept while the snapshot is on the disk

	mu          sync.Mutex     // guards the fields below
	newestKnown *knownSnapshot // the newest snapshot; nil if the snapshots are in memory, or if there is none
	damagedDirs []string       // folders of damaged snapshots that wait to be replaced
}

// Create implements raft.SnapshotStore.
func (s *snapshots) Create(
	version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, servers, serversIndex, trans)
	if err != nil || s.journal == nil {
		return sink, err
	}
	dir := filepath.Join(s.dir, snapshotDir, sink.ID())
	if _, err := os.Lstat(dir); err == nil {
		// A snapshot with this name exists: the name is made of the term, the index and the millisecond. The new snapshot
		// could not be renamed to it, and Close would then delete the existing one. Try again with a later time.
		if err := sink.Cancel(); err != nil {
			return nil, err
		}
		time.Sleep(time.Millisecond)
		return s.Create(version, index, term, servers, serversIndex, trans)
	}
	_ = restrictToOwner(dir+unfinishedSuffix, os.Chmod) // as in privateFS.Create, Open has warned if modes cannot be set
	// The library syncs the two files that it has just created, but not their folder.
	if err := atomicfile.SyncDir(dir + unfinishedSuffix); err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	coveredBytes := s.journal.bytesSinceSnapshot.Load()
	return &snapshotSink{SnapshotSink: sink, store: s, journal: s.journal, dir: dir, coveredBytes: coveredBytes, index: index, term: term}, nil
}

// Open implements raft.SnapshotStore. The reader is an indexedReader.
func (s *snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := s.open(id)
	if err != nil {
		return nil, nil, err
	}
	return meta, indexedReader{r, meta.Index}, nil
}

// indexedReader carries the index of a snapshot to LoadSnapshot, because Raft passes on only the reader.
type indexedReader struct {
	io.ReadCloser
	index uint64
}

func (s *snapshots) open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.started.Load() {
		return s.openVerified(id)
	}
	if s.openErr != nil {
		return nil, nil, errNewerSnapshotFailed
	}
	meta, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		s.openErr = corrupt(s.dir, filepath.Join(s.dir, snapshotDir, id, "state.bin"), "%v", err)
	}
	return meta, r, err
}

// LoadSnapshot passes a snapshot that Raft has opened to restore, the method of the state machine. Every restore must go through it.
func (st *Storage) LoadSnapshot(r io.ReadCloser, restore func(io.ReadCloser) error) error {
	s := st.snaps
	if s.started.Load() {
		err := s.load(r, restore)
		if err == nil && s.journal != nil {
			s.journal.justRestored.Store(true)
		}
		return err
	}
	if s.restoreErr != nil {
		r.Close()
		return errNewerSnapshotFailed
	}
	s.restoreErr = s.load(r, restore)
	return s.restoreErr
}

// load passes a snapshot to the state machine, and then reports its index.
func (s *snapshots) load(r io.ReadCloser, restore func(io.ReadCloser) error) error {
	if err := restore(r); err != nil {
		return err
	}
	if wrapper, isWrapped := r.(raft.ReadCloserWrapper); isWrapped {
		r = wrapper.WrappedReadCloser()
	}
	if snapshot, hasIndex := r.(indexedReader); hasIndex && s.onLoaded != nil {
		s.onLoaded(snapshot.index)
	}
	return nil
}

// explainStartError returns why the newest snapshot could not be used, or err if it could. Raft's own error does not name the cause.
func (s *snapshots) explainStartError(err error) error {
	switch {
	case s.openErr != nil:
		return s.openErr
	case s.restoreErr != nil:
		return fmt.Errorf("consensus: the newest snapshot in %s cannot be restored: %w; nothing was changed",
			filepath.Join(s.dir, snapshotDir), s.restoreErr)
	}
	return err
}

// snapshotSink receives a snapshot while it is written. It returns an error before the disk is full, because a full
// disk would stop the log as well. Raft then removes the snapshot.
type snapshotSink struct {
	raft.SnapshotSink
	store        *snapshots
	journal      *journal
	dir          string // the folder of the snapshot, when it is complete
	coveredBytes int64  // the bytes of the log that this snapshot covers, and no earlier one did

	index, term      uint64 // the last entry of the snapshot
	size, unmeasured int64  // bytes written in all, and since the free disk space was last checked
	closed           bool
}

// Write implements io.Writer.
func (s *snapshotSink) Write(b []byte) (int, error) {
	s.size += int64(len(b))
	s.unmeasured += int64(len(b))
	if s.unmeasured >= measureEveryBytes {
		s.unmeasured = 0
		s.journal.partialSnapshot.Store(s.size)
		if err := s.journal.disk.measure(0); err != nil {
			return 0, err
		}
	}
	return s.SnapshotSink.Write(b)
}

// Cancel implements raft.SnapshotSink.
func (s *snapshotSink) Cancel() error {
	defer s.journal.partialSnapshot.Store(0)
	return s.SnapshotSink.Cancel()
}

// Close implements io.Closer. It may be called more than once. After an error, Raft goes on as if the snapshot did not
// exist. So Close deletes whatever the library has left of the snapshot, or the next start would use it.
func (s *snapshotSink) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	defer s.journal.partialSnapshot.Store(0)
	err := s.SnapshotSink.Close()
	if err == nil {
		err = s.store.remember(s.ID())
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(s.dir))
	}
	s.journal.recordSnapshotSize(s.size, s.coveredBytes)
	s.journal.setNewestSnapshot(s.index, s.term)
	return nil
}
