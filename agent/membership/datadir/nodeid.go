package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/go-uuid"
	"github.com/shirou/gopsutil/v4/host"

	"lictor/agent/config"
	"lictor/atomicfile"
)

// NodeID returns this node's ID and, unless the agent keeps nothing on disk, writes it to
// DATA/node-id. It is, in this order: the configured ID, the one in the file, the host's
// ID if the configuration allows that, or a random one.
func NodeID(n config.Node) (id string, err error) {
	path, onDisk := filepath.Join(n.DataDir, "node-id"), n.DataDir != "" && !n.Dev
	if n.ID == "" && onDisk {
		if id, err = readNodeID(path); !errors.Is(err, fs.ErrNotExist) {
			return id, err
		}
	}
	if id, err = newNodeID(n); err != nil || !onDisk {
		return id, err
	}
	if b, err := os.ReadFile(path); err == nil && string(b) == id {
		return id, nil
	}
	return id, atomicfile.Write(path, []byte(id), 0o600)
}

func readNodeID(path string) (string, error) {
	if st, err := os.Lstat(path); err == nil && !st.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a plain file (symlinks are not followed)", path)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	id := strings.ToLower(strings.TrimSpace(string(b)))
	if _, err := uuid.ParseUUID(id); err != nil {
		return "", fmt.Errorf("%s: %w; remove the file to get a new id", path, err)
	}
	return id, nil
}

func newNodeID(n config.Node) (string, error) {
	if n.ID != "" {
		return n.ID, nil
	}
	if !n.DisableHostNodeID {
		if info, err := host.Info(); err == nil {
			id := strings.ToLower(info.HostID)
			if _, err := uuid.ParseUUID(id); err == nil {
				return id, nil
			}
		}
	}
	return uuid.GenerateUUID()
}
