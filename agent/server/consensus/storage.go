package consensus

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/fsm"
	"lictor/atomicfile"
)

// storage has the log, the term and vote, and the snapshots of a node.
type storage struct {
	dir     string        // DATA/raft, or "" if everything is in memory
	logs    raft.LogStore // the journal, usually with a cache in front of it
	journal *journal      // nil if dir is ""
	stable  raft.StableStore
	snaps   *snapshots
	before  progress // when this server stopped; zero if it has crashed
	cutOff  []string // folders of snapshots whose restore was cut off (see dropCutOff)
	empty   bool     // the log belongs to them, and begin deletes it
	// restoring is set from the begin of a restore until a majority has its snapshot, also after a restart.
	restoring atomic.Bool
	close     func() error
}

// Files under DATA/raft.
const (
	walDir           = "wal"
	snapshotDir      = "snapshots"
	peersFile        = "peers.json"
	peersInfo        = "peers.info"
	endFile          = "end.json"
	restoringFile    = "restoring"    // exists while storage.restoring is set; it is empty
	contradictedFile = "contradicted" // names a snapshot that must not be used
	boltFile         = "raft.db"      // the log of older releases of Consul
	metadataFile     = "server_metadata.json"
)

// unfinished ends the name of a snapshot that is being written. The library ignores it.
const unfinished = ".tmp"

// whatToDo ends the text of every error about damaged files.
const whatToDo = "; nothing was changed: keep a copy of %s, then either put back a copy from before the damage," +
	" or, where other servers have the data, move the folder away and start this server empty: the leader fills it again"

func corrupt(dir, file, format string, args ...any) error {
	return fmt.Errorf("consensus: %s is %w: %s"+whatToDo, file, ErrCorrupt, fmt.Sprintf(format, args...), dir)
}

// openStorage opens or creates the files on disk. It looks for damage first, because the
// libraries take some damage for the end of the log and overwrite what follows. After an
// error nothing stays open.
func openStorage(cfg *Config) (_ *storage, err error) {
	if cfg.DataDir == "" {
		mem := raft.NewInmemStore()
		return &storage{
			logs: mem, stable: mem,
			snaps: &snapshots{SnapshotStore: raft.NewInmemSnapshotStore()},
			close: func() error { return nil },
		}, nil
	}
	st := &storage{dir: filepath.Join(cfg.DataDir, "raft")}
	_, err = os.Lstat(filepath.Join(st.dir, boltFile))
	bolt := err == nil
	if !bolt && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	folder := filepath.Join(st.dir, walDir)
	if bolt {
		folder = st.dir
	}
	// The log and the snapshots hold every value of the key-value store.
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	newest, err := checkSnapshots(st.dir, cfg.CheckSnapshot)
	if err != nil {
		return nil, err
	}
	disk := newDisk(st.dir, cfg.SegmentSize, cfg.DiskUsage)
	disk.minFree.Store(cfg.Settings.MinFreeDisk)
	w, err := openLog(st.dir, bolt, newest, cfg, disk)
	if err != nil {
		return nil, err
	}
	st.close = w.Close
	defer func() {
		if err != nil {
			w.Close()
		}
	}()
	first, _ := w.FirstIndex()
	last, err := w.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	if first > newest+1 {
		return nil, corrupt(st.dir, filepath.Join(st.dir, snapshotDir),
			"the log begins with entry %d, and the newest snapshot ends with entry %d", first, newest)
	}
	var newestEntry raft.Log
	if last > 0 {
		if err := w.GetLog(last, &newestEntry); err != nil {
			return nil, fmt.Errorf("consensus: %w", err)
		}
	}
	if err := st.checkEnd(last, newestEntry.Term); err != nil {
		return nil, err
	}
	files, err := raft.NewFileSnapshotStoreWithLogger(st.dir, snapshotsKept, cfg.Log)
	if err != nil {
		return nil, fmt.Errorf("consensus: snapshots in %s: %w", st.dir, err)
	}
	if err := onlyOwner(st.dir, os.Chmod); err != nil {
		cfg.Log.Warn("other users of this machine may be able to read the log and the snapshots, which have all tokens: make the agent's user the owner of these files", "dir", st.dir, "error", err)
	}
	list, err := files.List()
	if err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	if list, err = st.dropCutOff(list, first, last); err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	if len(st.cutOff) > 0 {
		cfg.Log.Warn("the restore of a snapshot was cut off, and this server goes on without it: restore it again if you need it", "snapshot", filepath.Base(st.cutOff[0]))
	}
	if st.journal, err = newJournal(st.dir, w, disk, list); err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	st.snaps = &snapshots{SnapshotStore: files, dir: st.dir, journal: st.journal}
	recent, err := raft.NewLogCache(logCache, st.journal)
	if err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	st.logs, st.stable = &cache{recent, st.journal}, w
	if cfg.NoLogCache {
		st.logs = st.journal
	}
	return st, nil
}

