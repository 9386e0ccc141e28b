package consensus

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"

	"lictor/test/harness/expect"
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
		CheckEntry: accept, CheckSnapshot: accept, Checked: func() error { return nil },
	}
}

// boltServer is the storage of a server with raft.db, with a record of what it has acknowledged.
type boltServer struct {
	*testing.T
	*storage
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
	s.storage, err = openStorage(s.cfg)
	noError(t, err)
	t.Cleanup(func() { s.close() })
	_, err = s.prepareStart()
	noError(t, err)
	return s
}

func (s *boltServer) vote() {
	s.term++
	noError(s.T, errors.Join(s.stable.SetUint64([]byte("CurrentTerm"), s.term), s.stable.SetUint64([]byte("LastVoteTerm"), s.term),
		s.stable.Set([]byte("LastVoteCand"), fmt.Append(nil, "candidate ", s.term))))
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
	noError(s.T, s.movable.StoreLogs(batch))
}

func (s *boltServer) drop(first, last uint64) {
	maps.DeleteFunc(s.entries, func(i uint64, _ *raft.Log) bool { return first <= i && i <= last })
	noError(s.T, s.movable.DeleteRange(first, last))
}

func (s *boltServer) takeSnapshot(index uint64) {
	sink, err := s.snaps.Create(raft.SnapshotVersionMax, index, s.term, raft.Configuration{}, 1, &raft.InmemTransport{})
	noError(s.T, err)
	noError(s.T, sink.Close())
	s.snapshot = index
}

func (s *boltServer) exists(name string) bool {
	_, err := os.Lstat(filepath.Join(s.dir, name))
	return err == nil
}

