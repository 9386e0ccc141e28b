package gossip

import (
	"bytes"
	"net/netip"

	"lictor/tlsutil"
)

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

// origin is what the keyFollower needs to know about the sender of a message.
type origin struct {
	isSelf bool
	dialed netip.AddrPort // the sender's address, if it answers on a stream that this node has opened
}

// open decrypts a message, and tells the keyFollower which key the sender has used.
func (e *encryption) open(sealed, aad []byte, from origin) ([]byte, error) {
	if e.keys == nil {
		return nil, errUndecryptable
	}
	plain, key, err := e.keys.open(sealed, aad)
	switch f := e.follower; {
	case f == nil || from.isSelf:
	case err == nil && bytes.Equal(key, e.keys.primary()):
		f.sawPrimary.Store(true)
	case err == nil:
		f.received(key, plain, from.dialed)
	case f.hasCandidate(): // the message stays refused
		if plain, key, err := f.candidate.open(sealed, aad); err == nil {
			f.received(key, plain, from.dialed)
		}
	}
	return plain, err
}
