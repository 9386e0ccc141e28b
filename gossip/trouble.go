package gossip

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"lictor/internal/connlimit"
)

// This file remembers and logs why gossip with a peer fails, so that an operator can find out why a member is missing.
// explain.go has the texts of the reasons.

// Trouble records the most recent failure of gossip with a peer: this node refused the peer, or the peer refused this
// node.
type Trouble struct {
	Peer   netip.Addr
	Name   string // of the member that is or was at that address, "" if there is none or more than one
	Reason string
	Time   time.Time // of the last occurrence
	Count  uint64    // how often this reason has occurred
	// Began reports whether the exchange was outgoing: this node opened it. Otherwise this node refused an incoming
	// message with the peer's source address.
	Began bool
	// Unfit reports whether the peer was refused as a member, for example because it is in another datacenter. The
	// reason then has nothing to do with encryption.
	Unfit bool
	// Over reports whether the trouble is resolved or outdated: the same kind of exchange has succeeded since, or the
	// peer has become unreachable. Reason then does not explain why the peer is missing from the pool.
	Over bool
}

// Troubles returns the pool's troubles, the newest first. The pool forgets a trouble one
// hour after it last occurred.
func (p *Pool) Troubles() []Trouble { return p.link.troubles.list(time.Now()) }

// Limits on the troubles that are remembered.
const (
	maxTroubles = 256
	// troubleSample is how many troubles are examined to find one to remove. To examine
	// all would be too slow if each packet of a flood comes from another address.
	troubleSample    = 16
	troubleRetention = time.Hour
)

// troubles remembers the last trouble with each peer. It is safe for concurrent use.
type troubles struct {
	mu     sync.Mutex              // guards byPeer
	byPeer map[netip.Addr]*Trouble // IPv6 peers that are not members share one entry for each /64 (connlimit.Network)
}

func newTroubles() *troubles { return &troubles{byPeer: map[netip.Addr]*Trouble{}} }

// record remembers a trouble that occurs now. It sets Time and Count.
func (t *troubles) record(trouble Trouble) {
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	if last := t.byPeer[trouble.Peer]; trouble.Name == "" && last != nil {
		trouble.Name = last.Name // the peer is not a member any more, so keep the name that it had
	}
	key := trouble.Peer
	if trouble.Name == "" {
		key = connlimit.Network(trouble.Peer)
	}
	last := t.byPeer[key]
	switch {
	case last != nil && last.Reason == trouble.Reason:
		last.Time, last.Peer, last.Over = now, trouble.Peer, false
		last.Count++
		return
	case last == nil && len(t.byPeer) >= maxTroubles:
		t.evictLocked()
	}
	trouble.Time, trouble.Count = now, 1
	t.byPeer[key] = &trouble
}

// evictLocked removes the oldest trouble of a random sample.
func (t *troubles) evictLocked() {
	var oldest netip.Addr
	examined := 0
	for addr, trouble := range t.byPeer { // the order is random
		if examined == 0 || trouble.Time.Before(t.byPeer[oldest].Time) {
			oldest = addr
		}
		examined++
		if examined == troubleSample {
			break
		}
	}
	delete(t.byPeer, oldest)
}

// resolve marks the trouble with a peer as over: the peer has answered this node, has joined, or cannot be reached.
func (t *troubles) resolve(peer netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last := t.findLocked(peer); last != nil {
		last.Over = true
	}
}

// accepted records that this node has accepted a message from a peer. That resolves only a trouble with incoming
// messages: the peer may still refuse this node's messages, or be refused as a member.
func (t *troubles) accepted(peer netip.Addr) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if last := t.findLocked(peer); last != nil && !last.Began && !last.Unfit {
		last.Over = true
	}
}

// findLocked returns the last trouble with a peer, or nil.
func (t *troubles) findLocked(peer netip.Addr) *Trouble {
	if len(t.byPeer) == 0 {
		return nil
	}
	last := cmp.Or(t.byPeer[peer], t.byPeer[connlimit.Network(peer)])
	if last == nil || last.Peer != peer {
		return nil
	}
	return last
}

