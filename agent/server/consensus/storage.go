package consensus

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/internal/atomicfile"
)

// storage has the log, the term and vote, and the snapshots of a node.
type storage struct {
	log         hclog.Logger
	dataDir     string
	dir         string              // DATA/raft, or "" if everything is in memory
	logs        raft.LogStore       // the journal, usually with a cache in front of it
	journal     *journal            // the layer between Raft and the files of the log; nil if dir is ""
	peers       *raft.Configuration // the servers in peers.json; nil without that file
	stable      raft.StableStore
	snaps       *snapshots
	files       logFiles // nil if dir is ""
	damage      *damage  // the damaged parts that wait to be healed (see heal.go); nil if dir is ""
	previousRun progress // how far this server had applied its log when it stopped; zero after a crash
	logMayMove  bool     // the takeover was finished when this server stopped (see move.go)
	abandoned   []string // folders of the snapshots whose restore is undone (see abandoned.go)
	discardLog  bool     // the log continues an abandoned snapshot, so prepareStart deletes it
	// restoring is set from the beginning of a restore until a majority has its snapshot. It survives a restart.
	restoring atomic.Bool
}

// Files under DATA/raft.
const (
	walDir           = "wal"
	snapshotDir      = "snapshots"
	peersFile        = "peers.json"
	peersInfo        = "peers.info"
	endFile          = "end.json"
	restoringFile    = "restoring"            // exists while storage.restoring is set; it is empty
	contradictedFile = "contradicted"         // names a snapshot that must not be used
	boltFile         = "raft.db"              // the log of older releases of Consul
	metadataFile     = "server_metadata.json" // this file is directly in DATA
)

// The keys under which Raft stores its current term and its vote.
const (
	currentTermKey   = "CurrentTerm"
	voteTermKey      = "LastVoteTerm"
	voteCandidateKey = "LastVoteCand"
)

// unfinishedSuffix ends the name of a snapshot that is being written. The library ignores such a folder.
const unfinishedSuffix = ".tmp"

// openStorage opens or creates the files on disk. It looks for damage first, because the libraries mistake some damage
// for the end of the log and overwrite what follows. After an error nothing stays open.
func openStorage(cfg *Config) (_ *storage, err error) {
	if cfg.DataDir == "" {
		mem := raft.NewInmemStore()
		return &storage{
			log: cfg.Log, logs: mem, stable: mem,
			snaps: &snapshots{SnapshotStore: raft.NewInmemSnapshotStore(), onLoaded: cfg.SnapshotLoaded},
		}, nil
	}
	st := &storage{log: cfg.Log, dataDir: cfg.DataDir, dir: filepath.Join(cfg.DataDir, "raft")}
	check, err := newStartCheck(cfg)
	if err != nil {
		return nil, err
	}
	_, err = os.Lstat(filepath.Join(st.dir, boltFile))
	hasRaftDB := err == nil // an older Consul has written the log (see move.go)
	if !hasRaftDB && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	folder := filepath.Join(st.dir, walDir)
	if hasRaftDB {
		folder = st.dir
	}
	// Only the owner may enter the folder, because the log and the snapshots hold every value of the key-value store.
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	snapshotIndex, err := checkSnapshots(st.dir, cfg.CheckSnapshot)
	if err != nil {
		return nil, err
	}
	disk := newDisk(st.dir, cfg.SegmentSize, cfg.DiskUsage)
	disk.minFree.Store(cfg.Settings.MinFreeDisk)
	diskLog, err := openLog(st.dir, hasRaftDB, snapshotIndex, cfg, disk)
	if err != nil {
		return nil, err
	}
	st.files = diskLog
	st.damage = newDamage(cfg.Log)
	defer func() {
		if err != nil {
			st.close()
		}
	}()
	// Check that no entries are missing: neither between the newest snapshot and the log, nor at the end of the log.
	firstIndex, _ := diskLog.FirstIndex()
	lastIndex, err := diskLog.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	if firstIndex > snapshotIndex+1 {
		return nil, corrupt(st.dir, filepath.Join(st.dir, snapshotDir),
			"the log begins with entry %d, and the newest snapshot ends with entry %d", firstIndex, snapshotIndex)
	}
	var newestEntry raft.Log
	if lastIndex > 0 {
		if err := diskLog.GetLog(lastIndex, &newestEntry); err != nil {
			return nil, fmt.Errorf("consensus: %w", err)
		}
	}
	if err := st.checkEnd(lastIndex, newestEntry.Term, snapshotIndex); err != nil {
		return nil, err
	}
	st.peers, err = check.decide(st.dir, diskLog)
	if err != nil {
		return nil, err
	}
	if err := cfg.Checked(StoredLog{st.dir, diskLog, snapshotIndex + 1, lastIndex}); err != nil {
		return nil, err
	}
	if log, ok := diskLog.(*walLog); ok {
		// All checks have passed, so the files may be changed. A full disk does not stop the start: then the repair has only failed
		// to create the next file, and the next write tries again.
		if err := log.repair(); err != nil && !errors.Is(err, syscall.ENOSPC) {
			return nil, fmt.Errorf("consensus: prepare the log in %s for writes: %w", folder, err)
		}
	}
	snapshotStore, metas, err := st.openSnapshots(cfg, snapshotIndex, firstIndex, lastIndex)
	if err != nil {
		return nil, err
	}
	if err := st.moveLogIfDue(cfg, disk, metas); err != nil {
		return nil, err
	}
	if err := st.stackStores(cfg, disk, snapshotStore, metas); err != nil {
		return nil, err
	}
	return st, nil
}

