package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func treeOf(t *testing.T, root string) (paths []string) {
	err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		paths = append(paths, strings.TrimPrefix(path, root))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return paths
}

func createFiles(dir string, names ...string) (err error) {
	for _, name := range names {
		path := filepath.Join(dir, name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600))
	}
	return err
}

func TestAFailedBuildLeavesNothing(t *testing.T) {
	errFill := errors.New("it has failed")
	for name, prepare := range map[string]func(root, dir string) error{
		"no folder":       func(string, string) error { return nil },
		"an empty folder": func(_, dir string) error { return os.MkdirAll(dir, 0o700) },
		"other files":     func(_, dir string) error { return createFiles(dir, "authority/ca-key.pem", "notes", lockName) },
		"raft on another disk": func(root, dir string) error {
			disk := filepath.Join(root, "disk")
			return errors.Join(os.Mkdir(disk, 0o700), os.MkdirAll(dir, 0o700), os.Symlink(disk, filepath.Join(dir, "raft")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			dir := filepath.Join(root, "lib", "data")
			if err := errors.Join(os.Chmod(root, 0o700), prepare(root, dir)); err != nil {
				t.Fatal(err)
			}
			before := treeOf(t, root)
			err := Build(dir, func() error {
				return errors.Join(createFiles(dir, "node-id", "raft/wal/1", "raft/cluster", "authority/member.pem"), errFill)
			})
			if after := treeOf(t, root); !errors.Is(err, errFill) || !slices.Equal(before, after) {
				t.Errorf("Build returns %v, and has changed the files from %q to %q", err, before, after)
			}
		})
	}
}

func TestOnlyAFinishedBuildCanBeOpened(t *testing.T) {
	dir, crashed := t.TempDir(), filepath.Join(t.TempDir(), "copy")
	err := Build(dir, func() error { return errors.Join(createFiles(dir, "node-id"), os.CopyFS(crashed, os.DirFS(dir))) })
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(crashed); err == nil || !strings.Contains(err.Error(), "was interrupted") {
		t.Errorf("the folder of a killed process opens with the error %v", err)
	}
	d, err := Open(dir)
	if err != nil {
		t.Fatalf("the finished folder does not open: %v", err)
	}
	d.Close()
}
