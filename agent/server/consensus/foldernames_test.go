package consensus_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"lictor/test/harness/expect"
)

// The name of a data directory is not a pattern: a server cleans up its own files, and not those of a neighbour.
func TestAnyFolderCanHoldTheData(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"a[b", "a[b]", "a*", "a?", `a\b`, "a b", "a%s", "ä"} {
		t.Run(name, func(t *testing.T) {
			parent := t.TempDir()
			unfinished := func(dataDir string) string {
				return filepath.Join(parent, dataDir, "raft", "snapshots", "2-100-1700000000000.tmp")
			}
			own, neighbours := unfinished(name), unfinished("ab")
			expect.Supported(t, errors.Join(os.MkdirAll(own, 0o700), os.MkdirAll(neighbours, 0o700)))
			synctest.Test(t, func(t *testing.T) {
				leader(t, newNetwork(t).start("a", filepath.Join(parent, name), alone)).put(t, "x")
			})
			if _, err := os.Stat(own); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s is still there: %v", own, err)
			}
			if _, err := os.Stat(neighbours); err != nil {
				t.Error(err)
			}
		})
	}
}
