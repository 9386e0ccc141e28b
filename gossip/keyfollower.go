package gossip

import (
	"bytes"
	"sync/atomic"
)

// This file switches a node to the primary key of the other members. A node has another primary key than the rest of the
// pool if the setting encrypt has changed, or if the node was down while an operator rotated the key.

// keyFollower detects that all other members encrypt with a key of the keyring that is not this node's primary key. An
// operator's change of the keyring takes precedence, and removes the keyFollower.
type keyFollower struct {
	sawPrimary   atomic.Bool            // a message under the primary key has arrived since the last check
	otherKey     atomic.Pointer[[]byte] // the key of the last message that was not under the primary key
	silentChecks int                    // checks since the last message under the primary key
}

// received notes which key has decrypted an incoming message. primary is this node's primary key.
func (f *keyFollower) received(key, primary []byte) {
	if bytes.Equal(key, primary) {
		f.sawPrimary.Store(true)
	} else {
		f.otherKey.Store(&key)
	}
}

// keyToFollow returns the key that the other members use, or nil. It is called once per maintainInterval. minSilentChecks
// is how many calls must pass without a message under the primary key.
func (f *keyFollower) keyToFollow(minSilentChecks int) []byte {
	if f.sawPrimary.Swap(false) {
		f.otherKey.Store(nil)
		f.silentChecks = 0
		return nil
	}
	f.silentChecks++
	if key := f.otherKey.Load(); key != nil && f.silentChecks >= minSilentChecks {
		return *key
	}
	return nil
}

// silentProbes is how many probe intervals must pass without a message under the primary key. Each live member sends a
// message in every probe interval.
const silentProbes = 3

// followKeyOfOtherMembers makes the key that all other members use the primary key.
func (p *Pool) followKeyOfOtherMembers() {
	f := p.link.encryption.Load().follower
	if f == nil {
		return
	}
	key := f.keyToFollow(max(silentProbes, int(silentProbes*p.memberlistConfig.ProbeInterval/maintainInterval)))
	if key == nil {
		return
	}
	if err := p.changeKeys(func(k *keys) (*keys, error) { return k.withPrimary(key) }); err != nil {
		p.log.Error("could not change to the gossip key of the others",
			"pool", p.cfg.Kind.String(), "key", Fingerprint(key), "error", err)
		return
	}
	p.log.Info("this agent encrypts with another of its gossip keys now, as all other members do",
		"pool", p.cfg.Kind.String(), "key", Fingerprint(key))
	p.noteEncryptionChange()
}
