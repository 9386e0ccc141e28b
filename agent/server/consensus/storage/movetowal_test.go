package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

func noError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// storageConfig has small files, so that a short log needs several of them.
func storageConfig(dir string) *Config {
	accept := func([]byte) error { return nil }
	return &Config{
		DataDir: dir, SegmentSize: 8 << 10, NoLogCache: true, Log: hclog.NewNullLogger(),
		CheckEntry: accept, CheckSnapshot: accept, Checked: func(StoredLog) error { return nil },
		Bolt: BoltSettings{MayRollBack: func() bool { return false }},
	}
}

// boltServer is the storage of a server with raft.db, with a record of what it has acknowledged.
type boltServer struct {
	*testing.T
	*Storage
	cfg      *Config
	entries  map[uint64]*raft.Log
	snapshot uint64
	term     uint64 // also that of the vote
}

func newBoltServer(t *testing.T) *boltServer {
	s := &boltServer{T: t, cfg: storageConfig(t.TempDir()), entries: map[uint64]*raft.Log{}}
	noError(t, os.Mkdir(filepath.Join(s.cfg.DataDir, "raft"), 0o700))
	db, err := bbolt.Open(filepath.Join(s.cfg.DataDir, "raft", boltFile), 0o644, &bbolt.Options{NoSync: true})
	noError(t, err)
	noError(t, db.Update(func(tx *bbolt.Tx) error {
		_, errEntries := tx.CreateBucket(boltEntries)
		_, errState := tx.CreateBucket(boltState)
		return errors.Join(errEntries, errState)
	}))
	noError(t, db.Close())
	s.start()
	t.Cleanup(func() { s.Close() })
	return s
}

// start opens the storage, and returns the warnings.
func (s *boltServer) start() string {
	s.Helper()
	warnings := make(logLines, 100)
	s.cfg.Log = hclog.New(&hclog.LoggerOptions{Level: hclog.Warn, Output: warnings})
	st, err := Open(*s.cfg)
	noError(s.T, err)
	s.Storage = st
	_, err = s.prepareStart()
	noError(s.T, err)
	var all strings.Builder
	for len(warnings) > 0 {
		all.WriteString(<-warnings)
	}
	return all.String()
}

type logLines chan string

