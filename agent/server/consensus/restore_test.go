package consensus_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"lictor/agent/server/consensus"
	"lictor/test/harness/expect"
)

// dies makes s copy its data to the folder that it returns when the next snapshot is on the disk, and the state machine still
// has the old state. A server that dies at that moment leaves this data.
func (s *server) dies(t *testing.T) (left string) {
	t.Helper()
	left = t.TempDir()
	s.fsm.restoring = func() {
		if err := os.CopyFS(left, os.DirFS(s.cfg.DataDir)); err != nil {
			t.Error(err)
		}
		s.fsm.restoring = nil
	}
	return left
}

// restore starts a restore, and returns its result.
func (s *server) restore(t *testing.T, state string) error {
	t.Helper()
	time.Sleep(time.Millisecond) // simulated time: the millisecond is part of a snapshot's name
	return s.Restore(t.Context(), &raft.SnapshotMeta{Version: raft.SnapshotVersionMax}, func() (io.Reader, int64, error) {
		return strings.NewReader(state), int64(len(state)), nil
	}, func() {})
}

// makeBolt makes the server that starts in dir keep its log as older releases of Consul do.
func makeBolt(t *testing.T, dir string) {
	t.Helper()
	if err := os.Mkdir(filepath.Join(dir, "raft"), 0o700); err != nil {
		t.Fatal(err)
	}
	db, err := bbolt.Open(filepath.Join(dir, "raft", "raft.db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if err := db.Update(func(tx *bbolt.Tx) error {
		for _, name := range []string{"logs", "conf"} {
			if _, err := tx.CreateBucket([]byte(name)); err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

// kinds runs a test with both kinds of logs. The function gets an empty data directory.
func kinds(t *testing.T, test func(t *testing.T, dir string)) {
	t.Parallel()
	for name, prepare := range map[string]func(*testing.T, string){"wal": func(*testing.T, string) {}, "raft.db": makeBolt} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				prepare(t, dir)
				test(t, dir)
			})
		})
	}
}

// A server that dies during a restore has its old data when it comes back, and accepts writes.
//
// What we rely on in Raft: a restore reads and writes its snapshot in the main loop, then restores the state, and only then deletes the
// log.
// Why: the next start has to undo a restore that was cut off.
func TestARestoreIsCutOff(t *testing.T) {
	kinds(t, func(t *testing.T, dir string) {
		nw := newNetwork(t)
		s := leader(t, nw.start("a", dir, alone))
		s.put(t, "x")
		if _, r, err := s.Snapshot(t.Context()); err != nil {
			t.Fatal(err)
		} else {
			r.Close()
		}
		s.put(t, "y")
		left := s.dies(t)
		if err := s.restore(t, `["restored"]`); err != nil {
			t.Fatal(err)
		}
		if got := s.fsm.all(); !slices.Equal(got, []string{"restored"}) {
			t.Errorf("the restore that is not cut off ends with %q", got)
		}
		nw.stop(s)

		if _, err := nw.open("a", left, func(c *consensus.Config) { c.FSM.(*machine).refuse = io.ErrUnexpectedEOF }); err == nil {
			t.Fatal("started with a state machine that refuses everything")
		}
		want := []string{"x", "y"}
		for _, next := range []string{"z", "later", "last"} {
			s = leader(t, nw.start("a", left, nil))
			s.put(t, next)
			want = append(want, next)
			if got := s.fsm.all(); !slices.Equal(got, want) {
				t.Errorf("has %q, want %q", got, want)
			}
			nw.stop(s)
		}
		entries, err := os.ReadDir(filepath.Join(left, "raft", "snapshots"))
		if err != nil || len(entries) != 1 {
			t.Errorf("the snapshots are %v, %v; want only the one from before the restore", entries, err)
		}
	})
}

// three starts three servers that find each other at new addresses. The first server is the leader.
func (nw *network) three() (all []*server, settings func(*consensus.Config)) {
	nw.t.Helper()
	settings = func(c *consensus.Config) {
		nw.expect(3)(c)
		c.Resolve = func(id, _ string) (string, bool) {
			nw.mu.Lock()
			defer nw.mu.Unlock()
			for addr, s := range nw.by {
				if s.cfg.NodeID == id {
					return addr, true
				}
			}
			return "", false
		}
	}
	for _, id := range []string{"a", "b", "c"} {
		all = append(all, nw.start(id, nw.t.TempDir(), settings))
	}
	lead := slices.Index(all, leader(nw.t, all...))
	all[0], all[lead] = all[lead], all[0]
	return all, settings
}

// The others elect a leader when theirs dies during a restore. It gets the same state as they have when it comes back.
func TestALeaderDiesDuringARestore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		all, settings := nw.three()
		old := all[0]
		old.put(t, "x")
		left := old.dies(t)
		copied := old.fsm.restoring
		old.fsm.restoring = func() { copied(); nw.isolate(old, true) }
		if err := old.restore(t, `["restored"]`); err == nil {
			t.Fatal("a restore has ended without a majority")
		}
		nw.stop(old)
		leader(t, all[1:]...).put(t, "y")
		all[0] = nw.start(old.cfg.NodeID, left, settings)
		leader(t, all...).put(t, "z")
		for _, s := range all {
			expect.Eventually(t, s.cfg.NodeID+" to have all entries", func() bool { return slices.Equal(s.fsm.all(), []string{"x", "y", "z"}) })
		}
	})
}

