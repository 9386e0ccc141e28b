package gossip

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/internal/limit/connlimit"
	"lictor/internal/peerfault"
	"lictor/tlsutil"
)

// This file remembers and logs why gossip with a peer fails, so that an operator can find out why a member is missing.
// explain.go has the texts, and package peerfault decides when a failure is over.

// Trouble describes a fault by the last failure of gossip with a peer: this node refused the peer, or the peer refused this
// node.
type Trouble struct {
	Peer   netip.Addr
	Name   string    // of the member that is or was at that address, "" if there is none or more than one
	Reason string    // ends with Fix
	Fix    string    // what to change, or "" if it is unknown
	Time   time.Time // of the last occurrence
	Count  uint64    // how often this reason has occurred
	// Began reports whether the last failed exchange or a recent one was outgoing: this node opened it. Otherwise this node has
	// refused an incoming message with the peer's source address.
	Began bool
	// Unfit reports whether the peer was refused as a member, for example because it is in another datacenter. The
	// reason then has nothing to do with encryption.
	Unfit bool
	// Over reports whether the fault has ended: the same kind of exchange has succeeded since, the peer has become
	// unreachable, or the failures have stopped. Reason then does not explain why the peer is missing from the pool.
	Over bool
	// Lasting reports whether the failures have recurred for some seconds. A single mistake or a change of settings does not do that.
	Lasting bool
}

// Troubles returns the pool's faults, the newest first. The pool forgets a fault one
// hour after it last occurred.
func (p *Pool) Troubles() (list []Trouble) {
	for _, e := range p.link.faults.List() {
		list = append(list, Trouble{
			Peer: e.Peer, Name: e.Name, Reason: e.Detail.text, Fix: e.Detail.fix, Time: e.Last, Count: uint64(e.Count),
			Began: e.FailsOutgoing(), Unfit: e.Detail.unfit, Over: e.Over, Lasting: e.Lasting(),
		})
	}
	return list
}

// refusal is one failed exchange; see Trouble.
type refusal struct {
	text, fix string
	unfit     bool
	port      uint16 // the peer's
}

// faultTable has the last fault with each peer.
type faultTable struct{ peerfault.Table[refusal] }

type fault = peerfault.Entry[refusal]

func (t *faultTable) record(dir tlsutil.Direction, peer netip.Addr, name string, f refusal) {
	t.Record(peerfault.Failure[refusal]{Peer: peer, Name: name, Kind: f.text, Detail: f, Outgoing: dir == tlsutil.Outgoing})
}

// answered records that a peer has answered this node. It may still be refused as a member.
func (t *faultTable) answered(peer netip.Addr) {
	t.EndIf(peer, func(f *fault) bool { return !f.Detail.unfit })
}

// accepted records that this node has accepted a packet. That says nothing about this node's own messages, nor about another agent
// on the same host.
func (t *faultTable) accepted(from netip.AddrPort) {
	t.EndIf(from.Addr(), func(f *fault) bool { return !f.Outgoing && !f.Detail.unfit && f.Detail.port == from.Port() })
}

// refuse counts, records and logs a refused message. peerValues has the values from the peer that the reason quotes.
func (l *link) refuse(k trafficKind, from netip.AddrPort, r *reason, peerValues ...any) {
	countedAddr := from.Addr()
	if _, isMember := l.index.memberAt(countedAddr); !isMember {
		countedAddr = connlimit.Network(countedAddr)
	}
	l.counts.add(k, countedAddr)
	name, text := l.recordFault(tlsutil.Incoming, from, r, peerValues...)
	l.logFault(tlsutil.Incoming, from, r, name, text)
}

// noteRefusedProbe counts and logs that this node refused the ping that Pool.Probe, the encryption test, sends under a
// wrong key. The test expects the refusal, so it is not recorded as a Trouble.
func (l *link) noteRefusedProbe(peer netip.Addr, addr string) {
	l.counts.add(probed, peer)
	if l.limit.Allow("probe", addr) {
		l.log.Info("refused a test ping of lictor encryption verify, as it expects", "peer", addr)
	}
}

