//go:build unix

package storage

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"lictor/internal/folder"
)

// linkToOtherDisk moves a folder of the server elsewhere, leaves a symlink, and returns the target. Everybody may read the target.
func (s *boltServer) linkToOtherDisk(name string) string {
	link, target := filepath.Join(s.cfg.DataDir, name), filepath.Join(s.TempDir(), "disk")
	noError(s.T, os.MkdirAll(link, 0o700))
	noError(s.T, os.Rename(link, target))
	noError(s.T, os.Mkdir(filepath.Join(target, "lost+found"), 0))
	noError(s.T, os.Chmod(target, 0o755))
	noError(s.T, os.Symlink(target, link))
	return target
}

// Nothing that replaces the log takes away the operator's symlink, or the operator's files behind it.
func TestLinkedFoldersStay(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"raft", "raft/wal", "raft/snapshots"} {
		t.Run(name, func(t *testing.T) {
			s := newBoltServer(t)
			target := s.linkToOtherDisk(name)
			s.vote()
			s.store(1, 40)
			s.takeSnapshot(20)
			s.store(42, 42) // the gap makes the move fail
			if err := s.moveLog(); err == nil || folder.HasFiles(filepath.Join(s.Dir, walDir)) {
				t.Fatalf("the move has left files, or has not failed: %v", err)
			}
			s.drop(42, 42)
			noError(t, s.moveLog())
			noError(t, s.acknowledged()(s.Storage))
			if info, err := os.Stat(target); err != nil || info.Mode().Perm() != 0o700 {
				t.Errorf("other users can read the target: %v", err)
			}

			noError(t, s.Close())
			notes, record := filepath.Join(target, "notes.txt"), filepath.Join(s.Dir, "record")
			noError(t, os.WriteFile(notes, nil, 0o600))
			noError(t, os.WriteFile(record, nil, 0o600))
			noError(t, Discard(s.cfg.DataDir, record))
			noError(t, os.Remove(notes))
			next, err := Open(*s.cfg)
			noError(t, err)
			s.Storage = next
			if hasState, err := raft.HasExistingState(next.Logs, next.Stable, next.snaps); hasState || err != nil || s.exists("record") {
				t.Errorf("the discarded state is still there: %v", err)
			}
			if !folder.IsLink(filepath.Join(s.cfg.DataDir, name)) {
				t.Error("the symlink is gone")
			}
		})
	}
}

// A start changes nothing that other programs keep on the same disk.
func TestLinkedFolderOfOtherPrograms(t *testing.T) {
	t.Parallel()
	for name, own := range map[string]string{"raft": peersInfo, "raft/wal": "1.wal", "raft/snapshots": "1-2-3"} {
		s := newBoltServer(t)
		target := s.linkToOtherDisk(name)
		for _, file := range []string{own, "other.tmp"} {
			noError(t, os.WriteFile(filepath.Join(target, file), nil, 0o600))
			noError(t, os.Chmod(filepath.Join(target, file), 0o644))
		}
		if err := restrictModes(s.Dir); err == nil || !strings.Contains(err.Error(), "other.tmp") {
			t.Errorf("%s: the warning is %v", name, err)
		}
		_, err := s.prepareStart()
		noError(t, err)
		for file, want := range map[string]os.FileMode{".": 0o755, "other.tmp": 0o644, own: 0o600} {
			if info, err := os.Stat(filepath.Join(target, file)); err != nil || info.Mode().Perm() != want {
				t.Errorf("%s/%s does not have the mode %s: %v", name, file, want, err)
			}
		}
	}
}

func TestTheMoveWaitsForAnEmptyLinkedFolder(t *testing.T) {
	t.Parallel()
	s := newBoltServer(t)
	old := filepath.Join(s.linkToOtherDisk("raft/wal"), "00000000000000000001-0000000000000000.wal")
	noError(t, os.WriteFile(old, nil, 0o600))
	s.vote()
	s.store(1, 5)
	if err := s.moveLog(); err == nil || !strings.Contains(err.Error(), "move them away") {
		t.Errorf("the error is %v", err)
	}
	noError(t, os.Remove(old))
	noError(t, s.moveLog())
}

// A full disk counts, whichever of the folders is on it. /proc stands for a disk without free bytes.
func TestTheFullestDiskCounts(t *testing.T) {
	t.Parallel()
	if free, _, err := diskUsage("/proc"); err != nil || free > 0 {
		t.Skip("this system has no /proc")
	}
	for name, wantFull := range map[string]bool{walDir: true, snapshotDir: true, "other": false} {
		dir := t.TempDir()
		noError(t, os.Symlink("/proc", filepath.Join(dir, name)))
		if free, _, err := diskUsage(dir); err != nil || (free == 0) != wantFull {
			t.Errorf("%s: %d bytes are free: %v", name, free, err)
		}
	}
}
