package roster

import (
	"fmt"
	"slices"

	"lictor/rpc/wire"
)

// This file decides which gossip key a statement names, and which key a member takes. All keys here are fingerprints. A keyring is a list
// of keys, the primary one first.

// maxOldGossipKeys limits wire.Statement.OldGossipKeys.
const maxOldGossipKeys = 64

// stateGossipKeys makes s describe the keyrings of the servers. No single server decides, because any of them, the leader too, may have
// missed a change. A change ends only after a majority has the new key, so no majority is left with the old one. Since older disks can
// bring such a majority back, a replaced key counts again only if all servers use it, as after "lictor keyring -use".
func stateGossipKeys(s *wire.Statement, facts Facts) {
	count := func(matches func(keyring []string) bool) (n int) {
		for _, keyring := range facts.Keyrings {
			if len(keyring) > 0 && matches(keyring) {
				n++
			}
		}
		return n
	}
	majority := len(facts.Keyrings)/2 + 1
	for _, keyring := range facts.Keyrings {
		if len(keyring) == 0 || keyring[0] == s.GossipKey {
			continue
		}
		key, needed := keyring[0], majority
		if slices.Contains(s.OldGossipKeys, key) {
			needed = len(facts.Keyrings)
		}
		if count(func(other []string) bool { return other[0] == key }) >= needed {
			var others []string
			if facts.Change.Key == key { // a change ends all other keys, also those that were only installed
				others = union(slices.Concat(facts.Keyrings...), []string{facts.Change.Replaces})
			}
			others = retire(nil, others, append([]string{s.GossipKey}, s.OldGossipKeys...))
			old := retire(s.OldGossipKeys, append(others, s.GossipKey), []string{key})
			s.GossipKey, s.OldGossipKeys = key, old[max(0, len(old)-maxOldGossipKeys):]
		}
	}
	var removed []string
	for _, key := range s.OldGossipKeys {
		isGone := count(func(keyring []string) bool { return !slices.Contains(keyring, key) }) >= majority
		isBack := count(func(keyring []string) bool { return slices.Contains(keyring, key) }) == len(facts.Keyrings)
		if isGone || (slices.Contains(s.RemovedGossipKeys, key) && !isBack) {
			removed = append(removed, key)
		}
	}
	s.RemovedGossipKeys = removed
}

// ReplacesGossipKey reports whether s names a key as an old one. s may be nil.
func (s *Statement) ReplacesGossipKey(key string) bool {
	return s != nil && slices.Contains(s.OldGossipKeys, key)
}

// CheckKeyRemoval returns an error if the members would fetch a key again after an operator has removed it. They return to the key of s,
// and only a leader can publish a statement with another key. s may be nil.
func (s *Statement) CheckKeyRemoval(key, datacenter string, hasLeader func() bool) error {
	if s == nil || s.GossipKey != key || hasLeader() {
		return nil
	}
	return fmt.Errorf("the key cannot be removed while %s has no leader, because the missing servers would bring it back. "+
		"Restore the quorum, and repeat lictor keyring -install, -use and -remove", datacenter)
}

// MissesGossipKey reports whether a member with this primary key needs the key of s. If s does not name the member's key, that may be the
// newer one. The member then gives it up only if it is isolated: it does not gossip with the servers, so its key is of no use. s may be nil.
func (s *Statement) MissesGossipKey(primary string, isIsolated bool) bool {
	if s == nil || s.GossipKey == "" || primary == "" || primary == s.GossipKey {
		return false
	}
	return s.ReplacesGossipKey(primary) || isIsolated
}

// PrefersGossipKey reports whether a member takes the key that a server offers. A key that s does not name comes from a change that has
// no statement yet. s may be nil.
func (s *Statement) PrefersGossipKey(offered, primary string, isIsolated bool) bool {
	if s != nil && offered == s.GossipKey {
		return s.MissesGossipKey(primary, isIsolated)
	}
	return isIsolated && !s.ReplacesGossipKey(offered)
}

// KeyOrder says how the gossip keys of two datacenters are related.
type KeyOrder int

// The results of CompareGossipKeys.
const (
	KeysAgree    KeyOrder = iota // the key is the same, or the two have never shared one
	OwnKeyIsOld                  // the other datacenter has replaced the key in use here
	OwnKeyIsNew                  // this datacenter has replaced the key in use there
	KeysDiverged                 // each has replaced a shared key by one of its own
)

// CompareGossipKeys compares the key in use in a datacenter, whose statement is own, with that in the statement of another datacenter.
func CompareGossipKeys(key string, own, remote *Statement) KeyOrder {
	switch isOld, isNew := remote.ReplacesGossipKey(key), own.ReplacesGossipKey(remote.GossipKey); {
	case key == remote.GossipKey:
		return KeysAgree
	case isOld && !isNew:
		return OwnKeyIsOld
	case isNew && !isOld:
		return OwnKeyIsNew
	case key == own.GossipKey && (isOld || Overlap(own.OldGossipKeys, remote.OldGossipKeys)):
		return KeysDiverged
	}
	return KeysAgree
}
