package consensus_test

import (
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft-wal/types"

	"lictor/agent/server/consensus"
	"lictor/test/harness/expect"
)

// fullDisk has no space for a new file while full is set.
type fullDisk struct {
	types.VFS
	full *atomic.Bool
}

func (d fullDisk) Create(dir, name string, size uint64) (types.WritableFile, error) {
	if d.full.Load() {
		return nil, syscall.ENOSPC
	}
	return d.VFS.Create(dir, name, size)
}

// The disk fills just when the log needs its next file. When there is space again, writes go on, with or without a restart.
func TestTheNextFileOfTheLogDoesNotFit(t *testing.T) {
	t.Parallel()
	for _, restarts := range []bool{false, true} {
		t.Run(fmt.Sprintf("restarts=%v", restarts), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				nw, dir := newNetwork(t), t.TempDir()
				var full atomic.Bool
				start := func() *server {
					return nw.start("a", dir, func(c *consensus.Config) {
						alone(c)
						c.Wrap.Files = func(files types.VFS) types.VFS { return fullDisk{files, &full} }
					})
				}
				s := start()
				leader(t, s)
				s.put(t, "first")
				const last = 100
				full.Store(true)
				entry, n := make([]byte, 8<<10), uint64(0)
				for ; n < last; n++ {
					if _, err := s.ApplyEntry(t.Context(), entry); err != nil {
						break
					}
				}
				if n == last {
					t.Fatal("the log needs no second file")
				}
				full.Store(false)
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
