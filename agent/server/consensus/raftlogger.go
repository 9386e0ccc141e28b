package consensus

import (
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// raftLogger is the logger that Raft uses. Raft warns about normal steps of its protocol, and logs an error for each
// call to a server that is restarting. raftLogger lowers the level of these lines. Package leader warns if a server
// stays down.
type raftLogger struct {
	hclog.Logger
	started time.Time
}

func (l raftLogger) Warn(msg string, args ...any) {
	l.Log(l.level(hclog.Warn, msg, args), msg, args...)
}
func (l raftLogger) Error(msg string, args ...any) {
	l.Log(l.level(hclog.Error, msg, args), msg, args...)
}

// routineLines are what Raft says when a server joins, restarts, leaves, gets a snapshot or follows a new leader.
var routineLines = []string{
	"appendEntries rejected, sending older logs",
	"skipping application of old log",
	"peer has newer term, stopping replication",
	"failed to contact",
	"unable to get address for server, using fallback address",
	"no known peers, aborting election",
	"not part of stable configuration, aborting election",
	"heartbeat timeout reached, not part of a stable configuration or a non-voter, not triggering a leader election",
	"rejecting vote request since we have a leader", "rejecting pre-vote request since we have a leader",
	"rejecting vote request since our last index is greater", "rejecting pre-vote request since our last index is greater",
	"rejecting vote request since our last term is greater", "rejecting pre-vote request since our last term is greater",
	"new leader elected, stepping down", "previous log term mis-match", "clearing log suffix", "duplicate requestVote from",
}

// electionLines are routine during startupPeriod, right after the start. Later they mean that a leader was lost.
var electionLines = []string{
	"heartbeat timeout reached, starting election",
	"Election timeout reached, restarting election",
}

const startupPeriod = 30 * time.Second

// missingEntryLines are routine if the log does not have the entry. The leader then sends older entries, or a snapshot.
var missingEntryLines = []string{"failed to get log", "failed to get previous log"}

// peerLines are about an exchange with another server.
var peerLines = []string{
	"failed to appendEntries to", "failed to heartbeat to", "failed to make requestVote RPC", "failed to pipeline appendEntries",
	"failed to start pipeline replication to", "failed to decode incoming command", "failed to flush response",
}

// peerStopped are the suffixes of the errors that a stopped server causes. They are matched as text, because the
// decoder does not wrap the original error.
var peerStopped = []string{"EOF", "connection refused", "connection reset by peer", "broken pipe", raft.ErrTransportShutdown.Error()}

// isPeerStopped reports whether err is one that a stopped server causes.
func isPeerStopped(err error) bool {
	return slices.ContainsFunc(peerStopped, func(suffix string) bool { return strings.HasSuffix(err.Error(), suffix) })
}

// level returns the level at which a line of Raft is logged. raftLevel is the level that Raft has chosen.
func (l raftLogger) level(raftLevel hclog.Level, msg string, args []any) hclog.Level {
	isFirstElection := slices.Contains(electionLines, msg) && time.Since(l.started) < startupPeriod
	if slices.Contains(routineLines, msg) || isFirstElection {
		return hclog.Info
	}
	for _, arg := range args {
		err, ok := arg.(error)
		switch {
		case !ok:
		case strings.Contains(err.Error(), net.ErrClosed.Error()): // this server has closed the connection to apply new TLS settings
			return hclog.Debug
		case errors.Is(err, errResigned): // resign logs the reason
			return hclog.Debug
		case errors.Is(err, errHealing), errors.Is(err, errPlaceholder): // a snapshot is about to be sent
			return hclog.Debug
		case isConfigChangePending(err): // the snapshot is tried again
			return hclog.Debug
		case errors.Is(err, raft.ErrNothingNewToSnapshot): // the newest snapshot is up to date
			return hclog.Debug
		case errors.Is(err, raft.ErrLogNotFound) && slices.Contains(missingEntryLines, msg):
			return hclog.Info
		case slices.Contains(peerLines, msg) && isPeerStopped(err):
			return hclog.Info
		}
	}
	return raftLevel
}
