package consensus_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
)

// private checks that only the owner can use the files of Raft below dir, and returns their names.
func private(t *testing.T, dir string) (names []string) {
	t.Helper()
	synctest.Wait() // until no file is being created
	err := filepath.WalkDir(filepath.Join(dir, "raft"), func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // Raft has just deleted or renamed it
		}
		if err != nil {
			return err
		}
		name, _ := filepath.Rel(dir, path)
		if info, err := d.Info(); err == nil && info.Mode().Perm()&0o077 != 0 {
			t.Errorf("%s has mode %v", name, info.Mode())
		}
		names = append(names, name)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// The log and the snapshots have all tokens.
func TestOthersCannotReadTheFilesOfRaft(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("it has no such modes")
	}
	kinds(t, func(t *testing.T, dir string) {
		nw := newNetwork(t)
		start := func() *server {
			s := nw.start("a", dir, alone)
			leader(t, s)
			private(t, dir)
			return s
		}
		// write fills several files of the log, and takes a snapshot.
		write := func(s *server) {
			t.Helper()
			for range 4 {
				s.put(t, strings.Repeat("x", 50<<10))
			}
			_, r, err := s.Snapshot(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			r.Close()
		}
		s := start()
		write(s)
		names := private(t, dir)
		nw.stop(s)
		private(t, dir)

		// The files that Consul and earlier builds have stored can be read by everybody.
		for _, name := range names {
			path, mode := filepath.Join(dir, name), fs.FileMode(0o644)
			info, err := os.Stat(path)
			if err != nil {
				continue
			}
			if info.IsDir() {
				mode = 0o755
			}
			if err := os.Chmod(path, mode); err != nil {
				t.Fatal(err)
			}
		}
		write(start())
		private(t, dir)
	})
}
