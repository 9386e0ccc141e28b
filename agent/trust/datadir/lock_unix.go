//go:build unix

package datadir

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// noFollow makes opening a symlink fail, even if it was created a moment ago.
const noFollow = unix.O_NOFOLLOW

// lockFile locks f for this process. It does not wait.
func lockFile(f *os.File) error {
	switch err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); {
	case errors.Is(err, unix.EWOULDBLOCK):
		return errLocked
	case errors.Is(err, unix.ENOLCK), errors.Is(err, errors.ErrUnsupported), errors.Is(err, unix.EINVAL), errors.Is(err, unix.EPERM):
		return errNoLocks
	default:
		return err
	}
}
