package consensus_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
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

// Each new leader replaces the last entry of a follower, which makes the library seal a file that is nearly empty.
//
// What we rely on in raft-wal: it uses nothing after the index block of a sealed file.
// Why: it keeps the space that it has reserved for the whole file.
func TestTheLogTakesSpaceForItsEntriesAndOneFile(t *testing.T) {
	t.Parallel()
	const leaders, slack = 6, 4 << 10
	follow := func(s *addressee) (want []string) {
		for term := uint64(1); term <= leaders; term++ {
			want = append(want, fmt.Sprint("of term ", term))
			s.send(raft.AppendEntriesRequest{Term: term, PrevLogEntry: term - 1, PrevLogTerm: term - 1}, want[term-1], "never committed")
		}
		return append(want, "never committed")
	}
	// inflate leaves the files as Consul and earlier builds have stored them.
	inflate := func(s *addressee) {
		s.nw.stop(s.server)
		for _, file := range walFiles(s.t, s.dir) {
			if err := os.Truncate(file, int64(s.cfg.SegmentSize)); err != nil {
				s.t.Fatal(err)
			}
		}
	}
	for name, then := range map[string]func(s *addressee, entries []string) []string{
		"while it runs": func(_ *addressee, entries []string) []string { return entries },
		"with the files of Consul": func(s *addressee, entries []string) []string {
			inflate(s)
			s.start()
			return entries
		},
		"with the files of Consul on a full disk": func(s *addressee, entries []string) []string {
			inflate(s)
			s.server = s.nw.start("addressee", s.dir, func(c *consensus.Config) {
				c.DiskUsage = func(string) (free, total uint64, err error) { return 0, 1 << 30, nil }
			})
			return entries
		},
		"after a snapshot of the leader": func(s *addressee, _ []string) []string {
			s.install(leaders, 100, leaders)
			s.send(raft.AppendEntriesRequest{Term: leaders, PrevLogEntry: 100, PrevLogTerm: leaders}, "next")
			return []string{"next"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newAddressee(t)
				want := then(s, follow(s))
				size := 0
				for _, file := range walFiles(t, s.dir) {
					info, err := os.Stat(file)
					if err != nil {
						t.Fatal(err)
					}
					size += int(info.Size())
				}
				if size > s.cfg.SegmentSize+slack {
					t.Errorf("the log takes %d bytes, and a file has %d", size, s.cfg.SegmentSize)
				}
				s.nw.stop(s.server)
				if got := readWithTheLibrary(t, s.dir); !slices.Equal(got, want) {
					t.Errorf("the library reads %q, want %q", got, want)
				}
			})
		})
	}
}

// readWithTheLibrary returns the entries of a log as Consul reads them.
func readWithTheLibrary(t *testing.T, dataDir string) (entries []string) {
	t.Helper()
	log, err := wal.Open(filepath.Join(dataDir, "raft", "wal"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	first, _ := log.FirstIndex()
	last, _ := log.LastIndex()
	for index := first; index <= last; index++ {
		var entry raft.Log
		if err := log.GetLog(index, &entry); err != nil {
			t.Fatal(err)
		}
		entries = append(entries, string(entry.Data))
	}
	return entries
}
