package storage

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/internal/atomicfile"
)

// Storage has the log, the term and vote, and the snapshots of a server. Open sets the exported fields, and they never change.
type Storage struct {
	Dir         string           // DATA/raft, or "" if everything is in memory
	Logs        raft.LogStore    // the journal, usually with a cache in front of it
	Stable      raft.StableStore // the term and the vote
	PreviousRun Progress         // how far this server had applied its log when it stopped; zero after a crash
	// StartedEmpty means that Lictor, not Consul, has created the log, so Consul may not read it (see origin.go).
	StartedEmpty bool

	log        hclog.Logger
	dataDir    string
	journal    *journal            // the layer between Raft and the files of the log; nil if Dir is ""
	peers      *raft.Configuration // the servers in peers.json; nil without that file
	snaps      *snapshots
	files      logFiles // nil if Dir is ""
	damage     *damage  // the damaged parts that wait to be healed (see heal.go); nil if Dir is ""
	logMayMove bool     // the takeover was finished when this server stopped (see movetowal.go)
	abandoned  []string // folders of the snapshots whose restore is undone (see abandonedrestore.go)
	discardLog bool     // the log continues an abandoned snapshot, so prepareStart deletes it
	// restoring is set from the beginning of a restore until a majority has its snapshot. It survives a restart.
	restoring atomic.Bool
}

const (
	logCacheSize  = 512 // entries
	snapshotsKept = 2
)

// Files under DATA/raft.
const (
	walDir           = "wal"
	snapshotDir      = "snapshots"
	peersFile        = "peers.json"
	peersInfo        = "peers.info"
	endFile          = "end.json"
	restoringFile    = "restoring"            // exists while Storage.restoring is set; it is empty
	contradictedFile = "contradicted"         // names a snapshot that must not be used
	boltFile         = "raft.db"              // the log of older releases of Consul
	metadataFile     = "server_metadata.json" // this file is directly in DATA
)

// The keys under which Raft stores its current term and its vote.
const (
	CurrentTermKey   = "CurrentTerm"
	VoteTermKey      = "LastVoteTerm"
	VoteCandidateKey = "LastVoteCand"
)

// unfinishedSuffix ends the name of a snapshot that is being written. The library ignores such a folder.
const unfinishedSuffix = ".tmp"

