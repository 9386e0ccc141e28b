package backup

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"lictor/internal/atomicfile"
)

// store is a place for backups: a folder or a bucket.
type store interface {
	// list returns the sizes of the files whose names begin with prefix, by name.
	list(ctx context.Context, prefix string) (map[string]int64, error)
	// put creates a file with the bytes that write produces. After an error, a partial file may remain.
	put(ctx context.Context, name string, write func(io.Writer) error) error
	get(ctx context.Context, name string) (io.ReadCloser, error)
	remove(ctx context.Context, name string) error
}

// renamer is a store in which a file can be incomplete, and can be renamed. A bucket is not a renamer: it has only
// complete files, and could rename only by copying. With versioning or Object Lock, it would then keep both copies.
type renamer interface {
	rename(ctx context.Context, from, to string) error
}

// folder is a store on this machine.
type folder string

func (f folder) path(name string) string { return filepath.Join(string(f), name) }

func (f folder) list(_ context.Context, prefix string) (map[string]int64, error) {
	entries, err := os.ReadDir(string(f))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	sizes := map[string]int64{}
	for _, e := range entries {
		if !e.Type().IsRegular() || !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		if info, err := e.Info(); err == nil { // otherwise it has just been deleted
			sizes[e.Name()] = info.Size()
		}
	}
	return sizes, err
}

func (f folder) put(_ context.Context, name string, write func(io.Writer) error) error {
	if err := os.MkdirAll(string(f), 0o700); err != nil {
		return err
	}
	file, err := os.OpenFile(f.path(name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if err = write(file); err == nil {
		err = file.Sync()
	}
	return errors.Join(err, file.Close())
}

func (f folder) get(_ context.Context, name string) (io.ReadCloser, error) {
	if info, err := os.Lstat(f.path(name)); err == nil && !info.Mode().IsRegular() { // a symlink could lead to any secret
		return nil, errors.New(f.path(name) + " is not a regular file")
	}
	return os.Open(f.path(name))
}

func (f folder) rename(_ context.Context, from, to string) error {
	if err := os.Rename(f.path(from), f.path(to)); err != nil {
		return err
	}
	return atomicfile.SyncDir(string(f))
}

func (f folder) remove(_ context.Context, name string) error { return os.Remove(f.path(name)) }