func (t *troubles) list(now time.Time) []Trouble {
	t.mu.Lock()
	defer t.mu.Unlock()
	var out []Trouble
	for addr, o := range t.byPeer {
		if now.Sub(o.Time) > troubleRetention {
			delete(t.byPeer, addr)
			continue
		}
		out = append(out, *o)
	}
	slices.SortFunc(out, func(a, b Trouble) int { return cmp.Or(b.Time.Compare(a.Time), a.Peer.Compare(b.Peer)) })
	return out
}

// refuse counts a refused message and calls reportTrouble. peerValues has the values from the peer that the reason
// quotes.
func (l *link) refuse(k trafficKind, peer netip.Addr, addr, reason string, peerValues ...any) {
	from, _ := l.quotaAddr(peer)
	l.counts.add(k, from)
	l.reportTrouble(incomingExchange, peer, addr, reason, peerValues...)
}

// noteRefusedProbe counts and logs that this node refused the ping that Pool.Probe, the encryption test, sends under a
// wrong key. The test expects the refusal, so it is not recorded as a Trouble.
func (l *link) noteRefusedProbe(peer netip.Addr, addr string) {
	l.counts.add(probed, peer)
	if l.limit.Allow("probe", addr) {
		l.log.Info("refused a test ping of lictor encryption verify, as it expects", "peer", addr)
	}
}

// formatReason returns the text of a reason, which is a format string. Its arguments are the fingerprint of this node's
// primary key, and then peerValues: the values from the peer that the reason quotes.
func (l *link) formatReason(reason string, peerValues ...any) string {
	return fmt.Sprintf(reason, append([]any{l.encryption.Load().fingerprint()}, peerValues...)...)
}

// Values for the first argument of reportTrouble.
const (
	outgoingExchange = true
	incomingExchange = false
)

// reportTrouble records why gossip with a peer failed, and logs it, with a rate limit for each reason and peer.
// outgoing says whether this node has opened the exchange. addr is the peer's address for the log line.
func (l *link) reportTrouble(outgoing bool, peer netip.Addr, addr, reason string, peerValues ...any) {
	text := l.formatReason(reason, peerValues...)
	keysDiffer := reason == reasonKey || reason == reasonPeerKey // the same problem, seen from either end
	if keysDiffer {
		l.lastUnknownKey.Store(time.Now().UnixNano())
	}
	m, _ := l.index.memberAt(peer)
	name, announcedKey := m.Name, ""
	if name != "" && l.keyOf != nil {
		announcedKey = l.keyOf(m)
	}
	// Add which gossip key the member at this address has announced in its tags.
	if keysDiffer && announcedKey != "" {
		if announcedKey == l.encryption.Load().fingerprint() {
			text += fmt.Sprintf(" (the member %s at this address announced our key before: "+
				"it has changed its key, or another agent uses the address)", name)
		} else {
			text += fmt.Sprintf(" (the member %s at this address announced the key %s)", name, announcedKey)
		}
	}
	l.troubles.record(Trouble{Peer: peer, Name: name, Reason: text, Began: outgoing})
	// The rest of the function logs the trouble, if the rate limits allow it.
	limitKind := reason
	if keysDiffer {
		limitKind = reasonKey // both reasons share one limit
	}
	limitKey := addr
	if name != "" {
		// A member gets a limit of its own. If the address had a port, the limiter would use one limit for the whole IPv6 network.
		limitKey = peer.String()
	}
	if !l.limit.Allow(limitKind, limitKey) {
		return
	}
	if outgoing && !l.allowOutgoingLog(reason, peer) {
		return
	}
	line := []any{"peer", addr}
	if name != "" {
		line = append(line, "member", name)
	}
	msg := "gossip refused"
	if outgoing {
		msg = "gossip with a peer failed"
	}
	l.log.Warn(msg, append(line, "reason", text)...)
}

// allowOutgoingLog is the rate limit for log lines about failed exchanges that this node has opened. Serf reconnects to
// known members while RetryJoin runs. Both share this limit, so that a reason is not logged twice.
func (l *link) allowOutgoingLog(reason string, peer netip.Addr) bool {
	return l.limit.Allow("began: "+reason, peer.String())
}