func (l logLines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

// stop stops a server whose takeover is finished.
func (s *boltServer) stop() { noError(s.T, s.CloseCleanly(Progress{}, true)) }

// moveLog restarts the server. If the log has not moved, the error has the warnings.
func (s *boltServer) moveLog() error {
	s.stop()
	if warnings := s.start(); s.bolt() != nil {
		return errors.New(warnings)
	}
	return nil
}

func bounds(log raft.LogStore) (first, last uint64, err error) {
	first, errFirst := log.FirstIndex()
	last, errLast := log.LastIndex()
	return first, last, errors.Join(errFirst, errLast)
}

func (s *boltServer) vote() {
	s.term++
	noError(s.T, errors.Join(s.Stable.SetUint64([]byte("CurrentTerm"), s.term), s.Stable.SetUint64([]byte("LastVoteTerm"), s.term),
		s.Stable.Set([]byte("LastVoteCand"), fmt.Append(nil, "candidate ", s.term))))
}

// store writes past the journal, which would not leave a gap.
func (s *boltServer) store(first, last uint64) {
	var batch []*raft.Log
	for i := first; i <= last; i++ {
		s.entries[i] = &raft.Log{
			Index: i, Term: s.term, Type: raft.LogType(i % 2), Data: bytes.Repeat(fmt.Append(nil, i, "/", s.term, " "), 100),
			Extensions: []byte(strings.Repeat("x", int(i%3))), AppendedAt: time.Unix(int64(i), 0),
		}
		batch = append(batch, s.entries[i])
	}
	noError(s.T, s.files.StoreLogs(batch))
}

func (s *boltServer) drop(first, last uint64) {
	maps.DeleteFunc(s.entries, func(i uint64, _ *raft.Log) bool { return first <= i && i <= last })
	noError(s.T, s.files.DeleteRange(first, last))
}

func (s *boltServer) takeSnapshot(index uint64) {
	sink, err := s.snaps.Create(raft.SnapshotVersionMax, index, s.term, raft.Configuration{}, 1, &raft.InmemTransport{})
	noError(s.T, err)
	noError(s.T, sink.Close())
	s.snapshot = index
}

func (s *boltServer) exists(name string) bool {
	_, err := os.Lstat(filepath.Join(s.Dir, name))
	return err == nil
}

// acknowledged returns a function that checks that a storage has everything that s has acknowledged until now.
func (s *boltServer) acknowledged() func(*Storage) error {
	entries, snapshot, term := maps.Clone(s.entries), s.snapshot, s.term
	return func(st *Storage) error {
		first, last, err := bounds(st.Logs)
		if want := slices.Max(append(slices.Collect(maps.Keys(entries)), 0)); err != nil || last != want {
			return fmt.Errorf("the log ends with entry %d and not %d: %v", last, want, err)
		}
		if first > snapshot+1 {
			return fmt.Errorf("the log begins with entry %d, and the snapshot ends with %d", first, snapshot)
		}
		for i := max(first, 1); i <= last; i++ {
			var got raft.Log
			err, want := st.Logs.GetLog(i, &got), entries[i]
			if want == nil && errors.Is(err, raft.ErrLogNotFound) {
				continue
			}
			if want == nil || describeEntry(&got) != describeEntry(want) {
				return fmt.Errorf("entry %d is %.40s: %v", i, describeEntry(&got), err)
			}
		}
		current, _ := st.Stable.GetUint64([]byte("CurrentTerm"))
		voted, _ := st.Stable.GetUint64([]byte("LastVoteTerm"))
		candidate, _ := st.Stable.Get([]byte("LastVoteCand"))
		rightCandidate := term == 0 || string(candidate) == fmt.Sprint("candidate ", term)
		if current != term || voted != term || !rightCandidate {
			return fmt.Errorf("term %d, and a vote for %q in term %d; the term was %d", current, candidate, voted, term)
		}
		return nil
	}
}

func describeEntry(e *raft.Log) string {
	return fmt.Sprintf("%d %d %s %d %s %s", e.Index, e.Term, e.Type, e.AppendedAt.Unix(), e.Extensions, e.Data)
}

// watchedFiles, watchedFile and watchedMeta pass each write of raft-wal through a function.
type (
	around       func(what string, write func() error) error
	watchedFiles struct {
		types.VFS
		around
	}
	watchedFile struct {
		types.WritableFile
		around
	}
	watchedMeta struct {
		types.MetaStore
		around
	}
)

func (a around) watch(w *Wrappers) {
	w.Files = func(v types.VFS) types.VFS { return watchedFiles{v, a} }
	w.Meta = func(m types.MetaStore) types.MetaStore { return watchedMeta{m, a} }
}

func (w watchedFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	var f types.WritableFile
	err := w.around("create", func() (err error) { f, err = w.VFS.Create(dir, name, size); return err })
	return watchedFile{f, w.around}, err
}

func (w watchedFiles) Delete(dir, name string) error {
	return w.around("delete", func() error { return w.VFS.Delete(dir, name) })
}

func (w watchedFile) WriteAt(b []byte, at int64) (n int, err error) {
	err = w.around("write", func() (err error) { n, err = w.WritableFile.WriteAt(b, at); return err })
	return n, err
}

func (w watchedMeta) CommitState(s types.PersistentState) error {
	return w.around("list of files", func() error { return w.MetaStore.CommitState(s) })
}

func (w watchedMeta) SetStable(key, value []byte) error {
	return w.around(string(key), func() error { return w.MetaStore.SetStable(key, value) })
}

// moveCases has functions that write the log before it moves.
var moveCases = map[string]func(*boltServer){
	"a new file":      func(*boltServer) {},
	"only a snapshot": func(s *boltServer) { s.vote(); s.takeSnapshot(9) },
	"gaps": func(s *boltServer) {
		s.vote()
		s.store(1, 3)
		s.store(10, 11)
		s.takeSnapshot(19)
		s.store(20, 22)
	},
	"a log that ends before the snapshot": func(s *boltServer) { s.vote(); s.store(1, 3); s.takeSnapshot(9) },
	"an unused wal": func(s *boltServer) {
		s.vote()
		s.store(1, 3)
		noError(s.T, os.Mkdir(filepath.Join(s.Dir, walDir), 0o700))
		noError(s.T, os.WriteFile(filepath.Join(s.Dir, walDir, "00000000000000000001-0000000000000000.wal"), []byte("other"), 0o600))
	},
	"a compacted log":  func(s *boltServer) { s.vote(); s.store(1, 35); s.takeSnapshot(15); s.drop(1, 10) },
	"replaced entries": func(s *boltServer) { s.vote(); s.store(1, 12); s.vote(); s.drop(9, 12); s.store(9, 10) },
}

// The server is killed after each step of the move, and after each write of raft-wal. What is left has all that was acknowledged,
// and a later start completes the move.
func TestACrashAtEveryStepOfTheMove(t *testing.T) {
	t.Parallel()
	for name, writeLog := range moveCases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newBoltServer(t)
			writeLog(s)
			hadWAL := s.exists(walDir)
			type crash struct{ after, dir string }
			var mu sync.Mutex // raft-wal creates files in a goroutine of its own
			var crashes []crash
			stopped := false
			record := around(func(what string, write func() error) error {
				mu.Lock()
				defer mu.Unlock()
				err := write()
				if stopped {
					return err
				}
				left := crash{what, t.TempDir()}
				if err := os.CopyFS(left.dir, os.DirFS(s.cfg.DataDir)); err != nil {
					t.Error(err)
				}
				crashes = append(crashes, left)
				return err
			})
			record.watch(&s.cfg.Wrap)
			s.cfg.Wrap.MoveStep = func(step string) { record(step, func() error { return nil }) }
			noError(t, s.moveLog())
			record("", func() error { stopped = true; return nil })
			noError(t, s.acknowledged()(s.Storage))
			noError(t, restrictToOwner(s.Dir, func(path string, _ fs.FileMode) error { return fmt.Errorf("others may read %s", path) }))
			for i, left := range crashes {
				// Releases that moved the log while Raft ran have left the same files, but no end.json.
				withoutEnd := t.TempDir()
				noError(t, os.CopyFS(withoutEnd, os.DirFS(left.dir)))
				noError(t, ignoreMissing(os.Remove(filepath.Join(withoutEnd, "raft", endFile))))
				for _, dir := range []string{left.dir, withoutEnd} {
					if err := startAndMove(t, dir, s.acknowledged(), hadWAL); err != nil {
						t.Errorf("crash %d, after %q: %v", i, left.after, err)
					}
				}
			}
			t.Logf("%d crashes", len(crashes))
		})
	}
}

