package storage

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

func TestSnapshotFolderReadsWhatTheLibraryDoes(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	folder := snapshotFolder{dir, hclog.NewNullLogger()}
	library, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, folder.log)
	if err != nil {
		t.Fatal(err)
	}
	const unfinished = 12
	for index := uint64(9); index <= unfinished; index++ {
		sink, err := folder.Create(1, index, 2, raft.Configuration{}, 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		if index == unfinished {
			defer sink.Cancel()
		} else if _, err := io.WriteString(sink, "state"); errors.Join(err, sink.Close()) != nil {
			t.Fatal("the snapshot was not written")
		}
	}
	want, _ := library.List()
	if got, err := folder.List(); err != nil || len(got) != snapshotsKept || !reflect.DeepEqual(got, want) {
		t.Fatalf("the list is %v (%v), want %v", got, err, want)
	}
	meta, r, err := folder.Open(want[0].ID)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	if state, _ := io.ReadAll(r); string(state) != "state" || !reflect.DeepEqual(meta, want[0]) {
		t.Errorf("the snapshot is %v with %q", meta, state)
	}
	if err := os.WriteFile(filepath.Join(dir, snapshotDir, meta.ID, "state.bin"), []byte("other"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := folder.Open(meta.ID); err == nil {
		t.Error("a damaged snapshot opens")
	}
}
