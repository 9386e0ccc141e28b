package consensus_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"

	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/test/harness/expect"
)

const marked = "pay-to-account-1000"

// flipAt changes one bit at a distance from each occurrence of text, in the files below DATA/raft whose names match.
func flipAt(t *testing.T, dir, names, text string, distance int) {
	t.Helper()
	flipped := 0
	err := filepath.WalkDir(filepath.Join(dir, "raft"), func(path string, d fs.DirEntry, err error) error {
		if match, _ := filepath.Match(names, filepath.Base(path)); err != nil || !match {
			return err
		}
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		for at := 0; at < len(b) && err == nil; at++ {
			if bytes.HasPrefix(b[at:], []byte(text)) {
				flipped++
				_, err = f.WriteAt([]byte{b[at+distance] ^ 1}, int64(at+distance))
			}
		}
		return errors.Join(err, f.Close())
	})
	if err != nil || flipped == 0 {
		t.Fatalf("changed %d bits in %s: %v", flipped, names, err)
	}
}

// countedLog counts the lines about damage.
type countedLog struct{ found, replaced atomic.Int32 }

func (c *countedLog) Accept(_ string, _ hclog.Level, msg string, _ ...any) {
	if strings.HasPrefix(msg, "found damaged data") {
		c.found.Add(1)
	}
	if strings.HasPrefix(msg, "replaced the damaged data") {
		c.replaced.Add(1)
	}
}

func (c *countedLog) watch(cfg *consensus.Config) {
	log := hclog.NewInterceptLogger(&hclog.LoggerOptions{Output: cfg.Log.StandardWriter(&hclog.StandardLoggerOptions{})})
	log.RegisterSink(c)
	cfg.Log = log
}

func (c *countedLog) expectHealedOnce(t *testing.T) {
	t.Helper()
	expect.Eventually(t, "the damage to be replaced", func() bool { return c.replaced.Load() > 0 })
	if found, replaced := c.found.Load(), c.replaced.Load(); found != 1 || replaced != 1 {
		t.Errorf("damage was found %d times, and replaced %d times", found, replaced)
	}
}

// badSector cannot read the marked value while failing is set.
type badSector struct {
	storage.Store
	failing *atomic.Bool
}

func (s badSector) GetLog(index uint64, entry *raft.Log) error {
	err := s.Store.GetLog(index, entry)
	if s.failing.Load() && string(entry.Data) == marked {
		return errors.New("input/output error")
	}
	return err
}

// A new server gets the right data from a leader whose files are damaged, and the leader can start again.
//
// What we rely on in Raft: it sends the newest snapshot for an entry that is not found, and raises its applied index only after it has read
// the entries.
// Why: it panics if it cannot read an entry that it has to apply, and never replaces a damaged one.
func TestDamageOfARunningLeaderHeals(t *testing.T) {
	t.Parallel()
	const beforeValue = 4 // index, term, type and length, of one byte each
	for name, c := range map[string]struct {
		bolt, fullFile, snapshot bool
		files, text              string // no files: a read error
		distance                 int
	}{
		"a value":                       {files: "*.wal", text: marked, distance: 18},
		"a value in a full file":        {fullFile: true, files: "*.wal", text: marked, distance: 18},
		"a term":                        {files: "*.wal", text: marked, distance: -3},
		"the length of a frame":         {files: "*.wal", text: marked, distance: -beforeValue - 1},
		"a read error":                  {},
		"a value in raft.db":            {bolt: true, files: "raft.db", text: marked, distance: 18},
		"a field's name in raft.db":     {bolt: true, files: "raft.db", text: marked, distance: -2},
		"a value in the snapshot":       {snapshot: true, files: "state.bin", text: marked, distance: 18},
		"an address in its description": {snapshot: true, files: "meta.json", text: "127.0.0.1", distance: 8},
		"the syntax of its description": {snapshot: true, files: "meta.json", text: `"Index"`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				nw, dir := newNetwork(t), t.TempDir()
				if c.bolt {
					makeBolt(t, dir)
				}
				var lines countedLog
				var failing atomic.Bool
				lead := leader(t, nw.start("a", dir, func(cfg *consensus.Config) {
					alone(cfg)
					lines.watch(cfg)
					cfg.NoLogCache, cfg.Settings.TrailingLogs = true, 1
					cfg.Wrap.Log = func(s storage.Store) storage.Store { return badSector{s, &failing} }
				}))
				want := []string{"first", marked, "third"}
				if c.fullFile {
					want = append(want, strings.Repeat("v", 70<<10))
				}
				for _, entry := range want {
					lead.put(t, entry)
				}
				if c.snapshot {
					if err := lead.Raft().Snapshot().Error(); err != nil {
						t.Fatal(err)
					}
				}
				synctest.Wait()
				if failing.Store(c.files == ""); c.files != "" {
					flipAt(t, dir, c.files, c.text, c.distance)
				}

				other := nw.start("b", "", nil)
				if err := lead.Raft().AddNonvoter("b", raft.ServerAddress(other.addr), 0, 0).Error(); err != nil {
					t.Fatal(err)
				}
				expect.Eventually(t, "the new server to catch up", func() bool { return len(other.fsm.all()) == len(want) })
				if got := other.fsm.all(); !slices.Equal(got, want) {
					t.Fatalf("the new server has %.20q", got)
				}
				synctest.Wait() // Raft sets the configuration of a snapshot after it has restored the state
				lines.expectHealedOnce(t)
				if got := other.Raft().GetConfiguration().Configuration().Servers[0].Address; string(got) != lead.addr {
					t.Errorf("the new server has the address %s for the leader", got)
				}
				lead.put(t, "last")
				nw.stop(lead)
				lead = leader(t, nw.start("a", dir, nil))
				if got := lead.fsm.all(); !slices.Equal(got, append(want, "last")) {
					t.Errorf("after a restart the leader has %.20q", got)
				}
			})
		})
	}
}