// Open opens or creates the files on disk. It looks for damage first, because the libraries mistake some damage
// for the end of the log and overwrite what follows. After an error nothing stays open.
func Open(cfg Config) (_ *Storage, err error) {
	cfg.setDefaults()
	if cfg.DataDir == "" {
		mem := raft.NewInmemStore()
		return &Storage{
			log: cfg.Log, Logs: mem, Stable: mem,
			snaps: &snapshots{SnapshotStore: raft.NewInmemSnapshotStore(), onLoaded: cfg.SnapshotLoaded},
		}, nil
	}
	st := &Storage{log: cfg.Log, dataDir: cfg.DataDir, Dir: filepath.Join(cfg.DataDir, "raft")}
	check, err := newStartCheck(&cfg)
	if err != nil {
		return nil, err
	}
	_, err = os.Lstat(filepath.Join(st.Dir, boltFile))
	hasRaftDB := err == nil // an older Consul has written the log (see movetowal.go)
	if !hasRaftDB && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	st.StartedEmpty = !hasRaftDB && createdByLictor(st.Dir)
	folder := filepath.Join(st.Dir, walDir)
	if hasRaftDB {
		folder = st.Dir
	}
	// Only the owner may enter the folder, because the log and the snapshots hold every value of the key-value store.
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	snapshotIndex, err := checkSnapshots(st.Dir, cfg.CheckSnapshot)
	if err != nil {
		return nil, err
	}
	disk := newDisk(st.Dir, cfg.SegmentSize, cfg.DiskUsage)
	disk.minFree.Store(cfg.MinFreeDisk)
	diskLog, err := openLog(st.Dir, hasRaftDB, snapshotIndex, &cfg, disk)
	if err != nil {
		return nil, err
	}
	st.files = diskLog
	st.damage = newDamage(cfg.Log)
	defer func() {
		if err != nil {
			st.Close()
		}
	}()
	// Check that no entries are missing: neither between the newest snapshot and the log, nor at the end of the log.
	firstIndex, _ := diskLog.FirstIndex()
	lastIndex, err := diskLog.LastIndex()
	if err != nil {
		return nil, fmt.Errorf("consensus: %w", err)
	}
	if firstIndex > snapshotIndex+1 {
		return nil, corrupt(st.Dir, filepath.Join(st.Dir, snapshotDir),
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
	st.peers, err = check.decide(st.Dir, diskLog)
	if err != nil {
		return nil, err
	}
	if err := cfg.Checked(StoredLog{st.Dir, diskLog, snapshotIndex + 1, lastIndex}); err != nil {
		return nil, err
	}
	if log, ok := diskLog.(*walLog); ok {
		// All checks have passed, so the files may be changed. A full disk does not stop the start: then the repair has only failed
		// to create the next file, and the next write tries again.
		if err := log.repair(); err != nil && !atomicfile.IsDiskFull(err) {
			return nil, fmt.Errorf("consensus: prepare the log in %s for writes: %w", folder, err)
		}
	}
	snapshotStore, metas, err := st.openSnapshots(&cfg, snapshotIndex, firstIndex, lastIndex)
	if err != nil {
		return nil, err
	}
	if err := st.moveLogIfDue(&cfg, disk, metas); err != nil {
		return nil, err
	}
	if err := st.stackStores(&cfg, disk, snapshotStore, metas); err != nil {
		return nil, err
	}
	return st, nil
}

// openSnapshots opens the snapshot store, and lists the snapshots that may be used, the newest first. snapshotIndex is the
// result of checkSnapshots.
func (st *Storage) openSnapshots(cfg *Config, snapshotIndex, firstLogIndex, lastLogIndex uint64) (raft.SnapshotStore, []*raft.SnapshotMeta, error) {
	snapshotStore, err := openSnapshotStore(st.Dir, cfg.Log)
	if err != nil {
		return nil, nil, fmt.Errorf("consensus: snapshots in %s: %w", st.Dir, err)
	}
	if err := restrictModes(st.Dir); err != nil {
		cfg.Log.Warn("other users of this machine may be able to read the log and the snapshots, which contain all tokens: "+
			"make the agent's user the owner of these files", "dir", st.Dir, "error", err)
	}
	metas, err := snapshotStore.List()
	if err != nil {
		return nil, nil, fmt.Errorf("consensus: %w", err)
	}
	if len(metas) > 0 && metas[0].Index != snapshotIndex {
		return nil, nil, corrupt(st.Dir, filepath.Join(st.Dir, snapshotDir), "an older snapshot has the term or index of a newer one")
	}
	metas, err = st.findAbandoned(metas, firstLogIndex, lastLogIndex)
	if err != nil {
		return nil, nil, fmt.Errorf("consensus: %w", err)
	}
	if len(st.abandoned) > 0 {
		cfg.Log.Warn("the restore of a snapshot was interrupted, and this server continues without it: restore it again if you need it",
			"snapshot", filepath.Base(st.abandoned[0]))
	}
	return snapshotStore, metas, nil
}

// stackStores builds the stores that Raft uses on top of the open files: the journal, the cache and the snapshot store.
func (st *Storage) stackStores(cfg *Config, d *disk, snapshotStore raft.SnapshotStore, metas []*raft.SnapshotMeta) (err error) {
	store := wrapped[Store](cfg.Wrap.Log, st.files)
	st.journal, err = newJournal(st.Dir, store, d, st.damage, metas)
	if err != nil {
		return fmt.Errorf("consensus: %w", err)
	}
	st.snaps = &snapshots{SnapshotStore: wrapped(cfg.Wrap.Snapshots, snapshotStore), dir: st.Dir, journal: st.journal, onLoaded: cfg.SnapshotLoaded}
	if len(metas) > 0 {
		if err := st.snaps.remember(metas[0].ID); err != nil {
			return fmt.Errorf("consensus: %w", err)
		}
	}
	cache, err := raft.NewLogCache(logCacheSize, st.journal)
	if err != nil {
		return fmt.Errorf("consensus: %w", err)
	}
	st.Logs, st.Stable = &entryCache{cache, st.journal}, store
	if cfg.NoLogCache {
		st.Logs = st.journal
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
		cfg.Log.Warn("the wal folder is not used, because there is a raft.db. If an old Consul was started here by mistake and has "+
			"created raft.db, stop this server and move that file away", "folder", filepath.Join(dir, walDir))
	}
	bolt.settings = cfg.Bolt
	return bolt, nil
}

// bolt returns the log if it is in raft.db, and otherwise nil.
func (st *Storage) bolt() *boltLog {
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

// Snapshots returns the snapshot store for Raft.
func (st *Storage) Snapshots() raft.SnapshotStore { return st.snaps }

// Start prepares the files, applies peers.json, and then calls startRaft, which creates the Raft instance. rc, fsm and trans are
// needed for peers.json. After an error, Start reverses what it can (see prepareStart).
func (st *Storage) Start(rc *raft.Config, fsm raft.FSM, trans raft.Transport, startRaft func() error) (err error) {
	undo, err := st.prepareStart()
	if err != nil {
		return err
	}
	defer func() {
		if p := recover(); p != nil { // Raft panics if it cannot read its log, or write its term
			err = corrupt(st.Dir, filepath.Join(st.Dir, walDir), "%v", p)
		}
		if err != nil {
			err = st.snaps.explainStartError(err)
			undo()
			return
		}
		st.snaps.started.Store(true)
		if len(st.abandoned) > 0 {
			st.CleanUpRestore()
		}
	}()
	if err := st.recoverPeers(rc, fsm, trans); err != nil {
		return err
	}
	return startRaft()
}

// Close closes the log without writing end.json. It is for a server whose Raft has not started.
func (st *Storage) Close() error {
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
func (st *Storage) prepareStart() (undo func(), err error) {
	if st.Dir == "" {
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
			atomicfile.Write(filepath.Join(st.Dir, endFile), endJSON, 0o600)
		}
	}
	if err != nil {
		undo()
		return nil, fmt.Errorf("consensus: %w", err)
	}
	return undo, nil
}

// removeLeftovers deletes half-written snapshots, and the remains of an unfinished move of the log.
func (st *Storage) removeLeftovers() error {
	halfWritten, err := pathsWithSuffix(filepath.Join(st.Dir, snapshotDir), unfinishedSuffix)
	// An unfinished copy that cannot be deleted does not stop the start, because raft.db is the log. The next move reports it.
	if moveErr := cleanUpMove(st.Dir); st.bolt() == nil {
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
func (st *Storage) removeEndFile() ([]byte, error) {
	file := filepath.Join(st.Dir, endFile)
	content, err := os.ReadFile(file)
	if err != nil {
		return content, ignoreMissing(err)
	}
	return content, errors.Join(os.Remove(file), atomicfile.SyncDir(st.Dir))
}

// SnapshotEnd returns the index and the term of the last entry of the newest snapshot. It returns nil if there is no
// snapshot on disk.
func (st *Storage) SnapshotEnd() *raft.Log {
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
