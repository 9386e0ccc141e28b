package gossip

import (
	"errors"
	"fmt"
	"log"
	"net/netip"
	"regexp"
	"strings"
	"sync/atomic"
	"time"
	"unicode"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"

	"lictor/loglimit"
)

// This file turns memberlist's errors and log lines about encryption into messages that an
// operator can act on. The link knows exactly what this node refuses. What a peer refuses
// is known only from the texts of memberlist's errors, because memberlist has no error
// values for these cases. A test checks each text with real pools.

// Reasons for which this node refuses a message. Like all reasons they are formats, whose
// first argument is the fingerprint of this node's primary key.
const (
	reasonKey      = "it is encrypted with a key that this agent does not have (or it is not of this cluster): our key is %s; compare the fingerprints with lictor encryption status on both ends"
	reasonNoKey    = "the peer's gossip is encrypted and this agent has no gossip key (key %s): set encrypt here"
	reasonPlain    = "the peer's gossip is plaintext and this agent (key %s) accepts only encrypted gossip: set encrypt and encrypt_verify_outgoing = true there, or encrypt_verify_incoming = false here while the cluster is being changed; or start it with a join token (on a server: lictor join-token create)"
	reasonPlainKey = "a request to change gossip keys came in plaintext, and this agent (key %s) accepts only encrypted ones: set encrypt_verify_outgoing = true on the agent that the keyring command runs on"
	reasonLabel    = "it belongs to another cluster: its gossip carries the label %[2]s, and this agent's (key %[1]s) has none: join the right address, or take the label off there"
)

// Reasons for which an exchange failed that this node began.
const (
	reasonPeerKey = "the peer uses another gossip key than this agent: ours is %s; compare the fingerprints with lictor encryption status on both ends"
	reasonClosed  = "the peer closed the connection without an answer: its log says why (our key is %s); it may belong to another cluster, not allow our address (serf_lan_allowed_cidrs, serf_wan_allowed_cidrs), or be stopping"
)

// errorReasons has the reasons for memberlist's errors. An error text, in lower case,
// contains text. The first match counts.
var errorReasons = []struct{ text, reason string }{
	{
		"remote error: remote state is encrypted and encryption is not configured",
		"the peer has no gossip key, and this agent encrypts (key %s): set encrypt there, or encrypt_verify_outgoing = false here while the cluster is being changed",
	},
	{
		"remote error: encryption is configured but remote state is not encrypted",
		"the peer accepts only encrypted gossip, and this agent (key %s) sends plaintext: set encrypt_verify_outgoing = true here, or encrypt_verify_incoming = false there while the cluster is being changed",
	},
	{
		"no installed keys could decrypt the message",
		reasonPeerKey,
	},
	{
		"remote state is encrypted and encryption is not configured",
		"the peer accepts only encrypted gossip, and this agent has no gossip key (key %s): set encrypt here, or start this agent with a join token (on a server: lictor join-token create)",
	},
	{
		"encryption is configured but remote state is not encrypted",
		"the peer answers in plaintext, and this agent (key %s) accepts only encrypted gossip: set encrypt and encrypt_verify_outgoing = true there, or encrypt_verify_incoming = false here while the cluster is being changed",
	},
	{
		"unacceptable label",
		"the peer belongs to another cluster: its gossip carries a label (our key is %s)",
	},
}

// reasonFor returns the reason for an error of memberlist, or "" if the error has nothing to
// do with encryption and the peer did not close the connection.
func reasonFor(text string) string {
	text = strings.TrimSpace(strings.ToLower(text))
	for _, r := range errorReasons {
		if strings.Contains(text, r.text) {
			return r.reason
		}
	}
	if strings.HasSuffix(text, "eof") || strings.Contains(text, "connection reset by peer") {
		return reasonClosed
	}
	return ""
}

