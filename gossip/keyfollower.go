package gossip

import (
	"bytes"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/serf/serf"
)

// This file switches a node to the primary key of the other members. A node has another primary key than the rest of the
// pool if the setting encrypt has changed, or if the node was down while an operator rotated the key.
//
// Members of a roster also get the key from a server. But a client gets none while the servers have no leader, so members follow, too.

// keyFollower detects that the pool encrypts with another key than this node's primary key. It follows only to a key of the keyring,
// or to the candidate. An operator's change of the keyring takes precedence, and removes the keyFollower.
type keyFollower struct {
	// candidate has the configured key, if the pool was started with one that is not in the keyring. It may be a stolen key, so the
	// pool accepts no message under it, and only the refusals of peers that this node has dialed speak for it. candidate may be nil.
	candidate *keys
	// mayBeRemoved means that the pool has no keyHistory, so the candidate is most likely an old key that was left in a file.
	mayBeRemoved bool

	sawPrimary atomic.Bool // a message under the primary key has arrived since the last check

	mu           sync.Mutex // guards the fields below
	otherKey     []byte     // the key of the last message that was not under the primary key
	silentChecks int        // checks since the last message under the primary key
	refusals     map[netip.AddrPort]keyRefusal
	servedSince  time.Time // since when servers have accepted the primary key; zero if they do not
}

// keyRefusal says that a peer which this node has dialed cannot decrypt the primary key.
type keyRefusal struct {
	key []byte // with which the peer has encrypted its refusal
	at  time.Time
}

const (
	// silentProbes is how many probe intervals must pass without a message under the primary key. Each live member sends a
	// message in every probe interval.
	silentProbes = 3
	// refusalLifetime is for how long a keyRefusal counts. Joins and Serf's reconnects are repeated after 30 s.
	refusalLifetime = time.Minute
)

// newFollower returns the keyFollower for the start of a pool, or nil if there is no key to which it could switch.
func (k KeyringConfig) newFollower(keyring *keys, h keyHistory) *keyFollower {
	switch {
	case keyring == nil:
		return nil
	case k.hasUnusedKey(keyring) && !k.keyWasRemoved(keyring, h):
		return &keyFollower{candidate: newKeys(k.Key), mayBeRemoved: len(h) == 0}
	case len(keyring.raw) > 1:
		return new(keyFollower)
	}
	return nil
}

// hasUnusedKey reports whether an operator has configured a key that is not in the keyring.
func (k KeyringConfig) hasUnusedKey(keyring *keys) bool {
	return len(k.Key) > 0 && !k.KeyIsRecorded && !keyring.has(k.Key)
}

// hasCandidate reports whether f has a candidate. f may be nil.
func (f *keyFollower) hasCandidate() bool { return f != nil && f.candidate != nil }

// received notes a message from another node under a key that is not the primary one. dialed is the peer's address if the message is
// an answer on a stream that this node has opened, and otherwise the zero value.
func (f *keyFollower) received(key, plain []byte, dialed netip.AddrPort) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if isCandidate := f.hasCandidate() && f.candidate.has(key); !isCandidate {
		f.otherKey = key
	}
	if dialed.IsValid() && plain[0] == msgError && reasonFor(remoteError(bytes.NewReader(plain[1:])).Error()) == reasonPeerKey {
		if f.refusals == nil {
			f.refusals = map[netip.AddrPort]keyRefusal{}
		}
		f.refusals[dialed] = keyRefusal{key, time.Now()}
	}
}

// keyOfAllOthers returns the key that the other members use, if none of them uses the primary key. It is called once per
// maintainInterval. minSilentChecks is how many calls must pass without a message under the primary key.
func (f *keyFollower) keyOfAllOthers(minSilentChecks int) []byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.sawPrimary.Swap(false) {
		f.otherKey, f.silentChecks = nil, 0
		return nil
	}
	if f.silentChecks++; f.silentChecks < minSilentChecks {
		return nil
	}
	return f.otherKey
}

// recentRefusals returns a copy of the refusals that still count.
func (f *keyFollower) recentRefusals() map[netip.AddrPort]keyRefusal {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.refusals, func(_ netip.AddrPort, r keyRefusal) bool { return time.Since(r.at) > refusalLifetime })
	return maps.Clone(f.refusals)
}

// servedFor notes whether servers accept the primary key at present, and returns for how long they have done so.
func (f *keyFollower) servedFor(isServed bool) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !isServed {
		f.servedSince = time.Time{}
		return 0
	}
	if f.servedSince.IsZero() {
		f.servedSince = time.Now()
	}
	return time.Since(f.servedSince)
}

// acceptingServers returns the live servers that have not refused this node. A server includes itself, unless it is alone.
func (p *Pool) acceptingServers(refusals map[netip.AddrPort]keyRefusal) (servers []Member) {
	if p.NumAlive() < 2 {
		return nil
	}
	for _, m := range p.ServerMembers() {
		if _, hasRefused := refusals[addrPort(&m)]; m.Status == serf.StatusAlive && !hasRefused {
			servers = append(servers, m)
		}
	}
	return servers
}

