package encryption

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// Parts has the components of this agent that encrypt. It builds the agent's report from them.
type Parts struct {
	TLS      *tlsutil.Configurator
	LAN, WAN *gossip.Pool // WAN is nil if this agent is not in that pool
	Dialled  *rpc.Pool
	Accepted *rpc.Server // nil on clients
	API      []wire.EncryptionListener
	Ports    wire.EncryptionPlainPorts
	Areas    []wire.EncryptionArea
	CAKey    string // fingerprint of the cluster's CA, if this server has its private key
	// IsEvicted reports whether an operator has evicted the member with this name. Reports leave out failures with such a member.
	// IsEvicted may be nil.
	IsEvicted func(name string) bool
}

// Brief describes how this agent encrypts now, without its troubles and without the gossip counters of each peer.
// It is enough for gossip tags and metrics.
func (p *Parts) Brief() *wire.EncryptionReport {
	return p.describe((*gossip.Pool).TotalTraffic, time.Now())
}

// Report describes how this agent encrypts now, and its traffic with its peers.
func (p *Parts) Report() *wire.EncryptionReport {
	now := time.Now()
	r := p.describe((*gossip.Pool).Traffic, now)
	r.Troubles = p.Troubles()
	if p.Accepted != nil {
		for _, ip := range p.Accepted.WithoutPostQuantum() {
			r.RPC.WithoutPostQuantum = append(r.RPC.WithoutPostQuantum, ip.String())
		}
	}
	shortenReport(r, maxLocalText, maxLocalText)
	return r
}

// Troubles returns the current troubles of this agent with its peers, the latest first. It needs the fields LAN, WAN, Dialled, Accepted
// and IsEvicted only, and is cheap if there are no troubles.
func (p *Parts) Troubles() []wire.EncryptionTrouble {
	now := time.Now()
	list := p.gossipTroubles(p.LAN, gossip.LAN, now)
	peers := p.LAN.MembersAt
	if p.WAN != nil {
		peers = func(addr netip.Addr) []serf.Member {
			return slices.Concat(p.LAN.MembersAt(addr), p.WAN.MembersAt(addr))
		}
		list = append(list, p.gossipTroubles(p.WAN, gossip.WAN, now)...)
	}
	dialled := p.Dialled.Troubles()
	outgoing := rpcTroubles(dialled, peers, now)
	// Apart marks a trouble that partitions this agent from its cluster. One failing server does not do that.
	if len(outgoing) > 0 && isCutOffFromServers(dialled, p.LAN.ServerMembers(), p.LAN.LocalMember().Name, now) {
		for i := range outgoing {
			outgoing[i].Apart = true
		}
	}
	list = append(list, outgoing...)
	if p.Accepted != nil {
		incoming := rpcTroubles(p.Accepted.Troubles(), peers, now)
		for i := range incoming {
			incoming[i].Accepted = true
		}
		list = append(list, incoming...)
	}
	list = slices.DeleteFunc(list, func(t wire.EncryptionTrouble) bool { return t.Last == nil })
	slices.SortStableFunc(list, func(x, y wire.EncryptionTrouble) int { return cmp.Compare(x.Last.AgoSeconds, y.Last.AgoSeconds) })
	return list
}

// describe returns the settings of this agent, and the counters of its traffic. readTraffic returns the counters of a gossip pool.
func (p *Parts) describe(readTraffic func(*gossip.Pool) gossip.Traffic, now time.Time) *wire.EncryptionReport {
	settings, trust := p.TLS.RPC(), p.TLS.Trust()
	r := &wire.EncryptionReport{
		Clock: now.UTC(), LAN: reportPool(p.LAN, readTraffic(p.LAN), now), API: p.API, Areas: p.Areas, PlainPorts: new(p.Ports),
		CAKey: p.CAKey, CA: trust.Signer, IssuedBy: trust.Issuer, OlderCAs: trust.Older,
		Trusts: slices.Concat(trust.CAs, p.TLS.DatacenterCAs()), Certificates: p.certificates(now),
		RPC: wire.EncryptionRPC{
			Posture: settings.Posture().String(), Listens: p.Accepted != nil, VerifyIncoming: settings.VerifyIncoming,
			VerifyOutgoing: settings.VerifyOutgoing, VerifyServerHostname: settings.VerifyServerHostname, OnlyClassical: settings.OnlyClassical,
		},
	}
	if t := p.TLS.Thresholds(); t != tlsutil.DefaultThresholds() {
		r.Thresholds = &wire.EncryptionThresholds{WarningDays: t.WarningDays, CriticalDays: t.CriticalDays}
	}
	if crypto := version.Crypto(); crypto.InFIPSMode() {
		r.FIPS = crypto.String()
	}
	if p.WAN != nil {
		r.WAN = new(reportPool(p.WAN, readTraffic(p.WAN), now))
	}
	var accepted rpc.Traffic
	if p.Accepted != nil {
		accepted = p.Accepted.Traffic()
	}
	countRPC(&r.RPC, accepted, p.Dialled.Traffic(), now)
	return r
}

