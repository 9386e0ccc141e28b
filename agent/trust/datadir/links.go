package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"lictor/internal/folder"
)

// This file decides which symlinks in data_dir the agent follows. Without this check, somebody who can write to data_dir could make
// an agent that runs as root change any file of the machine.

// agentFiles are the files and directories that servers and clients keep in data_dir. An
// agent ignores all others.
var agentFiles = []string{"authority", "checks", "gossip-encrypted", lockName, "node-id", "raft", "serf", "server_metadata.json", "services"}

// linkableFolders are the folders that an operator may put on another disk.
var linkableFolders = []string{"authority", "checks", "checks/state", "raft", "raft/snapshots", "raft/wal", "serf", "services"}

// CheckLinks returns an error if the symlinks in dir would keep an agent from starting. It is for commands, which may run as another
// user than the agent.
func CheckLinks(dir string) error { return checkLinks(dir, likelyUser(dir)) }

// checkLinks returns an error if one of agentFiles is, or contains, something that is neither a file nor a directory. It accepts
// a symlink in place of one of linkableFolders, if only root and the user uid control that symlink.
func checkLinks(dir string, uid int) error {
	for _, name := range agentFiles {
		if err := checkTree(dir, name, uid); err != nil {
			return err
		}
	}
	return nil
}

// checkTree implements checkLinks for name and everything below it. name is relative to dir, and has slashes.
func checkTree(dir, name string, uid int) error {
	path := filepath.Join(dir, name)
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case info.Mode().IsRegular():
		return nil
	case info.IsDir():
	case info.Mode()&fs.ModeSymlink == 0:
		return fmt.Errorf("%s is not a regular file: remove it", path)
	case !slices.Contains(linkableFolders, name):
		return fmt.Errorf("%s is a symlink, which the agent does not follow there: replace it with its target", path)
	default:
		if err := checkLinkedFolder(dir, name, uid); err != nil {
			return fmt.Errorf("%s is a symlink, which the agent does not follow, because %w", path, err)
		}
	}
	entries, err := folder.Entries(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a running agent may have deleted the folder
		return err
	}
	for _, e := range entries {
		if err := checkTree(dir, name+"/"+e.Name(), uid); err != nil {
			return err
		}
	}
	return nil
}
