package storage

import (
	"errors"
	"testing"

	"github.com/hashicorp/raft"
)

// A snapshot must leave space for the log. The disk is measured once for each measureEveryBytes, and not for each write.
func TestASnapshotStopsBeforeTheDiskIsFull(t *testing.T) {
	t.Parallel()
	const total = 1 << 30
	free := uint64(total)
	d := newDisk(t.TempDir(), 0, func(string) (uint64, uint64, error) { return free, total, nil })
	d.nextSnapshot = func() uint64 { return 0 }
	sink := &snapshotSink{SnapshotSink: &raft.DiscardSnapshotSink{}, journal: &journal{disk: d}}
	if _, err := sink.Write(make([]byte, measureEveryBytes)); err != nil {
		t.Fatalf("on an empty disk: %v", err)
	}
	free = d.fileSize
	if _, err := sink.Write(make([]byte, measureEveryBytes-1)); err != nil {
		t.Fatalf("before the next measurement: %v", err)
	}
	if n, err := sink.Write([]byte{0}); n != 0 || !errors.Is(err, errNoSpace) {
		t.Errorf("with room only for the log: wrote %d bytes, error %v", n, err)
	}
}
