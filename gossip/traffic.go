package gossip

import (
	"net/netip"
	"sync"
	"time"
)

// Counts counts what this node has received from one peer, or from all, since the pool was
// opened. Packets are UDP datagrams. A stream is one TCP exchange, whichever side opened it.
type Counts struct {
	PlaintextPackets, PlaintextStreams uint64 // accepted
	EncryptedPackets, EncryptedStreams uint64 // accepted
	RefusedPlaintext                   uint64 // plaintext to a pool that accepts only encrypted gossip
	RefusedKey                         uint64 // encrypted with a key that this pool does not have, or it has none
	RefusedLabel                       uint64 // of a cluster with another label
	// Probes counts the messages of Pool.Probe, the encryption test, whether they were accepted or refused. They are not in the
	// other counts. memberlist's probes for failed members do not count here.
	Probes uint64

	// LastPlaintext is when plaintext was last accepted; zero for never.
	LastPlaintext time.Time
}

// Traffic is a pool's counts.
type Traffic struct {
	Since time.Time // when counting began
	Total Counts
	// Peers has the counts by the peer's address. The number of entries is limited; messages from further peers are only in
	// Total. Refused messages from non-members are counted by network: see connlimit.Network.
	Peers map[netip.Addr]Counts
}

// Traffic returns a copy of the pool's counts.
func (p *Pool) Traffic() Traffic { return p.link.counts.traffic() }

// TotalTraffic is Traffic without Peers, which grows with the pool.
func (p *Pool) TotalTraffic() Traffic {
	c := p.link.counts
	c.mu.Lock()
	defer c.mu.Unlock()
	return Traffic{Since: c.since, Total: c.total}
}

// maxCounted is how many peers are counted by address. Half of the entries are reserved for peers whose messages were
// accepted, so that an attacker with many addresses cannot fill the map.
const maxCounted = 8192

// trafficKind is how a packet or a stream was encrypted, and whether it was accepted.
type trafficKind uint8

const (
	plainPacket trafficKind = iota
	plainStream
	sealedPacket
	sealedStream
	refusedPlain
	refusedKey
	refusedLabel
	probed
)

func (k trafficKind) isAcceptedPlaintext() bool { return k <= plainStream }
func (k trafficKind) isRefusalOrProbe() bool    { return k >= refusedPlain }

// trafficCounters counts incoming packets and streams. It is safe for concurrent use.
type trafficCounters struct {
	since time.Time

	mu    sync.Mutex // guards the fields below
	total Counts
	peers map[netip.Addr]*Counts
}

func newTrafficCounters() *trafficCounters {
	return &trafficCounters{since: time.Now(), peers: map[netip.Addr]*Counts{}}
}

// add counts one packet or stream. It does nothing if c is nil, which a benchmark uses as its baseline.
func (c *trafficCounters) add(k trafficKind, peer netip.Addr) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	peerCounts := c.peers[peer]
	maxPeers := maxCounted
	if k.isRefusalOrProbe() {
		maxPeers = maxCounted / 2
	}
	if peerCounts == nil && len(c.peers) < maxPeers {
		peerCounts = &Counts{}
		c.peers[peer] = peerCounts
	}
	var now time.Time
	if k.isAcceptedPlaintext() {
		now = time.Now()
	}
	c.total.add(k, now)
	if peerCounts != nil {
		peerCounts.add(k, now)
	}
}

func (c *Counts) add(k trafficKind, now time.Time) {
	counters := [...]*uint64{
		plainPacket: &c.PlaintextPackets, plainStream: &c.PlaintextStreams,
		sealedPacket: &c.EncryptedPackets, sealedStream: &c.EncryptedStreams,
		refusedPlain: &c.RefusedPlaintext, refusedKey: &c.RefusedKey, refusedLabel: &c.RefusedLabel, probed: &c.Probes,
	}
	*counters[k]++
	if k.isAcceptedPlaintext() {
		c.LastPlaintext = now
	}
}

func (c *trafficCounters) traffic() Traffic {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := Traffic{Since: c.since, Total: c.total, Peers: make(map[netip.Addr]Counts, len(c.peers))}
	for addr, peer := range c.peers {
		t.Peers[addr] = *peer
	}
	return t
}