func reportPool(p *gossip.Pool, t gossip.Traffic, now time.Time) wire.EncryptionGossip {
	key, otherKeys := p.Fingerprints()
	g := reportGossip(p.Posture(), key, otherKeys, t, now)
	g.VerifyIncoming, g.VerifyOutgoing = p.Verifies()
	return g
}

// certificates returns this agent's own certificates, the one for RPC first, and then the
// CAs that it trusts, sorted by expiry. Other agents report theirs themselves.
func (p *Parts) certificates(now time.Time) []wire.EncryptionCertificate {
	roles := map[string]string{"rpc": p.TLS.RPC().CertRole.String(), "https": p.TLS.HTTPS().CertRole.String(), "ca": "CA"}
	var out []wire.EncryptionCertificate
	for _, e := range p.TLS.OwnExpiries() {
		c := wire.EncryptionCertificate{
			Kind: e.Kind, Role: roles[e.Kind], Issuer: clip(e.Issuer, maxText), NotAfter: e.NotAfter.UTC(), DaysLeft: DaysLeft(e.NotAfter, now),
			Issued: e.Issued,
		}
		if e.Kind == "rpc" {
			out = slices.Insert(out, 0, c)
		} else {
			out = append(out, c)
		}
	}
	return out
}

// gossipTroubles returns the last failure with each peer of a pool.
func (p *Parts) gossipTroubles(pool *gossip.Pool, kind gossip.Kind, now time.Time) []wire.EncryptionTrouble {
	traffic := "gossip"
	if kind == gossip.WAN {
		traffic = "WAN gossip"
	}
	list := pool.Troubles()
	if len(list) == 0 {
		return nil
	}
	var out []wire.EncryptionTrouble
	self := pool.LocalMember().Name
	for _, t := range list {
		isEvicted := p.IsEvicted != nil && p.IsEvicted(t.Name)
		if isEvicted || isOutdated(t, pool.MembersAt(t.Peer), now) {
			continue
		}
		out = append(out, wire.EncryptionTrouble{
			Traffic: traffic, Peer: t.Peer.String(), Node: clip(t.Name, maxText), Reason: t.Reason, Count: t.Count,
			Last:  lastSeen(t.Time, netip.Addr{}, now),
			Apart: isPartition(t, kind, pool, self),
		})
	}
	return out
}

// isOutdated reports whether the report leaves out a trouble because it is resolved (t.Over). A resolved trouble stays for a minute if
// a live member has the peer's address, because its cause may affect only some messages, or another agent at that address.
func isOutdated(t gossip.Trouble, membersAtAddr []serf.Member, now time.Time) bool {
	stays := slices.ContainsFunc(membersAtAddr, isAlive) && now.Sub(t.Time) <= recentPeriod
	return t.Over && !stays
}

func isAlive(m serf.Member) bool { return m.Status == serf.StatusAlive }

// isCutOffFromServers reports whether this agent's last calls to all other live servers of the datacenter have failed because of encryption.
// self is this agent's name. A few very recent failures do not count: when a server begins to require TLS, the calls to it fail
// once, and are then retried over TLS.
func isCutOffFromServers(dialled []rpc.Trouble, lan []serf.Member, self string, now time.Time) bool {
	failing := map[string]bool{}
	for _, t := range dialled {
		persists := t.Count > fewFailures || now.Sub(t.Time) > retryTime
		failing[t.Name] = !t.Over && persists
	}
	servers := members.Servers(lan)
	servers = slices.DeleteFunc(servers, func(s members.Member) bool { return s.Name == self || s.Status != serf.StatusAlive })
	return len(servers) > 0 && !slices.ContainsFunc(servers, func(s members.Member) bool { return !failing[s.Name] })
}

// A failed call is retried within retryTime. Up to fewFailures calls may fail in that time without being a sign of damage.
const (
	fewFailures = 3
	retryTime   = 2 * time.Second
)