// Raft would panic. The test has real time, because a Raft that has halted never answers its last requests.
func TestAnEntryThatCannotBeReadHaltsTheServerThatNeedsIt(t *testing.T) {
	t.Parallel()
	for _, files := range []string{"*.wal", "raft.db", "a read error"} {
		t.Run(files, func(t *testing.T) {
			t.Parallel()
			nw, dir := newNetwork(t), t.TempDir()
			if files == "raft.db" {
				makeBolt(t, dir)
			}
			s := leader(t, nw.start("a", dir, alone))
			s.put(t, marked)
			s.put(t, "next")
			nw.stop(s)
			var failing atomic.Bool
			held, damaged := make(chan struct{}, 1), make(chan struct{})
			s = nw.start("a", dir, func(c *consensus.Config) {
				c.Wrap.Log = func(s storage.Store) storage.Store { return heldStore{badSector{s, &failing}, held, damaged} }
			})
			<-held // until the election is over, each write of the vote moves the entries to another page of raft.db
			if failing.Store(files == "a read error"); !failing.Load() {
				flipAt(t, dir, files, marked, 18)
			}
			close(damaged)
			select {
			case err := <-s.Halted():
				if !strings.Contains(err.Error(), "move "+filepath.Join(dir, "raft")+" away") {
					t.Errorf("the error does not say what to do: %v", err)
				}
			case <-time.After(time.Minute):
				t.Error("the server has not halted")
			}
			if got := s.fsm.all(); len(got) > 0 {
				t.Errorf("the server has applied %q", got)
			}
		})
	}
}

// heldStore stores no entry until release is closed, so that nothing is committed.
type heldStore struct {
	storage.Store
	held    chan struct{} // gets a value when a write waits
	release chan struct{}
}

func (s heldStore) StoreLogs(entries []*raft.Log) error {
	select {
	case s.held <- struct{}{}:
	default:
	}
	<-s.release
	return s.Store.StoreLogs(entries)
}

