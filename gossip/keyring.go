package gossip

import (
	"bytes"
	"cmp"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/hashicorp/memberlist"

	"lictor/internal/atomicfile"
)

// This file has the methods that read and change the keyring of this agent alone. keyquery.go changes the keyrings of all
// members.
//
// A pool's keys are "untried" until another member has used one of them, or until changeKeys has changed them. Untried keys may
// be wrong, for example mistyped, and no member relies on them. So a new configured key, or the keyring of another agent, may
// replace them. A marker file records across restarts whether the keys are untried: see keyringfile.go.

// KeyringConfig configures a pool's encryption. keyringfile.go explains how the keys at the start are chosen.
type KeyringConfig struct {
	// Key is the configured key, with which a new keyring starts. It may be nil if there is a keyring file.
	Key []byte
	// KeyIsRecorded means that no operator has set Key: the node has recorded it, and the keyring file may well be newer.
	KeyIsRecorded bool
	// Replaced has the fingerprints of keys that the cluster has replaced, as far as the caller knows them. Such a Key does not
	// enter the keyring, even if this pool has never had it.
	Replaced []string
	// Since is when the cluster began to use Key. It becomes the modification time of a new keyring file. Zero means now.
	Since time.Time
	// Path is the keyring file. If it is "", the keyring is kept in memory only.
	Path string
	// Others are the keyring files of other pools. They are read if there is neither a Key nor a file at Path, and never written.
	Others []string

	VerifyIncoming, VerifyOutgoing bool
	AllowPlaintext                 bool // run without a key although the pool had one before
}

// NewKey returns a new random key.
func NewKey() []byte {
	key := make([]byte, 32)
	rand.Read(key) // never returns an error
	return key
}

// EncodedFingerprint decodes key from base64, and returns its Fingerprint. It returns "" if key is not valid base64.
func EncodedFingerprint(key string) string {
	raw, err := base64.StdEncoding.DecodeString(key)
	if err != nil {
		return ""
	}
	return Fingerprint(raw)
}

// Fingerprint identifies a key in logs and answers without revealing it. It is the start of an HMAC under the key:
// guessing the key from the fingerprint is as hard as guessing it from a packet.
func Fingerprint(key []byte) string {
	if len(key) == 0 {
		return ""
	}
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte("lictor gossip key fingerprint v1"))
	return hex.EncodeToString(mac.Sum(nil)[:8])
}

// persistKeyUse writes the history if that is due, and updates the marker file once another member has used one of the keys.
func (p *Pool) persistKeyUse() {
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	p.saveHistory()
	if p.link.untried.Load() {
		return
	}
	if err := p.markTried(); err != nil && p.link.limit.Allow("marker", "") {
		p.log.Error("could not record that the gossip key is in use", "pool", p.cfg.Kind.String(), "error", err)
	}
}

// rawKeys returns the keys in the keyring, the primary one first, or nil without encryption. They must not be changed.
func (p *Pool) rawKeys() [][]byte {
	if keys := p.link.encryption.Load().keys; keys != nil {
		return keys.raw
	}
	return nil
}

// Keys returns the keys in this agent's keyring, the primary one first, or nil without encryption. The caller must give
// them only to agents of the cluster. changedAt is when the keyring last changed: the modification time of its file, or
// zero without a file.
func (p *Pool) Keys() (raw [][]byte, changedAt time.Time) {
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	for _, key := range p.rawKeys() {
		raw = append(raw, slices.Clone(key))
	}
	if raw == nil {
		return nil, time.Time{}
	}
	return raw, p.keyringChangedAt()
}

