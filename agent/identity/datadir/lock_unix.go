//go:build unix

package datadir

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"lictor/rpc/wire"
)

// noFollow makes opening a symlink fail, even if it was created a moment ago.
const noFollow = unix.O_NOFOLLOW

// otherWriters describes the users who can write to dir, besides root and the agent's user. It returns "" if there are none. Such a
// user could create a symlink there while the agent runs.
func otherWriters(dir string) string {
	st, err := os.Stat(dir)
	if err != nil {
		return ""
	}
	owner, ok := st.Sys().(*syscall.Stat_t)
	switch {
	case ok && owner.Uid != 0 && int(owner.Uid) != os.Geteuid():
		return fmt.Sprintf("its owner, the user %d", owner.Uid)
	case st.Mode()&os.ModeSticky != 0: // other users cannot replace the agent's files
		return ""
	case st.Mode()&0o002 != 0:
		return "everybody"
	case st.Mode()&0o020 != 0:
		return "its group"
	}
	return ""
}

// checkOwner keeps the way back to Consul open. It returns an error if this agent runs as root (euid is 0) and dir has the data of
// Consul, which ran as another user. That user could not read the files of root, so Consul could not start again. A folder in which
// Lictor has run before, and which therefore has the lock file, is not checked.
func checkOwner(dir string, euid int) error {
	if _, err := os.Lstat(filepath.Join(dir, lockName)); err == nil || euid != 0 {
		return nil
	}
	st, err := os.Lstat(filepath.Join(dir, "serf", "local.snapshot")) // both servers and clients of Consul write this file
	if err != nil {
		return nil
	}
	owner, ok := st.Sys().(*syscall.Stat_t)
	if !ok || owner.Uid == 0 {
		return nil
	}
	id := strconv.Itoa(int(owner.Uid))
	name, sudo := id, "#"+id
	if u, err := user.LookupId(id); err == nil {
		name, sudo = u.Username, u.Username
	}
	return fmt.Errorf("%s has the data of Consul, which belongs to the user %s, and this agent runs as root: "+
		"%s could not read its files on the way back. Nothing was changed. "+
		"Start it with: sudo -u %s lictor agent, and the same arguments (systemd: User=%s; in a container: --user %s). "+
		"If root is to keep the data, run first: chown -R root %s",
		dir, name, name, wire.ShellWord(sudo), name, id, wire.ShellWord(dir))
}

// lockFile locks f for this process. It does not wait.
func lockFile(f *os.File) error {
	switch err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); {
	case errors.Is(err, unix.EWOULDBLOCK):
		return errLocked
	case errors.Is(err, unix.ENOLCK), errors.Is(err, unix.ENOSYS), errors.Is(err, unix.EOPNOTSUPP):
		return errNoLocks
	default:
		return err
	}
}