// openSnapshots opens the snapshot store, and lists the snapshots that may be used, the newest first. snapshotIndex is the
// result of checkSnapshots.
func (st *storage) openSnapshots(cfg *Config, snapshotIndex, firstLogIndex, lastLogIndex uint64) (raft.SnapshotStore, []*raft.SnapshotMeta, error) {
	snapshotStore, err := raft.NewFileSnapshotStoreWithLogger(st.dir, snapshotsKept, cfg.Log)
	if err != nil {
		return nil, nil, fmt.Errorf("consensus: snapshots in %s: %w", st.dir, err)
	}
	if err := restrictModes(st.dir); err != nil {
		cfg.Log.Warn("other users of this machine may be able to read the log and the snapshots, which have all tokens: "+
			"make the agent's user the owner of these files", "dir", st.dir, "error", err)
	}
	metas, err := snapshotStore.List()
	if err != nil {
		return nil, nil, fmt.Errorf("consensus: %w", err)
	}
	if len(metas) > 0 && metas[0].Index != snapshotIndex {
		return nil, nil, corrupt(st.dir, filepath.Join(st.dir, snapshotDir), "an older snapshot has the term or index of a newer one")
	}
	metas, err = st.findAbandoned(metas, firstLogIndex, lastLogIndex)
	if err != nil {
		return nil, nil, fmt.Errorf("consensus: %w", err)
	}
	if len(st.abandoned) > 0 {
		cfg.Log.Warn("the restore of a snapshot was cut off, and this server goes on without it: restore it again if you need it",
			"snapshot", filepath.Base(st.abandoned[0]))
	}
	return snapshotStore, metas, nil
}

// stackStores builds the stores that Raft uses on top of the open files: the journal, the cache and the snapshot store.
func (st *storage) stackStores(cfg *Config, d *disk, snapshotStore raft.SnapshotStore, metas []*raft.SnapshotMeta) (err error) {
	store := wrapped[Store](cfg.Wrap.Log, st.files)
	st.journal, err = newJournal(st.dir, store, d, st.damage, metas)
	if err != nil {
		return fmt.Errorf("consensus: %w", err)
	}
	st.snaps = &snapshots{SnapshotStore: wrapped(cfg.Wrap.Snapshots, snapshotStore), dir: st.dir, journal: st.journal, onLoaded: cfg.SnapshotLoaded}
	if len(metas) > 0 {
		if err := st.snaps.remember(metas[0].ID); err != nil {
			return fmt.Errorf("consensus: %w", err)
		}
	}
	cache, err := raft.NewLogCache(logCacheSize, st.journal)
	if err != nil {
		return fmt.Errorf("consensus: %w", err)
	}
	st.logs, st.stable = &entryCache{cache, st.journal}, store
	if cfg.NoLogCache {
		st.logs = st.journal
	}
	return nil
}

// openLog checks the log for damage, and opens it. snapshotIndex is the last index of the newest snapshot.
func openLog(dir string, hasRaftDB bool, snapshotIndex uint64, cfg *Config, d *disk) (logFiles, error) {
	if !hasRaftDB {
		if err := checkWAL(dir, snapshotIndex, cfg.CheckEntry); err != nil {
			return nil, err
		}
		return openWAL(dir, d, cfg.Log, cfg.Wrap)
	}
	bolt, err := openBolt(dir, snapshotIndex, cfg.CheckEntry)
	if err != nil {
		return nil, err
	}
	if hasUnusedWAL(dir) {
		cfg.Log.Warn("the folder wal is not used, because there is a raft.db. If an old Consul was started here by mistake and has "+
			"created raft.db, stop this server and move that file away", "folder", filepath.Join(dir, walDir))
	}
	bolt.settings = cfg.Bolt
	return bolt, nil
}

// bolt returns the log if it is in raft.db, and otherwise nil.
func (st *storage) bolt() *boltLog {
	bolt, _ := st.files.(*boltLog)
	return bolt
}

