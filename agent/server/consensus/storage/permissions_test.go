package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// A file of another user does not keep a server from starting, and not from closing the others.
func TestFilesOfAnotherUserAreLeftOut(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, name := range []string{"a", "b", "c"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	var changed []string
	err := restrictToOwner(dir, func(path string, mode fs.FileMode) error {
		if filepath.Base(path) == "b" {
			return &fs.PathError{Op: "chmod", Path: path, Err: fs.ErrPermission}
		}
		changed = append(changed, fmt.Sprintf("%s %v", filepath.Base(path), mode))
		return nil
	})
	if !errors.Is(err, fs.ErrPermission) || !slices.Contains(changed, "a -rw-------") || !slices.Contains(changed, "c -rw-------") {
		t.Errorf("changed %q, %v", changed, err)
	}
}
