package gossip

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"

	"lictor/atomicfile"
	"lictor/tlsutil"
)

// ErrLowered means that a change would turn off encryption without AllowPlaintext.
var ErrLowered = errors.New("refusing to stop encrypting")

// Change is a change of a pool's encryption that Prepare has checked. Its methods must not
// run at the same time.
type Change struct {
	From, To tlsutil.Posture

	pool  *Pool
	conf  KeyringConfig
	notes []string

	before  *encryption // nil if Apply has changed nothing
	applied *keys       // the keys after Apply
	files   []savedFile
	// How these fields of the pool were before the change.
	configured             []byte
	untried, markedUntried bool
}

// Prepare checks a change of the pool's key and verify settings. It changes nothing. The
// path of the keyring file stays the same.
//
// If the configured key is the same as before, the keyring stays as it is, because the
// keyring command may have changed it. It also stays if no key is configured any more, and
// the agent would find it on disk at its next start. Otherwise Prepare needs AllowPlaintext.
//
// Another key is added to the keyring. The pool encrypts with it at once if it still sends
// plaintext, or if no other member is alive. Otherwise the other members might not have the new
// key yet, and the pool encrypts with it when they all do, or when the keyring command says so.
// If no other member has ever used the present keys, the new key replaces them.
func (p *Pool) Prepare(k KeyringConfig) (*Change, error) {
	k.Path = p.cfg.Keyring.Path
	if state := p.serf().State(); state != serf.SerfAlive {
		return nil, fmt.Errorf("gossip: the %s pool cannot be changed, because this node has left it", p.cfg.Kind)
	}
	p.keying.Lock()
	defer p.keying.Unlock()
	now := p.link.encryption.Load()
	c := &Change{From: now.posture(), pool: p, conf: k}
	next := c.verifying(now)
	if len(k.Key) > 0 && next.keys == nil {
		next.keys = &keys{}
	}
	c.To = next.posture()
	switch {
	case len(k.Key) > 0:
		if err := memberlist.ValidateKey(k.Key); err != nil {
			return nil, fmt.Errorf("gossip: encrypt: %w", err)
		}
		if now.keys == nil {
			if _, err := k.stored(); err != nil {
				return nil, err
			}
		} else if bytes.Equal(k.Key, p.configured) && !now.keys.has(k.Key) {
			c.note("encrypt is ignored: its key %s is not in the keyring. Set encrypt to the key that is in use (%s)", Fingerprint(k.Key), now.fingerprint())
		}
	case now.keys != nil && !k.AllowPlaintext && !k.onDisk(now.keys.primary()):
		return nil, fmt.Errorf("%w: gossip %s: %s -> plain, because encrypt is not set any more, and no keyring file has the key. Set encrypt again, or encrypt_allow_plaintext = true if this agent is to send its gossip in plaintext",
			ErrLowered, p.cfg.Kind, c.From)
	}
	return c, nil
}

// verifying returns now with the new verify settings, and without keys if the change turns
// encryption off.
func (c *Change) verifying(now *encryption) *encryption {
	next := &encryption{keys: now.keys, verifyIncoming: c.conf.VerifyIncoming, verifyOutgoing: c.conf.VerifyOutgoing, follow: now.follow}
	if len(c.conf.Key) == 0 && c.conf.AllowPlaintext {
		next.keys, next.follow = nil, nil
	}
	return next
}

