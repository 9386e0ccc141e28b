package gossip

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/tlsutil"
)

// This file changes the key and the verify settings of a running pool. Prepare checks the change, Apply makes it, and Undo
// reverts it. The "configured key" is the setting encrypt. Keys are "untried" until another member has used one of them. No
// member relies on untried keys, so a new configured key may replace them: see keyringfile.go.

// ErrLowered means that a change would turn off encryption without AllowPlaintext.
var ErrLowered = errors.New("refusing to stop encrypting")

// Change is a change of a pool's encryption that Prepare has checked. Its methods must not
// run at the same time.
type Change struct {
	From, To tlsutil.Posture

	pool  *Pool
	conf  KeyringConfig
	notes []string

	before  *encryption // the pool's encryption before Apply; nil if Apply has changed nothing
	applied *keys       // the keys after Apply
	files   []savedFile // the files of Config.persist before Apply, if Apply has written them
	// For Undo: the history and the configured key before Apply, and whether the keys were untried, in memory and according to the marker file.
	oldHistory                   keyHistory
	oldConfiguredKey             []byte
	wasUntried, wasMarkedUntried bool
}

// Prepare checks a change of the pool's key and verify settings. It changes nothing. The path of the keyring file stays
// the same.
//
// The effect on the keyring depends on the configured key, k.Key:
//   - Unchanged: the keyring stays as it is, because the keyring command may have changed the keyring.
//   - Not set, with AllowPlaintext: the pool stops using its keys.
//   - Not set, without AllowPlaintext: the keyring stays. Prepare returns ErrLowered if the agent would not find the
//     primary key on disk at its next start.
//   - New, while the current keys are untried: the new key replaces them.
//   - New, but a rotation has removed it: the keyring stays as it is.
//   - New, otherwise: the key is added to the keyring.
//
// An added key becomes the primary key at once if the pool still sends plaintext, or if no other member is alive. Otherwise
// some members might not have the key yet. So it becomes the primary key only when the other members encrypt with it, or
// when the keyring command says so.
func (p *Pool) Prepare(k KeyringConfig) (*Change, error) {
	k.Path = p.cfg.Keyring.Path
	if state := p.serf().State(); state != serf.SerfAlive {
		return nil, fmt.Errorf("gossip: the %s pool cannot be changed, because this agent has left it", p.cfg.Kind)
	}
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	current := p.link.encryption.Load()
	c := &Change{From: current.posture(), pool: p, conf: k}
	next := c.withNewSettings(current)
	if len(k.Key) > 0 && next.keys == nil {
		next.keys = &keys{} // a placeholder: posture asks only whether there are keys
	}
	c.To = next.posture()
	if len(k.Key) == 0 {
		losesKey := current.keys != nil && !k.AllowPlaintext && !k.onDisk(current.keys.primary())
		if losesKey {
			return nil, fmt.Errorf("%w: gossip %s: %s -> plain, because encrypt is no longer set, and no keyring file has the key. "+
				"Set encrypt again, or encrypt_allow_plaintext = true if this agent is to send its gossip in plaintext",
				ErrLowered, p.cfg.Kind, c.From)
		}
		return c, nil
	}
	if err := memberlist.ValidateKey(k.Key); err != nil {
		return nil, fmt.Errorf("gossip: encrypt: %w", err)
	}
	if current.keys == nil {
		// Apply will read the keyring file, so a damaged file is reported here.
		if _, err := k.stored(); err != nil {
			return nil, err
		}
	} else if bytes.Equal(k.Key, p.configuredKey) && !current.keys.has(k.Key) {
		c.note("%s", k.ignoredKeyNote(current.keys, p.history))
	}
	return c, nil
}

// withNewSettings returns a copy of current with the new verify settings. The copy has no keys if the change turns
// encryption off.
func (c *Change) withNewSettings(current *encryption) *encryption {
	next := &encryption{
		keys: current.keys, follower: current.follower,
		verifyIncoming: c.conf.VerifyIncoming, verifyOutgoing: c.conf.VerifyOutgoing,
	}
	if len(c.conf.Key) == 0 && c.conf.AllowPlaintext {
		next.keys, next.follower = nil, nil
	}
	if next.follower.hasCandidate() && !next.follower.candidate.has(c.conf.Key) {
		next.follower = new(keyFollower)
	}
	return next
}

// Weakens returns the verify settings that the change turns off. A change to plaintext is not in the result, because
// AllowPlaintext has allowed it explicitly.
func (c *Change) Weakens() []string {
	current, pool := c.pool.link.encryption.Load(), "gossip "+c.pool.cfg.Kind.String()
	if current.keys == nil || c.To == tlsutil.Plain {
		return nil
	}
	var list []string
	if current.verifyIncoming && !c.conf.VerifyIncoming {
		list = append(list, pool+" encrypt_verify_incoming: true -> false")
	}
	if current.verifyOutgoing && !c.conf.VerifyOutgoing {
		list = append(list, pool+" encrypt_verify_outgoing: true -> false")
	}
	return list
}

// Notes returns what the operator should know about the change, one sentence each. They
// are complete after Apply.
func (c *Change) Notes() []string { return c.notes }

// Apply makes the change. Members, subscriptions and counts are kept, and no member sees
// this node leave or fail. After an error, everything is as before.
func (c *Change) Apply() error {
	if err := c.apply(); err != nil {
		return fmt.Errorf("gossip %s: %w", c.pool.cfg.Kind, err)
	}
	return nil
}

