package consensus

import (
	"errors"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"lictor/test/harness/library"
)

// Each line whose level raftLogger lowers is a warning or an error in the source of Raft.
//
// What we rely on in Raft: the texts of its warnings and errors, and of "cannot take snapshot now".
// Why: it logs normal steps as faults, and has no error value for that refusal.
func TestLogLinesOfRaft(t *testing.T) {
	t.Parallel()
	theirs := library.Read(t, "github.com/hashicorp/raft").Texts("Warn", "Error")
	for _, line := range slices.Concat(routineLines, electionLines, peerLines, missingEntryLines) {
		if !slices.Contains(theirs, line) {
			t.Errorf("Raft has no warning or error %q", line)
		}
	}
}

// The level of a line depends on its error, and on the time since the start.
func TestRaftWarnsOnlyOfFaults(t *testing.T) {
	for _, tt := range []struct {
		msg     string
		err     error
		running time.Duration
		fault   bool
	}{
		{"failed to heartbeat to", io.EOF, 0, false},
		{"failed to heartbeat to", errors.New("dial tcp: connect: connection refused"), 0, false},
		{"failed to heartbeat to", errors.New("the peer's certificate has expired"), 0, true},
		{"failed to heartbeat to", errors.New("i/o timeout"), 0, true},
		{"failed to get log", raft.ErrLogNotFound, 0, false},
		{"failed to get log", io.ErrUnexpectedEOF, 0, true},
		{"failed to take snapshot", errors.New("cannot take snapshot now, wait until the configuration entry at 5 has been applied"), 0, false},
		{"failed to take snapshot", io.ErrShortWrite, 0, true},
		{"failed to contact quorum of nodes, stepping down", nil, 0, true},
		{"heartbeat timeout reached, starting election", nil, -time.Hour, false},
		{"heartbeat timeout reached, starting election", nil, time.Hour, true},
	} {
		l := raftLogger{started: time.Now().Add(-tt.running)}
		if got := l.level(hclog.Error, tt.msg, []any{"error", tt.err}); (got == hclog.Error) != tt.fault {
			t.Errorf("%s (%v) after %s has the level %s", tt.msg, tt.err, tt.running, got)
		}
	}
}
