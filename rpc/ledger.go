package rpc

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/connlimit"
	"lictor/tlsutil"
)

// connKind says how a connection is counted.
type connKind uint8

const (
	kindNone connKind = iota // not counted
	kindPlaintext
	kindUnverified
	kindVerified
	kinds
)

var kindNames = [kinds]string{"none", "plaintext", "unverified", "verified"}

// Limits of a ledger. When it is full, a new stranger can replace another stranger only
// after that one has been silent for the time stale.
const (
	maxPeers    = 4096
	maxTroubles = 1024
	stale       = 10 * time.Minute
	// sample is how many entries are examined to find one that can be replaced.
	sample = 16
)

// Weights say which peers to keep when the ledger is full. A peer never replaces one of a
// higher weight, so a flood of strangers does not remove members.
const (
	weightStranger = iota // never accepted
	weightAccepted
	weightKnown // verified, or a member
)

// ledger counts connections and remembers failures, for each peer. It is safe for
// concurrent use. It is used for each connection, and not for each call.
type ledger struct {
	direction string                  // "in" or "out", a label of the metrics
	nameOf    func(netip.Addr) string // nil: every peer counts as known
	since     time.Time

	mu       sync.Mutex // guards the fields below
	total    Counts
	peers    map[netip.Addr]*peerCounts  // by key
	troubles map[netip.Addr]*peerTrouble // by key
	open     [kinds]int
}

type entryAge struct {
	weight int
	seen   time.Time
}

func (a *entryAge) age() *entryAge { return a }

type peerCounts struct {
	entryAge
	Counts
	last netip.Addr // the peer's latest address
	// tried says when the peer was refused plaintext or a missing certificate. These may
	// turn out to be the attempts of a Probe; see probed.
	tried map[tlsutil.Kind]time.Time
	// pinged says when the peer last began a connection in plaintext with Status.Ping, as a Probe does.
	pinged time.Time
	// announced says when the peer began a Probe with its certificate. excused has the refusals that were part of it.
	announced time.Time
	excused   []tlsutil.Kind
}

// probeSpan is the longest time from the first refusal of a Probe to its end.
const probeSpan = 10 * time.Second

type peerTrouble struct {
	entryAge
	Trouble
	kind tlsutil.Kind
}

func newLedger(direction string, nameOf func(netip.Addr) string) *ledger {
	return &ledger{
		direction: direction, nameOf: nameOf, since: time.Now(),
		peers: map[netip.Addr]*peerCounts{}, troubles: map[netip.Addr]*peerTrouble{},
	}
}

// name returns the name of the member at an address, or "" if there is none.
func (l *ledger) name(ip netip.Addr) string {
	if l.nameOf == nil {
		return ""
	}
	return l.nameOf(ip)
}

func (l *ledger) known(ip netip.Addr) bool { return l.nameOf == nil || l.nameOf(ip) != "" }

// key returns the address by which a peer is counted. All addresses of a stranger's IPv6
// network count as one.
func (l *ledger) key(ip netip.Addr) netip.Addr {
	if l.known(ip) {
		return ip
	}
	return connlimit.Network(ip)
}

// room reports whether m has room for one more peer of the given weight. If m is full,
// room removes an entry that may be replaced.
func room[E interface{ age() *entryAge }](m map[netip.Addr]E, limit, weight int, now time.Time) bool {
	if len(m) < limit {
		return true
	}
	var (
		victim netip.Addr
		least  *entryAge
		looked int
	)
	for ip, e := range m { // the order is random
		if a := e.age(); least == nil || a.weight < least.weight || a.weight == least.weight && a.seen.Before(least.seen) {
			victim, least = ip, a
		}
		if looked++; looked == sample {
			break
		}
	}
	if least == nil || least.weight > weight || least.weight == weight && now.Sub(least.seen) < stale {
		return false
	}
	delete(m, victim)
	return true
}

// peerLocked returns the counts of one peer. If there is no room for them, it returns counts that nobody keeps.
func (l *ledger) peerLocked(ip netip.Addr, weight int, now time.Time) *peerCounts {
	if !ip.IsValid() {
		return &peerCounts{}
	}
	key := l.key(ip)
	e := l.peers[key]
	if e == nil {
		if weight < weightKnown && l.known(ip) {
			weight = weightKnown
		}
		e = &peerCounts{}
		if room(l.peers, maxPeers, weight, now) {
			l.peers[key] = e
		}
	}
	e.weight, e.seen, e.last = max(e.weight, weight), now, ip
	return e
}

// opened counts a new connection, in total and as open. move(k, kindNone) later counts it
// as closed.
func (l *ledger) opened(ip netip.Addr, k connKind) {
	now := time.Now()
	weight := weightAccepted
	if k == kindVerified {
		weight = weightKnown
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total.add(k, now)
	l.peerLocked(ip, weight, now).add(k, now)
	l.moveLocked(kindNone, k)
	metrics.IncrCounterWithLabels([]string{"rpc", "connections"}, 1, l.labels(k))
}

func (c *Counts) add(k connKind, now time.Time) {
	switch k {
	case kindPlaintext:
		c.Plaintext++
		c.LastPlaintext = now
	case kindUnverified:
		c.Unverified++
	case kindVerified:
		c.Verified++
	}
}

// move changes the kind of an open connection. kindNone stands for a connection that is
// not open.
func (l *ledger) move(from, to connKind) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.moveLocked(from, to)
}