// logFiles has the log, the term and the vote on disk.
type logFiles interface {
	raft.LogStore
	raft.StableStore
	io.Closer
	// keepFrom deletes the entries before the index first, so that no file keeps their bytes. It returns an entryError if it cannot
	// read one of the entries that stay.
	keepFrom(first uint64) error
	// verifyVote compares the term and the vote on the disk with the copy in memory, and rewrites them if they differ. It
	// returns the damage that it has found, and an error if the rewrite has failed.
	verifyVote() (damage, err error)
}

// unreadable returns the error for a file that is not damaged, but that this program cannot
// read.
func unreadable(what string, err error) error {
	return fmt.Errorf("consensus: %s: %w; nothing was changed: start the program again that wrote it, or a newer version of this one",
		what, err)
}

// start prepares the files, applies peers.json, and then calls startRaft, which creates the Raft instance. rc, fsm and trans are
// needed for peers.json. After an error, start reverses what it can (see prepareStart).
func (st *storage) start(rc *raft.Config, fsm raft.FSM, trans raft.Transport, startRaft func() error) (err error) {
	undo, err := st.prepareStart()
	if err != nil {
		return err
	}
	defer func() {
		if p := recover(); p != nil { // Raft panics if it cannot read its log, or write its term
			err = corrupt(st.dir, filepath.Join(st.dir, walDir), "%v", p)
		}
		if err != nil {
			err = st.snaps.explainStartError(err)
			undo()
			return
		}
		st.snaps.started.Store(true)
		if len(st.abandoned) > 0 {
			st.cleanUpRestore()
		}
	}()
	if err := st.recoverPeers(rc, fsm, trans); err != nil {
		return err
	}
	return startRaft()
}

// close closes the log without writing end.json. It is for a server whose Raft has not started.
func (st *storage) close() error {
	if st.files == nil {
		return nil
	}
	return st.files.Close()
}

// prepareStart prepares the files for Raft. It deletes end.json, because Raft may shorten the log from now on, and it hides the
// abandoned snapshots. If the start fails, undo reverses both.
//
// prepareStart also cleans up, which undo does not reverse. It removes half-written snapshots, because the library does not, and
// the remains of an unfinished move of the log out of raft.db. And it deletes log entries that continue an abandoned snapshot, or
// that conflict with the newest snapshot.
func (st *storage) prepareStart() (undo func(), err error) {
	if st.dir == "" {
		return func() {}, nil
	}
	if bolt := st.bolt(); bolt != nil {
		bolt.started = true // from now on, Close may change raft.db
	}
	if err := st.removeLeftovers(); err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	endJSON, err := st.removeEndFile()
	if err == nil && st.discardLog {
		endJSON = nil // it describes the deleted log, so undo must not write it back
		err = st.journal.clear()
	}
	if err == nil {
		err = st.journal.dropConflicting()
	}
	unhide := func() {}
	if err == nil {
		unhide, err = st.hideAbandoned()
	}
	undo = func() {
		unhide()
		if len(endJSON) > 0 {
			atomicfile.Write(filepath.Join(st.dir, endFile), endJSON, 0o600)
		}
	}
	if err != nil {
		undo()
		return nil, fmt.Errorf("consensus: %w", err)
	}
	return undo, nil
}

// removeLeftovers deletes half-written snapshots, and the remains of an unfinished move of the log.
func (st *storage) removeLeftovers() error {
	halfWritten, err := pathsWithSuffix(filepath.Join(st.dir, snapshotDir), unfinishedSuffix)
	// An unfinished copy that cannot be deleted does not stop the start, because raft.db is the log. The next move reports it.
	if moveErr := cleanUpMove(st.dir); st.bolt() == nil {
		err = errors.Join(err, moveErr)
	}
	for _, dir := range halfWritten {
		if isSnapshot(filepath.Base(dir)) {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}
	return err
}

// removeEndFile durably deletes end.json, if it exists. It returns the content of the file, even if the deletion fails.
func (st *storage) removeEndFile() ([]byte, error) {
	file := filepath.Join(st.dir, endFile)
	content, err := os.ReadFile(file)
	if err != nil {
		return content, ignoreMissing(err)
	}
	return content, errors.Join(os.Remove(file), atomicfile.SyncDir(st.dir))
}

// newestSnapshot returns the index and the term of the last entry of the newest snapshot. It returns nil if there is no
// snapshot on disk.
func (st *storage) newestSnapshot() *raft.Log {
	if st.journal == nil {
		return nil
	}
	return st.journal.newestSnapshot.Load()
}

// pathsWithSuffix returns the paths in dir that end with suffix. There are none if dir does not exist. filepath.Glob is not
// used, because it would interpret the name of the data directory as a pattern.
func pathsWithSuffix(dir, suffix string) (paths []string, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), suffix) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths, err
}
