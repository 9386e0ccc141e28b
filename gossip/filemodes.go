package gossip

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"github.com/hashicorp/go-hclog"
)

// This file keeps the snapshot and the keyring file readable by their owner only.

// secureDir creates the folder of the pool's files with mode 0700, and the snapshot with mode 0600. Serf would create
// world-readable files. secureDir also restricts the mode of the keyring file, which an operator may have copied here.
func (c Config) secureDir(log hclog.Logger) error {
	for _, path := range []string{c.SnapshotPath, c.Keyring.Path} {
		if path == "" {
			continue
		}
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		st, err := os.Lstat(path)
		if err == nil && st.Mode()&os.ModeSymlink != 0 {
			return fmt.Errorf("gossip: %s is a symlink, which is not followed", path)
		}
		if path == c.Keyring.Path && err == nil && isExposed(st) {
			log.Warn("other users could read the gossip keys. If one of them may have done that, change the key: lictor keyring -rotate",
				"file", path, "mode", st.Mode())
			if err := restrictToOwner(path); err != nil {
				log.Warn("other users can still read the gossip keys: give the file to the agent's user, and chmod 600 it", "file", path, "error", err)
			}
		}
	}
	if c.SnapshotPath == "" {
		return nil
	}
	f, err := os.OpenFile(c.SnapshotPath, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_ = restrictToOwner(c.SnapshotPath) // a share may refuse that, and the snapshot has no secrets
	return f.Close()
}

// restrictToOwner lets only the owner of a file read it. path is "" if the pool keeps no such file.
func restrictToOwner(path string) error {
	if path == "" {
		return nil
	}
	st, err := os.Lstat(path)
	if err != nil || !isExposed(st) {
		return nil // there is nothing to do
	}
	return os.Chmod(path, 0o600)
}

// isExposed reports whether users other than the owner may use a file.
func isExposed(st os.FileInfo) bool {
	return st.Mode().IsRegular() && st.Mode().Perm()&0o077 != 0 && runtime.GOOS != "windows"
}