// startAndMove opens the data that a crash has left, completes the move, and writes an entry.
func startAndMove(t *testing.T, dir string, check func(*Storage) error, hadWAL bool) error {
	st := &boltServer{T: t, cfg: storageConfig(dir)}
	st.cfg.SegmentSize = 64 << 10
	st.start()
	defer func() { st.Close() }()
	if err := check(st.Storage); err != nil {
		return err
	}
	if st.bolt() != nil {
		err := st.moveLog()
		if err := errors.Join(err, check(st.Storage)); err != nil {
			return fmt.Errorf("the second move: %w", err)
		}
	}
	files, _ := filepath.Glob(filepath.Join(st.Dir, "*"))
	for _, name := range []string{boltFile, movingFile} {
		if slices.Contains(files, filepath.Join(st.Dir, name)) {
			return fmt.Errorf("%s is left", name)
		}
	}
	if aside, _ := filepath.Glob(filepath.Join(st.Dir, unusedPrefix+"*", "*")); hadWAL != (len(aside) > 0) {
		return fmt.Errorf("these files were set aside: %q", aside)
	}
	last, err := st.Logs.LastIndex()
	if snapshot := st.SnapshotEnd(); snapshot != nil {
		last = max(last, snapshot.Index)
	}
	return errors.Join(err, st.Logs.StoreLog(&raft.Log{Index: last + 1, Term: 9}))
}

