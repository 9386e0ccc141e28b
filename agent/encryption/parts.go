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

// Parts has the parts of this agent that encrypt.
type Parts struct {
	TLS      *tlsutil.Configurator
	LAN, WAN *gossip.Pool // WAN is nil if this agent is not in that pool
	Dialled  *rpc.Pool
	Accepted *rpc.Server // nil on clients
	API      []wire.EncryptionListener
	Areas    []wire.EncryptionArea
	CAKey    string // see wire.EncryptionReport
	// IsShutOut reports whether an operator has shut out the machine with this name in a gossip pool.
	// That its traffic fails is no trouble. nil: nobody is shut out.
	IsShutOut func(name string) bool
}

// Report describes how this agent encrypts now.
func (p *Parts) Report() *wire.EncryptionReport {
	settings, trust, now := p.TLS.RPC(), p.TLS.Trust(), time.Now()
	r := &wire.EncryptionReport{
		Clock: now.UTC(), LAN: reportPool(p.LAN, now), API: p.API, Areas: p.Areas, CAKey: p.CAKey, CA: trust.Signer, IssuedBy: trust.Issuer, OlderCAs: trust.Older, Trusts: slices.Concat(trust.CAs, p.TLS.DatacenterCAs()), Certificates: p.certificates(now),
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
	r.Troubles = p.gossipTroubles(p.LAN, gossip.LAN, now)
	if p.WAN != nil {
		wan := reportPool(p.WAN, now)
		r.WAN = &wan
		r.Troubles = append(r.Troubles, p.gossipTroubles(p.WAN, gossip.WAN, now)...)
	}
	var accepted rpc.Traffic
	dialled := p.Dialled.Troubles()
	calls := rpcTroubles(dialled, now)
	if cutOff(dialled, p.LAN.Members(), p.LAN.LocalMember().Name, now) {
		for i := range calls {
			calls[i].Apart = true
		}
	}
	r.Troubles = append(r.Troubles, calls...)
	if p.Accepted != nil {
		accepted = p.Accepted.Traffic()
		for _, ip := range p.Accepted.WithoutPostQuantum() {
			r.RPC.WithoutPostQuantum = append(r.RPC.WithoutPostQuantum, ip.String())
		}
		called := rpcTroubles(p.Accepted.Troubles(), now)
		for i := range called {
			called[i].Accepted = true
		}
		r.Troubles = append(r.Troubles, called...)
	}
	countRPC(&r.RPC, accepted, p.Dialled.Traffic(), now)
	r.Troubles = slices.DeleteFunc(r.Troubles, func(t wire.EncryptionTrouble) bool { return t.Last == nil })
	slices.SortStableFunc(r.Troubles, func(x, y wire.EncryptionTrouble) int { return cmp.Compare(x.Last.AgoSeconds, y.Last.AgoSeconds) })
	bound(r, maxLocalText, maxLocalText)
	return r
}

func reportPool(p *gossip.Pool, now time.Time) wire.EncryptionGossip {
	key, others := p.Fingerprints()
	g := reportGossip(p.Posture(), key, others, p.Traffic(), now)
	g.VerifyIncoming, g.VerifyOutgoing = p.Verifies()
	return g
}

// certificates returns this agent's own certificates, the one for RPC first, and then the
// CAs that it trusts, sorted by expiry. Other agents report theirs themselves.
func (p *Parts) certificates(now time.Time) []wire.EncryptionCertificate {
	roles := map[string]string{"rpc": p.TLS.RPC().CertRole.String(), "https": p.TLS.HTTPS().CertRole.String(), "ca": "CA"}
	var out []wire.EncryptionCertificate
	for _, e := range p.TLS.Expiries() {
		role, listed := roles[e.Kind]
		if !listed {
			continue
		}
		c := wire.EncryptionCertificate{
			Kind: e.Kind, Role: role, Issuer: clip(e.Issuer, maxText), NotAfter: e.NotAfter.UTC(), DaysLeft: DaysLeft(e.NotAfter, now), Issued: e.Issued,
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
	var out []wire.EncryptionTrouble
	all, self := pool.Members(), pool.LocalMember().Name
	for _, t := range pool.Troubles() {
		if p.IsShutOut != nil && p.IsShutOut(t.Name) {
			continue
		}
		out = append(out, wire.EncryptionTrouble{
			Traffic: traffic, Peer: t.Peer.String(), Node: clip(t.Name, maxText), Reason: t.Reason, Count: t.Count, Last: seen(t.Time, netip.Addr{}, now),
			Apart: apart(t, kind, all, self),
		})
	}
	return out
}

// cutOff reports whether the last calls to all live servers of the datacenter, but the agent called self,
// have failed because of encryption. A few failures that have just happened do not count: when a server
// begins to require TLS, the calls to it fail once, and are then repeated over TLS.
func cutOff(dialled []rpc.Trouble, lan []serf.Member, self string, now time.Time) bool {
	failing := map[string]bool{}
	for _, t := range dialled {
		failing[t.Name] = !t.Over && (t.Count > fewFailures || now.Sub(t.Time) > retryTime)
	}
	servers := members.Servers(lan)
	servers = slices.DeleteFunc(servers, func(s members.Member) bool { return s.Name == self || s.Status != serf.StatusAlive })
	return len(servers) > 0 && !slices.ContainsFunc(servers, func(s members.Member) bool { return !failing[s.Name] })
}

// Calls are repeated within retryTime. In that time, few of them fail.
const (
	fewFailures = 3
	retryTime   = 2 * time.Second
)

// rpcTroubles returns the failures with RPC peers that are not over.
func rpcTroubles(list []rpc.Trouble, now time.Time) []wire.EncryptionTrouble {
	var out []wire.EncryptionTrouble
	for _, t := range list {
		if t.Over {
			continue
		}
		reason := t.Reason
		if t.Fix != "" {
			reason += ": " + t.Fix
		}
		out = append(out, wire.EncryptionTrouble{
			Traffic: "rpc", Peer: t.Peer.String(), Node: clip(t.Name, maxText), Reason: reason, Count: uint64(max(t.Count, 0)), Last: seen(t.Time, netip.Addr{}, now),
		})
	}
	return out
}

// reportGossip returns the part of a report about one gossip pool.
func reportGossip(posture tlsutil.Posture, key string, others []string, t gossip.Traffic, now time.Time) wire.EncryptionGossip {
	g := wire.EncryptionGossip{
		Posture: posture.String(), Key: key, OtherKeys: others, Since: t.Since,
		PlaintextPackets: t.Total.PlaintextPackets, PlaintextStreams: t.Total.PlaintextStreams,
		EncryptedPackets: t.Total.EncryptedPackets, EncryptedStreams: t.Total.EncryptedStreams,
		RefusedPlaintext: t.Total.RefusedPlaintext, RefusedKey: t.Total.RefusedKey, RefusedLabel: t.Total.RefusedLabel,
		Probes: t.Total.Probes,
	}
	var from netip.Addr
	for addr, c := range t.Peers {
		g.Peers = append(g.Peers, wire.EncryptionPeer{
			Addr: addr.String(), Plaintext: c.PlaintextPackets + c.PlaintextStreams,
			Encrypted: c.EncryptedPackets + c.EncryptedStreams, Refused: c.RefusedPlaintext + c.RefusedKey + c.RefusedLabel,
		})
		if !c.LastPlaintext.IsZero() && c.LastPlaintext.Equal(t.Total.LastPlaintext) {
			from = addr
		}
	}
	sortPeers(g.Peers)
	g.LastPlaintext = seen(t.Total.LastPlaintext, from, now)
	return g
}

// apart returns whether the gossip failure t separates this agent, called self, from a
// member that it should see alive. It returns false if the pool sees the peer alive, or
// if the peer does not belong in the pool. Otherwise it returns true in three cases:
//
//   - The pool lists the peer as failed.
//   - This agent started the exchange. If the peer started it, the peer may be any
//     stranger.
//   - This agent sees no other live member of the LAN pool. In the WAN pool, a server
//     may well be the only member.
func apart(t gossip.Trouble, kind gossip.Kind, pool []serf.Member, self string) bool {
	if t.Unfit {
		return false
	}
	alone, down := kind == gossip.LAN, false
	for _, m := range pool {
		if m.Name == self || m.Status == serf.StatusLeft {
			continue
		}
		addr, _ := netip.AddrFromSlice(m.Addr)
		switch here := addr.Unmap() == t.Peer; {
		case m.Status == serf.StatusFailed:
			down = down || here
		case here:
			return false
		default:
			alone = false
		}
	}
	return alone || down || t.Began
}

// countRPC fills in the counters of the RPC part of a report. accepted has the counters
// of the agent's RPC port. It is zero if the agent has none.
func countRPC(r *wire.EncryptionRPC, accepted, dialled rpc.Traffic, now time.Time) {
	r.Accepted, r.Dialled = rpcCount(accepted.Total), rpcCount(dialled.Total)
	var from netip.Addr
	for addr, c := range accepted.Peers {
		r.Peers = append(r.Peers, wire.EncryptionPeer{
			Addr: addr.String(), Plaintext: c.Plaintext, Encrypted: c.Verified + c.Unverified, Refused: c.Refused,
		})
		if !c.LastPlaintext.IsZero() && c.LastPlaintext.Equal(accepted.Total.LastPlaintext) {
			from = addr
		}
	}
	sortPeers(r.Peers)
	r.LastPlaintext = seen(accepted.Total.LastPlaintext, from, now)
}

func rpcCount(c rpc.Counts) wire.EncryptionRPCCount {
	return wire.EncryptionRPCCount{Plaintext: c.Plaintext, Unverified: c.Unverified, Verified: c.Verified, Refused: c.Refused, Probes: c.Probes}
}

// sortPeers sorts the peers that need an operator's attention first.
func sortPeers(list []wire.EncryptionPeer) {
	slices.SortFunc(list, func(a, b wire.EncryptionPeer) int {
		return cmp.Or(cmp.Compare(b.Plaintext+b.Refused, a.Plaintext+a.Refused), cmp.Compare(b.Encrypted, a.Encrypted), strings.Compare(a.Addr, b.Addr))
	})
}

// seen returns when something last happened, or nil if t is zero.
func seen(t time.Time, from netip.Addr, now time.Time) *wire.EncryptionSeen {
	if t.IsZero() {
		return nil
	}
	s := &wire.EncryptionSeen{AgoSeconds: max(0, int64(now.Sub(t)/time.Second))}
	if from.IsValid() {
		s.From = from.Unmap().String()
	}
	return s
}