// rpcTroubles returns the unresolved failures with RPC peers. Normally the next successful connection resolves a failure. A member
// that has stopped never connects again, so a failure with such a member counts as resolved after a minute.
func rpcTroubles(list []rpc.Trouble, membersAt func(netip.Addr) []serf.Member, now time.Time) []wire.EncryptionTrouble {
	var out []wire.EncryptionTrouble
	for _, t := range list {
		membersAtAddr := membersAt(t.Peer)
		stopped := len(membersAtAddr) > 0 && !slices.ContainsFunc(membersAtAddr, isAlive) && now.Sub(t.Time) > recentPeriod
		if t.Over || stopped {
			continue
		}
		reason := t.Reason
		if t.Fix != "" {
			reason += ": " + t.Fix
		}
		out = append(out, wire.EncryptionTrouble{
			Traffic: "rpc", Peer: t.Peer.String(), Node: clip(t.Name, maxText), Reason: reason, Fix: t.Fix, Count: uint64(max(t.Count, 0)),
			Last: lastSeen(t.Time, netip.Addr{}, now),
		})
	}
	return out
}

// reportGossip returns the part of a report about one gossip pool.
func reportGossip(posture tlsutil.Posture, key string, otherKeys []string, t gossip.Traffic, now time.Time) wire.EncryptionGossip {
	g := wire.EncryptionGossip{
		Posture: posture.String(), Key: key, OtherKeys: otherKeys, Since: t.Since,
		PlaintextPackets: t.Total.PlaintextPackets, PlaintextStreams: t.Total.PlaintextStreams,
		EncryptedPackets: t.Total.EncryptedPackets, EncryptedStreams: t.Total.EncryptedStreams,
		RefusedPlaintext: t.Total.RefusedPlaintext, RefusedKey: t.Total.RefusedKey, RefusedLabel: t.Total.RefusedLabel,
		Probes: t.Total.Probes,
	}
	var sender netip.Addr
	for addr, c := range t.Peers {
		g.Peers = addPeer(g.Peers, addr, wire.EncryptionPeer{
			Plaintext: c.PlaintextPackets + c.PlaintextStreams,
			Encrypted: c.EncryptedPackets + c.EncryptedStreams, Refused: c.RefusedPlaintext + c.RefusedKey + c.RefusedLabel,
		})
		if !c.LastPlaintext.IsZero() && c.LastPlaintext.Equal(t.Total.LastPlaintext) {
			sender = addr
		}
	}
	g.LastPlaintext = lastSeen(t.Total.LastPlaintext, sender, now)
	return g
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

// countRPC fills in the counters of the RPC part of a report. accepted has the counters
// of the agent's RPC port. It is zero if the agent has none.
func countRPC(r *wire.EncryptionRPC, accepted, dialled rpc.Traffic, now time.Time) {
	r.Accepted, r.Dialled = rpcCount(accepted.Total), rpcCount(dialled.Total)
	var sender netip.Addr
	for addr, c := range accepted.Peers {
		r.Peers = addPeer(r.Peers, addr, wire.EncryptionPeer{Plaintext: c.Plaintext, Encrypted: c.Verified + c.Unverified, Refused: c.Refused})
		if !c.LastPlaintext.IsZero() && c.LastPlaintext.Equal(accepted.Total.LastPlaintext) {
			sender = addr
		}
	}
	r.LastPlaintext = lastSeen(accepted.Total.LastPlaintext, sender, now)
}

func rpcCount(c rpc.Counts) wire.EncryptionRPCCount {
	return wire.EncryptionRPCCount{
		Plaintext: c.Plaintext, Unverified: c.Unverified, Verified: c.Verified, Refused: c.Refused, Probes: c.Probes,
	}
}

// addPeer inserts the peer at addr into a sorted list, in which peers with plaintext or refused traffic come first. The list keeps one
// entry more than a report has room for, so that shortenReport finds the list too long, and marks the report as cut.
func addPeer(list []wire.EncryptionPeer, addr netip.Addr, p wire.EncryptionPeer) []wire.EncryptionPeer {
	byCounts := func(a, b wire.EncryptionPeer) int {
		return cmp.Or(cmp.Compare(b.Plaintext+b.Refused, a.Plaintext+a.Refused), cmp.Compare(b.Encrypted, a.Encrypted))
	}
	if len(list) > maxPeers && byCounts(p, list[maxPeers]) >= 0 {
		return list
	}
	p.Addr = addr.String()
	at, _ := slices.BinarySearchFunc(list, p, func(a, b wire.EncryptionPeer) int {
		return cmp.Or(byCounts(a, b), strings.Compare(a.Addr, b.Addr))
	})
	list = slices.Insert(list, at, p)
	return list[:min(len(list), maxPeers+1)]
}

// lastSeen returns when something last happened, or nil if t is zero.
func lastSeen(t time.Time, sender netip.Addr, now time.Time) *wire.EncryptionSeen {
	if t.IsZero() {
		return nil
	}
	s := &wire.EncryptionSeen{AgoSeconds: max(0, int64(now.Sub(t)/time.Second))}
	if sender.IsValid() {
		s.From = sender.Unmap().String()
	}
	return s
}
