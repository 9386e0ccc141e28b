package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// WritePrepared is like Write, for a small file that an operator may have prepared: as a mount point in a container, or in a folder
// that only root can change. Such a file cannot be replaced, so WritePrepared overwrites it, which is not atomic. It never follows a
// symlink, and does not write into a file that another user may have put in its way.
func WritePrepared(path string, b []byte, mode fs.FileMode) error {
	err := Write(path, b, mode)
	if err == nil {
		return nil
	}
	info, statErr := os.Lstat(path)
	if statErr != nil || !info.Mode().IsRegular() {
		return err
	}
	mayBeMountPoint := errors.Is(err, syscall.EBUSY) || errors.Is(err, syscall.EROFS)
	isInClosedFolder := errors.Is(err, fs.ErrPermission) && isOursOrRoots(info)
	if mayBeMountPoint || isInClosedFolder {
		return overwrite(path, info, b, mode)
	}
	return err
}

// overwrite writes b into the file at path, if that is still the file that info describes.
func overwrite(path string, info fs.FileInfo, b []byte, mode fs.FileMode) error {
	f, err := os.OpenFile(path, os.O_WRONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if opened, err := f.Stat(); err != nil || !os.SameFile(info, opened) {
		return errors.New(path + " was replaced while it was opened")
	}
	_ = f.Chmod(info.Mode() & mode) // only the owner may do that
	if _, err := f.Write(b); err != nil {
		return err
	}
	return errors.Join(f.Truncate(int64(len(b))), f.Sync())
}
