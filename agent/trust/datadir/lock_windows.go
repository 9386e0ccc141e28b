package datadir

import (
	"errors"
	"os"

	"golang.org/x/sys/windows"
)

// noFollow is 0, because Windows has no O_NOFOLLOW.
const noFollow = 0

// lockFile locks f for this process. It does not wait.
func lockFile(f *os.File) error {
	const flags = windows.LOCKFILE_EXCLUSIVE_LOCK | windows.LOCKFILE_FAIL_IMMEDIATELY
	err := windows.LockFileEx(windows.Handle(f.Fd()), flags, 0, 1, 0, &windows.Overlapped{})
	if errors.Is(err, windows.ERROR_LOCK_VIOLATION) {
		return errLocked
	}
	return err
}
