package gossip

import "lictor/tlsutil"

// encryption has the keys and the verify settings of a pool. It is immutable: a change replaces the whole value.
type encryption struct {
	keys *keys // nil if the pool has none
	// verifyIncoming refuses plaintext; verifyOutgoing encrypts what is sent. They have no
	// effect without keys.
	verifyIncoming, verifyOutgoing bool

	follower *keyFollower // nil if the primary key stays the same, whichever key the other members use
}

// posture returns the level of encryption. A pool that refuses plaintext but sends plaintext fits no posture exactly. It is
// reported as Ready, which promises only that the pool has a key.
func (e *encryption) posture() tlsutil.Posture {
	switch {
	case e.keys == nil:
		return tlsutil.Plain
	case !e.verifyOutgoing:
		return tlsutil.Ready
	case !e.verifyIncoming:
		return tlsutil.Sending
	}
	return tlsutil.Strict
}

// refusesPlaintext reports whether the pool accepts only encrypted gossip.
func (e *encryption) refusesPlaintext() bool { return e.keys != nil && e.verifyIncoming }

// encrypts reports whether the pool encrypts what it sends.
func (e *encryption) encrypts() bool { return e.keys != nil && e.verifyOutgoing }

// fingerprint returns the fingerprint of the primary key, or "none", for log lines.
func (e *encryption) fingerprint() string {
	if e.keys == nil {
		return "none"
	}
	return Fingerprint(e.keys.primary())
}

// open decrypts a message, and tells the keyFollower which key has decrypted it.
func (e *encryption) open(sealed, aad []byte) ([]byte, error) {
	if e.keys == nil {
		return nil, errUndecryptable
	}
	plain, key, err := e.keys.open(sealed, aad)
	if err == nil && e.follower != nil {
		e.follower.received(key, e.keys.primary())
	}
	return plain, err
}
