package encryption

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"time"

	"lictor/gossip"
	"lictor/rpc"
	rpcclient "lictor/rpc/client"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// Parts has the components of this agent that encrypt. It builds the agent's report from them.
type Parts struct {
	TLS      *tlsutil.Configurator
	LAN, WAN *gossip.Pool // WAN is nil if this agent is not in that pool
	Dialled  *rpcclient.Pool
	Accepted *rpcserver.Server // nil on clients
	API      []wire.EncryptionListener
	Ports    wire.EncryptionPlainPorts
	Areas    []wire.EncryptionArea
	CAKey    string // fingerprint of the cluster's CA, if this server has its private key
	// IsEvicted reports whether an operator has evicted the member with this name. Reports leave out failures with such a member.
	// IsEvicted may be nil.
	IsEvicted func(name string) bool
}

// Brief describes how this agent encrypts now, without its faults and without the gossip counters of each peer.
// It is enough for gossip tags and metrics.
func (p *Parts) Brief() *wire.EncryptionReport {
	return p.describe((*gossip.Pool).TotalTraffic, time.Now())
}

// Report describes how this agent encrypts now, and its traffic with its peers.
func (p *Parts) Report() *wire.EncryptionReport {
	now := time.Now()
	r := p.describe((*gossip.Pool).Traffic, now)
	r.Troubles = p.faults(withBrief)
	if p.Accepted != nil {
		for _, ip := range p.Accepted.WithoutPostQuantum() {
			r.RPC.WithoutPostQuantum = append(r.RPC.WithoutPostQuantum, ip.String())
		}
	}
	shortenReport(r, maxLocalText, maxLocalText, maxCAsInReport)
	return r
}

// describe returns the settings of this agent, and the counters of its traffic. readTraffic returns the counters of a gossip pool.
func (p *Parts) describe(readTraffic func(*gossip.Pool) gossip.Traffic, now time.Time) *wire.EncryptionReport {
	settings, trust := p.TLS.RPC(), p.TLS.Trust()
	r := &wire.EncryptionReport{
		Clock: now.UTC(), LAN: reportPool(p.LAN, readTraffic(p.LAN), now), API: p.API, Areas: p.Areas, PlainPorts: new(p.Ports),
		CAKey: p.CAKey, CA: trust.Signer, IssuedBy: trust.Issuer, OlderCAs: trust.Older,
		Trusts: slices.Concat(trust.CAs, p.TLS.DatacenterCAs()), ClientCAs: p.TLS.ClientCAs(), Certificates: p.certificates(now),
		RPC: wire.EncryptionRPC{
			Posture: settings.Posture().String(), Listens: p.Accepted != nil, VerifyIncoming: settings.VerifyIncoming,
			VerifyOutgoing: settings.VerifyOutgoing, VerifyServerHostname: settings.VerifyServerHostname, OnlyClassical: settings.OnlyClassical,
		},
	}
	r.ConfiguredCAs = p.TLS.ConfiguredCAs()
	if len(r.Trusts) > len(trust.CAs) {
		r.LocalCAs = trust.CAs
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
// CAs that it needs, sorted by expiry. Other agents report theirs themselves.
func (p *Parts) certificates(now time.Time) []wire.EncryptionCertificate {
	roles := map[string]string{"rpc": p.TLS.RPC().CertRole.String(), "https": p.TLS.HTTPS().CertRole.String(), "ca": "CA"}
	var out []wire.EncryptionCertificate
	for _, e := range p.TLS.OwnExpiries() {
		c := wire.EncryptionCertificate{
			Kind: e.Kind, Role: roles[e.Kind], Issuer: clip(e.Issuer, maxText), NotAfter: e.NotAfter.UTC(), DaysLeft: DaysLeft(e.NotAfter, now),
			Issued: e.Issued, Link: string(e.Link),
		}
		if e.Kind == "rpc" {
			out = slices.Insert(out, 0, c)
		} else {
			out = append(out, c)
		}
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
