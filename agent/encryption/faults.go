package encryption

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file collects the faults of this agent's gossip and RPC. Package peerfault decides when one is over.

// Faults returns the current faults of this agent that have lasted for some seconds, the latest first. So it leaves out the refusals
// that a probe, a single mistyped command or a step of "lictor secure" causes. It needs only the fields LAN, WAN, Dialled, Accepted and
// IsEvicted, and is cheap if there are no faults.
func (p *Parts) Faults() []wire.EncryptionTrouble { return p.faults(onlyLasting) }

// faultFilter says which faults are listed.
type faultFilter func(isOver, isLasting bool) bool

func onlyLasting(isOver, isLasting bool) bool { return !isOver && isLasting }
func withBrief(isOver, _ bool) bool           { return !isOver }

func (p *Parts) faults(isListed faultFilter) []wire.EncryptionTrouble {
	list := gossipFaults(p.LAN, gossip.LAN, isListed)
	if p.WAN != nil {
		// A server of this datacenter fails in both pools, for one cause.
		failsInLAN := map[string]bool{}
		for _, t := range list {
			failsInLAN[t.Peer] = true
		}
		isNew := func(t wire.EncryptionTrouble) bool { return !failsInLAN[t.Peer] }
		list = append(list, filter(gossipFaults(p.WAN, gossip.WAN, isListed), isNew)...)
	}
	if p.IsEvicted != nil {
		list = slices.DeleteFunc(list, func(t wire.EncryptionTrouble) bool { return p.IsEvicted(t.Node) })
	}
	dialled := p.Dialled.Troubles()
	for _, t := range rpcFaults(dialled, isListed) {
		// One failing server does not partition this agent from its cluster.
		t.Apart = isCutOffFromServers(dialled, p.LAN.ServerMembers(), p.LAN.LocalMember().Name)
		list = append(list, t)
	}
	if p.Accepted != nil {
		for _, t := range rpcFaults(p.Accepted.Troubles(), isListed) {
			t.Accepted = true
			list = append(list, t)
		}
	}
	slices.SortStableFunc(list, func(x, y wire.EncryptionTrouble) int { return cmp.Compare(x.Last.AgoSeconds, y.Last.AgoSeconds) })
	return list
}

func gossipFaults(pool *gossip.Pool, kind gossip.Kind, isListed faultFilter) (out []wire.EncryptionTrouble) {
	traffic := "gossip"
	if kind == gossip.WAN {
		traffic = "WAN gossip"
	}
	for _, t := range pool.Troubles() {
		if isListed(t.Over, t.Lasting) {
			out = append(out, wire.EncryptionTrouble{
				Traffic: traffic, Peer: t.Peer.String(), Node: clip(t.Name, maxText), Reason: t.Reason, Fix: t.Fix, Count: t.Count,
				Last: lastSeen(t.Time, netip.Addr{}, time.Now()), Apart: isPartition(t, kind, pool, pool.LocalMember().Name),
			})
		}
	}
	return out
}

func rpcFaults(list []rpc.Trouble, isListed faultFilter) (out []wire.EncryptionTrouble) {
	for _, t := range list {
		if !isListed(t.Over, t.Lasting) {
			continue
		}
		if t.Fix != "" {
			t.Reason += ": " + t.Fix
		}
		out = append(out, wire.EncryptionTrouble{
			Traffic: "rpc", Peer: t.Peer.String(), Node: clip(t.Name, maxText), Reason: t.Reason, Fix: t.Fix, Count: uint64(max(t.Count, 0)),
			Last: lastSeen(t.Time, netip.Addr{}, time.Now()),
		})
	}
	return out
}

// isCutOffFromServers reports whether this agent's calls to all other live servers of the datacenter keep failing because of encryption.
// self is this agent's name.
func isCutOffFromServers(dialled []rpc.Trouble, lan []serf.Member, self string) bool {
	failing, lasts := map[string]bool{}, map[string]bool{}
	for _, t := range dialled {
		if !t.Over {
			failing[t.Name], lasts[t.Name] = true, t.Lasting
		}
	}
	servers := filter(members.Servers(lan), func(s members.Member) bool { return s.Name != self && s.Status == serf.StatusAlive })
	allFail := !slices.ContainsFunc(servers, func(s members.Member) bool { return !failing[s.Name] })
	return allFail && slices.ContainsFunc(servers, func(s members.Member) bool { return lasts[s.Name] })
}

// isPartition returns whether the gossip failure t separates this agent, whose name is self, from a
// member that it should see alive. It returns false if the pool sees the peer alive, or
// if the peer does not belong in the pool. Otherwise it returns true in three cases:
//
//   - The pool lists the peer as failed.
//   - This agent started the exchange (t.Began). If the peer started it, the peer may be any
//     unauthenticated machine.
//   - This agent sees no other live member of the LAN pool. In the WAN pool, a server
//     may well be the only member.
func isPartition(t gossip.Trouble, kind gossip.Kind, pool members.Lookup, self string) bool {
	if t.Unfit { // the peer does not belong in the pool
		return false
	}
	down := false
	for _, m := range pool.MembersAt(t.Peer) {
		switch {
		case m.Name == self, m.Status == serf.StatusLeft:
		case m.Status == serf.StatusFailed:
			down = true
		default:
			return false
		}
	}
	alone := kind == gossip.LAN && pool.CountMembers(serf.StatusAlive, serf.StatusLeaving) <= 1
	return alone || down || t.Began
}
