package gossip

import (
	"fmt"
	"net/netip"

	"github.com/hashicorp/serf/serf"

	"lictor/tlsutil"
)

// This file has the reasons for which gossip with a peer fails, each with its advice.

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