// openLog checks the log, asks whether this server may go on with the data, and opens it.
func openLog(dir string, bolt bool, newest uint64, cfg *Config, d *disk) (logFiles, error) {
	if !bolt {
		if err := checkWAL(dir, newest, cfg.CheckEntry); err != nil {
			return nil, err
		}
		if err := cfg.Checked(); err != nil {
			return nil, err
		}
		return openWAL(dir, d, cfg.Log)
	}
	w, err := openBolt(dir, newest, cfg.CheckEntry)
	if err != nil {
		return nil, err
	}
	if err := cfg.Checked(); err != nil {
		w.Close()
		return nil, err
	}
	return w, nil
}

// logFiles has the log, the term and the vote on disk.
type logFiles interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// unreadable returns the error for a file that is not damaged, but that this program cannot
// read.
func unreadable(what string, err error) error {
	return fmt.Errorf("consensus: %s: %w; nothing was changed: start the program again that wrote it, or a newer version of this one", what, err)
}

// end is the content of the file end.json, which a node writes when it shuts down. If the
// log is shorter at the next start, entries were lost. Without this file, the loss of the
// last entries would look like a write that was cut off.
type end struct {
	LastIndex uint64 `json:"last_index"`
	progress
}

// progress says how far a server has applied its log, and when it heard from the leader for the
// last time. It is zero if that is not known. Term is that of the last entry, or 0 if a snapshot
// has replaced it.
type progress struct {
	Applied uint64    `json:"applied,omitzero"`
	Term    uint64    `json:"applied_term,omitzero"`
	Contact time.Time `json:"last_contact,omitzero"`
}

// checkEnd compares the last entry of the log with end.json. If the entry has a later term, Consul
// has gone on with the log since.
func (st *storage) checkEnd(last, term uint64) error {
	file := filepath.Join(st.dir, endFile)
	b, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("consensus: %w", err)
	}
	var e end
	if err := json.Unmarshal(b, &e); err != nil {
		return corrupt(st.dir, file, "%v", err)
	}
	if last < e.LastIndex && (e.Term == 0 || term <= e.Term) {
		return corrupt(st.dir, filepath.Join(st.dir, walDir), "the log ends with entry %d, and ended with entry %d when this server stopped", last, e.LastIndex)
	}
	st.before = e.progress
	return nil
}