func (l *ledger) moveLocked(from, to connKind) {
	if from == to {
		return
	}
	l.open[from]--
	l.open[to]++
	for _, k := range []connKind{from, to} {
		if k != kindNone {
			metrics.SetGaugeWithLabels([]string{"rpc", "open"}, float32(l.open[k]), l.labels(k))
		}
	}
}

func (l *ledger) labels(k connKind) []metrics.Label {
	return []metrics.Label{{Name: "kind", Value: kindNames[k]}, {Name: "direction", Value: l.direction}}
}

// probed counts a connection that called only Status.Ping. If the peer is verified, this
// may be the last connection of a Probe. Then the refusals that the same address got just
// before, one for plaintext and one for a missing certificate, were part of it. probed
// counts them as probes instead, and returns their number.
func (l *ledger) probed(ip netip.Addr, verified bool) (moved int) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.peerLocked(ip, weightStranger, now)
	if verified {
		for kind, at := range e.tried {
			if now.Sub(at) < probeSpan {
				moved++
			}
			delete(e.tried, kind)
		}
		l.recoveredLocked(ip, false)
	}
	for _, c := range []*Counts{&l.total, &e.Counts} {
		c.Refused -= uint64(moved)
		c.Probes += uint64(moved) + 1
	}
	return moved
}

// refused counts a connection that was refused because of encryption or identity, and
// remembers the reason. It ignores other reasons. It reports whether a Probe has asked for the refusal.
func (l *ledger) refused(ip netip.Addr, name string, d tlsutil.Diagnosis) (expected bool) {
	if !d.Kind.Encryption() {
		return false
	}
	l.mu.Lock()
	e := l.peerLocked(ip, weightStranger, time.Now())
	l.total.Refused++
	e.Refused++
	if d.Kind == tlsutil.KindPlaintext || d.Kind == tlsutil.KindNoCert {
		if e.tried == nil {
			e.tried = map[tlsutil.Kind]time.Time{}
		}
		e.tried[d.Kind] = time.Now()
		if expected = time.Since(e.announced) < probeSpan && !slices.Contains(e.excused, d.Kind); expected {
			e.excused = append(e.excused, d.Kind)
		}
	}
	probes := d.Kind == tlsutil.KindNoTLS && time.Since(e.pinged) < probeSpan
	l.mu.Unlock()
	l.trouble(ip, name, d)
	if probes { // plaintext works, and the peer only tries whether TLS does
		l.recovered(ip, false)
	}
	return expected || probes
}

// pinged notes that a peer has begun a connection with Status.Ping. A verified peer does that before
// the tests of a Probe, and after them.
func (l *ledger) pinged(ip netip.Addr, k connKind) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	switch e := l.peerLocked(ip, weightStranger, now); {
	case k == kindPlaintext:
		e.pinged = now
	case k == kindVerified && len(e.excused) > 0 && now.Sub(e.announced) < probeSpan:
		e.announced, e.excused = time.Time{}, nil
	case k == kindVerified:
		e.announced, e.excused = now, nil
	}
}

// trouble remembers why a connection failed. name may be "".
func (l *ledger) trouble(ip netip.Addr, name string, d tlsutil.Diagnosis) {
	if !d.Kind.Encryption() || !ip.IsValid() {
		return
	}
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	key := l.key(ip)
	e := l.troubles[key]
	if e == nil {
		weight := weightStranger
		if l.nameOf == nil || name != "" {
			weight = weightKnown
		}
		if !room(l.troubles, maxTroubles, weight, now) {
			return
		}
		e = &peerTrouble{entryAge: entryAge{weight: weight}}
		l.troubles[key] = e
	}
	count := 1
	if e.kind == d.Kind && !e.Over {
		count += e.Count
	}
	e.seen, e.kind = now, d.Kind
	e.Trouble = Trouble{Peer: ip, Name: name, Reason: clip(d.Reason, maxTroubleText), Fix: d.Fix, Time: now, Count: count}
}

// maxTroubleText limits how much of a reason is kept. Part of it may come from the peer.
const maxTroubleText = 1 << 10

// recovered records that a connection with the peer works, so that its trouble is over.
// handed is true if the connection is for a protocol that only servers may use.
func (l *ledger) recovered(ip netip.Addr, handed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recoveredLocked(ip, handed)
}

func (l *ledger) recoveredLocked(ip netip.Addr, handed bool) {
	for _, key := range []netip.Addr{ip, connlimit.Network(ip)} { // it may have become a member
		// A peer that may not use a protocol of servers can still use others. So only a
		// connection for such a protocol ends that trouble.
		if e := l.troubles[key]; e != nil && e.Peer == ip && (handed || e.kind != tlsutil.KindRole) {
			e.Over = true
		}
	}
}

func (l *ledger) traffic() Traffic {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := Traffic{Since: l.since, Total: l.total, Peers: make(map[netip.Addr]Counts, len(l.peers))}
	for key, e := range l.peers {
		if e.last != key && l.peers[e.last] == nil {
			key = e.last
		}
		t.Peers[key] = e.Counts
	}
	return t
}

func (l *ledger) listTroubles() []Trouble {
	l.mu.Lock()
	list := make([]Trouble, 0, len(l.troubles))
	for _, e := range l.troubles {
		list = append(list, e.Trouble)
	}
	l.mu.Unlock()
	slices.SortFunc(list, func(a, b Trouble) int { return cmp.Or(b.Time.Compare(a.Time), a.Peer.Compare(b.Peer)) })
	return list
}
