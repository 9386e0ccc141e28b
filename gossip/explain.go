package gossip

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"
	"unicode"
)

// This file turns memberlist's errors about encryption into messages that an operator can act on. The link, which is
// memberlist's transport, knows exactly why this node refuses a message. Why a peer refuses one is known only from the texts
// of memberlist's errors, because memberlist has no error values for these cases. Tests compare each text with the source
// of memberlist.

// Reasons for which this node refuses a message. Every reason is a format string. Its first argument is the fingerprint
// of this node's primary key.
const (
	reasonKey = "it is encrypted with a key that this agent does not have (or it is not of this cluster): " +
		"our key is %s; compare the fingerprints with lictor encryption status on both ends"
	reasonNoKey = "the peer's gossip is encrypted and this agent has no gossip key (key %s): set encrypt here"
	reasonPlain = "the peer's gossip is plaintext and this agent (key %s) accepts only encrypted gossip: " +
		"set encrypt and encrypt_verify_outgoing = true there, " +
		"or encrypt_verify_incoming = false here while the cluster is being changed; " +
		"or start it with a join token (on a server: lictor join-token create)"
	reasonPlainKey = "a request to change gossip keys came in plaintext, and this agent (key %s) accepts only encrypted ones: " +
		"set encrypt_verify_outgoing = true on the agent that the keyring command runs on"
	reasonLabel = "it belongs to another cluster: its gossip carries the label %[2]s, and this agent's (key %[1]s) has none: " +
		"join the right address, or take the label off there"
)

// Reasons for which an exchange failed that this node began.
const (
	reasonPeerKey = "the peer uses another gossip key than this agent: ours is %s; " +
		"compare the fingerprints with lictor encryption status on both ends"
	reasonClosed = "the peer closed the connection without an answer: its log says why (our key is %s); " +
		"it may belong to another cluster, not allow our address (serf_lan_allowed_cidrs, serf_wan_allowed_cidrs), or be stopping"
)

// errorReasons maps the errors of memberlist to reasons. An entry matches if the error, in lower case, contains text. The
// first matching entry is used.
var errorReasons = []struct{ text, reason string }{
	{
		"remote error: remote state is encrypted and encryption is not configured",
		"the peer has no gossip key, and this agent encrypts (key %s): " +
			"set encrypt there, or encrypt_verify_outgoing = false here while the cluster is being changed",
	},
	{
		"remote error: encryption is configured but remote state is not encrypted",
		"the peer accepts only encrypted gossip, and this agent (key %s) sends plaintext: " +
			"set encrypt_verify_outgoing = true here, or encrypt_verify_incoming = false there while the cluster is being changed",
	},
	{
		"no installed keys could decrypt the message",
		reasonPeerKey,
	},
	{
		"remote state is encrypted and encryption is not configured",
		"the peer accepts only encrypted gossip, and this agent has no gossip key (key %s): " +
			"set encrypt here, or start this agent with a join token (on a server: lictor join-token create)",
	},
	{
		"encryption is configured but remote state is not encrypted",
		"the peer answers in plaintext, and this agent (key %s) accepts only encrypted gossip: " +
			"set encrypt and encrypt_verify_outgoing = true there, " +
			"or encrypt_verify_incoming = false here while the cluster is being changed",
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
	closedByPeer := strings.HasSuffix(text, "eof") || strings.Contains(text, "connection reset by peer") || strings.HasSuffix(text, "broken pipe")
	if closedByPeer {
		return reasonClosed
	}
	return ""
}

// explainJoin explains why a join failed. If one end has refused the other, the error has the explanation followed by
// memberlist's own text, which may be only "EOF". explainJoin also records such a refusal as the latest failure with that peer
// (see Trouble).
func (p *Pool) explainJoin(err error) error {
	reason := reasonFor(err.Error())
	if reason == "" {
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
	if reason == reasonPeerKey {
		p.link.lastUnknownKey.Store(time.Now().UnixNano())
	}
	text := p.link.formatReason(reason)
	peer := addrInJoinError(err.Error()).Addr()
	if peer.IsValid() {
		m, _ := p.link.index.memberAt(peer)
		p.link.troubles.record(Trouble{Peer: peer, Name: m.Name, Reason: text, Began: true})
	}
	return &joinRefused{fmt.Errorf("%s (%w)", text, oneLineError{err}), peer, reason}
}

// joinRefused is the error of a join that failed because one end refused the other.
type joinRefused struct {
	error
	peer   netip.Addr // not valid if memberlist's error does not name it
	reason string     // the format string of the reason, without its arguments
}

func (e *joinRefused) Unwrap() error { return e.error }

// errNoAnswer is wrapped by the error of a join if nothing accepts the connection.
var errNoAnswer = errors.New("no agent answers")

// explainUnreachable explains memberlist's error about a join if no agent could be reached.
// It returns nil for all other errors.
func explainUnreachable(text string) error {
	i := strings.LastIndex(text, ": ")
	if i < 0 {
		return nil
	}
	cause := text[i+len(": "):]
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
	i := strings.LastIndex(text, prefix)
	if i < 0 {
		return netip.AddrPort{}
	}
	addr, _, _ := strings.Cut(text[i+len(prefix):], ": ")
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

// reportFailedStream reports why a stream that this node opened got no answer, if either end
// refused the other. While Join runs it reports nothing, because the caller of Join reports
// failures.
func (l *link) reportFailedStream(peer netip.Addr, addr string, err error) {
	reason := reasonFor(err.Error())
	isRefusal := reason != "" && reason != reasonClosed
	if isRefusal && !l.joining() {
		l.reportTrouble(outgoingExchange, peer, addr, reason)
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
