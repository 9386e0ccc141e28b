package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"uuid"

	"github.com/shirou/gopsutil/v4/host"

	"lictor/internal/atomicfile"
	"lictor/internal/text/uuidtext"
)

// IDSettings says where the ID of a node comes from.
type IDSettings struct {
	Configured string // node_id, or ""
	FromHost   bool   // a new ID may be the ID of the host
}

// NodeID returns this node's ID, and writes it to the file node-id in dir, unless dir is "". The ID is, in this order: the
// configured ID, the one in the file, the host's ID if the settings allow that, or a random one.
func NodeID(dir string, s IDSettings) (id string, err error) {
	path, onDisk := filepath.Join(dir, "node-id"), dir != ""
	if s.Configured == "" && onDisk {
		id, err = readNodeID(path)
		if !errors.Is(err, fs.ErrNotExist) {
			return id, err
		}
	}
	id = newNodeID(s)
	if !onDisk {
		return id, nil
	}
	if b, err := os.ReadFile(path); err == nil && string(b) == id {
		return id, nil
	}
	return id, atomicfile.Write(path, []byte(id), 0o600)
}

// ForgetNodeID removes the file node-id from dir, if it is there.
func ForgetNodeID(dir string) error { return os.RemoveAll(filepath.Join(dir, "node-id")) }

func readNodeID(path string) (string, error) {
	if st, err := os.Lstat(path); err == nil && !st.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a regular file (symlinks are not followed)", path)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	id := strings.ToLower(strings.TrimSpace(string(b)))
	if err := uuidtext.Check(id); err != nil {
		return "", fmt.Errorf("%s: %w; restore this node's id, or remove the file to get a new id. "+
			"A server with a new id has no vote, so the only server then needs a recovery (see raft/peers.info)", path, err)
	}
	return id, nil
}

// newNodeID returns the configured ID, or the host's ID if s allows that and it is a UUID, or else a random ID.
func newNodeID(s IDSettings) string {
	if s.Configured != "" {
		return s.Configured
	}
	if s.FromHost {
		if info, err := host.Info(); err == nil {
			if id := strings.ToLower(info.HostID); uuidtext.Valid(id) {
				return id
			}
		}
	}
	return uuid.NewV4().String()
}
