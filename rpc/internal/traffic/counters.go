// Package traffic counts the connections of a server or a pool, in total and for each peer, and remembers the last fault of each peer: a
// failure that had to do with encryption or identity. The tables are bounded, because any host can connect.
//
// A probe, the test of what a port accepts (package probe), deliberately makes connections that a strict server refuses. It calls
// Status.Ping over verified TLS before and after them. The counters recognize this pattern, and count those refusals as probes.
package traffic

import (
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/internal/limit/connlimit"
	"lictor/internal/peerfault"
	"lictor/internal/text/clip"
	"lictor/rpc"
	"lictor/tlsutil"
)

// Kind says how a connection is counted.
type Kind uint8

// The kinds.
const (
	None Kind = iota // not counted
	Plaintext
	Unverified
	Verified
	numConnKinds
)

var kindNames = [numConnKinds]string{"none", "plaintext", "unverified", "verified"}

// Limits of the table of peers. In a full table, a new peer replaces a peer of the same weight (see below) only if
// that peer has not been seen for staleAfter.
const (
	// maxPeers is the initial limit of the table of peers. The limit grows by one for each member or verified peer, at most by
	// maxKnownPeers.
	maxPeers      = 4096
	maxKnownPeers = 65536
	staleAfter    = 10 * time.Minute
	// evictionSample is how many entries makeRoom examines to find one that can be replaced.
	evictionSample = 16
)

// Weights say which peers to keep when a table is full. A peer never replaces a peer of a higher weight, so a flood of
// unauthenticated peers does not push out members.
const (
	weightRefused = iota // no connection of the peer was accepted
	weightAccepted
	weightKnown // verified, or a member
)

// Counters counts connections and remembers failures, for each peer. It is safe for concurrent use. It is updated for
// each connection, not for each call.
type Counters struct {
	direction string                  // a label of the metrics
	nameOf    func(netip.Addr) string // may be nil
	since     time.Time
	faults    peerfault.Table[tlsutil.Diagnosis]

	mu    sync.Mutex // guards the fields below
	total rpc.Counts
	peers map[netip.Addr]*peerCounts // by the result of the method key
	open  [numConnKinds]int          // the number of open connections of each kind
	// knownPeers is how many entries of peers have ever got weightKnown, up to maxKnownPeers.
	knownPeers int
}

// evictionRank has the fields that decide which entry of a full table is replaced.
type evictionRank struct {
	weight int
	seen   time.Time
}

// lessValuable reports whether a should be replaced before b.
func (a *evictionRank) lessValuable(b *evictionRank) bool {
	if a.weight != b.weight {
		return a.weight < b.weight
	}
	return a.seen.Before(b.seen)
}

// yieldsTo reports whether a new peer of the given weight may replace a.
func (a *evictionRank) yieldsTo(weight int, now time.Time) bool {
	if a.weight != weight {
		return a.weight < weight
	}
	return now.Sub(a.seen) >= staleAfter
}

type peerCounts struct {
	evictionRank
	rpc.Counts
	lastAddr netip.Addr // the peer's latest address
	// refusedAt says when the peer was last refused for plaintext, and for a missing certificate. These refusals may turn out
	// to be part of a probe; see CountProbe.
	refusedAt map[tlsutil.Kind]time.Time
	// plaintextPingAt says when the peer last began a plaintext connection with Status.Ping, as a probe does.
	plaintextPingAt time.Time
	// probeBegunAt says when the peer began a probe with a verified ping. probeRefusals has the kinds of refusals that this
	// probe has caused so far. Each kind is expected only once.
	probeBegunAt  time.Time
	probeRefusals []tlsutil.Kind
}

// probeSpan is the longest time from the first refusal of a probe to its end.
const probeSpan = 10 * time.Second

// New returns counters for the connections of one direction, "in" or "out". nameOf returns the name of the member at an address,
// or "". If it is nil, every peer counts as a member.
func New(direction string, nameOf func(netip.Addr) string) *Counters {
	return &Counters{
		direction: direction, nameOf: nameOf, since: time.Now(),
		peers: map[netip.Addr]*peerCounts{},
	}
}

// known reports whether ip belongs to a member. For a pool, which dials only servers, that is always so.
func (tc *Counters) known(ip netip.Addr) bool { return tc.nameOf == nil || tc.nameOf(ip) != "" }

// key returns the address under which a peer is counted. Non-members in one IPv6 network count as one peer.
func (tc *Counters) key(ip netip.Addr) netip.Addr {
	if tc.known(ip) {
		return ip
	}
	return connlimit.Network(ip)
}

