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
	// Probes counts the messages of a Probe, whether they were accepted or refused. They are
	// not in the other counts.
	Probes uint64

	// LastPlaintext is when plaintext was last accepted; zero for never.
	LastPlaintext time.Time
}

// Traffic is a pool's counts.
type Traffic struct {
	Since time.Time // when counting began
	Total Counts
	// Peers has the counts by the peer's address. The number of peers is limited; messages
	// from others are only in Total. Refusals of strangers are counted by connlimit.Network.
	Peers map[netip.Addr]Counts
}

// Traffic returns a copy of the pool's counts.
func (p *Pool) Traffic() Traffic { return p.link.counts.traffic() }

// maxCounted is how many peers are counted by address. Half of the places are reserved for
// peers whose messages were accepted, so that a stranger with many addresses cannot take
// them.
const maxCounted = 8192

// arrival is how a packet or a stream was encrypted, and whether it was accepted.
type arrival uint8

const (
	plainPacket arrival = iota
	plainStream
	sealedPacket
	sealedStream
	refusedPlain
	refusedKey
	refusedLabel
	probed
)

// counts counts what comes in. It is safe for concurrent use.
type counts struct {
	since time.Time

	mu    sync.Mutex // guards the fields below
	total Counts
	peers map[netip.Addr]*Counts
}

func newCounts() *counts { return &counts{since: time.Now(), peers: map[netip.Addr]*Counts{}} }

// add counts one packet or stream. A nil counts does nothing; the benchmark compares with it.
func (c *counts) add(k arrival, peer netip.Addr) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	t := c.peers[peer]
	room := maxCounted
	if k >= refusedPlain {
		room = maxCounted / 2
	}
	if t == nil && len(c.peers) < room {
		t = &Counts{}
		c.peers[peer] = t
	}
	var now time.Time
	if k <= plainStream {
		now = time.Now()
	}
	c.total.add(k, now)
	if t != nil {
		t.add(k, now)
	}
}

func (c *Counts) add(k arrival, now time.Time) {
	counters := [...]*uint64{
		plainPacket: &c.PlaintextPackets, plainStream: &c.PlaintextStreams, sealedPacket: &c.EncryptedPackets, sealedStream: &c.EncryptedStreams,
		refusedPlain: &c.RefusedPlaintext, refusedKey: &c.RefusedKey, refusedLabel: &c.RefusedLabel, probed: &c.Probes,
	}
	*counters[k]++
	if k <= plainStream {
		c.LastPlaintext = now
	}
}

func (c *counts) traffic() Traffic {
	c.mu.Lock()
	defer c.mu.Unlock()
	t := Traffic{Since: c.since, Total: c.total, Peers: make(map[netip.Addr]Counts, len(c.peers))}
	for addr, peer := range c.peers {
		t.Peers[addr] = *peer
	}
	return t
}
