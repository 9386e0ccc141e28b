// Package fileowner explains why an agent cannot open a file that another user has created, and how to repair that. The usual cause is a
// command that root has run in place of the service's user. On Windows, which keeps permissions in access control lists, it finds nothing.
package fileowner

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"lictor/internal/folder"
	"lictor/internal/text/shell"
)

// Name returns the name of a user, or its number if it has no name.
func Name(uid int) string {
	if u, err := user.LookupId(strconv.Itoa(uid)); err == nil {
		return u.Username
	}
	return strconv.Itoa(uid)
}

// Explain adds advice to err, if err says that this process may not open a file, and that file belongs to another user.
func Explain(err error) error {
	failed, ok := errors.AsType[*fs.PathError](err)
	if !ok || !errors.Is(failed, fs.ErrPermission) {
		return err
	}
	info, statErr := os.Stat(failed.Path)
	if statErr != nil || !info.Mode().IsRegular() || !isForeign(info, os.Geteuid()) {
		return err
	}
	self := Name(os.Geteuid())
	return fmt.Errorf("%w. The file belongs to the user %s. If it is meant for the user %s, run as root: chown %s %s",
		err, Name(ownerOf(info)), self, shell.Word(self), shell.Word(failed.Path))
}

// FolderAdvice looks in an agent's data_dir for a file or folder that the user uid cannot use, because it belongs to another user. It
// looks only at dir itself, and at names and everything below them. It returns what to do, or "" if there is no such file.
func FolderAdvice(dir string, names []string, uid int) string {
	info, err := os.Stat(dir)
	switch {
	case err != nil || uid == 0:
		return ""
	case isClosedTo(info, uid) && ownerOf(info) != 0: // giving this folder away would break the agent that it is for
		return fmt.Sprintf("%s belongs to the user %s: run the agent as that user, or choose another data_dir", dir, Name(ownerOf(info)))
	case isClosedTo(info, uid):
		return describe(dir, info, dir, uid)
	}
	for _, name := range names {
		if advice := treeAdvice(dir, filepath.Join(dir, name), uid); advice != "" {
			return advice
		}
	}
	return ""
}

// treeAdvice implements FolderAdvice for path and everything below it. top is the folder that chown must get to reach path.
func treeAdvice(top, path string, uid int) string {
	info, err := os.Stat(path)
	if err != nil {
		return ""
	}
	if folder.IsLink(path) { // chown -R follows no symlinks
		top = path
	}
	if isClosedTo(info, uid) {
		return describe(path, info, top, uid)
	}
	if !info.IsDir() {
		return ""
	}
	entries, _ := folder.Entries(path) // a folder that cannot be read for another reason has no advice here
	for _, e := range entries {
		if advice := treeAdvice(top, filepath.Join(path, e.Name()), uid); advice != "" {
			return advice
		}
	}
	return ""
}

func describe(path string, info fs.FileInfo, top string, uid int) string {
	return fmt.Sprintf("%s belongs to the user %s, and not to %s. %s", path, Name(ownerOf(info)), Name(uid), GiveBack(top, uid))
}

// GiveBack says how to give the folder top and its files to the user uid.
func GiveBack(top string, uid int) string {
	if target, err := filepath.EvalSymlinks(top); err == nil {
		top = target
	}
	if abs, err := filepath.Abs(top); err == nil {
		top = abs
	}
	return fmt.Sprintf("To give the files back, run as root: chown -R %s %s", shell.Word(Name(uid)), shell.Word(top))
}

func isForeign(info fs.FileInfo, uid int) bool { return ownerOf(info) >= 0 && ownerOf(info) != uid }

// isClosedTo reports whether a file belongs to another user than uid, and only that user may read it. For a folder, it reports whether
// only that user may write to it. It assumes that uid is in the file's group.
func isClosedTo(info fs.FileInfo, uid int) bool {
	needed := fs.FileMode(0o044)
	if info.IsDir() {
		needed = 0o022
	}
	return isForeign(info, uid) && info.Mode()&needed == 0
}
