package gossip

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"
)

// This file keeps faults up to date. Joins and Serf's reconnects are 30 s or more apart, and in between neither end would know whether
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
