package storage

import (
	"os"
	"path/filepath"
	"testing"
)

func TestStartedEmpty(t *testing.T) {
	startedEmpty := func(dir string) bool {
		st, err := Open(*storageConfig(dir))
		noError(t, err)
		defer st.Close()
		return st.StartedEmpty
	}
	withInfo := func(dir, text string) string {
		noError(t, os.MkdirAll(filepath.Join(dir, "raft"), 0o700))
		noError(t, os.WriteFile(filepath.Join(dir, "raft", peersInfo), []byte(text), 0o600))
		return dir
	}
	const ofConsul = "\nAs of Consul 0.7.0, ..."

	dir := t.TempDir()
	if !startedEmpty(dir) || !startedEmpty(withInfo(dir, peersInfoText)) {
		t.Error("a new log counts as Consul's")
	}
	if startedEmpty(withInfo(dir, ofConsul)) {
		t.Error("Consul's folder wal counts as new")
	}
	dir = withInfo(t.TempDir(), ofConsul)
	for _, start := range []string{"first", "second"} {
		if !startedEmpty(dir) {
			t.Errorf("at the %s start, the log counts as Consul's, although an operator has deleted Consul's", start)
		}
	}
	if s := newBoltServer(t); s.StartedEmpty {
		t.Error("raft.db counts as new")
	}
}
