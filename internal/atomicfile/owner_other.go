//go:build !unix

package atomicfile

import (
	"io/fs"
	"os"
)

// chownLike does nothing on Windows, where a new file inherits the permissions of its folder.
func chownLike(*os.File, fs.FileInfo) error { return nil }

// isOurs returns true on Windows, where the permissions of its folder protect a file.
func isOurs(fs.FileInfo) bool { return true }

// isOursOrRoots returns false on Windows, where this package does not read owners.
func isOursOrRoots(fs.FileInfo) bool { return false }