// acknowledged returns a function that checks that a storage has everything that s has acknowledged until now.
func (s *boltServer) acknowledged() func(*storage) error {
	entries, snapshot, term := maps.Clone(s.entries), s.snapshot, s.term
	return func(st *storage) error {
		first, last, err := bounds(st.logs)
		if want := slices.Max(append(slices.Collect(maps.Keys(entries)), 0)); err != nil || last != want {
			return fmt.Errorf("the log ends with entry %d and not %d: %v", last, want, err)
		}
		if first > snapshot+1 {
			return fmt.Errorf("the log begins with entry %d, and the snapshot ends with %d", first, snapshot)
		}
		for i := max(first, 1); i <= last; i++ {
			var got raft.Log
			err, want := st.logs.GetLog(i, &got), entries[i]
			if want == nil && errors.Is(err, raft.ErrLogNotFound) {
				continue
			}
			if want == nil || describeEntry(&got) != describeEntry(want) {
				return fmt.Errorf("entry %d is %.40s: %v", i, describeEntry(&got), err)
			}
		}
		current, _ := st.stable.GetUint64([]byte("CurrentTerm"))
		voted, _ := st.stable.GetUint64([]byte("LastVoteTerm"))
		candidate, _ := st.stable.Get([]byte("LastVoteCand"))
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

// moveCases has logs, and what Raft does while they move. Each function of meanwhile is called when a round begins or ends.
var moveCases = map[string]struct {
	before    func(*boltServer)
	meanwhile []func(*boltServer)
}{
	"a new file":      {before: func(*boltServer) {}},
	"only a snapshot": {before: func(s *boltServer) { s.vote(); s.takeSnapshot(9) }},
	"gaps": {before: func(s *boltServer) {
		s.vote()
		s.store(1, 3)
		s.store(10, 11)
		s.takeSnapshot(19)
		s.store(20, 22)
	}},
	"a log that ends before the snapshot": {before: func(s *boltServer) { s.vote(); s.store(1, 3); s.takeSnapshot(9) }},
	"an unused wal": {before: func(s *boltServer) {
		s.vote()
		s.store(1, 3)
		noError(s.T, os.Mkdir(filepath.Join(s.dir, walDir), 0o700))
		noError(s.T, os.WriteFile(filepath.Join(s.dir, walDir, "00000000000000000001-0000000000000000.wal"), []byte("other"), 0o600))
	}},
	"Raft appends, votes and compacts": {
		before: func(s *boltServer) { s.vote(); s.store(1, 20) },
		meanwhile: []func(*boltServer){
			func(s *boltServer) { s.store(21, 22) },
			func(s *boltServer) { s.takeSnapshot(15); s.drop(1, 10) },
			func(s *boltServer) { s.store(23, 23) },
			func(s *boltServer) { s.vote(); s.store(24, 25) },
		},
	},
	"a new leader replaces entries": {
		before: func(s *boltServer) { s.vote(); s.store(1, 12) },
		meanwhile: []func(*boltServer){
			func(*boltServer) {},
			func(s *boltServer) { s.vote(); s.drop(11, 12); s.store(11, 13) },
			func(s *boltServer) { s.drop(13, 13) },
			func(s *boltServer) { s.vote(); s.drop(9, 12) },
		},
	},
	"the leader sends a snapshot": {
		before: func(s *boltServer) { s.vote(); s.store(1, 3) },
		meanwhile: []func(*boltServer){
			func(*boltServer) {},
			func(s *boltServer) { s.takeSnapshot(50); s.drop(1, 3); s.store(51, 52) },
		},
	},
}

// The server is killed after each step of the move, and after each write of raft-wal. What is left has all that was acknowledged,
// and the next start completes the move.
func TestACrashAtEveryStepOfTheMove(t *testing.T) {
	t.Parallel()
	for name, c := range moveCases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newBoltServer(t)
			c.before(s)
			hadWAL := s.exists(walDir)
			type crash struct {
				after, dir string
				check      func(*storage) error
			}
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
				left := crash{what, t.TempDir(), s.acknowledged()}
				if err := os.CopyFS(left.dir, os.DirFS(s.cfg.DataDir)); err != nil {
					t.Error(err)
				}
				crashes = append(crashes, left)
				return err
			})
			record.watch(&s.cfg.Wrap)
			meanwhile := c.meanwhile
			s.cfg.Wrap.MoveStep = func(step string) {
				record(step, func() error {
					if strings.HasPrefix(step, "a round") && len(meanwhile) > 0 {
						meanwhile[0](s)
						meanwhile = meanwhile[1:]
					}
					return nil
				})
			}
			noError(t, s.moveLog(t.Context()))
			record("", func() error { stopped = true; return nil })
			if len(meanwhile) > 0 {
				t.Errorf("the move has ended before the last %d changes", len(meanwhile))
			}
			noError(t, s.acknowledged()(s.storage))
			noError(t, restrictToOwner(s.dir, func(path string, _ fs.FileMode) error { return fmt.Errorf("others may read %s", path) }))
			for i, left := range crashes {
				if err := startAndMove(left.dir, left.check, hadWAL); err != nil {
					t.Errorf("crash %d, after %q: %v", i, left.after, err)
				}
			}
			t.Logf("%d crashes", len(crashes))
		})
	}
}

