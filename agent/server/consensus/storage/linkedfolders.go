package storage

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/raft-wal/metadb"

	"lictor/internal/atomicfile"
	"lictor/internal/folder"
)

// An operator may link the folders of the log and the snapshots to other disks, and keep unrelated files there. So behind a
// symlink, this package deletes or changes only the files whose names it recognizes. This file has those names.

// foldersOf returns dir, which is DATA/raft, and its folders for the log and the snapshots. Each of the three may be on a disk of its own,
// as a symlink or as a mount point.
func foldersOf(dir string) []string {
	return []string{dir, filepath.Join(dir, walDir), filepath.Join(dir, snapshotDir)}
}

// isOwnEntry reports whether a file or folder with this name, in one of the folders that foldersOf returns, belongs to this
// package.
func isOwnEntry(name string) bool {
	return isStateFile(name) || isWALEntry(name) || isSnapshot(name) || strings.HasPrefix(name, unusedPrefix) ||
		slices.Contains([]string{walDir, snapshotDir, peersFile, peersInfo}, name)
}

// isStateFile reports whether name is raft.db, or one of the small files in DATA/raft that describe the log and the snapshots.
func isStateFile(name string) bool {
	return slices.Contains([]string{boltFile, contradictedFile, endFile, movingFile, restoringFile}, name)
}

func isWALEntry(name string) bool {
	return strings.HasSuffix(name, ".wal") || strings.HasPrefix(name, metadb.FileName) || name == rebuildDir
}

// isSnapshot reports whether name is that of a snapshot, which may be unfinished.
func isSnapshot(name string) bool {
	_, _, ok := parseSnapshotName(strings.TrimSuffix(name, unfinishedSuffix))
	return ok
}

// Discard takes the log and the snapshots away from a stopped server whose cluster nobody has used. It renames their folder to
// raft.discarded. If the operator has linked a folder to another disk, it deletes the files instead, so that the next log is on
// that disk too. otherFiles has the paths of the files that other packages keep in DATA/raft.
func Discard(dataDir string, otherFiles ...string) error {
	dir, discardedDir := filepath.Join(dataDir, "raft"), filepath.Join(dataDir, "raft.discarded")
	if !slices.ContainsFunc(foldersOf(dir), folder.IsLink) {
		if err := os.RemoveAll(discardedDir); err != nil {
			return err
		}
		return os.Rename(dir, discardedDir)
	}
	isState := func(name string) bool {
		return isStateFile(name) || slices.Contains(otherFiles, filepath.Join(dir, name))
	}
	return errors.Join(deleteEntries(dir, isState), deleteWAL(dir), deleteEntries(filepath.Join(dir, snapshotDir), isSnapshot))
}

// deleteWAL deletes the folder wal in dir. Behind a symlink it deletes only the files of the log, because the operator may keep others there.
func deleteWAL(dir string) error {
	wal := filepath.Join(dir, walDir)
	if !folder.IsLink(wal) {
		return os.RemoveAll(wal)
	}
	return deleteEntries(wal, isWALEntry)
}

// deleteEntries durably deletes the files and folders in dir whose names match.
func deleteEntries(dir string, match func(name string) bool) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return ignoreMissing(err)
	}
	for _, e := range entries {
		if match(e.Name()) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return errors.Join(err, atomicfile.SyncDir(dir))
}