// begin prepares the files for Raft. It deletes end.json, because Raft may shorten the log
// from now on, and undoes a restore that was cut off. If the start fails, undo reverses both. begin also removes snapshots
// that a crash left half written, because the library does not.
func (st *storage) begin() (undo func(), err error) {
	if st.dir == "" {
		return func() {}, nil
	}
	half, err := filepath.Glob(filepath.Join(st.dir, snapshotDir, "*"+unfinished))
	for _, dir := range half {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	if err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	file := filepath.Join(st.dir, endFile)
	b, err := os.ReadFile(file)
	if err == nil {
		err = errors.Join(os.Remove(file), atomicfile.SyncDir(st.dir))
	} else if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	if err == nil && st.empty {
		b, err = nil, st.journal.clear()
	}
	redo := func() {}
	if err == nil {
		redo, err = st.undoRestore()
	}
	undo = func() {
		redo()
		if len(b) > 0 {
			atomicfile.Write(file, b, 0o600)
		}
	}
	if err != nil {
		undo()
		return nil, fmt.Errorf("consensus: %w", err)
	}
	return undo, nil
}

// finish writes end.json and closes the log.
func (st *storage) finish(p progress) error {
	if st.dir == "" {
		return nil
	}
	last, err := st.logs.LastIndex()
	if err == nil {
		b, _ := json.Marshal(end{last, p})
		err = atomicfile.Write(filepath.Join(st.dir, endFile), b, 0o600)
	}
	return errors.Join(err, st.close())
}

// errNewer means that an older snapshot is not used because the newest one has failed.
var errNewer = errors.New("not used: there is a newer one, which has failed")

// snapshots is a snapshot store. While Raft starts, it opens no other snapshot after one
// that could not be opened. Raft would otherwise use an older snapshot, although the log no
// longer has the entries that follow it.
type snapshots struct {
	raft.SnapshotStore
	dir     string   // DATA/raft
	journal *journal // nil in memory
	started atomic.Bool
	failed  error // why the first snapshot could not be opened; not used after started is set
}

// Create implements raft.SnapshotStore.
func (s *snapshots) Create(version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	out, err := s.SnapshotStore.Create(version, index, term, servers, serversIndex, trans)
	if err != nil || s.journal == nil {
		return out, err
	}
	dir := filepath.Join(s.dir, snapshotDir, out.ID())
	_ = onlyOwner(dir+unfinished, os.Chmod) // as in privateFS
	return &sink{SnapshotSink: out, journal: s.journal, dir: dir, covered: s.journal.unsaved.Load(), index: index, term: term}, nil
}

// Open implements raft.SnapshotStore.
func (s *snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.started.Load() {
		return s.SnapshotStore.Open(id)
	}
	if s.failed != nil {
		return nil, nil, errNewer
	}
	meta, r, err := s.SnapshotStore.Open(id)
	if err != nil {
		s.failed = corrupt(s.dir, filepath.Join(s.dir, snapshotDir, id, "state.bin"), "%v", err)
	}
	return meta, r, err
}

// machine wraps the state machine for Raft. While Raft starts, it refuses all snapshots
// after one that could not be restored, for the same reason as the type snapshots.
type machine struct {
	raft.BatchingFSM
	journal *journal // nil in memory
	started atomic.Bool
	failed  error // why the first snapshot could not be restored; not used after started is set

	applied atomic.Uint64 // index of the last entry that was applied since the start
	halted  chan error    // see Node.Halted; has room for one error
}

// halt is deferred by ApplyBatch. If the state machine panicked because it cannot read an
// entry, halt sends the error to Node.Halted and ends the goroutine that applies entries.
// It repeats every other panic.
func (m *machine) halt() {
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

// haltWith gives Halted an error, unless it has one already.
func (m *machine) haltWith(err error) {
	select {
	case m.halted <- err:
	default:
	}
}

// ApplyBatch implements raft.BatchingFSM.
func (m *machine) ApplyBatch(entries []*raft.Log) []any {
	defer m.halt()
	out := m.BatchingFSM.ApplyBatch(entries)
	if len(entries) > 0 {
		m.applied.Store(entries[len(entries)-1].Index)
	}
	return out
}

// Restore implements raft.FSM.
func (m *machine) Restore(r io.ReadCloser) error {
	if m.started.Load() {
		err := m.BatchingFSM.Restore(r)
		if err == nil && m.journal != nil {
			m.journal.reset.Store(true)
		}
		if errors.Is(err, fsm.ErrUnknownEntry) || errors.Is(err, fsm.ErrSnapshotVersion) {
			m.haltWith(err)
		}
		return err
	}
	if m.failed != nil {
		r.Close()
		return errNewer
	}
	m.failed = m.BatchingFSM.Restore(r)
	return m.failed
}
