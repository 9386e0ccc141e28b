package gossip

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/hashicorp/serf/serf"

	"lictor/tlsutil"
)

// This file has the reasons for which gossip with a peer fails, each with its advice. It also finds them in memberlist's errors.

// reason says why gossip with a peer fails.
type reason struct {
	text    string // a format; its first argument is the fingerprint of this node's primary key
	lacking tlsutil.Side
	byHand  string // see tlsutil.Setup.Advice
}

// Advice that several reasons share.
const (
	adviceSameKey      = "compare the fingerprints with lictor encryption status on both ends, and give both the same key if both are yours"
	adviceKeyHere      = "set encrypt here"
	adviceEncryptThere = "set encrypt and encrypt_verify_outgoing = true there, if that machine is yours"
	adviceGossipPort   = "join the gossip port of an agent (by default 8301, and 8302 with -wan)"
)

// Reasons for which this node refuses a message.
var (
	reasonKey = &reason{"it is encrypted with a key that this agent does not have (or it is not of this cluster): our key is %s",
		tlsutil.SideEither, adviceSameKey}
	reasonNoKey = &reason{"the peer's gossip is encrypted and this agent has no gossip key (key %s)", tlsutil.SideHere, adviceKeyHere}
	reasonPlain = &reason{"the peer's gossip is plaintext and this agent (key %s) accepts only encrypted gossip",
		tlsutil.SidePeer, adviceEncryptThere}
	reasonPlainKey = &reason{"a request to change gossip keys came in plaintext, and this agent (key %s) accepts only encrypted ones",
		tlsutil.SideNone, "set encrypt_verify_outgoing = true on the agent that the keyring command runs on"}
	reasonLabel = &reason{"it belongs to another cluster: its gossip carries the label %[2]s, and this agent's (key %[1]s) has none",
		tlsutil.SideNone, "join the right address there"}
)

// Reasons for which an exchange failed that this node began.
var (
	reasonPeerKey      = &reason{"the peer uses another gossip key than this agent: ours is %s", tlsutil.SideEither, adviceSameKey}
	reasonPeerHasNoKey = &reason{"the peer has no gossip key, and this agent encrypts (key %s)", tlsutil.SidePeer, "set encrypt there"}
	reasonWeSendPlain  = &reason{"the peer accepts only encrypted gossip, and this agent (key %s) sends plaintext",
		tlsutil.SideHere, "set encrypt_verify_outgoing = true here"}
	reasonWeHaveNoKey = &reason{"the peer accepts only encrypted gossip, and this agent has no gossip key (key %s)",
		tlsutil.SideHere, adviceKeyHere}
	reasonPlainAnswer = &reason{"the peer answers in plaintext, and this agent (key %s) accepts only encrypted gossip",
		tlsutil.SidePeer, adviceEncryptThere}
	reasonPeerLabel = &reason{"the peer belongs to another cluster: its gossip carries a label (our key is %s)",
		tlsutil.SideNone, "join the right address"}
	reasonClosed = &reason{"the peer closed the connection without an answer: its log says why (our key is %s); " +
		"it may belong to another cluster, not allow our address (serf_lan_allowed_cidrs, serf_wan_allowed_cidrs), or be stopping",
		tlsutil.SideNone, ""}
)

// keysDiffer reports whether r says that the two ends have different keys. Each end has its own reason for that.
func (r *reason) keysDiffer() bool { return r == reasonKey || r == reasonPeerKey }

// formatReason returns the text of a reason, without advice. peerValues has the values from the peer that the reason quotes.
func (l *link) formatReason(r *reason, peerValues ...any) string {
	return fmt.Sprintf(r.text, append([]any{l.encryption.Load().fingerprint()}, peerValues...)...)
}

// explain returns the whole text of a reason, and the advice with which that text ends.
func (l *link) explain(r *reason, peer netip.Addr, peerValues ...any) (text, fix string) {
	text = l.formatReason(r, peerValues...)
	if r.keysDiffer() {
		text += l.announcedKeyNote(peer)
	}
	if fix = l.setupWith(peer).Advice(r.lacking, r.byHand); fix != "" {
		text += ": " + fix
	}
	return text, fix
}