// explainJoin explains why a join failed. memberlist's own text follows the explanation,
// and never appears alone if it is only "EOF".
func (p *Pool) explainJoin(err error) error {
	reason := reasonFor(err.Error())
	if reason == "" {
		text := oneLineError{err}.Error()
		if why := explainUnreachable(text); why != "" {
			return errors.New(why)
		}
		if _, rest, ok := strings.Cut(text, "1 error occurred: * failed to join "); ok {
			if _, why, ok := strings.Cut(rest, ": "); ok { // AddrError has the address
				return errors.New(why)
			}
		}
		return oneLineError{err}
	}
	if reason == reasonPeerKey {
		p.link.otherKey.Store(time.Now().UnixNano())
	}
	text := p.link.formatReason(reason)
	peer := addrInJoinError(err.Error()).Addr()
	if peer.IsValid() {
		m, _ := p.link.directory.find(peer)
		p.link.troubles.note(Trouble{Peer: peer, Name: m.name, Reason: text, Began: true})
	}
	return &joinRefused{fmt.Errorf("%s (%w)", text, oneLineError{err}), peer, reason}
}

// joinRefused is the error of a join that failed because one end refused the other.
type joinRefused struct {
	error
	peer   netip.Addr // not valid if memberlist's error does not name it
	reason string     // not formatted
}

func (e *joinRefused) Unwrap() error { return e.error }

// noAnswer begins the error of a join if nothing accepts the connection.
const noAnswer = "no agent answers at "

// explainUnreachable explains memberlist's error about a join if no agent could be reached.
// It returns "" for all other errors.
func explainUnreachable(text string) string {
	i := strings.LastIndex(text, ": ")
	if i < 0 {
		return ""
	}
	cause := text[i+len(": "):]
	switch addr := addrInJoinError(text); {
	case strings.Contains(text, "failed to resolve "):
		return "its address cannot be found: " + cause
	case strings.Contains(text, ": dial tcp ") && addr.IsValid():
		return fmt.Sprintf(noAnswer+"%s: %s", addr, cause)
	}
	return ""
}

