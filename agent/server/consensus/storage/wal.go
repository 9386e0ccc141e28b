package storage

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"
)

// walLog is the log in the folder wal, kept by the library raft-wal.
//
// The log is a list of files, which the library calls segments. Entries are appended to the last file, the tail. When the tail
// is full, the library seals it and creates a new one, which is called a rotation.
//
// After a crash or a failed write, the library can disagree with its own files: it leaves a rotation unfinished, keeps
// the remains of a batch, or has a truncation on the disk but not in memory. So walLog runs a repair before its first
// write, and before the next write after a failure. The repair resets the files to what was acknowledged, and opens a
// new instance of the library. Until then the old instance serves reads.
type walLog struct {
	dir   string // DATA/raft
	disk  *disk
	log   hclog.Logger
	files *segmentFiles
	meta  *walMeta

	writing      sync.Mutex          // held during each change of the entries; guards the fields below
	needsRepair  bool                // the next write must run a repair first
	goodSegments []types.SegmentInfo // the list of files after the last successful write, which a repair restores
	triedWrite   bool                // a write or a repair was tried, so Close may change the files
	closed       bool

	mu  sync.RWMutex // guards wal; held for reading during each use of wal
	wal *wal.WAL
}

// openWAL opens the log. It changes no file that has entries, because the caller may still find that the log is damaged.
func openWAL(dir string, d *disk, log hclog.Logger, wrap Wrappers) (*walLog, error) {
	path := filepath.Join(dir, walDir)
	log = log.Named("wal")
	l := &walLog{
		dir: dir, disk: d, log: log, needsRepair: true,
		files: newSegmentFiles(path, wrapped[types.VFS](wrap.Files, privateFS{walfs.New()}), log),
		meta:  &walMeta{dir: path, file: wrapped[types.MetaStore](wrap.Meta, &metadb.BoltMetaDB{})},
	}
	err := l.load()
	if err == nil {
		return l, nil
	}
	l.meta.file.Close()
	if isDamage(err) {
		return nil, corrupt(dir, path, "%v", err)
	}
	return nil, fmt.Errorf("consensus: open the log in %s: %w", path, err)
}

func (l *walLog) load() (err error) {
	if err := l.meta.open(); err != nil {
		return err
	}
	for _, info := range l.meta.segments() {
		if err := l.files.scan(info); err != nil {
			return err
		}
	}
	l.wal, err = l.openLibrary()
	l.goodSegments = l.meta.segments()
	return err
}

func (l *walLog) openLibrary() (*wal.WAL, error) {
	return wal.Open(l.files.dir, wal.WithSegmentFiler(l.files), wal.WithMetaStore(l.meta), wal.WithLogger(l.log),
		wal.WithSegmentSize(int(l.disk.fileSize)), wal.WithMetricsCollector(walMetrics{}))
}

// repair finishes or undoes what a crash has left. It also syncs all entries, because Raft assumes that the entries it
// finds at the start are durable.
func (l *walLog) repair() error {
	return l.write(func(*wal.WAL) error { return nil }) // even an empty write runs the pending repair
}

// write changes the entries. After an error the log is as it was before.
func (l *walLog) write(change func(*wal.WAL) error) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.closed {
		return wal.ErrClosed
	}
	l.triedWrite = true
	if err := l.repairLocked(); err != nil {
		return err
	}
	err := l.withWAL(change)
	l.needsRepair = err != nil
	return err
}

// awaitRotationLocked waits for the rotation to a new file that the last write may have started in the background, and
// records its result.
func (l *walLog) awaitRotationLocked() {
	if l.needsRepair {
		return
	}
	_ = l.wal.DeleteRange(math.MaxUint64, math.MaxUint64) // deletes nothing, but waits for the rotation
	l.goodSegments = l.meta.segments()
	l.needsRepair = l.files.tail.Load().sealed() // a sealed tail means that the rotation has failed; the library only logs that
}

