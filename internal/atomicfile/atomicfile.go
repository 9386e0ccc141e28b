// Package atomicfile replaces files such that a crash leaves either the old or the new
// content.
//
// Some file systems, such as SMB shares and FAT, refuse to set modes. That is no error here: IsExposed tells callers when to warn.
package atomicfile

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
)

// Write writes a file with the given mode, whatever the umask is. When Write returns nil, the file is durable. Other
// programs never see partial content, and never see the new content of a secret file with a wider mode. If path is a
// symlink, Write replaces the symlink and not its target.
//
// A file that has this content already is kept, with its modification time. That needs no room on the disk.
func Write(path string, b []byte, mode fs.FileMode) error {
	if !keep(path, b, mode, (*os.File).Sync) {
		if err := write(path, b, mode, (*os.File).Sync); err != nil {
			return err
		}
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

// sector is the number of bytes that every disk writes as a whole.
const sector = 512

// WriteUnsynced is like Write, but does not wait for the disk. After a crash of the machine, and not only
// of the program, the file may have its old content or be empty.
//
// If a file fits into one sector and keeps its size and mode, WriteUnsynced overwrites it, which costs a fifth of replacing it. A
// crash cannot tear such a write, but a program that reads the file at that moment may see a mix of both contents.
func WriteUnsynced(path string, b []byte, mode fs.FileMode) error {
	skipSync := func(*os.File) error { return nil }
	if len(b) <= sector && writeInPlace(path, b, mode) || keep(path, b, mode, skipSync) {
		return nil
	}
	return write(path, b, mode, skipSync)
}

// writeInPlace writes b into the file at path, if that is a file of this user with the same size and the mode. It reports success.
func writeInPlace(path string, b []byte, mode fs.FileMode) bool {
	f, info := openOfSize(path, len(b))
	if f == nil {
		return false
	}
	if info.Mode() != mode {
		f.Close()
		return false
	}
	_, err := f.Write(b)
	return errors.Join(err, f.Close()) == nil
}

// keep reports whether path is a file of this user with the content b. It gives such a file the mode, and calls finish.
func keep(path string, b []byte, mode fs.FileMode, finish func(*os.File) error) bool {
	f, info := openOfSize(path, len(b))
	if f == nil {
		return false
	}
	defer f.Close()
	if present, err := io.ReadAll(f); err != nil || !bytes.Equal(present, b) {
		return false
	}
	return (info.Mode() == mode || f.Chmod(mode) == nil) && finish(f) == nil
}

// openOfSize opens path for reading and writing. It returns nil unless path is a regular file of this user with this size.
func openOfSize(path string, size int) (*os.File, fs.FileInfo) {
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() || info.Size() != int64(size) || !isOurs(info) {
		return nil, nil
	}
	f, err := os.OpenFile(path, os.O_RDWR|syscall.O_NONBLOCK, 0) // Windows syncs only a file that is open for writing
	if err != nil {
		return nil, nil
	}
	if opened, err := f.Stat(); err != nil || !os.SameFile(info, opened) {
		f.Close()
		return nil, nil
	}
	return f, info
}

// IsDiskFull reports whether err means that a disk has no space or no inodes left, or that the user's quota is used up.
func IsDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// write writes b to a temporary file beside path, and renames that file to path. It calls finish before it closes the file.
func write(path string, b []byte, mode fs.FileMode, finish func(*os.File) error) (err error) {
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*") // with mode 0600
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			os.Remove(f.Name())
		}
	}()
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