// The leader has restored a snapshot, and is cut off before the others get it. They go on without it. When the old leader hears of that,
// it stops, and it gets their state at its next start.
//
// What we rely on in Raft: all messages with entries pass through Transport.Consumer.
// Why: Raft takes the snapshot of a restore for committed, even if no other server got it.
func TestTheOthersDoNotGetARestore(t *testing.T) {
	t.Parallel()
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprintf("restarts=%v", restarts), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				nw := newNetwork(t)
				all, settings := nw.three()
				old := all[0]
				old.put(t, "x")
				if restarts { // there is an older snapshot
					if _, r, err := old.Snapshot(t.Context()); err != nil {
						t.Fatal(err)
					} else {
						r.Close()
					}
				}
				old.fsm.restoring = func() { nw.isolate(old, true) }
				if err := old.restore(t, `["restored"]`); err == nil {
					t.Fatal("a restore has ended without a majority")
				}
				old.fsm.restoring = nil
				leader(t, all[1:]...).put(t, "y")
				if restarts {
					nw.stop(old)
					old = nw.start(old.cfg.NodeID, old.cfg.DataDir, settings)
				} else {
					nw.isolate(old, false)
				}
				select {
				case err := <-old.Halted():
					if !strings.Contains(err.Error(), "start this agent again") {
						t.Error(err)
					}
				case <-time.After(time.Minute):
					t.Fatalf("it goes on with %q", old.fsm.all())
				}
				nw.stop(old)
				for _, entry := range []string{"z", "last"} {
					all[0] = nw.start(old.cfg.NodeID, old.cfg.DataDir, settings)
					leader(t, all...).put(t, entry)
					for _, s := range all {
						expect.Eventually(t, s.cfg.NodeID+" to have all entries", func() bool {
							got := s.fsm.all()
							return len(got) > 2 && slices.Equal(got[:2], []string{"x", "y"}) && got[len(got)-1] == entry
						})
					}
					nw.stop(all[0])
				}
			})
		})
	}
}

// A follower that dies while it restores the leader's snapshot uses that when it comes back, and follows the leader again.
func TestAFollowerDiesWhenItGetsASnapshot(t *testing.T) {
	kinds(t, func(t *testing.T, dir string) {
		nw := newNetwork(t)
		trans := raft.NewNetworkTransport(dialer{nw.listen(), nw}, 1, 20*time.Second, nil)
		t.Cleanup(func() { trans.Close() })
		l := &scripted{t: t, trans: trans, s: nw.start("b", dir, nil), term: 5}
		if !l.sends(0, 0, 2) {
			t.Fatal("the server refuses the first entries")
		}
		l.has("1", "2")
		left := l.s.dies(t)
		l.restores(10)
		nw.stop(l.s)

		l.s = nw.start("b", left, nil)
		if !l.sends(10, 5, 2) {
			t.Fatal("the server refuses the entries after the snapshot")
		}
		l.has("snapshot", "11", "12")
		nw.stop(l.s)
		l.s = nw.start("b", left, nil)
		if !l.sends(12, 5, 1) {
			t.Fatal("the server has lost entries")
		}
		l.has("snapshot", "11", "12", "13")
	})
}

// A snapshot whose restore has failed must not be there at the next start.
func TestARestoreFailsWhenItsSnapshotIsWritten(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw, dir := newNetwork(t), t.TempDir()
		s := leader(t, nw.start("a", dir, alone))
		want := []string{"x", "y", "z"}
		for _, entry := range want {
			s.put(t, entry)
			if _, r, err := s.Snapshot(t.Context()); err != nil {
				t.Fatal(err)
			} else {
				r.Close()
			}
		}
		// The library deletes the oldest snapshot when it has written a new one. It cannot delete a file with this name.
		metas, err := filepath.Glob(filepath.Join(dir, "raft", "snapshots", "*", "meta.json"))
		if err != nil || len(metas) != 2 {
			t.Fatal(metas, err)
		}
		edit(t, metas[0], func(b []byte) []byte {
			return bytes.Replace(b, []byte(filepath.Base(filepath.Dir(metas[0]))), []byte(`\u0000`), 1)
		})
		if err := s.restore(t, `["restored"]`); err == nil {
			t.Fatal("the restore has not failed")
		}
		for range 10 {
			s.put(t, "later")
			want = append(want, "later")
		}
		nw.stop(s)
		s = leader(t, nw.start("a", dir, nil))
		s.put(t, "last")
		if got := s.fsm.all(); !slices.Equal(got, append(want, "last")) {
			t.Errorf("has %q", got)
		}
	})
}

// Raft panics if it is stopped while the state machine restores an operator's snapshot.
//
// What we rely on in Raft: it raises its applied index when the state machine has restored an operator's snapshot.
// Why: it panics if it is stopped before that.
func TestAServerStopsDuringARestore(t *testing.T) {
	kinds(t, func(t *testing.T, dir string) {
		nw := newNetwork(t)
		s := leader(t, nw.start("a", dir, alone))
		begun := make(chan struct{})
		s.fsm.restoring = func() {
			close(begun)
			time.Sleep(time.Minute)
		}
		go s.restore(t, `["restored"]`)
		<-begun
		nw.stop(s)
		leader(t, nw.start("a", dir, alone)).put(t, "x")
	})
}

// The name of a snapshot has its term, its index and the millisecond.
func TestTwoSnapshotsInOneMillisecond(t *testing.T) {
	kinds(t, func(t *testing.T, dir string) {
		s := leader(t, newNetwork(t).start("a", dir, alone))
		s.put(t, "x")
		for range 2 {
			_, r, err := s.Snapshot(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			r.Close()
		}
	})
}