// keyOfRefusers returns the key of the peers that refuse this node, and their addresses, if they outnumber the servers that accept it.
// Silence is not enough to detect that: agents that have missed the same rotation still hear each other. Known clients do not count.
func (p *Pool) keyOfRefusers(f *keyFollower) (key []byte, addrs []netip.AddrPort) {
	refusals := f.recentRefusals()
	if len(refusals) == 0 {
		return nil, nil
	}
	byKey := map[string][]netip.AddrPort{}
	for addr, r := range refusals {
		isClient := func(m Member) bool { return m.Port == addr.Port() && !isServer(m) }
		if slices.ContainsFunc(p.MembersAt(addr.Addr()), isClient) {
			continue
		}
		byKey[string(r.key)] = append(byKey[string(r.key)], addr)
		if same := byKey[string(r.key)]; len(same) > len(addrs) {
			key, addrs = r.key, same
		}
	}
	accepting := p.acceptingServers(refusals)
	if p.datacenterMayHaveMissed(f, key, addrs) {
		accepting = slices.DeleteFunc(accepting, p.isOfOwnDatacenter)
	}
	if len(addrs) <= len(accepting) {
		return nil, nil
	}
	return key, addrs
}

// datacenterMayHaveMissed reports whether only other datacenters refuse this server, under a key that is newer than its primary one. The
// servers of its own datacenter then prove nothing by accepting it, because a whole datacenter misses a rotation together.
func (p *Pool) datacenterMayHaveMissed(f *keyFollower, key []byte, refusers []netip.AddrPort) bool {
	isOwn := func(addr netip.AddrPort) bool {
		return slices.ContainsFunc(p.MembersAt(addr.Addr()), func(m Member) bool { return m.Port == addr.Port() && p.isOfOwnDatacenter(m) })
	}
	if p.cfg.Kind != WAN || f.mayBeRemoved || slices.ContainsFunc(refusers, isOwn) {
		return false
	}
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	keyring := p.link.encryption.Load().keys
	return keyring != nil && !slices.Contains(p.history.olderKeys(keyring), Fingerprint(key))
}

func (p *Pool) isOfOwnDatacenter(m Member) bool { return m.Tags["dc"] == p.cfg.Datacenter }

// followRefusers switches to the key of keyOfRefusers, if there is one.
func (p *Pool) followRefusers() {
	if f := p.link.encryption.Load().follower; f != nil {
		if key, _ := p.keyOfRefusers(f); key != nil {
			p.follow(f, key)
		}
	}
}

// followKeyOfOtherMembers does the periodic work of the keyFollower. Only maintain calls it.
func (p *Pool) followKeyOfOtherMembers() {
	f := p.link.encryption.Load().follower
	if f == nil {
		return
	}
	key, refusers := p.keyOfRefusers(f)
	if key == nil || p.link.joining() { // the next address of a join may accept the primary key
		key = f.keyOfAllOthers(max(silentProbes, int(silentProbes*p.memberlistConfig.ProbeInterval/maintainInterval)))
	}
	switch {
	case key != nil && p.follow(f, key):
		p.loops.Go(func() { p.joinAny(refusers) }) // Serf tries the members of its snapshot only once
	case f.mayBeRemoved && f.servedFor(len(p.acceptingServers(f.recentRefusals())) > 0) >= refusalLifetime:
		p.rejectCandidate(f)
	}
}

// joinAny joins through the first address that answers.
func (p *Pool) joinAny(addrs []netip.AddrPort) {
	for _, addr := range addrs[:min(len(addrs), maxRejoin)] {
		if n, _ := p.joinOne(addr.String()); n > 0 {
			return
		}
	}
}

// follow makes key the primary key, and reports whether it has done so. It does nothing if f is not the pool's keyFollower any more.
func (p *Pool) follow(f *keyFollower, key []byte) bool {
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	current := p.link.encryption.Load()
	if current.follower != f {
		return false
	}
	next, err := current.keys.withKey(key)
	if err == nil {
		next, err = next.withPrimary(key)
	}
	if err == nil {
		err = p.setKeysLocked(next, new(keyFollower)) // the peers may have been the wrong ones, so the node can switch back
	}
	if err != nil {
		p.log.Error("could not switch to the gossip key that other members use", "pool", p.cfg.Kind.String(), "key", Fingerprint(key), "error", err)
		return false
	}
	p.log.Info("this agent now encrypts with the gossip key that the other members use",
		"pool", p.cfg.Kind.String(), "key", Fingerprint(key), "was", current.fingerprint())
	p.noteEncryptionChange()
	return true
}

// rejectCandidate records the candidate of f as a removed key, because the keyring has proved to be that of the cluster.
func (p *Pool) rejectCandidate(f *keyFollower) {
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	next := *p.link.encryption.Load()
	if next.follower != f {
		return
	}
	p.recordChange(next.keys, next.keys)
	next.follower = new(keyFollower)
	p.link.encryption.Store(&next)
}
