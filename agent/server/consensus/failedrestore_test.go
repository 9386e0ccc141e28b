package consensus_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus"
)

// heldSnapshots is a state machine whose snapshots pass a valve before they are written.
type heldSnapshots struct {
	raft.BatchingFSM
	*valve
}

func (m heldSnapshots) Snapshot() (raft.FSMSnapshot, error) {
	s, err := m.BatchingFSM.Snapshot()
	return heldSnapshot{s, m.valve}, err
}

type heldSnapshot struct {
	raft.FSMSnapshot
	*valve
}

func (s heldSnapshot) Persist(sink raft.SnapshotSink) error {
	s.pass()
	return s.FSMSnapshot.Persist(sink)
}

// heldReader passes a valve before each read.
type heldReader struct {
	io.Reader
	*valve
}

func (r heldReader) Read(b []byte) (int, error) {
	r.pass()
	return r.Reader.Read(b)
}

// A restore that fails before it has replaced the state is over. Otherwise consistent reads would wait for it for ever, and the
// leader would take minutes to resign.
func TestAFailedRestoreIsOver(t *testing.T) {
	t.Parallel()
	for _, cause := range []string{"unreadable", "too short", "unknown version", "marker not written"} {
		for _, meetsOwnSnapshot := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, own snapshot=%t", cause, meetsOwnSnapshot), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { checkFailedRestore(t, cause, meetsOwnSnapshot) })
			})
		}
	}
}

func checkFailedRestore(t *testing.T, cause string, meetsOwnSnapshot bool) {
	var saving, reading valve
	dir := t.TempDir()
	s := leader(t, newNetwork(t).start("a", dir, func(c *consensus.Config) {
		alone(c)
		c.FSM = heldSnapshots{c.FSM, &saving}
	}))
	s.put(t, "x")

	const state = `["restored"]`
	marker := filepath.Join(dir, "raft", "restoring")
	meta, source := &raft.SnapshotMeta{Version: raft.SnapshotVersionMax}, io.Reader(strings.NewReader(state))
	switch cause {
	case "unreadable":
		source = iotest.ErrReader(errDisk)
	case "too short":
		source = io.LimitReader(source, 1)
	case "unknown version":
		meta.Version++
	case "marker not written":
		if err := os.Mkdir(marker, 0o700); err != nil {
			t.Fatal(err)
		}
	}

	saving.shut()
	reading.shut()
	if meetsOwnSnapshot {
		s.Raft().Snapshot()
		synctest.Wait()
	}
	result := make(chan error)
	merge := func() (io.Reader, int64, error) { return heldReader{source, &reading}, int64(len(state)), nil }
	go func() { result <- s.Restore(t.Context(), meta, merge, func() {}) }()
	synctest.Wait()
	saving.open()
	synctest.Wait()
	reading.open()
	if <-result == nil {
		t.Fatal("the restore has not failed")
	}

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := s.VerifyLeader(ctx); err != nil {
		t.Errorf("a consistent read: %v", err)
	}
	if _, err := os.Stat(marker); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%s is still there: %v", marker, err)
	}
	s.put(t, "y")
	if got := s.fsm.all(); !slices.Equal(got, []string{"x", "y"}) {
		t.Errorf("has %q", got)
	}
}

// Raft stops waiting for the pending writes when a restore begins. If the restore fails, they are committed all the same.
func TestALeaderAppliesTheWritesThatAFailedRestoreHasAborted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, followers := frailCluster(t, 3, 0, 0)
		err := lead.Restore(t.Context(), &raft.SnapshotMeta{Version: raft.SnapshotVersionMax}, func() (io.Reader, int64, error) {
			slowDown(100*time.Millisecond, followers...)
			lead.beginWrite(t, "pending")
			synctest.Wait()
			return iotest.ErrReader(errDisk), 1, nil
		}, func() {})
		if err == nil {
			t.Fatal("the restore has succeeded")
		}
		allHave(t, "pending", followers...)
		if err := lead.VerifyLeader(t.Context()); err != nil || !slices.Contains(lead.fsm.all(), "pending") {
			t.Errorf("a consistent read gets %q, %v", lead.fsm.all(), err)
		}
	})
}