// Weakens returns the verify settings that the change turns off. A change to plaintext is
// not in the result, because it has its own setting that allows it.
func (c *Change) Weakens() []string {
	now, pool := c.pool.link.encryption.Load(), "gossip "+c.pool.cfg.Kind.String()
	if now.keys == nil || c.To == tlsutil.Plain {
		return nil
	}
	var list []string
	if now.verifyIncoming && !c.conf.VerifyIncoming {
		list = append(list, pool+" encrypt_verify_incoming: true -> false")
	}
	if now.verifyOutgoing && !c.conf.VerifyOutgoing {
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
	p.keying.Lock()
	defer p.keying.Unlock()
	was := p.link.encryption.Load()
	now, newKey := c.verifying(was), len(c.conf.Key) > 0 && !bytes.Equal(c.conf.Key, p.configured)
	if !newKey && now.keys == was.keys && now.verifyIncoming == was.verifyIncoming && now.verifyOutgoing == was.verifyOutgoing {
		return nil
	}
	untried := p.link.untried.Load()
	if newKey {
		var err error
		if untried, err = c.takeKey(now, was.encrypts()); err != nil {
			return err
		}
	}
	c.untried, c.markedUntried = p.link.untried.Load(), p.markedUntried
	if now.keys != was.keys {
		files, err := saveFiles(p.cfg.Keyring.Path, p.cfg.marker())
		if err != nil {
			return err
		}
		if err := p.persist(now.keys, untried, c.conf.AllowPlaintext); err != nil {
			return errors.Join(err, restoreFiles(files))
		}
		c.files = files
	}
	c.before, c.applied, c.configured = was, now.keys, p.configured
	p.link.encryption.Store(now)
	p.link.untried.Store(untried)
	if len(c.conf.Key) > 0 || now.keys == nil {
		p.configured = c.conf.Key
	}
	if c.From != c.To {
		p.log.Info("posture changed", "pool", p.cfg.Kind.String(), "from", c.From, "to", c.To, "key", now.fingerprint())
	}
	if c.From != c.To || newKey {
		p.rejoinSoon()
	}
	return nil
}

// Undo takes back what Apply has changed. The keys and the keyring file are again as they
// were before, unless the keyring command has changed them since Apply. Then they stay,
// because the other members count on that.
func (c *Change) Undo() error {
	if c.before == nil {
		return nil
	}
	p := c.pool
	p.keying.Lock()
	defer p.keying.Unlock()
	p.configured = c.configured
	now, before := p.link.encryption.Load(), *c.before
	if before.keys == nil || now.keys == c.applied {
		p.link.encryption.Store(&before)
		if before.keys != now.keys {
			p.link.untried.Store(c.untried)
			p.markedUntried = c.markedUntried
		}
		return restoreFiles(c.files)
	}
	before.keys, before.follow = now.keys, now.follow
	p.link.encryption.Store(&before)
	if c.applied != c.before.keys {
		return fmt.Errorf("gossip %s: the keyring was changed meanwhile, so it keeps the key of encrypt", p.cfg.Kind)
	}
	return nil
}

// takeKey adds the configured key to the keys of now, and decides which one the pool encrypts
// with. encrypted reports whether the pool has encrypted until now. untried is as in storedKeys.
func (c *Change) takeKey(now *encryption, encrypted bool) (untried bool, err error) {
	key, p := c.conf.Key, c.pool
	untried = p.link.untried.Load()
	if now.keys == nil {
		conf := p.cfg
		conf.Keyring = c.conf
		if now.keys, untried, err = conf.storedKeys(); err != nil {
			return false, err
		}
	}
	now.follow = nil
	switch {
	case now.keys != nil && bytes.Equal(now.keys.primary(), key):
		return untried, nil
	case untried:
		if now.keys != nil {
			c.note("this node encrypts with key %s now, and has forgotten %s, which no other agent has used", Fingerprint(key), now.fingerprint())
		}
		now.keys = newKeys(key)
		return true, nil
	}
	old := now.keys.primary()
	if now.keys, err = now.keys.with(key); err != nil {
		return false, err
	}
	now.follow = new(follow)
	if encrypted && len(p.others()) > 0 {
		c.note("key %s is in the keyring, but this node still encrypts with %s. It changes when all other members encrypt with the new key. To change them all now: lictor keyring -use KEY",
			Fingerprint(key), Fingerprint(old))
		return false, nil
	}
	c.note("this node encrypts with key %s now. It can still decrypt gossip under %s", Fingerprint(key), Fingerprint(old))
	now.keys, err = now.keys.using(key)
	return false, err
}

func (c *Change) note(format string, args ...any) {
	c.notes = append(c.notes, fmt.Sprintf("gossip "+c.pool.cfg.Kind.String()+": "+format, args...))
}

// persist is Config.persist for a running pool. The caller holds keying.
func (p *Pool) persist(keys *keys, untried, allowPlaintext bool) error {
	if err := p.cfg.persist(keys, untried, allowPlaintext); err != nil {
		return err
	}
	p.markedUntried = keys != nil && untried
	return nil
}

// markTried notes in the marker that the keys are in use: another member has used one of them,
// or an operator has chosen them. The caller holds keying.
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

// changeKeys replaces the keys of an encrypted pool and writes them to the keyring file. If
// that fails, the keys stay as they were.
func (p *Pool) changeKeys(change func(*keys) (*keys, error)) error {
	p.keying.Lock()
	defer p.keying.Unlock()
	now := *p.link.encryption.Load()
	if now.keys == nil {
		return ErrNotEncrypted
	}
	changed, err := change(now.keys)
	if err != nil || changed == now.keys {
		return err
	}
	now.keys = changed
	if err := p.markTried(); err != nil {
		return err
	}
	p.link.untried.Store(false)
	if path := p.cfg.Keyring.Path; path != "" {
		if err := atomicfile.Write(path, encodeKeyring(now.keys), 0o600); err != nil {
			return fmt.Errorf("write keyring: %w", err)
		}
	}
	now.follow = nil
	p.link.encryption.Store(&now)
	return nil
}

// follow finds out whether all other members encrypt with another key of the keyring than this
// node. That happens if encrypt has changed, and if the node was away while an operator changed
// the key. When an operator changes the keyring, that counts, and nothing is followed any more.
type follow struct {
	ours   atomic.Bool            // a message was encrypted with this node's primary key
	theirs atomic.Pointer[[]byte] // the key of the last message under another one
	silent int                    // checks since the last message under the primary key
}

// received notes the key of a message.
func (f *follow) received(key, primary []byte) {
	if bytes.Equal(key, primary) {
		f.ours.Store(true)
	} else {
		f.theirs.Store(&key)
	}
}

// due returns the key that the others use, or nil. It is called once for each check. checks is
// how many of them must pass without a message under the primary key.
func (f *follow) due(checks int) []byte {
	if f.ours.Swap(false) {
		f.theirs.Store(nil)
		f.silent = 0
		return nil
	}
	f.silent++
	if key := f.theirs.Load(); key != nil && f.silent >= checks {
		return *key
	}
	return nil
}

// silentProbes is how many probe intervals count as silence. Each live member sends something in
// one of them.
const silentProbes = 3

// followOthers makes the pool encrypt with the key that all others use.
func (p *Pool) followOthers() {
	f := p.link.encryption.Load().follow
	if f == nil {
		return
	}
	key := f.due(max(silentProbes, int(silentProbes*p.delegates.ProbeInterval/checkEvery)))
	if key == nil {
		return
	}
	if err := p.changeKeys(func(k *keys) (*keys, error) { return k.using(key) }); err != nil {
		p.log.Error("could not change to the gossip key of the others", "pool", p.cfg.Kind.String(), "key", Fingerprint(key), "error", err)
		return
	}
	p.log.Info("this node encrypts with another of its gossip keys now, as all other members do", "pool", p.cfg.Kind.String(), "key", Fingerprint(key))
	p.rejoinSoon()
}