// addrInJoinError returns the last peer address in memberlist's error about a join. It is
// not valid if there is none.
func addrInJoinError(text string) netip.AddrPort {
	const before = "failed to join "
	i := strings.LastIndex(text, before)
	if i < 0 {
		return netip.AddrPort{}
	}
	addr, _, _ := strings.Cut(text[i+len(before):], ": ")
	if _, bare, ok := strings.Cut(addr, "/"); ok { // name/ip:port
		addr = bare
	}
	ap, err := netip.ParseAddrPort(addr)
	if err != nil {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(ap.Addr().Unmap().WithZone(""), ap.Port())
}

// oneLineError is an error whose text is reduced to one line without control characters,
// because part of it may come from a peer.
type oneLineError struct{ error }

func (e oneLineError) Error() string {
	return oneLine(strings.Join(strings.Fields(e.error.Error()), " "))
}
func (e oneLineError) Unwrap() error { return e.error }

// streamFailed reports why a stream that this node opened got no answer, if either end
// refused the other. While Join runs it reports nothing, because the caller of Join reports
// failures.
func (l *link) streamFailed(peer netip.Addr, addr string, err error) {
	if reason := reasonFor(err.Error()); reason != "" && reason != reasonClosed && !l.joining() {
		l.trouble(true, peer, addr, reason)
	}
}

// logWriter writes the log lines of Serf and memberlist to the log of the pool. It limits
// the lines that peers can cause.
type logWriter struct {
	log     hclog.Logger
	link    *link
	limit   *loglimit.Limiter // for lines that name a peer
	started time.Time

	others  *rate.Limiter // for other warnings and errors
	omitted atomic.Int64  // lines that others has refused since the last one it allowed
}

// Limits on warnings and errors that name no peer. Peers can cause some of these, too.
const (
	othersRate  = 2 // lines a second
	othersBurst = 50
)

func newLogWriter(log hclog.Logger, l *link) *logWriter {
	return &logWriter{log: log, link: l, limit: new(loglimit.Limiter), started: time.Now(), others: rate.NewLimiter(othersRate, othersBurst)}
}

// newLogger returns the logger for Serf and memberlist.
func newLogger(to hclog.Logger, l *link) *log.Logger { return log.New(newLogWriter(to, l), "", 0) }

// maxLine is the number of bytes that are kept of a line, because a peer may have chosen
// part of it.
const maxLine = 1024

// Beginnings of memberlist's lines about failed exchanges that this node began.
const (
	lineJoin     = "memberlist: failed to join "
	linePushPull = "memberlist: Push/Pull with "
	linePing     = "memberlist: Failed fallback TCP ping: "
)

// linePublic is memberlist's warning about a public address. memberlist has no key, because
// the link encrypts, so it also gives the warning for encrypted pools.
const linePublic = "memberlist: Binding to public address without encryption!"

// routineLine matches the warnings and errors that follow if this node or a peer stops or restarts. Serf has its own
// line for a member that stays away.
var routineLine = regexp.MustCompile(`^serf: (Shutdown without a Leave|Failed to re-join any previously known node)$|` +
	`^memberlist: (Push/Pull with|Failed to send|Failed fallback TCP ping).*: (connection refused|operation was canceled|use of closed network connection)$`)

// lineRefuting begins the warnings with which memberlist corrects what others know of this node. They are routine
// for rejoinTime after the start. Later they mean that others get no answers, or that somebody lies.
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

func (w *logWriter) Write(b []byte) (int, error) {
	line := strings.TrimSpace(string(b[:min(len(b), maxLine)]))
	level := hclog.Info
	for _, l := range levels {
		if rest, ok := strings.CutPrefix(line, l.prefix); ok {
			level, line = l.level, strings.TrimSpace(rest)
			break
		}
	}
	if line == linePublic && w.link.encryption.Load().keys != nil {
		return len(b), nil
	}
	if level > hclog.Info && (routineLine.MatchString(line) || strings.HasPrefix(line, lineRefuting) && time.Since(w.started) < rejoinTime) && w.others.Allow() {
		level = hclog.Info
	}
	line, peer := cutPeer(cutMeta(oneLine(line)))
	// Only the beginning says what a line is about. The rest may contain a peer's words.
	if strings.HasPrefix(line, lineJoin) || strings.HasPrefix(line, linePushPull) || strings.HasPrefix(line, linePing) {
		switch reasonFor(line) {
		case "":
		case reasonClosed:
			w.peerClosed(line)
			return len(b), nil
		default:
			return len(b), nil // streamFailed has reported it
		}
	}
	if peer == "" {
		w.logOther(level, line)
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

// peerClosed logs that a peer closed a stream without an answer. The peer may just have been
// stopped. So this is no Trouble, and a ping without an answer is not worth a line.
func (w *logWriter) peerClosed(line string) {
	if strings.HasPrefix(line, linePing) || strings.HasPrefix(line, lineJoin) && w.link.joining() {
		return
	}
	exchange, _, _ := strings.Cut(strings.TrimPrefix(line, "memberlist: "), ": ") // names the peer
	if peer := addrInJoinError(line).Addr(); strings.HasPrefix(line, lineJoin) && !w.link.allowBegan(reasonClosed, peer) {
		return
	}
	if w.limit.Allow(reasonClosed, exchange) {
		w.log.Warn("gossip with a peer failed", "reason", w.link.formatReason(reasonClosed), "library", line)
	}
}

// logOther logs a line that names no peer.
func (w *logWriter) logOther(level hclog.Level, line string) {
	if level < hclog.Warn {
		w.log.Log(level, line)
		return
	}
	if !w.others.Allow() {
		w.omitted.Add(1)
		return
	}
	if n := w.omitted.Swap(0); n > 0 {
		w.log.Log(level, line, "left_out", n)
	} else {
		w.log.Log(level, line)
	}
}

// oneLine escapes control characters. Some lines contain a peer's name, which must not
// start a new log line or control a terminal.
func oneLine(s string) string {
	if !strings.ContainsFunc(s, unicode.IsControl) {
		return s
	}
	var b strings.Builder
	for _, r := range s {
		if unicode.IsControl(r) {
			fmt.Fprintf(&b, "\\x%02x", r)
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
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
	i := strings.LastIndex(line, "from=")
	if i < 0 {
		return line, ""
	}
	return strings.TrimSpace(line[:i]), strings.TrimSpace(line[i+len("from="):])
}