// makeRoom reports whether m has room for one more peer of the given weight. If m is full, makeRoom tries to remove an entry.
func makeRoom(m map[netip.Addr]*peerCounts, limit, weight int, now time.Time) bool {
	if len(m) < limit {
		return true
	}
	var (
		victim     netip.Addr
		victimRank *evictionRank
		examined   int
	)
	for ip, e := range m { // the order is random
		if a := &e.evictionRank; victimRank == nil || a.lessValuable(victimRank) {
			victim, victimRank = ip, a
		}
		examined++
		if examined == evictionSample {
			break
		}
	}
	if victimRank == nil || !victimRank.yieldsTo(weight, now) {
		return false
	}
	delete(m, victim)
	return true
}

// peerLocked returns the counts of one peer, and adds the peer if necessary. It raises the peer's weight to at least the given
// one, so weightRefused leaves the weight as it is. If the table has no room, the returned counts are not stored.
func (tc *Counters) peerLocked(ip netip.Addr, weight int, now time.Time) *peerCounts {
	if !ip.IsValid() {
		return &peerCounts{}
	}
	key := tc.key(ip)
	e := tc.peers[key]
	isNew := e == nil
	if isNew {
		e = &peerCounts{}
		if tc.known(ip) {
			weight = weightKnown
		}
	}
	becomesKnown := weight == weightKnown && e.weight < weightKnown
	if becomesKnown { // each known peer raises the limit of the table by one
		tc.knownPeers = min(tc.knownPeers+1, maxKnownPeers)
	}
	if isNew && makeRoom(tc.peers, maxPeers+tc.knownPeers, weight, now) {
		tc.peers[key] = e
	}
	e.weight, e.seen, e.lastAddr = max(e.weight, weight), now, ip
	return e
}

// CountOpened counts a new connection, in total and as open. Move(k, None) later counts it as closed.
func (tc *Counters) CountOpened(ip netip.Addr, k Kind) {
	now := time.Now()
	weight := weightAccepted
	if k == Verified {
		weight = weightKnown
	}
	tc.mu.Lock()
	defer tc.mu.Unlock()
	addOpened(&tc.total, k, now)
	addOpened(&tc.peerLocked(ip, weight, now).Counts, k, now)
	tc.moveLocked(None, k)
	metrics.IncrCounterWithLabels([]string{"rpc", "connections"}, 1, tc.labels(k))
}

func addOpened(c *rpc.Counts, k Kind, now time.Time) {
	switch k {
	case Plaintext:
		c.Plaintext++
		c.LastPlaintext = now
	case Unverified:
		c.Unverified++
	case Verified:
		c.Verified++
	}
}

// Move changes the kind of an open connection. None stands for a connection that is
// not open.
func (tc *Counters) Move(oldKind, newKind Kind) {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	tc.moveLocked(oldKind, newKind)
}

func (tc *Counters) moveLocked(oldKind, newKind Kind) {
	if oldKind == newKind {
		return
	}
	tc.open[oldKind]--
	tc.open[newKind]++
	for _, k := range []Kind{oldKind, newKind} {
		if k != None {
			tc.measureLocked(k)
		}
	}
}

// Measure sets the gauges of the open connections of all kinds.
func (tc *Counters) Measure() {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	for k := Plaintext; k < numConnKinds; k++ {
		tc.measureLocked(k)
	}
}

func (tc *Counters) measureLocked(k Kind) {
	metrics.SetGaugeWithLabels([]string{"rpc", "open"}, float32(tc.open[k]), tc.labels(k))
}

func (tc *Counters) labels(k Kind) []metrics.Label {
	return []metrics.Label{{Name: "kind", Value: kindNames[k]}, {Name: "direction", Value: tc.direction}}
}

// CountProbe counts a connection that called only Status.Ping. If the peer is verified, this may be the last connection of a
// probe. The recent refusals of the same address, one for plaintext and one for a missing certificate, were then part of that
// probe. CountProbe counts them as probes instead of refusals, and returns their number.
func (tc *Counters) CountProbe(ip netip.Addr, verified bool) (reclassified int) {
	now := time.Now()
	tc.mu.Lock()
	defer tc.mu.Unlock()
	e := tc.peerLocked(ip, weightRefused, now)
	if verified {
		for kind, at := range e.refusedAt {
			if now.Sub(at) < probeSpan {
				reclassified++
			}
			delete(e.refusedAt, kind)
		}
		tc.ResolveFault(ip, AllButRoleFaults)
	}
	for _, c := range []*rpc.Counts{&tc.total, &e.Counts} {
		c.Refused -= uint64(reclassified)
		c.Probes += uint64(reclassified) + 1
	}
	return reclassified
}