// repairLocked runs a repair if one is needed. It can be repeated after an error or a crash at any point.
func (l *walLog) repairLocked() error {
	l.awaitRotationLocked()
	if !l.needsRepair {
		return nil
	}
	// This comes first, because the other steps may need the space.
	for _, info := range l.goodSegments {
		l.files.releaseUnused(l.files.file(info))
	}
	// Erase the remains of a failed write from the tail, store the good list of files, and let the library read both again.
	tail := l.goodSegments[len(l.goodSegments)-1]
	if err := l.files.trim(tail); err != nil {
		return err
	}
	l.goodSegments = l.withUnsealedTail(l.goodSegments)
	if err := l.meta.CommitState(l.meta.stateWith(l.goodSegments)); err != nil {
		return err
	}
	reopened, err := l.openLibrary()
	if isDamage(err) {
		// The last file is damaged. It is the only file that the library reads when it opens, so every repair would fail. The
		// next repair therefore starts a new last file. The returned error makes the node replace the damaged file (see
		// heal.go).
		l.goodSegments = l.withNewFile(l.goodSegments)
	}
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.wal.Close()
	l.wal = reopened
	l.needsRepair = false
	return nil
}

// withUnsealedTail returns the list with a new last file, if the current last file is sealed.
func (l *walLog) withUnsealedTail(list []types.SegmentInfo) []types.SegmentInfo {
	if !l.files.file(list[len(list)-1]).sealed() {
		return list
	}
	return l.withNewFile(list)
}

// withNewFile marks the last file of list as sealed, in place, and appends a new last file. If the last file is empty, it returns
// list unchanged. It changes nothing on the disk.
func (l *walLog) withNewFile(list []types.SegmentInfo) []types.SegmentInfo {
	tail := &list[len(list)-1]
	file := l.files.file(*tail)
	if file.lastIndex() == 0 {
		return list
	}
	tail.SealTime = time.Now()
	tail.MaxIndex = file.lastIndex()
	tail.IndexStart = uint64(file.indexAt)
	return append(list, l.newSegment(tail.MaxIndex+1))
}

// keepFrom implements logFiles: it deletes the entries before firstKept, so that no file keeps their bytes. DeleteRange would keep a
// file that has entries on both sides of firstKept, so the entries that stay are copied to new files.
func (l *walLog) keepFrom(firstKept uint64) error {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.closed {
		return wal.ErrClosed
	}
	l.awaitRotationLocked()
	oldest, err1 := l.FirstIndex()
	last, err2 := l.LastIndex()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	tail := l.files.tail.Load() // copyEntries changes the tail, so it has to be put back after an error
	list, err := l.copyEntries(max(firstKept, oldest), last)
	if err != nil {
		l.files.tail.Store(tail)
		for _, info := range list {
			_ = l.files.Delete(info.BaseIndex, info.ID) // if this fails, the next start deletes the file
		}
		return err
	}
	// A repair switches the library to the new files.
	l.goodSegments = list
	l.needsRepair = true
	l.triedWrite = true
	return l.repairLocked()
}

// copyEntries writes the entries from nextIndex to lastIndex to new files. It returns the list of these files, also after an
// error.
func (l *walLog) copyEntries(nextIndex, lastIndex uint64) ([]types.SegmentInfo, error) {
	list := []types.SegmentInfo{l.newSegment(nextIndex)}
	for nextIndex <= lastIndex {
		info := list[len(list)-1]
		if err := l.fillFile(info, lastIndex); err != nil {
			return list, err
		}
		nextIndex = l.files.file(info).lastIndex() + 1
		list = l.withUnsealedTail(list)
	}
	return list, nil
}

// copyBatch is the size in bytes of the batches that fillFile writes.
const copyBatch = 1 << 20