// The next start has the right term, vote and list of files, after a crash as well as after a stop.
func TestDamageOfTheTermAndVoteHeals(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		file, text string
		distance   int
	}{
		{"wal-meta.db", "CurrentTerm", 12}, {"wal-meta.db", "CurrentTerm", 0}, {"wal-meta.db", "LastVoteCand", 13},
		{"wal-meta.db", `"MinIndex":`, 11}, {"wal-meta.db", `"Segments"`, 0}, {"wal-meta.db", "stable", 0},
		{"raft.db", "CurrentTerm", 12}, {"raft.db", "CurrentTerm", 0}, {"raft.db", "LastVoteCand", 13},
	} {
		for _, crashes := range []bool{false, true} {
			t.Run(fmt.Sprint(c, " crashes=", crashes), func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					nw, dir := newNetwork(t), t.TempDir()
					if c.file == "raft.db" {
						makeBolt(t, dir)
					}
					var lines countedLog
					var store storage.Store
					settings := func(cfg *consensus.Config) {
						alone(cfg)
						lines.watch(cfg)
						cfg.Wrap.Log = func(s storage.Store) storage.Store { store = s; return s }
					}
					s := leader(t, nw.start("a", dir, settings))
					s.put(t, marked)
					term := s.Raft().CurrentTerm()
					flipAt(t, dir, c.file, c.text, c.distance)
					if vote, err := store.Get([]byte("LastVoteCand")); string(vote) != s.addr || err != nil {
						t.Errorf("the vote is for %q: %v", vote, err)
					}
					if crashes {
						lines.expectHealedOnce(t)
						synctest.Wait()
						dir = copyTree(t, dir)
					}
					nw.stop(s)
					lines.expectHealedOnce(t)
					s = leader(t, nw.start("a", dir, settings))
					if got := s.Raft().CurrentTerm(); got != term+1 || !slices.Equal(s.fsm.all(), []string{marked}) {
						t.Errorf("after term %d, the server has term %d and %q", term, got, s.fsm.all())
					}
				})
			})
		}
	}
}

// failingWrites cannot write to the files of the log while failing is set.
type failingWrites struct {
	types.VFS
	failing *atomic.Bool
}

type failingFile struct {
	types.WritableFile
	failing *atomic.Bool
}

func (v failingWrites) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := v.VFS.OpenWriter(dir, name)
	return failingFile{f, v.failing}, err
}

func (f failingFile) Sync() error {
	if f.failing.Load() {
		return errors.New("input/output error")
	}
	return f.WritableFile.Sync()
}

// After a failed write raft-wal reads the last file again, and would take a damaged frame for its end.
func TestAFailedWriteToADamagedLogLosesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw, dir := newNetwork(t), t.TempDir()
		var failing atomic.Bool
		s := leader(t, nw.start("a", dir, func(c *consensus.Config) {
			alone(c)
			c.Wrap.Files = func(v types.VFS) types.VFS { return failingWrites{v, &failing} }
		}))
		s.put(t, marked)
		s.put(t, "next")
		flipAt(t, dir, "*.wal", marked, -5)
		failing.Store(true)
		if _, err := s.ApplyEntry(t.Context(), []byte("refused")); err == nil {
			t.Fatal("the write has not failed")
		}
		failing.Store(false)
		expect.Eventually(t, "writes to go on", func() bool {
			_, err := s.ApplyEntry(t.Context(), []byte("last"))
			return err == nil
		})
		nw.stop(s)
		if got := leader(t, nw.start("a", dir, nil)).fsm.all(); !slices.Equal(got, []string{marked, "next", "last"}) {
			t.Errorf("the server has %q", got)
		}
	})
}

// shortenedMeanwhile deletes the log up to the marked entry, just after the entry before it has been read.
type shortenedMeanwhile struct {
	storage.Store
	armed *atomic.Bool
}

func (s shortenedMeanwhile) GetLog(index uint64, entry *raft.Log) error {
	err := s.Store.GetLog(index, entry)
	if string(entry.Data) == "first" && s.armed.Swap(false) {
		return s.DeleteRange(0, index+1)
	}
	return err
}

// The log answers for the last entry of the snapshot with an entry that has only its term. A follower must not get that.
func TestTheLogIsShortenedWhileTheLeaderReadsIt(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		var armed atomic.Bool
		lead := leader(t, nw.start("a", t.TempDir(), func(c *consensus.Config) {
			alone(c)
			c.NoLogCache = true
			c.Wrap.Log = func(s storage.Store) storage.Store { return shortenedMeanwhile{s, &armed} }
		}))
		lead.put(t, "first")
		lead.put(t, marked)
		if err := lead.Raft().Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		lead.put(t, "last")
		armed.Store(true)
		other := nw.start("b", "", nil)
		if err := lead.Raft().AddNonvoter("b", raft.ServerAddress(other.addr), 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		expect.Eventually(t, "the new server to catch up", func() bool { return slices.Contains(other.fsm.all(), "last") })
		if got := other.fsm.all(); !slices.Equal(got, lead.fsm.all()) || armed.Load() {
			t.Errorf("the new server has %q", got)
		}
	})
}
