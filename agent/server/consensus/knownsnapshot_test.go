package consensus_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"lictor/agent/server/consensus/storage"
)

// What we rely on in Raft: meta.json has a CRC-64 of the state.
// Why: it verifies neither that file, nor the state as it is sent.
func TestASnapshotChangesWhileItIsRead(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s := leader(t, newNetwork(t).start("a", dir, alone))
		s.put(t, marked)
		meta, r, err := s.Snapshot(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer r.Close()
		flipAt(t, dir, "state.bin", marked, 18)
		if b, err := io.ReadAll(r); !errors.Is(err, storage.ErrCorrupt) || int64(len(b)) >= meta.Size {
			t.Errorf("read %d of %d bytes: %v", len(b), meta.Size, err)
		}
	})
}

// Raft chooses a snapshot and opens it in two steps, and a newer one can be completed in between.
func TestASnapshotIsVerifiedAfterANewerOneIsTaken(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		damageMeta, damageState bool
		want                    error
	}{
		"it is intact":                       {},
		"its description has changed":        {damageMeta: true, want: storage.ErrCorrupt},
		"its state changes while it is read": {damageState: true, want: storage.ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				s := leader(t, newNetwork(t).start("a", dir, alone))
				s.put(t, marked)
				older := s.Raft().Snapshot()
				if err := older.Error(); err != nil {
					t.Fatal(err)
				}
				if c.damageMeta {
					flipAt(t, dir, "meta.json", "127.0.0.1", 8)
				}
				s.put(t, "next")
				if err := s.Raft().Snapshot().Error(); err != nil {
					t.Fatal(err)
				}
				_, r, err := older.Open()
				if err == nil {
					defer r.Close()
					if c.damageState {
						flipAt(t, dir, "state.bin", marked, 18)
					}
					_, err = io.ReadAll(r)
				}
				if !errors.Is(err, c.want) {
					t.Errorf("the error is %v, want %v", err, c.want)
				}
			})
		})
	}
}

// Raft would start with the older snapshot, and take it for a later one.
func TestAnOlderSnapshotClaimsToBeTheNewest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dir, nw := t.TempDir(), newNetwork(t)
		s := leader(t, nw.start("a", dir, alone))
		for range 2 {
			s.put(t, "entry")
			if err := s.Raft().Snapshot().Error(); err != nil {
				t.Fatal(err)
			}
		}
		nw.stop(s)
		folder := filepath.Join(dir, "raft", "snapshots")
		both, err := os.ReadDir(folder)
		if err != nil {
			t.Fatal(err)
		}
		edit(t, filepath.Join(folder, both[0].Name(), "meta.json"), func(b []byte) []byte {
			return []byte(strings.Replace(string(b), `"Term":2`, `"Term":3`, 1))
		})
		if _, err := nw.open("a", dir, nil); !errors.Is(err, storage.ErrCorrupt) {
			t.Errorf("the error is %v", err)
		}
	})
}
