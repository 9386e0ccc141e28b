package consensus

import (
	"fmt"
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft"

	"lictor/internal/atomicfile"
)

// movableLog is the log of a server that has started with raft.db. It passes all calls to raft.db until the log has moved (see
// move.go), and from then on to the log in the folder wal.
type movableLog struct {
	dir  string // DATA/raft
	cfg  *Config
	disk *disk
	bolt *boltLog

	writing          sync.Mutex // held during each write; guards the two fields below
	lowestStored     uint64     // the lowest index that was written since the last call of move.takeChanges
	deletionUnsynced bool       // raft.db is deleted, but a crash of the machine could bring it back

	mu      sync.RWMutex // held during each read
	current logFiles     // bolt, or the log in the folder wal; changed only while both locks are held
}

func newMovableLog(dir string, bolt *boltLog, cfg *Config, d *disk) *movableLog {
	if hasUnusedWAL(dir) {
		cfg.Log.Warn("the folder wal is not used, because there is a raft.db. If an old Consul was started here by mistake and has "+
			"created raft.db, stop this server and move that file away", "folder", filepath.Join(dir, walDir))
	}
	return &movableLog{dir: dir, cfg: cfg, disk: d, bolt: bolt, current: bolt}
}

// switchTo makes log the current log in place of raft.db, which the caller has deleted. The caller holds l.writing.
func (l *movableLog) switchTo(log logFiles) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.current, l.deletionUnsynced = log, true
}

// write calls change with the current log. The first write after a move makes the deletion of raft.db durable. Before each
// write to raft.db, it decides anew whether the list of free pages is stored, because old releases of Consul need that list
// only while the cluster may roll back (see BoltSettings).
func (l *movableLog) write(change func(logFiles) error) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.deletionUnsynced { // if a crash brought raft.db back, this write would be lost
		if err := atomicfile.SyncDir(l.dir); err != nil {
			return fmt.Errorf("consensus: %w", err)
		}
		l.deletionUnsynced = false
	}
	if l.current == l.bolt {
		l.bolt.db.NoFreelistSync = l.cfg.Bolt.skipsFreelist()
	}
	return change(l.current)
}

func readMovable[T any](l *movableLog, read func(logFiles) (T, error)) (T, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return read(l.current)
}

// These methods implement logFiles.

func (l *movableLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }
func (l *movableLog) FirstIndex() (uint64, error)    { return readMovable(l, logFiles.FirstIndex) }
func (l *movableLog) LastIndex() (uint64, error)     { return readMovable(l, logFiles.LastIndex) }

func (l *movableLog) StoreLogs(entries []*raft.Log) error {
	return l.write(func(log logFiles) error {
		for _, e := range entries {
			l.lowestStored = min(l.lowestStored, e.Index)
		}
		return log.StoreLogs(entries)
	})
}

func (l *movableLog) GetLog(index uint64, entry *raft.Log) error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.current.GetLog(index, entry)
}

func (l *movableLog) DeleteRange(first, last uint64) error {
	return l.write(func(log logFiles) error { return log.DeleteRange(first, last) })
}

func (l *movableLog) Set(key, value []byte) error {
	return l.write(func(log logFiles) error { return log.Set(key, value) })
}

func (l *movableLog) Get(key []byte) ([]byte, error) {
	return readMovable(l, func(log logFiles) ([]byte, error) { return log.Get(key) })
}

func (l *movableLog) SetUint64(key []byte, value uint64) error {
	return l.write(func(log logFiles) error { return log.SetUint64(key, value) })
}

func (l *movableLog) GetUint64(key []byte) (uint64, error) {
	return readMovable(l, func(log logFiles) (uint64, error) { return log.GetUint64(key) })
}

func (l *movableLog) keepFrom(first uint64) error {
	return l.write(func(log logFiles) error { return log.keepFrom(first) })
}

// verifyVote counts as a write, because it repairs what it finds.
func (l *movableLog) verifyVote() (damage, err error) {
	err = l.write(func(log logFiles) (err error) {
		damage, err = log.verifyVote()
		return err
	})
	return damage, err
}

func (l *movableLog) Close() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.current.Close()
}