// startAndMove opens the data that a crash has left, completes the move, and writes an entry.
func startAndMove(dir string, check func(*storage) error, hadWAL bool) error {
	cfg := storageConfig(dir)
	cfg.SegmentSize = 64 << 10
	st, err := openStorage(cfg)
	if err != nil {
		return err
	}
	defer st.close()
	_, err = st.prepareStart()
	if err := errors.Join(err, check(st)); err != nil {
		return err
	}
	if st.movable != nil {
		if err := errors.Join(st.moveLog(context.Background()), check(st)); err != nil {
			return fmt.Errorf("the second move: %w", err)
		}
	}
	files, _ := filepath.Glob(filepath.Join(st.dir, "*"))
	for _, name := range []string{boltFile, movingFile} {
		if slices.Contains(files, filepath.Join(st.dir, name)) {
			return fmt.Errorf("%s is left", name)
		}
	}
	if aside, _ := filepath.Glob(filepath.Join(st.dir, unusedPrefix+"*", "*")); hadWAL != (len(aside) > 0) {
		return fmt.Errorf("these files were set aside: %q", aside)
	}
	last, err := st.logs.LastIndex()
	if snapshot := st.newestSnapshot(); snapshot != nil {
		last = max(last, snapshot.Index)
	}
	return errors.Join(err, st.logs.StoreLog(&raft.Log{Index: last + 1, Term: 9}))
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
				return errors.New("the disk fails")
			}
			return write()
		}).watch(&s.cfg.Wrap)
		err := s.moveLog(t.Context())
		noError(t, s.acknowledged()(s.storage))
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
	for want, prepare := range map[string]func(*boltServer, context.CancelFunc){
		"the disk is full": func(s *boltServer, _ context.CancelFunc) {
			s.journal.disk.minFree.Store(100 << 20)
			s.journal.disk.usage = func(string) (free, total uint64, err error) {
				files, _ := walFiles(s.dir)
				return 100<<20 + uint64(3-len(files))*s.journal.disk.fileSize, 1 << 40, nil
			}
		},
		"lacks entry 41":   func(s *boltServer, _ context.CancelFunc) { s.store(42, 43) },
		"context canceled": func(_ *boltServer, stop context.CancelFunc) { stop() },
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			s := newBoltServer(t)
			s.vote()
			s.store(1, 40)
			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			prepare(s, stop)
			if err := s.moveLog(ctx); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("the error is %v", err)
			}
			if !s.exists(boltFile) || s.exists(walDir) || s.exists(movingFile) {
				t.Error("the files are not as before")
			}
			noError(t, s.acknowledged()(s.storage))
		})
	}
}

// waitsIn reports whether a goroutine waits for a lock in the function with this name.
func waitsIn(function string) bool {
	stacks := make([]byte, 1<<20)
	goroutines := strings.Split(string(stacks[:runtime.Stack(stacks, true)]), "\n\n")
	return slices.ContainsFunc(goroutines, func(g string) bool { return strings.Contains(g, "Mutex.Lock") && strings.Contains(g, function) })
}

// To grow its file, bbolt waits for all reads, and lets no new one begin. So a read that begins another one would stop all writes for good.
func TestRaftDBGrowsWhileTheMoveMeetsADamagedEntry(t *testing.T) {
	s := newBoltServer(t)
	s.store(1, 3)
	bolt := s.movable.bolt
	bolt.memory.mu.Lock()
	bolt.memory.sums[1]++
	read, written := make(chan error, 1), make(chan error, 1)
	go func() {
		_, _, err := bolt.readConsecutive(1, 3, moveBatch)
		read <- err
	}()
	expect.Eventually(t, "the move to read", func() bool { return waitsIn("(*boltLog).readConsecutive") })
	go func() { written <- bolt.StoreLog(&raft.Log{Index: 4, Data: make([]byte, 1<<20)}) }()
	expect.Eventually(t, "Raft to write", func() bool { return waitsIn("(*boltLog).StoreLogs") })
	bolt.memory.mu.Unlock()
	expect.Eventually(t, "both to end", func() bool { return len(read) > 0 && len(written) > 0 })
	noError(t, <-written)
	if err := <-read; !errors.Is(err, ErrCorrupt) {
		t.Errorf("the read has the error %v", err)
	}
}

// raft.db has the index of an entry twice: as its key, and in its value.
func TestTheMoveReportsADamagedKey(t *testing.T) {
	t.Parallel()
	s := newBoltServer(t)
	s.store(1, 3)
	noError(t, s.movable.bolt.db.Update(func(tx *bbolt.Tx) error { return tx.Bucket(boltEntries).Delete(boltKey(2)) }))
	if err := s.moveLog(t.Context()); !errors.Is(err, ErrCorrupt) || !s.damage.has(partLog) {
		t.Errorf("the error is %v, and the log waits to be healed: %t", err, s.damage.has(partLog))
	}
}
