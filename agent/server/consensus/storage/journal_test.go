package storage

import (
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// A new server gets a snapshot while its log is empty, so Raft has nothing to clear. The first deletion comes much later.
func TestConflictingEntriesAreDeletedAfterASnapshotOnAnEmptyLog(t *testing.T) {
	j := &journal{LogStore: raft.NewInmemStore(), disk: &disk{}, damage: newDamage(hclog.NewNullLogger())}
	j.setNewestSnapshot(10, 1)
	j.justRestored.Store(true)
	if err := j.StoreLogs([]*raft.Log{{Index: 11, Term: 1}, {Index: 12, Term: 1}}); err != nil {
		t.Fatal(err)
	}
	if err := j.DeleteRange(12, 12); err != nil {
		t.Fatal(err)
	}
	if last, _ := j.LastIndex(); last != 11 {
		t.Errorf("the log ends with entry %d, want 11", last)
	}
}
