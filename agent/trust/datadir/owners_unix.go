//go:build unix

package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"lictor/internal/folder/fileowner"
	"lictor/internal/text/shell"
)

// This file reads who owns the files of data_dir, and who else can change them.

func ownerOf(info fs.FileInfo) int { return int(info.Sys().(*syscall.Stat_t).Uid) }

// isOfAnotherUser reports whether a file belongs neither to root nor to the user uid.
func isOfAnotherUser(info fs.FileInfo, uid int) bool {
	return ownerOf(info) != 0 && ownerOf(info) != uid
}

// serfSnapshot is a file in data_dir that both servers and clients write, also those of Consul.
const serfSnapshot = "serf/local.snapshot"

// likelyUser returns the user of the agent that has used dir last, or else the owner of dir.
func likelyUser(dir string) int {
	for _, path := range []string{filepath.Join(dir, serfSnapshot), dir} {
		if info, err := os.Stat(path); err == nil {
			return ownerOf(info)
		}
	}
	return os.Geteuid()
}

// folderOwner returns the owner of dir, or this process's user if dir does not exist.
func folderOwner(dir string) int {
	if info, err := os.Stat(dir); err == nil {
		return ownerOf(info)
	}
	return os.Geteuid()
}

// BecomeOwner makes a process of root continue as the user whose agent runs in dir, so that this user can open the files that the
// process creates there. That is the owner of the lock file, or else of dir.
func BecomeOwner(dir string) error {
	info, err := os.Lstat(filepath.Join(dir, lockName))
	if err != nil {
		info, err = os.Stat(dir)
	}
	if err != nil || os.Geteuid() != 0 || ownerOf(info) == 0 {
		return nil // Open creates a missing folder, and reports other errors
	}
	uid, gid := ownerOf(info), int(info.Sys().(*syscall.Stat_t).Gid)
	if err := cmp.Or(syscall.Setgroups([]int{gid}), syscall.Setgid(gid), syscall.Setuid(uid)); err != nil {
		return fmt.Errorf("cannot change to the user %s, who owns %s: %w. Run this command as that user", fileowner.Name(uid), dir, err)
	}
	return nil
}

// maxSymlinks is the longest chain of symlinks that Linux follows.
const maxSymlinks = 40

// stickyRule says whether other users may write to a folder that has the sticky bit.
type stickyRule int

const (
	refuseSticky stickyRule = iota
	acceptSticky
)

// checkLinkedFolder follows relPath from dir, one part after the other as the kernel does. It returns an error unless the path leads to
// a folder, and only root and the user uid can have changed anything on the way or can write to that folder.
func checkLinkedFolder(dir, relPath string, uid int) error {
	currentDir, err := filepath.EvalSymlinks(dir) // the operator has chosen the way to data_dir
	if err != nil {
		return err
	}
	links := 0
	for parts := strings.Split(relPath, "/"); len(parts) > 0; {
		nextPath := filepath.Join(currentDir, parts[0]) // currentDir has no symlinks, so Join resolves ".." correctly
		parts = parts[1:]
		info, err := os.Lstat(nextPath)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return fmt.Errorf("%s does not exist: mount its disk, or create the folder", nextPath)
		case err != nil:
			return err
		case info.IsDir():
			// In a sticky folder such as /dev/shm, other users cannot replace an entry that they do not own. The owner of nextPath is
			// checked afterwards, when it is currentDir.
			if err := checkWriters(currentDir, uid, acceptSticky); err != nil {
				return err
			}
			currentDir = nextPath
			continue
		case info.Mode()&fs.ModeSymlink == 0:
			return fmt.Errorf("%s is not a folder: point the symlink to a folder", nextPath)
		case isOfAnotherUser(info, uid):
			return fmt.Errorf("the symlink %s belongs to user %d: if you trust it, create it again as root", nextPath, ownerOf(info))
		case links == maxSymlinks:
			return errors.New("too many levels of symlinks: check for a loop")
		}
		// Another user could have moved a symlink of root into a sticky folder.
		if err := checkWriters(currentDir, uid, refuseSticky); err != nil {
			return err
		}
		target, err := os.Readlink(nextPath)
		if err != nil {
			return err
		}
		if filepath.IsAbs(target) {
			currentDir = "/"
		}
		parts = append(strings.Split(target, "/"), parts...)
		links++
	}
	return checkWriters(currentDir, uid, refuseSticky)
}

// checkWriters returns an error if somebody other than root and the user uid can write to dir.
func checkWriters(dir string, uid int, sticky stickyRule) error {
	info, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	if writers := describeWriters(info, uid, sticky); writers != "" {
		return fmt.Errorf("%s can be changed by %s: let only root or the agent's user own it and write to it", dir, writers)
	}
	return nil
}

// otherWriters describes the users who can write to dir, besides root and the agent's user. It returns "" if there are none. Such a
// user could create a symlink there while the agent runs.
func otherWriters(dir string) string {
	info, err := os.Stat(dir)
	if err != nil {
		return ""
	}
	return describeWriters(info, os.Geteuid(), acceptSticky)
}

// describeWriters says who can write to a folder besides root and the user uid, or returns "". In a sticky folder, other users can add
// files but cannot replace any. With acceptSticky, such users do not count as writers.
func describeWriters(dir fs.FileInfo, uid int, sticky stickyRule) string {
	switch {
	case isOfAnotherUser(dir, uid):
		return fmt.Sprintf("its owner, user %d", ownerOf(dir))
	case sticky == acceptSticky && dir.Mode()&os.ModeSticky != 0:
		return ""
	case dir.Mode()&0o002 != 0:
		return "everybody"
	case dir.Mode()&0o020 != 0:
		return "its group"
	}
	return ""
}

// checkOwner keeps a rollback to Consul possible. It returns an error if this agent runs as root (euid is 0) and dir has the data of
// Consul, which ran as another user. That user could not read the files of root, so Consul could not start again. A folder in which
// Lictor has run before, and which therefore has the lock file, is not checked.
func checkOwner(dir string, euid int) error {
	if _, err := os.Lstat(filepath.Join(dir, lockName)); err == nil || euid != 0 {
		return nil
	}
	info, err := os.Lstat(filepath.Join(dir, serfSnapshot))
	if err != nil || ownerOf(info) == 0 || givesFilesTo(dir, ownerOf(info)) {
		return nil
	}
	id := strconv.Itoa(ownerOf(info))
	name, sudo := id, "#"+id
	if u, err := user.LookupId(id); err == nil {
		name, sudo = u.Username, u.Username
	}
	return fmt.Errorf("%s contains Consul data owned by user %s, but this agent is running as root: "+
		"%s could not read its files if you roll back. Nothing was changed. "+
		"Start it with: sudo -u %s lictor agent, and the same arguments (systemd: User=%s; in a container: --user %s). "+
		"To keep running as root, first run: chown -R root %s",
		dir, name, name, shell.Word(sudo), name, id, shell.Word(dir))
}

// givesFilesTo reports whether a file that this process creates in dir goes to another user, uid. Some shares have one owner for all
// files.
func givesFilesTo(dir string, uid int) bool {
	f, err := os.CreateTemp(dir, ".check-*")
	if err != nil {
		return false
	}
	defer os.Remove(f.Name())
	defer f.Close()
	info, err := f.Stat()
	return err == nil && ownerOf(info) == uid && uid != os.Geteuid()
}
