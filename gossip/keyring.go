package gossip

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"
)

// KeyringConfig configures a pool's encryption. Key begins a keyring. It may be nil if there
// is a keyring file: see keyringfile.go. Path is that file. If it is "", the keyring is kept
// in memory only.
type KeyringConfig struct {
	Key                            []byte
	Since                          time.Time // when others began to use Key; for a new file at Path. Zero means now
	Path                           string
	Others                         []string // more keyring files, which are only read: for a pool with neither a Key nor a file at Path
	VerifyIncoming, VerifyOutgoing bool
	AllowPlaintext                 bool // run without a key although there was one
}

// NewKey returns a new random key.
func NewKey() []byte {
	key := make([]byte, 32)
	rand.Read(key) // never returns an error
	return key
}

// Fingerprint names a key in logs and answers without giving it away. It is the
// start of an HMAC of the key: guessing a key from it is as hard as guessing the
// key from a packet.
func Fingerprint(key []byte) string {
	if len(key) == 0 {
		return ""
	}
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte("lictor gossip key fingerprint v1"))
	return hex.EncodeToString(mac.Sum(nil)[:8])
}

// noteUse notes that another member has used one of the keys.
func (p *Pool) noteUse() {
	p.keying.Lock()
	defer p.keying.Unlock()
	if p.link.untried.Load() {
		return
	}
	if err := p.markTried(); err != nil && p.link.limit.Allow("marker", "") {
		p.log.Error("could not note that the gossip key is in use", "pool", p.cfg.Kind.String(), "error", err)
	}
}

// rawKeys returns the keys in the keyring, the primary one first, or nil without encryption. They must not be changed.
func (p *Pool) rawKeys() [][]byte {
	if keys := p.link.encryption.Load().keys; keys != nil {
		return keys.raw
	}
	return nil
}

// Keys returns the keys in this agent's keyring, the primary one first, or nil without
// encryption. They are only for agents that belong to the cluster. since is when the keyring
// last changed: the time of its file. It is zero without a file.
func (p *Pool) Keys() (raw [][]byte, since time.Time) {
	p.keying.Lock()
	defer p.keying.Unlock()
	for _, key := range p.rawKeys() {
		raw = append(raw, slices.Clone(key))
	}
	if st, err := os.Lstat(p.cfg.Keyring.Path); err == nil && raw != nil {
		since = st.ModTime()
	}
	return raw, since
}

// ReplaceKeys makes these the only keys in this agent's keyring, the primary one first. They
// and since are from Keys of another agent. This is for an agent that was away while the cluster
// changed its keys: it must also forget those that the cluster has removed. ReplaceKeys changes
// nothing, and returns false, if the agent's own keyring has changed after the other one, or is
// the same. It returns an error if the pool is not encrypted or if a key is invalid.
func (p *Pool) ReplaceKeys(raw [][]byte, since time.Time) (changed bool, err error) {
	if len(raw) == 0 || len(raw) > maxKeys {
		return false, fmt.Errorf("gossip: a keyring has 1 to %d keys, not %d", maxKeys, len(raw))
	}
	for _, key := range raw {
		if err := memberlist.ValidateKey(key); err != nil {
			return false, fmt.Errorf("gossip: %w", err)
		}
	}
	if _, ours := p.Keys(); ours.After(since) && !p.link.untried.Load() {
		return false, nil
	}
	err = p.changeKeys(func(now *keys) (*keys, error) {
		if slices.EqualFunc(now.raw, raw, bytes.Equal) {
			return now, nil
		}
		changed = true
		return newKeys(raw...), nil
	})
	if err != nil || !changed {
		return false, err
	}
	p.rejoinSoon()
	if path := p.cfg.Keyring.Path; path != "" {
		err = os.Chtimes(path, since, since) // the keys are no newer than the other agent's
	}
	return true, err
}

// MetOtherKey reports whether a peer has used a key that this pool does not have, since the
// time after. The peer may be a stranger.
func (p *Pool) MetOtherKey(after time.Time) bool { return p.link.otherKey.Load() > after.UnixNano() }

// Fingerprints returns the fingerprints of the primary key and of the others. They are ""
// and nil if the pool has no keys.
func (p *Pool) Fingerprints() (primary string, others []string) {
	for i, key := range p.rawKeys() {
		if i == 0 {
			primary = Fingerprint(key)
		} else {
			others = append(others, Fingerprint(key))
		}
	}
	return primary, others
}

// AddKeyBits adds the length of each key to bits, by fingerprint.
func (p *Pool) AddKeyBits(bits map[string]int) {
	for _, key := range p.rawKeys() {
		bits[Fingerprint(key)] = 8 * len(key)
	}
}

// InstallKey adds a key to this agent's keyring. The pool can then decrypt with it.
func (p *Pool) InstallKey(key []byte) error {
	return p.changeKeys(func(k *keys) (*keys, error) { return k.with(key) })
}

// UseKey makes the pool encrypt with a key of its keyring.
func (p *Pool) UseKey(key []byte) error {
	return p.changeKeys(func(k *keys) (*keys, error) {
		with, err := k.with(key)
		if err != nil {
			return k, err
		}
		return with.using(key)
	})
}

// OnlyKey makes a key the only one in this agent's keyring.
func (p *Pool) OnlyKey(key []byte) error {
	return p.changeKeys(func(k *keys) (*keys, error) {
		if len(k.raw) == 1 && k.has(key) {
			return k, nil
		}
		return newKeys(key), memberlist.ValidateKey(key)
	})
}

// KeyFinder returns a function that converts the fingerprint of a key into the key. It knows
// the keys of the pools, and the key asked. It returns any other string unchanged.
func KeyFinder(asked string, pools ...*Pool) func(string) string {
	known := map[string]string{KeyName(asked): asked}
	for _, p := range pools {
		if p != nil {
			maps.Copy(known, p.KeysByFingerprint())
		}
	}
	return func(name string) string { return cmp.Or(known[name], name) }
}
