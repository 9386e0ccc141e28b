package simulation

import (
	"errors"
	"io"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"

	"lictor/agent/server/consensus/storage"
	"lictor/internal/sleep"
)

// wrappers lead a node's accesses to its files through the simulated disk. Errors and crashes happen below raft-wal. Time passes
// above it: the simulated clock would stand still while a goroutine waits for one of its mutexes.
func (c *cluster) wrappers(p *process) storage.Wrappers {
	m := p.mount
	return storage.Wrappers{
		Files:     func(real types.VFS) types.VFS { return logFiles{real, m} },
		Meta:      func(real types.MetaStore) types.MetaStore { return metaStore{real, m} },
		Log:       func(real storage.Store) storage.Store { return slowStore{watchedStore{real, p, c.invariants}, m} },
		Snapshots: func(real raft.SnapshotStore) raft.SnapshotStore { return snapshotStore{real, m} },
	}
}

// slowly lets the time of a write pass, before or after the write has its effect.
func (m *mount) slowly(write func() error) error {
	if m.dice.chance(0.5) {
		defer func() { sleep.For(m.life, m.latency()) }()
	} else {
		sleep.For(m.life, m.latency())
	}
	return write()
}

// transaction is slowly for bbolt, which syncs twice.
func (m *mount) transaction(write func() error) error {
	sleep.For(m.life, m.latency())
	return m.slowly(write)
}

type slowStore struct {
	storage.Store
	mount *mount
}

func (s slowStore) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

func (s slowStore) StoreLogs(entries []*raft.Log) error {
	return s.mount.slowly(func() error { return s.Store.StoreLogs(entries) })
}

func (s slowStore) DeleteRange(first, last uint64) error {
	return s.mount.slowly(func() error { return s.Store.DeleteRange(first, last) })
}

func (s slowStore) Set(key, value []byte) error {
	return s.mount.transaction(func() error { return s.Store.Set(key, value) })
}

func (s slowStore) SetUint64(key []byte, value uint64) error {
	return s.mount.transaction(func() error { return s.Store.SetUint64(key, value) })
}

type metaStore struct {
	types.MetaStore
	mount *mount
}

// Load creates the file at the first start. A crash must not copy it meanwhile.
func (s metaStore) Load(dir string) (types.PersistentState, error) {
	s.mount.mu.Lock()
	defer s.mount.mu.Unlock()
	return s.MetaStore.Load(dir)
}

func (s metaStore) CommitState(state types.PersistentState) error {
	return s.mount.access(stepList, func() error { return s.MetaStore.CommitState(state) })
}

func (s metaStore) SetStable(key, value []byte) error {
	return s.mount.access(stepVote, func() error { return s.MetaStore.SetStable(key, value) })
}

type logFiles struct {
	types.VFS
	mount *mount
}

func (v logFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	var f types.WritableFile
	err := v.mount.access(stepCreate, func() (err error) {
		f, err = v.VFS.Create(dir, name, size)
		if err == nil && !v.mount.ended() {
			v.mount.segments[name] = &segment{size: int64(size)}
		}
		return err
	})
	if err != nil {
		if f != nil {
			f.Close()
		}
		return nil, err
	}
	return v.writable(f, name), nil
}

func (v logFiles) Delete(dir, name string) error {
	return v.mount.access(stepDelete, func() error {
		if !v.mount.ended() {
			delete(v.mount.segments, name)
		}
		return v.VFS.Delete(dir, name)
	})
}

func (v logFiles) OpenReader(dir, name string) (types.ReadableFile, error) {
	f, err := v.VFS.OpenReader(dir, name)
	if err != nil {
		return nil, err
	}
	return readableFile{f, v.mount}, nil
}

func (v logFiles) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := v.VFS.OpenWriter(dir, name)
	if err != nil {
		return nil, err
	}
	return v.writable(f, name), nil
}

func (v logFiles) writable(f types.WritableFile, name string) types.WritableFile {
	v.mount.mu.Lock()
	defer v.mount.mu.Unlock()
	if v.mount.ended() {
		return f
	}
	return writableFile{readableFile{f, v.mount}, f, v.mount.segments[name]}
}

type readableFile struct {
	types.ReadableFile
	mount *mount
}

func (f readableFile) ReadAt(b []byte, offset int64) (n int, err error) {
	var result error
	err = f.mount.access(stepRead, func() error {
		n, result = f.ReadableFile.ReadAt(b, offset)
		return nil
	})
	if err != nil {
		return 0, err
	}
	return n, result
}

type writableFile struct {
	readableFile
	real    types.WritableFile
	segment *segment
}

func (f writableFile) WriteAt(b []byte, offset int64) (int, error) {
	s := stepAppend
	if offset+int64(len(b)) > f.segment.size {
		s = stepSeal
	}
	err := f.mount.access(s, func() error {
		if !f.mount.ended() {
			before := make([]byte, len(b))
			if _, err := f.real.ReadAt(before, offset); !errors.Is(err, io.EOF) {
				must(err)
			}
			f.segment.unsynced = append(f.segment.unsynced, overwritten{offset, before})
		}
		_, err := f.real.WriteAt(b, offset)
		return err
	})
	if err != nil {
		return 0, err
	}
	return len(b), nil
}

func (f writableFile) Truncate(size int64) error {
	return f.mount.access(stepShorten, func() error { return f.real.(interface{ Truncate(int64) error }).Truncate(size) })
}

// Sync does not sync the real file, which no real crash will meet.
func (f writableFile) Sync() error {
	return f.mount.access(stepSync, func() error {
		if f.mount.ended() {
			return nil
		}
		s := f.segment
		if len(s.unsynced) > 0 {
			s.lastBatch = s.unsynced[len(s.unsynced)-1].offset
		}
		s.unsynced, s.named = nil, true
		return nil
	})
}

type snapshotStore struct {
	raft.SnapshotStore
	mount *mount
}

func (s snapshotStore) Create(
	version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	var sink raft.SnapshotSink
	err := s.mount.slowly(func() error {
		return s.mount.access(stepSnapshot, func() (err error) {
			sink, err = s.SnapshotStore.Create(version, index, term, servers, serversIndex, trans)
			return err
		})
	})
	if err != nil {
		if sink != nil {
			sink.Cancel()
		}
		return nil, err
	}
	return snapshotSink{sink, s.mount}, nil
}

type snapshotSink struct {
	raft.SnapshotSink
	mount *mount
}

func (s snapshotSink) Write(b []byte) (n int, err error) {
	err = s.mount.access(stepSnapshot, func() (err error) {
		n, err = s.SnapshotSink.Write(b)
		return err
	})
	return n, err
}

func (s snapshotSink) Close() error {
	err := s.mount.slowly(func() error { return s.mount.access(stepPublish, s.SnapshotSink.Close) })
	if err != nil {
		s.Cancel()
	}
	return err
}