// announcedKeyNote says which gossip key the member at an address has announced in its tags. It returns "" if that is unknown.
func (l *link) announcedKeyNote(peer netip.Addr) string {
	m, _ := l.index.memberAt(peer)
	if m.Name == "" || l.keyOf == nil {
		return ""
	}
	switch key := l.keyOf(m); key {
	case "":
		return ""
	case l.encryption.Load().fingerprint():
		return fmt.Sprintf(" (the member %s at this address announced our key before: "+
			"it has changed its key, or another agent uses the address)", m.Name)
	default:
		return fmt.Sprintf(" (the member %s at this address announced the key %s)", m.Name, key)
	}
}

// managedMark is a byte that follows the encrypted refusal of a node with Config.Managed. A peer without the key cannot read the refusal,
// and could not tell otherwise that it needs a join token. The mark is not authenticated, so it only selects a text. memberlist does
// not read beyond the refusal.
const managedMark = 'M'

// refuser is a peer with which an exchange has failed that this node began.
type refuser struct {
	addr      netip.AddrPort
	isManaged bool // it has sent managedMark
}

// setupWith returns the setup that decides on the advice about a peer.
func (p *Pool) setupWith(peer netip.Addr) tlsutil.Setup {
	if p.cfg.Managed != nil && p.cfg.Managed() {
		return tlsutil.SetupManaged
	}
	last := p.link.lastRefuser.Load()
	if last == nil || !last.isManaged {
		return tlsutil.SetupByHand
	}
	// A node that is alone takes all its peers for members of the cluster that has refused it.
	if isAlone := p.CountMembers(serf.StatusAlive, serf.StatusLeaving) <= 1; isAlone || last.addr.Addr() == peer {
		return tlsutil.SetupOutside
	}
	return tlsutil.SetupByHand
}

// The rest of this file turns memberlist's errors about encryption into messages that an operator can act on. The link, which is
// memberlist's transport, knows exactly why this node refuses a message. Why a peer refuses one is known only from the texts
// of memberlist's errors, because memberlist has no error values for these cases. Tests compare each text with the source
// of memberlist.

// errorReasons maps the errors of memberlist to reasons. An entry matches if the error, in lower case, contains text. The
// first matching entry is used.
var errorReasons = []struct {
	text   string
	reason *reason
}{
	{"remote error: remote state is encrypted and encryption is not configured", reasonPeerHasNoKey},
	{"remote error: encryption is configured but remote state is not encrypted", reasonWeSendPlain},
	{"no installed keys could decrypt the message", reasonPeerKey},
	{"remote state is encrypted and encryption is not configured", reasonWeHaveNoKey},
	{"encryption is configured but remote state is not encrypted", reasonPlainAnswer},
	{"unacceptable label", reasonPeerLabel},
}

// reasonFor returns the reason for an error of memberlist, or nil if the error has nothing to
// do with encryption and the peer did not close the connection.
func reasonFor(text string) *reason {
	text = strings.TrimSpace(strings.ToLower(text))
	for _, r := range errorReasons {
		if strings.Contains(text, r.text) {
			return r.reason
		}
	}
	closedByPeer := strings.HasSuffix(text, "eof") || strings.Contains(text, "connection reset by peer") || strings.HasSuffix(text, "broken pipe")
	if closedByPeer {
		return reasonClosed
	}
	return nil
}