// CountRefused counts a connection that was refused because of encryption or identity, and remembers the reason. It ignores
// other reasons. It reports whether the refusal is an expected part of a probe.
func (tc *Counters) CountRefused(ip netip.Addr, name string, d tlsutil.Diagnosis) (expected bool) {
	if !d.Kind.Encryption() {
		return false
	}
	tc.mu.Lock()
	e := tc.peerLocked(ip, weightRefused, time.Now())
	tc.total.Refused++
	e.Refused++
	if d.Kind == tlsutil.KindPlaintext || d.Kind == tlsutil.KindNoCert {
		if e.refusedAt == nil {
			e.refusedAt = map[tlsutil.Kind]time.Time{}
		}
		e.refusedAt[d.Kind] = time.Now()
		isProbing := time.Since(e.probeBegunAt) < probeSpan
		expected = isProbing && !slices.Contains(e.probeRefusals, d.Kind)
		if expected {
			e.probeRefusals = append(e.probeRefusals, d.Kind)
		}
	}
	// A probe first pings in plaintext, and then tests whether TLS works too. If this server has no certificate, that refusal is
	// expected.
	testsTLS := d.Kind == tlsutil.KindNoTLS && time.Since(e.plaintextPingAt) < probeSpan
	tc.mu.Unlock()
	switch {
	case testsTLS: // so the refusal of the probe's first connection was no fault either
		tc.ResolveFault(ip, AllButRoleFaults)
	case !expected:
		tc.RecordFault(ip, name, d)
	}
	return expected || testsTLS
}

// NotePing records that a peer has begun a connection with Status.Ping. A probe with a certificate does that before its
// tests, and again after them.
func (tc *Counters) NotePing(ip netip.Addr, k Kind) {
	now := time.Now()
	tc.mu.Lock()
	defer tc.mu.Unlock()
	e := tc.peerLocked(ip, weightRefused, now)
	endsProbe := len(e.probeRefusals) > 0 && now.Sub(e.probeBegunAt) < probeSpan
	switch {
	case k == Plaintext:
		e.plaintextPingAt = now
	case k == Verified && endsProbe:
		e.probeBegunAt, e.probeRefusals = time.Time{}, nil
	case k == Verified:
		e.probeBegunAt, e.probeRefusals = now, nil
	}
}

// RecordFault remembers why a connection failed. name may be "".
func (tc *Counters) RecordFault(ip netip.Addr, name string, d tlsutil.Diagnosis) {
	if d.Kind.Encryption() {
		d.Reason = clip.To(d.Reason, maxFaultText)
		tc.faults.Record(peerfault.Failure[tlsutil.Diagnosis]{Peer: ip, Name: name, Kind: string(d.Kind), Detail: d})
	}
}

// maxFaultText limits how much of a reason is kept. Part of it may come from the peer.
const maxFaultText = 1 << 10

// FaultScope says which faults of a peer are over after a connection has worked.
type FaultScope bool

const (
	// AllButRoleFaults is for a connection that carries ordinary calls. A peer whose certificate has a role that does not permit
	// Raft can still make such calls, so they do not prove that a fault with its role is over.
	AllButRoleFaults FaultScope = false
	// AllFaults is for a connection of another protocol, such as Raft, and for a server that accepts no TCP connection any more.
	AllFaults FaultScope = true
)

// ResolveFault marks the last fault of a peer as over, if scope covers its kind.
func (tc *Counters) ResolveFault(ip netip.Addr, scope FaultScope) {
	tc.faults.EndIf(ip, func(e *peerfault.Entry[tlsutil.Diagnosis]) bool {
		return scope == AllFaults || e.Detail.Kind != tlsutil.KindRole
	})
}

// Traffic returns a copy of the counts.
func (tc *Counters) Traffic() rpc.Traffic {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	t := rpc.Traffic{Since: tc.since, Total: tc.total, Peers: make(map[netip.Addr]rpc.Counts, len(tc.peers))}
	t.Open = rpc.Open{Plaintext: tc.open[Plaintext], Unverified: tc.open[Unverified], Verified: tc.open[Verified]}
	for key, e := range tc.peers {
		// Show an IPv6 network under the address that was seen last, unless that address has an entry of its own.
		if e.lastAddr != key && tc.peers[e.lastAddr] == nil {
			key = e.lastAddr
		}
		t.Peers[key] = e.Counts
	}
	return t
}

// Troubles returns the last fault of each peer, the latest first.
func (tc *Counters) Troubles() (list []rpc.Trouble) {
	for _, e := range tc.faults.List() {
		list = append(list, rpc.Trouble{
			Peer: e.Peer, Name: e.Name, Reason: e.Detail.Reason, Fix: e.Detail.Fix, Time: e.Last, Count: e.Count,
			Over: e.Over, Lasting: e.Lasting(),
		})
	}
	return list
}
