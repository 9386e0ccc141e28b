package storage

import (
	"os"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// The term and the vote of Raft are in a file of bbolt. The one in testdata was written with its
// version 1.3.6, and must stay readable: a server that forgets its vote may vote twice.
func TestFilesOfAnOlderLibrary(t *testing.T) {
	cfg := Config{DataDir: t.TempDir(), SegmentSize: 16 << 10, Log: hclog.NewNullLogger(), CheckEntry: func([]byte) error { return nil }}
	cfg.Checked = func(StoredLog) error { return nil }
	if err := os.CopyFS(cfg.DataDir, os.DirFS("testdata/bbolt-1.3.6")); err != nil {
		t.Fatal(err)
	}
	for term := uint64(7); term < 9; term++ { // the second time, this library has written the file
		st, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		for key, want := range map[string]uint64{"CurrentTerm": term, "LastVoteTerm": 7} {
			if got, err := st.Stable.GetUint64([]byte(key)); got != want || err != nil {
				t.Errorf("%s is %d, %v; want %d", key, got, err, want)
			}
		}
		if vote, err := st.Stable.Get([]byte("LastVoteCand")); string(vote) != "127.0.0.1:8300" || err != nil {
			t.Errorf("the vote was for %q, %v", vote, err)
		}
		var entry raft.Log
		if last, err := st.Logs.LastIndex(); last != term-4 || err != nil {
			t.Errorf("the log ends at %d, %v", last, err)
		}
		if err := st.Logs.GetLog(3, &entry); string(entry.Data) != "entry" || err != nil {
			t.Errorf("entry 3 is %q, %v", entry.Data, err)
		}
		if err := st.Stable.SetUint64([]byte("CurrentTerm"), term+1); err != nil {
			t.Fatal(err)
		}
		if err := st.Logs.StoreLog(&raft.Log{Index: term - 3, Term: term, Type: raft.LogCommand, Data: []byte("next")}); err != nil {
			t.Fatal(err)
		}
		if err := st.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
