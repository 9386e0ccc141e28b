// Package folder reads a folder of data_dir whose parts may be on other disks. The folder and its subfolders may be symlinks or
// mount points. The package follows these symlinks: package datadir has checked them at the start.
package folder

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// IsLostAndFound reports whether e is the folder lost+found, which is at the top of many file systems. Only root may read it.
func IsLostAndFound(e fs.DirEntry) bool { return e.IsDir() && e.Name() == "lost+found" }

// Entries is like os.ReadDir, without lost+found.
func Entries(dir string) ([]fs.DirEntry, error) {
	entries, err := os.ReadDir(dir)
	return slices.DeleteFunc(entries, IsLostAndFound), err
}

// HasFiles reports whether there is a file in dir or below it. It also returns true if a folder cannot be read.
func HasFiles(dir string) bool {
	entries, err := Entries(dir)
	if err != nil {
		return !errors.Is(err, fs.ErrNotExist)
	}
	return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Type().IsRegular() || HasFiles(filepath.Join(dir, e.Name())) })
}

// IsLink reports whether path is a symlink.
func IsLink(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.Mode()&fs.ModeSymlink != 0
}
