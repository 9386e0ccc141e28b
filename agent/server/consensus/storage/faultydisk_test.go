package storage

import (
	"bytes"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft-wal/types"
)

var errDisk = errors.New("input/output error")

// faultyDisk has the files and the metadata of raft-wal in memory. It counts the operations that change it, and fails those from
// failFrom up to failUntil.
type faultyDisk struct {
	mu                  sync.Mutex
	operations          int
	failFrom, failUntil int
	partly              bool // the first operation that fails has an effect nevertheless
	crashes             bool // a failure stops the machine, so a sync that fails forgets nothing
	files               map[string]*faultyFile
	state               types.PersistentState
	stable              map[string][]byte
}

type faultyFile struct {
	disk     *faultyDisk
	cached   []byte   // what a read returns
	durable  []byte   // what is left after a power failure
	unsynced [][2]int // ranges that the next sync makes durable
	linked   bool     // the directory has been synced
}

func newFaultyDisk() *faultyDisk {
	return &faultyDisk{files: map[string]*faultyFile{}, stable: map[string][]byte{}}
}

func (d *faultyDisk) wrappers() Wrappers {
	return Wrappers{Files: func(types.VFS) types.VFS { return d }, Meta: func(types.MetaStore) types.MetaStore { return d }}
}

// fail makes count operations fail, after skip more have succeeded.
func (d *faultyDisk) fail(skip, count int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failFrom, d.failUntil = d.operations+skip, d.operations+skip+count
}

// failed reports whether an operation has failed since the call of fail.
func (d *faultyDisk) failed() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.operations > d.failFrom && d.failUntil > d.failFrom
}

func (d *faultyDisk) change(effect func(fails bool)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := d.operations
	d.operations++
	if n < d.failFrom || n >= d.failUntil {
		effect(false)
		return nil
	}
	if d.partly && n == d.failFrom {
		effect(true)
	}
	return errDisk
}

// A loss says which eighths of each write that was not synced survive a power failure, one bit for each.
type loss uint8

// afterCrash returns the disk as the next start finds it. With a nil loss only the process has died.
func (d *faultyDisk) afterCrash(survives *loss) *faultyDisk {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := newFaultyDisk()
	next.state, next.stable = d.state, maps.Clone(d.stable)
	for name, f := range d.files {
		g := &faultyFile{next, slices.Clone(f.cached), slices.Clone(f.durable), slices.Clone(f.unsynced), f.linked}
		if survives != nil {
			if !f.linked && *survives == 0 {
				continue
			}
			for _, r := range f.unsynced {
				for at := r[0]; at < r[1]; at += frameHeader {
					if *survives>>(8*(at-r[0])/(r[1]-r[0]))&1 == 1 {
						g.durable = overwrite(g.durable, f.cached[at:min(at+frameHeader, r[1])], at)
					}
				}
			}
			g.cached, g.unsynced, g.linked = slices.Clone(g.durable), nil, true
		}
		next.files[name] = g
	}
	return next
}

func overwrite(file, b []byte, at int) []byte {
	file = append(file, make([]byte, max(0, at+len(b)-len(file)))...)
	copy(file[at:], b)
	return file
}

func (d *faultyDisk) ListDir(string) ([]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Keys(d.files)), nil
}

func (d *faultyDisk) Create(_, name string, size uint64) (types.WritableFile, error) {
	if _, err := d.open(name); err == nil {
		return nil, fs.ErrExist
	}
	f := &faultyFile{disk: d, cached: make([]byte, size), durable: make([]byte, size)}
	return f, d.change(func(bool) { d.files[name] = f })
}

func (d *faultyDisk) Delete(_, name string) error {
	return d.change(func(bool) { delete(d.files, name) })
}

func (d *faultyDisk) open(name string) (*faultyFile, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.files[name] == nil {
		return nil, fs.ErrNotExist
	}
	return d.files[name], nil
}

func (d *faultyDisk) OpenReader(_, name string) (types.ReadableFile, error) { return d.open(name) }
func (d *faultyDisk) OpenWriter(_, name string) (types.WritableFile, error) { return d.open(name) }

func (f *faultyFile) ReadAt(b []byte, at int64) (int, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	return bytes.NewReader(f.cached).ReadAt(b, at)
}

func (f *faultyFile) WriteAt(b []byte, at int64) (n int, err error) {
	err = f.disk.change(func(fails bool) {
		n = len(b)
		if fails {
			n /= 2
		}
		f.cached = overwrite(f.cached, b[:n], int(at))
		f.unsynced = append(f.unsynced, [2]int{int(at), int(at) + n})
	})
	return n, err
}

// Sync behaves like that of Linux: after a failure the data stays in the cache, and no later sync writes it.
func (f *faultyFile) Sync() error {
	err := f.disk.change(func(bool) {
		for _, r := range f.unsynced {
			f.durable = overwrite(f.durable, f.cached[r[0]:r[1]], r[0])
		}
		f.unsynced, f.linked = nil, true
	})
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	if !f.disk.crashes {
		f.unsynced = nil
	}
	return err
}

func (f *faultyFile) Truncate(size int64) error {
	return f.disk.change(func(bool) { f.cached, f.durable = f.cached[:size], f.durable[:min(int(size), len(f.durable))] })
}

func (f *faultyFile) Close() error { return nil }
func (d *faultyDisk) Close() error { return nil }

func (d *faultyDisk) Load(string) (types.PersistentState, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return types.PersistentState{NextSegmentID: d.state.NextSegmentID, Segments: slices.Clone(d.state.Segments)}, nil
}

func (d *faultyDisk) CommitState(state types.PersistentState) error {
	state.Segments = slices.Clone(state.Segments)
	return d.change(func(bool) { d.state = state })
}

func (d *faultyDisk) GetStable(key []byte) ([]byte, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.stable[string(key)]), nil
}

func (d *faultyDisk) SetStable(key, value []byte) error {
	return d.change(func(bool) { d.stable[string(key)] = slices.Clone(value) })
}