// explainJoin explains why a join failed. If one end has refused the other, the error has the explanation followed by
// memberlist's own text, which may be only "EOF".
func (p *Pool) explainJoin(err error) error {
	text := oneLineError{err}.Error()
	r, peer := reasonFor(text), addrInJoinError(text)
	hasNoAnswer := r == reasonClosed || isAnswerTimeout(text)
	switch {
	case strings.HasSuffix(text, errNotGossip.Error()):
		return fmt.Errorf("%w: %s", errNotGossip, adviceGossipPort)
	case hasNoAnswer && peer.IsValid() && !p.isGossipPort(peer):
		return fmt.Errorf("the peer accepted the connection and sent no answer, so port %d may not be for gossip "+
			"(if it is, the peer's log says why): %s", peer.Port(), adviceGossipPort)
	case r == reasonClosed: // reportFailedStream has recorded all other reasons
		p.link.recordFault(tlsutil.Outgoing, peer, r)
	case r == nil:
		return explainOther(err)
	}
	p.triedToJoin.Store(new(time.Now()))
	explanation, _ := p.link.explain(r, peer.Addr())
	return &joinRefused{fmt.Errorf("%s (%w)", explanation, oneLineError{err}), peer, r}
}

// isGossipPort reports whether there is a reason to expect gossip at an address: this node has the same port, or a member has the
// address. Network areas have no port of their own.
func (p *Pool) isGossipPort(addr netip.AddrPort) bool {
	hasAddr := func(m Member) bool { return m.Port == addr.Port() }
	return p.cfg.Kind == Area || addr.Port() == p.link.self.Port() || slices.ContainsFunc(p.MembersAt(addr.Addr()), hasAddr)
}

// explainOther explains the failure of a join that is not about encryption.
func explainOther(err error) error {
	text := oneLineError{err}.Error()
	if unreachable := explainUnreachable(text); unreachable != nil {
		return unreachable
	}
	// Remove the prefix "failed to join ADDRESS: " from memberlist's text, because AddrError has the address already.
	if _, rest, ok := strings.Cut(text, "1 error occurred: * failed to join "); ok {
		if _, why, ok := strings.Cut(rest, ": "); ok {
			return errors.New(why)
		}
	}
	return oneLineError{err}
}

func isAnswerTimeout(text string) bool {
	return strings.HasSuffix(text, ": i/o timeout") && !strings.Contains(text, ": dial tcp ") && !strings.Contains(text, "failed to resolve ")
}

// joinRefused is the error of a join that failed because one end refused the other.
type joinRefused struct {
	error
	peer   netip.AddrPort // not valid if memberlist's error does not name it
	reason *reason
}

func (e *joinRefused) Unwrap() error { return e.error }

// errNoAnswer is wrapped by the error of a join if nothing accepts the connection.
var errNoAnswer = errors.New("no agent answers")

// explainUnreachable explains memberlist's error about a join if no agent could be reached.
// It returns nil for all other errors.
func explainUnreachable(text string) error {
	_, cause, found := strings.CutLast(text, ": ")
	if !found {
		return nil
	}
	addr := addrInJoinError(text)
	switch {
	case strings.Contains(text, "failed to resolve "):
		return errors.New("its address cannot be found: " + cause)
	case strings.Contains(text, ": dial tcp ") && addr.IsValid():
		return fmt.Errorf("%w at %s: %s", errNoAnswer, addr, cause)
	case strings.Contains(text, ": read tcp ") && cause == "i/o timeout":
		return errors.New("the connection was accepted, and no member list came in time: if the agent there is not frozen, " +
			"the path may drop large packets: check its MTU")
	}
	return nil
}

// addrInJoinError returns the last peer address in memberlist's error about a join. It is
// not valid if there is none.
func addrInJoinError(text string) netip.AddrPort {
	const prefix = "failed to join "
	_, rest, found := strings.CutLast(text, prefix)
	if !found {
		return netip.AddrPort{}
	}
	addr, _, _ := strings.Cut(rest, ": ")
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

// reportFailedStream records and logs why a stream that this node opened got no answer, if either end refused the other. While Join
// runs it logs nothing, because the caller of Join reports failures.
func (l *link) reportFailedStream(peer refuser, err error) {
	r := reasonFor(err.Error())
	if isRefusal := r != nil && r != reasonClosed; !isRefusal {
		return
	}
	l.lastRefuser.Store(&peer)
	name, text := l.recordFault(tlsutil.Outgoing, peer.addr, r)
	if !l.joining() {
		l.logFault(tlsutil.Outgoing, peer.addr, r, name, text)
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
