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

// raftLog is the logger of Raft. Raft warns about steps of its own protocol, and logs an error for each call to
// a server that restarts. raftLog lowers the level of these lines. The leader warns if a server stays away.
type raftLog struct {
	hclog.Logger
	started time.Time
}

func (l raftLog) Warn(msg string, args ...any)  { l.Log(l.level(hclog.Warn, msg, args), msg, args...) }
func (l raftLog) Error(msg string, args ...any) { l.Log(l.level(hclog.Error, msg, args), msg, args...) }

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
	"new leader elected, stepping down", "previous log term mis-match", "clearing log suffix",
}

// electionLines are routine for the first firstElection after the start. Later they mean that a leader was lost.
var electionLines = []string{
	"heartbeat timeout reached, starting election",
	"Election timeout reached, restarting election",
}

const firstElection = 30 * time.Second

// peerLines are about an exchange with another server.
var peerLines = []string{
	"failed to appendEntries to", "failed to heartbeat to", "failed to make requestVote RPC", "failed to pipeline appendEntries",
	"failed to start pipeline replication to", "failed to decode incoming command", "failed to flush response",
}

// peerStopped are the ends of the errors that a stopped server causes. The decoder wraps only their text.
var peerStopped = []string{"EOF", "connection refused", "connection reset by peer", "broken pipe", raft.ErrTransportShutdown.Error()}

func (l raftLog) level(given hclog.Level, msg string, args []any) hclog.Level {
	if slices.Contains(routineLines, msg) || slices.Contains(electionLines, msg) && time.Since(l.started) < firstElection {
		return hclog.Info
	}
	for _, arg := range args {
		err, ok := arg.(error)
		switch {
		case !ok:
		case strings.Contains(err.Error(), net.ErrClosed.Error()): // this server has closed it, because its TLS settings have changed
			return hclog.Debug
		case serversChange(err): // the snapshot is tried again
			return hclog.Debug
		case errors.Is(err, raft.ErrLogNotFound) && (msg == "failed to get log" || msg == "failed to get previous log"): // older entries or a snapshot follow
			return hclog.Info
		case slices.Contains(peerLines, msg) && slices.ContainsFunc(peerStopped, func(end string) bool { return strings.HasSuffix(err.Error(), end) }):
			return hclog.Info
		}
	}
	return given
}
