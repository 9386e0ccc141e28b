package consensus_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"lictor/agent/server/consensus"
	"lictor/test/harness/expect"
)

// The disk fills just when the log needs its next file, which stays without an entry. When there is room again, writes go on. So
// they do if the server is started anew.
func TestTheNextFileOfTheLogDoesNotFit(t *testing.T) {
	t.Parallel()
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprintf("restarts=%v", restarts), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				nw, d, dir := newNetwork(t), newDisk(50<<30, 100<<30), t.TempDir()
				start := func() *server {
					return nw.start("a", dir, func(c *consensus.Config) {
						alone(c)
						c.DiskUsage = d.usage
					})
				}
				s := start()
				leader(t, s)
				s.put(t, "first")
				// The library cannot create a file that is there already.
				next := func(first uint64) string {
					return filepath.Join(dir, "raft", "wal", fmt.Sprintf("%020d-%016x.wal", first, 1))
				}
				const last = 100
				for first := range uint64(last) {
					if err := os.WriteFile(next(first), make([]byte, 4<<10), 0o600); err != nil {
						t.Fatal(err)
					}
				}
				d.free.Store(1 << 10)
				entry, n := make([]byte, 8<<10), uint64(0)
				for ; n < last; n++ {
					if _, err := s.ApplyEntry(t.Context(), entry); err != nil {
						break
					}
				}
				if n == last {
					t.Fatal("the log needs no second file")
				}
				wanted := s.LastIndex() + 1
				for first := range uint64(last) {
					if first != wanted {
						if err := os.Remove(next(first)); err != nil {
							t.Fatal(err)
						}
					}
				}
				d.free.Store(50 << 30)
				if restarts {
					nw.stop(s)
					s = start()
				}
				expect.Eventually(t, "writes to go on", func() bool {
					_, err := s.ApplyEntry(t.Context(), []byte("last"))
					return err == nil
				})
				if got := s.fsm.all(); uint64(len(got)) != n+2 || got[0] != "first" || got[n+1] != "last" {
					t.Errorf("%d entries, want %d", len(got), n+2)
				}
			})
		})
	}
}
