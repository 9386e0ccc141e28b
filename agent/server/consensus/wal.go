package consensus

import (
	"errors"
	"fmt"
	"path/filepath"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
)

// walLog is the log in the folder wal. If the library could not create the next file, because something had just filled
// the disk, it refuses all later entries. Then a walLog opens the log again, as soon as there is room.
type walLog struct {
	dir  string // DATA/raft
	disk *disk
	log  hclog.Logger

	mu     sync.RWMutex // guards the fields below. Whoever uses wal holds it for reading
	wal    *wal.WAL
	closed bool
}

func openWAL(dir string, d *disk, log hclog.Logger) (*walLog, error) {
	l := &walLog{dir: dir, disk: d, log: log.Named("wal")}
	return l, l.open()
}

func (l *walLog) open() error {
	path := filepath.Join(l.dir, walDir)
	w, err := wal.Open(path, wal.WithSegmentFiler(segment.NewFiler(path, privateFS{walfs.New()})), wal.WithLogger(l.log), wal.WithSegmentSize(int(l.disk.file)), wal.WithMetricsCollector(walMetrics{}))
	switch {
	case errors.Is(err, wal.ErrCorrupt):
		return corrupt(l.dir, path, "%v", err)
	case err != nil:
		return fmt.Errorf("consensus: open the log in %s: %w", path, err)
	}
	l.wal = w
	return nil
}

// reopen replaces the log that was used until now, unless somebody else has done that.
func (l *walLog) reopen(used *wal.WAL) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.closed:
		return wal.ErrClosed
	case l.wal != used:
		return nil
	}
	if err := l.disk.measure(0); err != nil {
		return err
	}
	if err := used.Close(); err != nil {
		return err
	}
	l.log.Warn("the next file of the log could not be created, opening the log again")
	return l.open()
}

// StoreLogs implements raft.LogStore.
func (l *walLog) StoreLogs(entries []*raft.Log) error {
	var used *wal.WAL
	store := func() error { return l.do(func(w *wal.WAL) error { used = w; return w.StoreLogs(entries) }) }
	err := store()
	if errors.Is(err, wal.ErrSealed) || errors.Is(err, wal.ErrClosed) {
		if err = l.reopen(used); err == nil {
			err = store()
		}
	}
	return err
}

func (l *walLog) do(use func(*wal.WAL) error) error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return use(l.wal)
}

// read is like do, for a use that has a result.
func read[T any](l *walLog, use func(*wal.WAL) (T, error)) (T, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return use(l.wal)
}

// These methods implement the rest of raft.LogStore and raft.StableStore.

func (l *walLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }
func (l *walLog) FirstIndex() (uint64, error)    { return read(l, (*wal.WAL).FirstIndex) }
func (l *walLog) LastIndex() (uint64, error)     { return read(l, (*wal.WAL).LastIndex) }

func (l *walLog) GetLog(index uint64, entry *raft.Log) error {
	return l.do(func(w *wal.WAL) error { return w.GetLog(index, entry) })
}

func (l *walLog) DeleteRange(first, last uint64) error {
	return l.do(func(w *wal.WAL) error { return w.DeleteRange(first, last) })
}

func (l *walLog) Set(key, value []byte) error {
	return l.do(func(w *wal.WAL) error { return w.Set(key, value) })
}

func (l *walLog) Get(key []byte) ([]byte, error) {
	return read(l, func(w *wal.WAL) ([]byte, error) { return w.Get(key) })
}

func (l *walLog) SetUint64(key []byte, value uint64) error {
	return l.do(func(w *wal.WAL) error { return w.SetUint64(key, value) })
}

func (l *walLog) GetUint64(key []byte) (uint64, error) {
	return read(l, func(w *wal.WAL) (uint64, error) { return w.GetUint64(key) })
}

// Close closes the log.
func (l *walLog) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	return l.wal.Close()
}

// walMetrics reports the metrics of the log on disk. The collector in the library would report them to
// another package.
type walMetrics struct{}

// IncrementCounter implements metrics.Collector of raft-wal.
func (walMetrics) IncrementCounter(name string, delta uint64) {
	metrics.IncrCounter([]string{"raft", "wal", name}, float32(delta))
}

// SetGauge implements metrics.Collector of raft-wal.
func (walMetrics) SetGauge(name string, v uint64) {
	metrics.SetGauge([]string{"raft", "wal", name}, float32(v))
}