// fillFile creates a file, and copies entries to it until it is full or has the entry lastIndex.
func (l *walLog) fillFile(info types.SegmentInfo, lastIndex uint64) error {
	w, err := l.files.Create(info)
	if err != nil {
		return err
	}
	defer w.Close()
	var batch []types.LogEntry
	size := 0
	for index := info.BaseIndex; index <= lastIndex && !l.files.file(info).sealed(); index++ {
		var entry raft.Log
		var encoded bytes.Buffer
		if err := readEntry(l, index, &entry); err != nil {
			return err
		}
		if err := new(wal.BinaryCodec).Encode(&entry, &encoded); err != nil {
			return err
		}
		batch = append(batch, types.LogEntry{Index: index, Data: encoded.Bytes()})
		size += encoded.Len()
		if index < lastIndex && size < min(copyBatch, int(info.SizeLimit)) {
			continue
		}
		if err := w.Append(batch); err != nil {
			return err
		}
		batch, size = nil, 0
	}
	return nil
}

// verifyVote implements logFiles.
func (l *walLog) verifyVote() (damage, err error) { return l.meta.verify() }

// isDamage reports whether err means that a file is damaged.
func isDamage(err error) bool { return errors.Is(err, ErrCorrupt) || errors.Is(err, wal.ErrCorrupt) }

// newSegment describes a new file whose first entry will have baseIndex.
func (l *walLog) newSegment(baseIndex uint64) types.SegmentInfo {
	return types.SegmentInfo{
		ID: l.meta.newID(), BaseIndex: baseIndex, MinIndex: baseIndex,
		Codec: wal.CodecBinaryV1, SizeLimit: uint32(l.disk.fileSize), CreateTime: time.Now(),
	}
}

// StoreLogs implements raft.LogStore.
func (l *walLog) StoreLogs(entries []*raft.Log) error {
	return l.write(func(w *wal.WAL) error { return w.StoreLogs(entries) })
}

func (l *walLog) withWAL(use func(*wal.WAL) error) error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return use(l.wal)
}

// readWAL is like withWAL, for a function that has a result.
func readWAL[T any](l *walLog, use func(*wal.WAL) (T, error)) (T, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return use(l.wal)
}

// These methods implement the rest of raft.LogStore and raft.StableStore.

func (l *walLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }
func (l *walLog) FirstIndex() (uint64, error)    { return readWAL(l, (*wal.WAL).FirstIndex) }
func (l *walLog) LastIndex() (uint64, error)     { return readWAL(l, (*wal.WAL).LastIndex) }

func (l *walLog) GetLog(index uint64, entry *raft.Log) error {
	return l.withWAL(func(w *wal.WAL) error { return w.GetLog(index, entry) })
}

func (l *walLog) DeleteRange(first, last uint64) error {
	return l.write(func(w *wal.WAL) error { return w.DeleteRange(first, last) })
}

func (l *walLog) Set(key, value []byte) error {
	return l.withWAL(func(w *wal.WAL) error { return w.Set(key, value) })
}

func (l *walLog) Get(key []byte) ([]byte, error) {
	return readWAL(l, func(w *wal.WAL) ([]byte, error) { return w.Get(key) })
}

func (l *walLog) SetUint64(key []byte, value uint64) error {
	return l.withWAL(func(w *wal.WAL) error { return w.SetUint64(key, value) })
}

func (l *walLog) GetUint64(key []byte) (uint64, error) {
	return readWAL(l, func(w *wal.WAL) (uint64, error) { return w.GetUint64(key) })
}

// Close closes the log. It repairs the files first, because Consul may be the next to open them, and Consul does not
// repair them.
func (l *walLog) Close() (err error) {
	l.writing.Lock()
	defer l.writing.Unlock()
	if l.closed {
		return nil
	}
	l.closed = true
	if l.triedWrite {
		err = l.repairLocked()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return errors.Join(err, l.wal.Close(), l.meta.file.Close())
}

// walMetrics reports the metrics of raft-wal. The library's own collector would report them to another metrics package
// than the one that Lictor uses.
type walMetrics struct{}

// IncrementCounter implements metrics.Collector of raft-wal.
func (walMetrics) IncrementCounter(name string, delta uint64) {
	metrics.IncrCounter([]string{"raft", "wal", name}, float32(delta))
}

// SetGauge implements metrics.Collector of raft-wal.
func (walMetrics) SetGauge(name string, v uint64) {
	metrics.SetGauge([]string{"raft", "wal", name}, float32(v))
}
