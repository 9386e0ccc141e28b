package consensus

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/types"
)

// The log and the snapshots have all tokens and every value of the key-value store, so only the agent's user may read
// them. The libraries create files that everybody may read, and so does Consul. This file changes the
// modes: of all files at the start, and of each later one when it has been created. Until then, the mode of the folder
// keeps others out.
//
// The umask of the process would be simpler. It would also change the log file, which others may be meant to read, and
// what the scripts of checks write.

// onlyOwner removes the permissions of the group and of others from everything below path. Some of it can belong to
// another user, who alone may change that. onlyOwner goes on with the rest, and returns the errors.
func onlyOwner(path string, chmod func(string, fs.FileMode) error) error {
	var failed error
	err := filepath.WalkDir(path, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.Type()&fs.ModeSymlink == 0 {
			var info fs.FileInfo
			if info, err = d.Info(); err == nil && info.Mode().Perm()&0o077 != 0 {
				err = chmod(path, info.Mode().Perm()&0o700)
			}
		}
		if !errors.Is(err, fs.ErrNotExist) {
			failed = errors.Join(failed, err)
		}
		return nil
	})
	return errors.Join(failed, err)
}

// privateFS creates the files of the log.
type privateFS struct{ *walfs.FS }

// Create implements types.VFS.
func (p privateFS) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := p.FS.Create(dir, name, size)
	_ = onlyOwner(filepath.Join(dir, name), os.Chmod) // if the disk has no modes, the start has warned of that
	return f, err
}