// From one write of the copy on, all its writes fail. The server goes on with raft.db, and the copy is deleted.
func TestAFailureAtEveryWriteOfTheMove(t *testing.T) {
	t.Parallel()
	s := newBoltServer(t)
	s.vote()
	s.store(1, 20)
	for good := 0; ; good++ {
		var mu sync.Mutex
		writes := 0
		around(func(_ string, write func() error) error {
			mu.Lock()
			defer mu.Unlock()
			if writes++; writes > good {
				return syscall.ENOSPC
			}
			return write()
		}).watch(&s.cfg.Wrap)
		err := s.moveLog()
		noError(t, s.acknowledged()(s.Storage))
		if err == nil {
			t.Logf("%d failures", good)
			break
		}
		if !s.exists(boltFile) || s.exists(walDir) || s.exists(movingFile) {
			t.Fatalf("after %d good writes and %v, the files are not as before", good, err)
		}
	}
	if s.exists(boltFile) {
		t.Error("raft.db is left")
	}
}

func TestAMoveThatCannotSucceed(t *testing.T) {
	t.Parallel()
	for want, prepare := range map[string]func(*boltServer){
		"the disk is full": func(s *boltServer) {
			s.cfg.MinFreeDisk = 100 << 20
			s.cfg.DiskUsage = func(dir string) (free, total uint64, err error) {
				files, _ := walFiles(dir)
				return uint64(100<<20 + (3-len(files))*s.cfg.SegmentSize), 1 << 40, nil
			}
		},
		"lacks entry 41":  func(s *boltServer) { s.store(42, 43) },
		"was interrupted": func(s *boltServer) { noError(s.T, os.WriteFile(filepath.Join(s.Dir, movingFile), nil, 0o600)) },
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			s := newBoltServer(t)
			s.vote()
			s.store(1, 40)
			prepare(s)
			if err := s.moveLog(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("the error is %v", err)
			}
			if !s.exists(boltFile) || s.exists(walDir) || s.exists(movingFile) {
				t.Error("the files are not as before")
			}
			noError(t, s.acknowledged()(s.Storage))
		})
	}
}

// end.json permits the move only of the log that it describes.
func TestALogThatConsulHasUsedSinceStays(t *testing.T) {
	t.Parallel()
	s := newBoltServer(t)
	s.store(1, 3)
	s.stop()
	consul, err := openBolt(s.Dir, 0, s.cfg.CheckEntry)
	noError(t, err)
	noError(t, errors.Join(consul.StoreLog(&raft.Log{Index: 4}), consul.Close()))
	s.start()
	if !s.exists(boltFile) || s.exists(walDir) {
		t.Error("the log has moved")
	}
}

// The move is the first to read an entry that a snapshot covers.
func TestTheMoveReportsADamagedEntry(t *testing.T) {
	t.Parallel()
	s := newBoltServer(t)
	s.vote()
	s.store(1, 5)
	s.takeSnapshot(4)
	noError(t, s.bolt().db.Update(func(tx *bbolt.Tx) error { return tx.Bucket(boltEntries).Put(boltKey(2), []byte("x")) }))
	if err := s.moveLog(); err == nil || !s.damage.has(partLog) {
		t.Errorf("the error is %v, and the log waits to be healed: %t", err, s.damage.has(partLog))
	}
}
