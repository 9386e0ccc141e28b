package gossip

import (
	"cmp"
	"log"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"

	"lictor/internal/limit/loglimit"
)

// This file adapts the log lines of Serf and memberlist to the agent's log. It lowers the level of routine lines, drops
// lines that the pool reports itself, and limits the rate of lines that peers can cause.

// logWriter writes the log lines of Serf and memberlist to the log of the pool. It limits
// the lines that peers can cause.
type logWriter struct {
	log     hclog.Logger
	link    *link
	limit   *loglimit.Limiter // for lines that name a peer
	started time.Time

	generalLimit *rate.Limiter // for warnings and errors that name no peer
	omitted      atomic.Int64  // lines that generalLimit has dropped since the last line that it allowed
}

// Limits on warnings and errors that name no peer. Peers can cause some of these, too.
const (
	generalRate  = 2 // lines a second
	generalBurst = 50
)

func newLogWriter(log hclog.Logger, l *link) *logWriter {
	return &logWriter{
		log: log, link: l, limit: new(loglimit.Limiter), started: time.Now(),
		generalLimit: rate.NewLimiter(generalRate, generalBurst),
	}
}

// newLogger returns the logger for Serf and memberlist.
func newLogger(poolLog hclog.Logger, l *link) *log.Logger {
	return log.New(newLogWriter(poolLog, l), "", 0)
}

// maxLine is the number of bytes that are kept of a line, because a peer may have chosen
// part of it.
const maxLine = 1024

// Beginnings of memberlist's lines about failed exchanges that this node began.
const (
	lineJoin     = "memberlist: failed to join "
	linePushPull = "memberlist: Push/Pull with "
	linePing     = "memberlist: Failed fallback TCP ping: "
)

// linePublic is memberlist's warning about a public address. The pool's transport (link) does the
// encryption, so memberlist has no key, and gives the warning for encrypted pools too.
const linePublic = "memberlist: Binding to public address without encryption!"

// lineUpdate begins Serf's line about a member's new tags. Each step of a cluster's encryption causes one for every member.
const lineUpdate = "serf: EventMemberUpdate: "

// lineResolve is what remains of memberlist's warning about a name. The caller of Join reports the failure with the name.
const lineResolve = "memberlist: failed to resolve"

// routineLine matches the warnings and errors that are normal when this node or a peer stops or restarts. Serf logs a
// separate line if a member stays down.
var routineLine = regexp.MustCompile(`^serf: (Shutdown without a Leave|Failed to re-join any previously known node)$|` +
	`^memberlist: (Push/Pull with|Failed to send|Failed fallback TCP ping).*: ` +
	`(connection refused|operation was canceled|use of closed network connection)$`)

// lineWithUserInput matches the start of lines that continue with an address or a name that a user has typed. The rest
// is not logged, because the user may have typed a secret by mistake. The caller of Join gets the whole error.
var lineWithUserInput = regexp.MustCompile(`^(memberlist: (failed to resolve|TCP-first lookup failed)|` +
	`serf: message(UserEvent|Query)Type)`)

// lineRefuting begins the warnings that memberlist logs when it refutes a message about this node. They are normal for
// rejoinTime after the start. Later they mean that this node's answers do not reach other members, or that a peer
// forges messages.
const (
	lineRefuting = "memberlist: Refuting a"
	rejoinTime   = 30 * time.Second
)

var levels = []struct {
	prefix string
	level  hclog.Level
}{
	{"[TRACE]", hclog.Trace}, {"[DEBUG]", hclog.Debug}, {"[INFO]", hclog.Info},
	{"[WARN]", hclog.Warn}, {"[ERR]", hclog.Error}, {"[ERROR]", hclog.Error},
}

// cutLevel removes the level prefix from a line of Serf or memberlist. A line without a prefix has the level Info.
func cutLevel(line string) (rest string, level hclog.Level) {
	for _, l := range levels {
		if rest, ok := strings.CutPrefix(line, l.prefix); ok {
			return strings.TrimSpace(rest), l.level
		}
	}
	return line, hclog.Info
}

