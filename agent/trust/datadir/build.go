package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"lictor/internal/atomicfile"
	"lictor/internal/folder"
)

// This file lets a command fill a data directory completely, or not at all.

// unfinishedName is the file that exists while Build runs. If the process is killed, the file keeps agents away from what is left.
const unfinishedName = "unfinished-restore"

// Build locks dir, and calls fill, which creates an agent's files there. If fill fails, Build removes those files, and dir too if it is new.
func Build(dir string, fill func() error) (err error) {
	newFolders, hadLock := missingFolders(dir), exists(filepath.Join(dir, lockName))
	d, err := Open(dir)
	if err != nil {
		return err
	}
	before, marker := listAgentFiles(dir), filepath.Join(dir, unfinishedName)
	if err = atomicfile.Write(marker, nil, 0o600); err == nil {
		err = fill()
	}
	if err == nil {
		defer d.Close()
		return errors.Join(os.Remove(marker), atomicfile.SyncDir(dir))
	}

	for path := range listAgentFiles(dir) {
		if before[path] || filepath.Base(path) == lockName {
			continue
		}
		if removeErr := os.RemoveAll(path); removeErr != nil { // the marker stays
			d.Close()
			return errors.Join(err, removeErr)
		}
	}
	os.Remove(marker)
	d.Close() // Windows cannot remove an open file
	if !hadLock {
		os.Remove(filepath.Join(dir, lockName))
	}
	for _, path := range newFolders {
		os.Remove(path)
	}
	return err
}

// checkFinished returns an error if a process was killed in Build.
func checkFinished(dir string) error {
	if dir == "" || !exists(filepath.Join(dir, unfinishedName)) {
		return nil
	}
	return fmt.Errorf("data_dir: lictor init -restore was interrupted in %s: empty that folder, and run the command again", dir)
}

// missingFolders returns dir and the folders above it, as far as they do not exist. The innermost comes first.
func missingFolders(dir string) (missing []string) {
	for dir = filepath.Clean(dir); !exists(dir) && dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		missing = append(missing, dir)
	}
	return missing
}

// listAgentFiles returns the paths of the agent's files and folders in dir. It follows the symlinks, which Open has checked.
func listAgentFiles(dir string) map[string]bool {
	paths := map[string]bool{}
	var add func(path string)
	add = func(path string) {
		if !exists(path) {
			return
		}
		paths[path] = true
		entries, _ := folder.Entries(path) // a file has none
		for _, e := range entries {
			add(filepath.Join(path, e.Name()))
		}
	}
	for _, name := range agentFiles {
		add(filepath.Join(dir, name))
	}
	return paths
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}