// keyringChangedAt returns the modification time of the keyring file, or zero without a file. The caller holds keyMu.
func (p *Pool) keyringChangedAt() time.Time {
	info, err := os.Lstat(p.cfg.Keyring.Path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// ReplaceKeys replaces this agent's keyring with the keyring of another agent. Both arguments are the results of Keys on the
// other agent. An agent needs this if it was down while the cluster changed its keys. Adding the new keys would not be enough,
// because the agent must also forget the keys that the cluster has removed.
//
// ReplaceKeys keeps the local keyring, and returns false, in two cases:
//   - The local keyring has the same keys, in the same order.
//   - The local keyring is the newer one: its file was changed after changedAt. Untried keys never count as newer.
//
// It returns an error if the pool is not encrypted or if a key is invalid.
func (p *Pool) ReplaceKeys(keyring [][]byte, changedAt time.Time) (changed bool, err error) {
	oursIsNewer := func() bool { return p.keyringChangedAt().After(changedAt) && !p.link.untried.Load() }
	return p.replaceKeysUnless(oursIsNewer, keyring, changedAt)
}

// TakeKeys is like ReplaceKeys, for a caller who knows that keyring is the newer one. It compares no dates.
func (p *Pool) TakeKeys(keyring [][]byte, changedAt time.Time) (changed bool, err error) {
	return p.replaceKeysUnless(func() bool { return false }, keyring, changedAt)
}

func (p *Pool) replaceKeysUnless(oursIsNewer func() bool, keyring [][]byte, changedAt time.Time) (changed bool, err error) {
	if len(keyring) == 0 || len(keyring) > maxKeys {
		return false, fmt.Errorf("gossip: a keyring has 1 to %d keys, not %d", maxKeys, len(keyring))
	}
	for _, key := range keyring {
		if err := memberlist.ValidateKey(key); err != nil {
			return false, fmt.Errorf("gossip: %w", err)
		}
	}
	err = p.changeKeys(func(current *keys) (*keys, error) {
		if oursIsNewer() || slices.EqualFunc(current.raw, keyring, bytes.Equal) {
			return current, nil
		}
		changed = true
		return newKeys(keyring...), nil
	})
	if err != nil || !changed {
		return false, err
	}
	p.noteEncryptionChange()
	if path := p.cfg.Keyring.Path; path != "" {
		backdate(path, changedAt) // the keys are no newer than the other agent's
	}
	return true, nil
}

// MetOtherKey reports whether, after cutoff, a peer has used a key that this pool does not have. The peer is not
// authenticated, and may not belong to the cluster.
func (p *Pool) MetOtherKey(cutoff time.Time) bool {
	return p.link.lastUnknownKey.Load() > cutoff.UnixNano()
}

// Fingerprints returns the fingerprints of the primary key and of the other keys. They are "" and nil if the pool has no
// keys.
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

// AddKeyBits stores the length of each key in the map bits, under the key's fingerprint.
func (p *Pool) AddKeyBits(bits map[string]int) {
	for _, key := range p.rawKeys() {
		bits[Fingerprint(key)] = 8 * len(key)
	}
}

// InstallKey adds a key to this agent's keyring. The pool can then decrypt with it.
func (p *Pool) InstallKey(key []byte) error {
	return p.changeKeys(func(k *keys) (*keys, error) { return k.withKey(key) })
}

// UseKey makes a key the primary key. It adds the key to the keyring if necessary.
func (p *Pool) UseKey(key []byte) error {
	return p.changeKeys(func(k *keys) (*keys, error) {
		extended, err := k.withKey(key)
		if err != nil {
			return k, err
		}
		return extended.withPrimary(key)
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

// DropKeys removes the keys with these fingerprints from this agent's keyring, except for the primary key. It does nothing if the pool is
// not encrypted.
func (p *Pool) DropKeys(fingerprints []string) error {
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	current := p.link.encryption.Load()
	if current.keys == nil {
		return nil
	}
	if remaining := current.keys.withoutFingerprints(fingerprints); remaining != current.keys {
		return p.setKeysLocked(remaining, current.follower) // the agent may have missed more than the removal of these keys
	}
	return nil
}

// KeyFinder returns a function that converts the fingerprint of a key into the key, in base64. The function knows the keys
// of the pools, and extraKey. It returns any other string unchanged.
func KeyFinder(extraKey string, pools ...*Pool) func(string) string {
	keysByFingerprint := map[string]string{KeyName(extraKey): extraKey}
	for _, p := range pools {
		if p != nil {
			maps.Copy(keysByFingerprint, p.KeysByFingerprint())
		}
	}
	return func(name string) string { return cmp.Or(keysByFingerprint[name], name) }
}

// persist writes keys to the keyring file, and records in the marker file whether they are untried. The caller holds keyMu.
func (p *Pool) persist(s keysToStore) error {
	if err := p.cfg.persist(s); err != nil {
		return err
	}
	p.markedUntried = s.keys != nil && s.untried
	return nil
}

// markTried records in the marker file that the keys are in use: another member has used one of them, or an operator
// has chosen them. The caller holds keyMu.
func (p *Pool) markTried() error {
	if !p.markedUntried {
		return nil
	}
	if err := p.cfg.writeMarker(p.link.encryption.Load().fingerprint()); err != nil {
		return err
	}
	p.markedUntried = false
	return nil
}

// changeKeys replaces the keys of an encrypted pool and writes them to the keyring file. If that fails, the keys stay as they
// were. The new keys are a deliberate choice. So they do not count as untried, and the pool stops following the primary key of
// the other members (see keyFollower).
func (p *Pool) changeKeys(change func(*keys) (*keys, error)) error {
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	current := p.link.encryption.Load().keys
	if current == nil {
		return ErrNotEncrypted
	}
	changed, err := change(current)
	if err != nil || changed == current {
		return err
	}
	return p.setKeysLocked(changed, nil)
}

// setKeysLocked replaces the keys and the keyFollower of an encrypted pool, and writes the keyring file and the history. After an
// error, the keys are as before.
func (p *Pool) setKeysLocked(keyring *keys, follower *keyFollower) error {
	if err := p.markTried(); err != nil {
		return err
	}
	p.link.untried.Store(false)
	if path := p.cfg.Keyring.Path; path != "" {
		if err := atomicfile.WritePrepared(path, encodeKeyring(keyring), 0o600); err != nil {
			return fmt.Errorf("write keyring: %w", err)
		}
	}
	next := *p.link.encryption.Load()
	p.recordChange(next.keys, keyring)
	next.keys, next.follower = keyring, follower
	p.link.encryption.Store(&next)
	return nil
}