// isRoutine reports whether a warning or an error of the libraries describes a normal event.
func (w *logWriter) isRoutine(line string) bool {
	if routineLine.MatchString(line) {
		return true
	}
	return strings.HasPrefix(line, lineRefuting) && time.Since(w.started) < rejoinTime
}

// Write logs one line of Serf or memberlist.
func (w *logWriter) Write(b []byte) (int, error) {
	line, level := cutLevel(strings.TrimSpace(string(b[:min(len(b), maxLine)])))
	line = cmp.Or(lineWithUserInput.FindString(line), line)
	if line == linePublic && w.link.encryption.Load().keys != nil {
		return len(b), nil
	}
	if strings.HasPrefix(line, lineUpdate) || line == lineResolve {
		level = hclog.Debug
	}
	// A routine line is lowered to Info only within generalLimit. Above that rate it keeps its level, so that the rate limits
	// for warnings apply to it below.
	if level > hclog.Info && w.isRoutine(line) && w.generalLimit.Allow() {
		level = hclog.Info
	}
	line, peer := cutPeer(cutMeta(oneLine(line)))
	// Match only the beginning of the line, because a peer may have chosen the rest.
	if strings.HasPrefix(line, lineJoin) || strings.HasPrefix(line, linePushPull) || strings.HasPrefix(line, linePing) {
		switch reasonFor(line) {
		case nil: // not a refusal: the line is logged below
		case reasonClosed:
			w.logPeerClosed(line)
			return len(b), nil
		default:
			return len(b), nil // reportFailedStream has reported it
		}
	}
	if peer == "" {
		w.logWithoutPeer(level, line)
		return len(b), nil
	}
	if strings.HasPrefix(line, "memberlist: Failed push/pull merge: Member '") {
		level = hclog.Debug // mergeRules has logged the reason
	}
	// A peer caused this, so it is not an error of this agent.
	if level == hclog.Error {
		level = hclog.Warn
	}
	if level < hclog.Warn || w.limit.Allow("other", peer) {
		w.log.Log(level, line, "peer", peer)
	}
	return len(b), nil
}

// logPeerClosed logs that a peer closed a stream without an answer. The peer may just have stopped. So the failure is
// not listed in Pool.Troubles, and an unanswered ping is not logged.
func (w *logWriter) logPeerClosed(line string) {
	reportedByJoin := strings.HasPrefix(line, lineJoin) && w.link.joining()
	if strings.HasPrefix(line, linePing) || reportedByJoin {
		return
	}
	exchange, _, _ := strings.Cut(strings.TrimPrefix(line, "memberlist: "), ": ") // names the peer
	if peer := addrInJoinError(line).Addr(); strings.HasPrefix(line, lineJoin) && !w.link.allowOutgoingLog(reasonClosed, peer) {
		return
	}
	if w.limit.Allow(reasonClosed.text, exchange) {
		w.log.Warn("gossip with a peer failed", "reason", w.link.formatReason(reasonClosed), "library", line)
	}
}

// logWithoutPeer logs a line that names no peer. It limits the rate of warnings and errors, and says how many it has left out.
func (w *logWriter) logWithoutPeer(level hclog.Level, line string) {
	if level < hclog.Warn {
		w.log.Log(level, line)
		return
	}
	if !w.generalLimit.Allow() {
		w.omitted.Add(1)
		return
	}
	if n := w.omitted.Swap(0); n > 0 {
		w.log.Log(level, line, "left_out", n)
	} else {
		w.log.Log(level, line)
	}
}

// cutMeta removes two encoded lists of tags from a line that memberlist writes when a
// member corrects its own entry, as every agent does after a restart.
func cutMeta(line string) string {
	if head, _, ok := strings.Cut(line, " meta:(["); ok {
		return head
	}
	return line
}

// cutPeer takes memberlist's "from=addr" off the end of a line.
func cutPeer(line string) (rest, peer string) {
	before, after, found := strings.CutLast(line, "from=")
	if !found {
		return line, ""
	}
	return strings.TrimSpace(before), strings.TrimSpace(after)
}
