// Package atomicfile replaces files such that a crash leaves either the old or the new
// content.
//
// Some file systems, such as SMB shares and FAT, refuse to set modes. That is no error here: IsExposed tells callers when to warn.
package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
)

// Write writes a file with the given mode, whatever the umask is. When Write returns nil, the file is durable. Other
// programs never see partial content, and never see the new content of a secret file with a wider mode. If path is a
// symlink, Write replaces the symlink and not its target.
func Write(path string, b []byte, mode fs.FileMode) error {
	if err := write(path, b, mode, (*os.File).Sync); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// WriteLike is like Write, but the file gets the mode, the owner and the group of model.
func WriteLike(path string, b []byte, model fs.FileInfo) error {
	finish := func(f *os.File) error {
		if err := chownLike(f, model); err != nil {
			return err
		}
		_ = f.Chmod(model.Mode().Perm())
		return f.Sync()
	}
	if err := write(path, b, 0o600, finish); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// WriteUnsynced is like Write, but does not wait for the disk. After a crash of the machine, and not only
// of the program, the file may have its old content or be empty.
func WriteUnsynced(path string, b []byte, mode fs.FileMode) error {
	return write(path, b, mode, func(*os.File) error { return nil })
}

// write writes b to a temporary file beside path, and renames that file to path. It calls finish before it closes the file.
func write(path string, b []byte, mode fs.FileMode, finish func(*os.File) error) error {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*") // with mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(b)
	_ = f.Chmod(mode) // if this fails, the file is as private as its file system permits
	if err := errors.Join(err, finish(f), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

// SyncDir makes the entries of dir durable: after a crash, new and renamed files are there, and removed files are not.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" { // Windows cannot sync a directory
		return nil
	}
	d, err := os.Open(dir)
	if errors.Is(err, fs.ErrPermission) { // a drop folder takes files, but cannot be opened
		return nil
	}
	if err != nil {
		return err
	}
	err = d.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) { // some network file systems cannot sync a directory
		err = nil
	}
	return errors.Join(err, d.Close())
}

// IsExposed reports whether the modes of a file and of its folder let other users than the owner read the file.
func IsExposed(path string) bool {
	file, fileErr := os.Stat(path)
	dir, dirErr := os.Stat(filepath.Dir(path))
	if fileErr != nil || dirErr != nil || runtime.GOOS == "windows" {
		return false
	}
	return file.Mode()&0o044 != 0 && dir.Mode()&0o011 != 0
}
