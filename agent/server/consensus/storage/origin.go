package storage

import (
	"bytes"
	"os"
	"path/filepath"

	"lictor/internal/folder"
)

// This file finds out whether Lictor or Consul has created the folder wal. A Consul that has created it reads it again after a rollback.
// Another one may ignore it, and start with an empty raft.db.
//
// The two programs write the same format. But each writes peers.info only if that file is missing, and only Consul's text names Consul.

// createdByLictor reports whether the log in the folder wal of dir is Lictor's, or is about to be created.
func createdByLictor(dir string) bool {
	info := filepath.Join(dir, peersInfo)
	text, _ := os.ReadFile(info) // if in doubt, the answer is true
	if !bytes.Contains(text, []byte("Consul")) {
		return true
	}
	if folder.HasFiles(filepath.Join(dir, walDir)) {
		return false
	}
	os.Remove(info) // it is left from a log that was deleted, and recoverPeers writes it again
	return true
}