func (c *Change) apply() error {
	p := c.pool
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	before := p.link.encryption.Load()
	next := c.withNewSettings(before)
	hasNewKey := len(c.conf.Key) > 0 && !bytes.Equal(c.conf.Key, p.configuredKey)
	sameVerifySettings := next.verifyIncoming == before.verifyIncoming && next.verifyOutgoing == before.verifyOutgoing
	if !hasNewKey && next.keys == before.keys && next.follower == before.follower && sameVerifySettings {
		return nil
	}
	untried := p.link.untried.Load()
	if hasNewKey {
		var err error
		untried, err = c.addConfiguredKey(next, before.encrypts())
		if err != nil {
			return err
		}
	}
	c.wasUntried, c.wasMarkedUntried = p.link.untried.Load(), p.markedUntried
	if next.keys != before.keys {
		files, err := saveFiles(p.cfg.Keyring.Path, p.cfg.markerPath(), p.cfg.HadKeyPath)
		if err != nil {
			return err
		}
		if err := p.persist(keysToStore{keys: next.keys, untried: untried, allowPlaintext: c.conf.AllowPlaintext}); err != nil {
			return errors.Join(err, restoreFiles(files))
		}
		c.files = files
	}
	c.before, c.applied, c.oldConfiguredKey, c.oldHistory = before, next.keys, p.configuredKey, p.history
	if hasNewKey {
		p.recordChange(before.keys, next.keys)
	}
	p.link.encryption.Store(next)
	p.link.untried.Store(untried)
	// If encrypt was removed and the keyring stays, the pool remembers the old configured key. That key then does not count as
	// new if it is configured again.
	if len(c.conf.Key) > 0 || next.keys == nil {
		p.configuredKey = c.conf.Key
	}
	if c.From != c.To {
		p.log.Info("encryption step changed", "pool", p.cfg.Kind.String(), "from", c.From, "to", c.To, "key", next.fingerprint())
	}
	if c.From != c.To || hasNewKey {
		p.noteEncryptionChange()
	}
	return nil
}

// Undo reverts what Apply has changed: the verify settings, the keys and the keyring file.
//
// The keyring command may have changed the keys since Apply. If the pool had keys before Apply, the current keys then stay,
// because the other members rely on them. Undo restores only the verify settings in that case, and returns an error if Apply
// had changed the keys too.
func (c *Change) Undo() error {
	if c.before == nil {
		return nil
	}
	p := c.pool
	p.keyMu.Lock()
	defer p.keyMu.Unlock()
	p.configuredKey = c.oldConfiguredKey
	current := p.link.encryption.Load()
	restored := *c.before
	keysUnchangedSinceApply := current.keys == c.applied
	if restored.keys == nil || keysUnchangedSinceApply {
		p.link.encryption.Store(&restored)
		p.history = c.oldHistory
		p.saveHistory()
		if restored.keys != current.keys {
			p.link.untried.Store(c.wasUntried)
			p.markedUntried = c.wasMarkedUntried
		}
		return restoreFiles(c.files)
	}
	// The keys have changed since Apply. Keep them, and restore only the verify settings.
	restored.keys, restored.follower = current.keys, current.follower
	p.link.encryption.Store(&restored)
	applyChangedKeys := c.applied != c.before.keys
	if applyChangedKeys {
		return fmt.Errorf("gossip %s: the keyring was changed meanwhile, so it keeps the key of encrypt", p.cfg.Kind)
	}
	return nil
}

// addConfiguredKey adds the configured key to next.keys, and chooses the primary key by the rules that Prepare describes.
// wasEncrypting says whether the pool has sent encrypted gossip until now. The result untried says whether the keys are
// still untried.
func (c *Change) addConfiguredKey(next *encryption, wasEncrypting bool) (untried bool, err error) {
	key, p := c.conf.Key, c.pool
	untried = p.link.untried.Load()
	if next.keys == nil {
		// The pool runs without keys, but may have a keyring file from an earlier time. Without a file, next.keys stays
		// nil, and untried is true.
		conf := p.cfg
		conf.Keyring = c.conf
		next.keys, untried, err = conf.storedKeys()
		if err != nil {
			return false, err
		}
	}
	switch {
	case next.keys != nil && bytes.Equal(next.keys.primary(), key):
		return untried, nil
	case untried: // no other member relies on the current keys, so the new key replaces them
		if next.keys != nil {
			c.note("this agent encrypts with key %s now, and has forgotten %s, which no other agent has used",
				Fingerprint(key), next.fingerprint())
		}
		next.keys, next.follower = newKeys(key), nil
		return true, nil
	case c.conf.keyWasRemoved(next.keys, p.history):
		c.note("%s", c.conf.ignoredKeyNote(next.keys, p.history))
		return false, nil
	}
	oldPrimary := next.keys.primary()
	wouldUndoCommand := next.keys.has(key) && next.follower == nil // the keyring command has chosen another primary key
	next.keys, err = next.keys.withKey(key)
	if err != nil {
		return false, err
	}
	next.follower = new(keyFollower) // detects when all other members encrypt with a key that is not our primary key
	membersMayLackKey := len(p.otherLiveMembers()) > 0
	if wasEncrypting && (membersMayLackKey || wouldUndoCommand) {
		c.note("key %s is in the keyring, but this agent still encrypts with %s. "+
			"It changes when the other members encrypt with the new key. "+adviceChangeAll,
			Fingerprint(key), Fingerprint(oldPrimary))
		return false, nil
	}
	c.note("this agent encrypts with key %s now. It can still decrypt gossip under %s", Fingerprint(key), Fingerprint(oldPrimary))
	next.keys, err = next.keys.withPrimary(key)
	return false, err
}

func (c *Change) note(format string, args ...any) {
	c.notes = append(c.notes, fmt.Sprintf("gossip "+c.pool.cfg.Kind.String()+": "+format, args...))
}