// recordFault records why gossip with a peer failed. It returns the name of the member at the address, if there is one, and
// the explanation.
func (l *link) recordFault(dir tlsutil.Direction, peer netip.AddrPort, r *reason, peerValues ...any) (name, text string) {
	if r.keysDiffer() {
		l.lastUnknownKey.Store(time.Now().UnixNano())
	}
	m, _ := l.index.memberAt(peer.Addr())
	text, fix := l.explain(r, peer.Addr(), peerValues...)
	l.faults.record(dir, peer.Addr(), m.Name, refusal{text: text, fix: fix, port: peer.Port()})
	return m.Name, text
}

// logFault logs the results of recordFault, with a rate limit for each reason and peer.
func (l *link) logFault(dir tlsutil.Direction, peer netip.AddrPort, r *reason, name, text string) {
	limitKind := r
	if r.keysDiffer() {
		limitKind = reasonKey // both reasons share one limit
	}
	limitKey := peer.String()
	if name != "" {
		// A member gets a limit of its own. If the address had a port, the limiter would use one limit for the whole IPv6 network.
		limitKey = peer.Addr().String()
	}
	if !l.limit.Allow(limitKind.text, limitKey) {
		return
	}
	if dir == tlsutil.Outgoing && !l.allowOutgoingLog(r, peer.Addr()) {
		return
	}
	line := []any{"peer", peer.String()}
	if name != "" {
		line = append(line, "member", name)
	}
	msg := "gossip refused"
	if dir == tlsutil.Outgoing {
		msg = "gossip with a peer failed"
	}
	l.log.Warn(msg, append(line, "reason", text)...)
}

// allowOutgoingLog is the rate limit for log lines about failed exchanges that this node has opened. Serf reconnects to
// known members while RetryJoin runs. Both share this limit, so that a reason is not logged twice.
func (l *link) allowOutgoingLog(r *reason, peer netip.Addr) bool {
	return l.limit.Allow("began: "+r.text, peer.String())
}

// Rechecks keep faults up to date. Joins and Serf's reconnects are 30 s or more apart, and in between neither end would know whether
// a refusal lasts. So a node that is still trying to reach a peer pings it. Both ends then see the refusal again, or see that it is over.
//
// A ping only goes to an address that this node dials anyway, and never to the source of a refused message.

const (
	recheckInterval = 5 * time.Second // well below peerfault.Grace
	recheckTimeout  = 3 * time.Second
	maxRechecks     = 32 // in each interval
	// recheckJoinFor is for how long a lone node pings a peer that has refused its join. The address may have been a mistake.
	recheckJoinFor = time.Minute
)

// recheckFaults starts one round of pings.
func (p *Pool) recheckFaults() {
	var addrs []netip.AddrPort
	for _, t := range slices.Backward(p.Troubles()) { // the oldest first, so that each has its turn
		if pingCanTell := !t.Over && !t.Unfit; pingCanTell && len(addrs) < maxRechecks {
			if addr := p.soughtAt(t.Peer); addr.IsValid() && !p.Leaving() {
				addrs = append(addrs, addr)
			}
		}
	}
	for _, addr := range addrs {
		p.loops.Go(func() { p.answersOverTCP(addr, "", time.Now().Add(recheckTimeout)) }) // the stream records the outcome
	}
}

// soughtAt returns the gossip address of a peer if this node is trying to reach it, and otherwise the zero value.
func (p *Pool) soughtAt(peer netip.Addr) netip.AddrPort {
	if failed := p.retrying.Load(); failed != nil {
		for _, f := range *failed {
			if refused, ok := errors.AsType[*joinRefused](f.Err); ok && refused.peer.Addr() == peer {
				return refused.peer
			}
		}
	}
	// Clients leave failed members to the servers, so that the pings do not grow with the pool.
	isAlone := p.cfg.Kind == LAN && p.NumAlive() <= 1 // to be alone is normal in other pools
	for _, m := range p.MembersAt(peer) {
		if m.Status == serf.StatusFailed && (p.cfg.Server || isAlone) {
			return addrPort(&m)
		}
	}
	wantsToJoin := isAlone && time.Since(*p.triedToJoin.Load()) < recheckJoinFor
	if last := p.link.lastRefuser.Load(); wantsToJoin && last != nil && last.addr.Addr() == peer {
		return last.addr
	}
	return netip.AddrPort{}
}
