package consensus_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/consensus"
	"lictor/agent/server/consensus/storage"
	"lictor/test/harness/expect"
)

// used returns the size of all files below dir.
func used(t *testing.T, dir string) (size int64) {
	t.Helper()
	err := filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil // the file has just been deleted
		}
		if info, err := d.Info(); err == nil {
			size += info.Size()
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return size
}

// disk is a simulated disk whose size a test can change.
type disk struct{ free, total atomic.Uint64 }

func newDisk(free, total uint64) *disk {
	d := &disk{}
	d.free.Store(free)
	d.total.Store(total)
	return d
}

func (d *disk) usage(string) (free, total uint64, err error) {
	return d.free.Load(), d.total.Load(), nil
}

// After a few large entries a snapshot is taken, and the entries in it are deleted from the
// disk. A follower that was away still gets their contents.
//
// What we rely on in raft-wal: the name of a file begins with the index of its first entry.
// Why: it does not tell the size of the log, which decides about snapshots.
func TestTheLogIsCutByItsBytes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		small := newDisk(1<<30, 8<<20) // the log has files of 256 KiB on this disk
		dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
		var servers []*server
		for i, dir := range dirs {
			servers = append(servers, nw.start(fmt.Sprintf("server-%d", i), dir, func(c *consensus.Config) {
				nw.expect(3)(c)
				c.DiskUsage = small.usage
				c.SegmentSize = 0
			}))
		}
		away := servers[0]
		if away == leader(t, servers...) {
			away = servers[1]
		}
		nw.isolate(away, true)
		// The state stays small, because the state machine of the tests keeps only the last
		// value.
		const entries = 400
		for i := range entries {
			// On a busy machine the leader may change. The entry is then written once more.
			expect.Eventually(t, "an entry to be written", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				_, err := leader(t, servers...).ApplyEntry(ctx, fmt.Appendf(nil, "replace%d-%s", i, strings.Repeat("x", 50<<10)))
				return err == nil
			})
			time.Sleep(time.Millisecond) // of the fake clock: the name of a snapshot has the time, and must be new
		}
		nw.isolate(away, false)
		for _, s := range servers {
			expect.Eventually(t, s.cfg.NodeID+" to have all entries", func() bool {
				all := s.fsm.all()
				return len(all) == 1 && strings.HasPrefix(all[0], fmt.Sprintf("replace%d-", entries-1))
			})
			expect.Eventually(t, s.cfg.NodeID+" to have cut its log", func() bool { return used(t, s.cfg.DataDir) < 3<<20 })
		}
	})
}

func TestHalfWrittenSnapshotsAreRemoved(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw, dir := newNetwork(t), t.TempDir()
		half := filepath.Join(dir, "raft", "snapshots", "2-100-1700000000000.tmp")
		if err := os.MkdirAll(half, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(half, "state.bin"), make([]byte, 100), 0o600); err != nil {
			t.Fatal(err)
		}
		leader(t, nw.start("a", dir, func(c *consensus.Config) {
			alone(c)
			c.NoLogCache = true
		})).put(t, "x")
		if _, err := os.Stat(half); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is still there: %v", half, err)
		}
	})
}

func TestAReloadChangesTheReserve(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newNetwork(t).start("a", t.TempDir(), func(c *consensus.Config) {
			alone(c)
			c.DiskUsage = newDisk(150<<20, 8<<30).usage
		})
		for minFree, want := range map[int64]storage.DiskPressure{
			0: storage.PressureNone, storage.AsMuchAsNeeded: storage.PressureHigh, 1 << 30: storage.PressureCritical,
		} {
			if err := s.Reload(consensus.Settings{MinFreeDisk: minFree}); err != nil {
				t.Fatal(err)
			}
			expect.Eventually(t, "the new reserve to apply", func() bool { return s.DiskPressure() == want && s.DiskRunsLow() == (minFree != 0) })
		}
	})
}

// A server whose disk is full refuses entries. It accepts them again when there is space.
func TestAFullDiskStopsNoServerForGood(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw, d := newNetwork(t), newDisk(50<<30, 100<<30)
		s := nw.start("a", t.TempDir(), func(c *consensus.Config) {
			alone(c)
			c.DiskUsage = d.usage
		})
		leader(t, s)
		large := make([]byte, 2<<20)
		d.free.Store(1 << 10)
		if _, err := s.ApplyEntry(t.Context(), large); err == nil {
			t.Error("an entry was written to a full disk")
		}
		leader(t, s) // the server can still become leader, because Raft's own entries have space
		d.free.Store(50 << 30)
		expect.Eventually(t, "writes to go on", func() bool {
			_, err := s.ApplyEntry(t.Context(), large)
			return err == nil
		})
	})
}
