package consensus_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft-wal/metadb"
	"go.etcd.io/bbolt"

	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/test/harness/expect"
)

func hasBolt(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "raft", "raft.db"))
	return err == nil
}

// Of three servers, one has chosen raft.db, and one is down when the takeover is finished.
func TestTheLogMovesAtARestartAfterTheTakeover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		var full atomic.Bool
		start := func(i int, dir string) *server {
			return nw.start(fmt.Sprint("server-", i), dir, func(c *consensus.Config) {
				nw.expect(3)(c)
				c.Resolve = func(id, _ string) (string, bool) {
					all := nw.candidates()
					if at := slices.IndexFunc(all, func(s consensus.Candidate) bool { return s.ID == id }); at >= 0 {
						return all[at].Addr, true
					}
					return "", false
				}
				c.DiskUsage = func(string) (free, total uint64, err error) {
					if full.Load() {
						return 1<<20 + 100<<10, 1 << 30, nil
					}
					return 1 << 30, 1 << 30, nil
				}
				state := c.FSM.(*machine)
				c.Bolt = storage.BoltSettings{Keep: i == 1, MayRollBack: func() bool { // an empty state does not show who has founded the cluster
					entries := state.all()
					return len(entries) > 0 && !slices.Contains(entries, "finished")
				}}
			})
		}
		dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
		expectBolt := func(when string, want ...bool) {
			t.Helper()
			time.Sleep(time.Minute)
			if got := []bool{hasBolt(dirs[0]), hasBolt(dirs[1]), hasBolt(dirs[2])}; !slices.Equal(got, want) {
				t.Fatalf("%s, the servers have raft.db: %v", when, got)
			}
		}
		for _, dir := range dirs {
			makeBolt(t, dir)
		}
		all := nw.trio(dirs...)
		leader(t, all...).put(t, "founded by Consul")
		for _, s := range all {
			nw.stop(s)
		}
		for i, dir := range dirs {
			all[i] = start(i, dir)
		}
		restart := func(servers ...int) {
			for _, i := range servers {
				expect.Eventually(t, "the server to catch up", all[i].CaughtUp)
				nw.stop(all[i])
				all[i] = start(i, dirs[i])
			}
		}
		nw.stop(all[0])
		all[0] = start(0, dirs[0])
		expectBolt("after a stop before the server has caught up", true, true, true)
		restart(0, 1, 2)
		expectBolt("while the cluster may roll back", true, true, true)

		nw.stop(all[2])
		leader(t, all[:2]...).put(t, "finished")
		expectBolt("without a restart", true, true, true)
		full.Store(true)
		restart(0, 1)
		expectBolt("on a full disk", true, true, true)
		full.Store(false)
		restart(0, 1)
		expectBolt("with free space", false, true, true)
		leader(t, all[:2]...).put(t, "moved")
		all[2] = start(2, dirs[2])
		expectBolt("when all are back", false, true, true)
		restart(0, 2)
		expectBolt("after the next restart", false, true, false)
		leader(t, all...).put(t, "restarted")
		want := []string{"founded by Consul", "finished", "moved", "restarted"}
		for _, s := range all {
			expect.Eventually(t, "all entries on "+s.cfg.NodeID, func() bool { return slices.Equal(s.fsm.all(), want) })
		}
	})
}

// What we rely on in Raft: its term and vote are the keys CurrentTerm, LastVoteTerm and LastVoteCand.
// Why: BoltDB and raft-wal encode numbers differently, so each key is copied by its type.
func TestTheMoveKeepsAllKeysOfRaft(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir, nw := t.TempDir(), newNetwork(t)
		makeBolt(t, dir)
		s := leader(t, nw.start("a", dir, func(c *consensus.Config) {
			alone(c)
			c.Bolt.MayRollBack = func() bool { return false }
		}))
		expect.Eventually(t, "the server to catch up", s.CaughtUp)
		nw.stop(s)
		before := keysIn(t, filepath.Join(dir, "raft", "raft.db"), "conf")
		node, err := consensus.New(s.cfg) // without Start, so that Raft writes no key itself
		if err != nil {
			t.Fatal(err)
		}
		node.Shutdown()
		after := keysIn(t, filepath.Join(dir, "raft", "wal", metadb.FileName), metadb.StableBucket)
		if len(before) == 0 || !slices.Equal(before, after) {
			t.Errorf("raft.db had the keys %q, and wal has %q", before, after)
		}
	})
}

func keysIn(t *testing.T, file, bucket string) (keys []string) {
	t.Helper()
	db, err := bbolt.Open(file, 0o600, &bbolt.Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if err := db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket([]byte(bucket)).ForEach(func(k, _ []byte) error { keys = append(keys, string(k)); return nil })
	}); err != nil {
		t.Fatal(err)
	}
	return keys
}

// hasFreelist reports whether the newer of the two meta pages of a BoltDB file names a page with the list of free pages.
func hasFreelist(file []byte) bool {
	const pageSizeAt, freelistAt, transactionAt = 24, 48, 64
	number := binary.NativeEndian.Uint64
	meta, other := file, file[binary.NativeEndian.Uint32(file[pageSizeAt:]):]
	if number(other[transactionAt:]) > number(meta[transactionAt:]) {
		meta = other
	}
	return number(meta[freelistAt:]) != math.MaxUint64
}

// What we rely on in bbolt: DB.NoFreelistSync may change between two writes.
// Why: whether the list is needed depends on the state, which is known only after the file is open.
func TestNoFreelistSync(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ set, oldConsul, stored bool }{{false, false, true}, {true, false, false}, {true, true, true}} {
		synctest.Test(t, func(t *testing.T) {
			dir, nw := t.TempDir(), newNetwork(t)
			file := func(dir string) []byte { return []byte(tree(t, dir)[filepath.Join("raft", "raft.db")]) }
			makeBolt(t, dir)
			s := leader(t, nw.start("a", dir, func(cfg *consensus.Config) {
				alone(cfg)
				cfg.Bolt = storage.BoltSettings{NoFreelistSync: c.set, NeedsFreelist: func() bool { return c.oldConsul }}
			}))
			s.put(t, "x")
			synctest.Wait()
			crashed := copyTree(t, dir)
			if got := hasFreelist(file(crashed)); got != c.stored {
				t.Errorf("%+v: a write stores the list: %t", c, got)
			}
			nw.stop(s)
			if !hasFreelist(file(dir)) {
				t.Errorf("%+v: the file has no list after a stop", c)
			}

			before, cfg := file(crashed), s.cfg
			cfg.DataDir, cfg.Bolt.NoFreelistSync = crashed, false
			node, err := consensus.New(cfg)
			if err != nil {
				t.Fatal(err)
			}
			node.Shutdown()
			if !bytes.Equal(file(crashed), before) {
				t.Error("a server that has not started has changed the file")
			}
			if got := leader(t, nw.start("a", crashed, alone)).fsm.all(); !slices.Equal(got, []string{"x"}) {
				t.Errorf("after a crash, the server has %q", got)
			}
		})
	}
}
