package gossip

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hmac"
	"encoding/binary"
	"errors"
	"net/netip"
	"slices"

	"github.com/hashicorp/memberlist"

	"lictor/internal/limit"
	"lictor/tlsutil"
)

// This file is memberlist's encryption, in its format: a packet is
//
//	version (1 byte: 1) | nonce (12) | AES-GCM of the message, with its tag (16)
//
// and an encrypted message of a stream is
//
//	type (1 byte: 10) | length of what follows (4, big endian) | a packet as above
//
// whose tag also covers the first five bytes. Version 0 pads the message to blocks of 16
// bytes (PKCS #7). The pool reads that version, and never writes it.
//
// memberlist could encrypt by itself, but it reads its settings only when it starts. With
// this file, the keys and the posture (whether plaintext is sent or accepted) can change while
// the pool runs, and the pool's transport (link) can count encrypted and plaintext packets.
const (
	sealVersion     = 1
	nonceBytes      = 12
	sealOverhead    = 1 + nonceBytes + 16 // version, nonce, tag
	frameHeader     = 5                   // type and length
	maxFrame        = 20 << 20            // memberlist's own bound on a message of a stream
	paddedBlockSize = aes.BlockSize
)

// errUndecryptable has the text of memberlist's error, because Consul matches that text.
var errUndecryptable = errors.New("no installed keys could decrypt the message")

// keys are a pool's gossip keys, ready for use: at least one, the primary one first. A
// value is never changed.
type keys struct {
	raw   [][]byte
	aeads []cipher.AEAD // the cipher of each key in raw
}

// newKeys returns the keys. It panics if one has a wrong length: see memberlist.ValidateKey.
func newKeys(raw ...[]byte) *keys {
	k := &keys{raw: raw}
	for _, key := range raw {
		block, err := aes.NewCipher(key)
		if err != nil {
			panic("gossip: a key was not checked: " + err.Error())
		}
		aead, err := cipher.NewGCMWithRandomNonce(block) // the only GCM that FIPS 140-3 approves here
		if err != nil {
			panic("gossip: AES without GCM: " + err.Error())
		}
		k.aeads = append(k.aeads, aead)
	}
	return k
}

// primary returns the key that the pool encrypts with.
func (k *keys) primary() []byte { return k.raw[0] }

func (k *keys) has(key []byte) bool { return k.index(key) >= 0 }

func (k *keys) index(key []byte) int {
	return slices.IndexFunc(k.raw, func(have []byte) bool { return hmac.Equal(have, key) })
}

// maxKeys limits the keys that other members can install. Every packet may be tried with each key, and the keyring file
// must stay below maxKeyringBytes.
const maxKeys = 128

// withKey returns k with key added. Like withPrimary and withoutKey, it returns k itself if nothing changes. The errors of
// these three methods keep their texts, because agents of Consul compare them.
func (k *keys) withKey(key []byte) (*keys, error) {
	if err := memberlist.ValidateKey(key); err != nil || k.has(key) {
		return k, err
	}
	if len(k.raw) >= maxKeys {
		return k, limit.GossipKeys.Errorf("the keyring has %d keys already: remove those that are not used", len(k.raw))
	}
	return newKeys(append(slices.Clone(k.raw), key)...), nil
}

// withPrimary returns k with key as the primary key.
func (k *keys) withPrimary(key []byte) (*keys, error) {
	i := k.index(key)
	switch i {
	case -1:
		return k, errors.New("requested key is not in the keyring")
	case 0:
		return k, nil
	}
	others := slices.Delete(slices.Clone(k.raw), i, i+1)
	return newKeys(slices.Insert(others, 0, k.raw[i])...), nil
}

// withoutKey returns k with key removed.
func (k *keys) withoutKey(key []byte) (*keys, error) {
	switch i := k.index(key); i {
	case -1:
		return k, nil
	case 0:
		return k, errors.New("removing the primary key is not allowed")
	default:
		return newKeys(slices.Delete(slices.Clone(k.raw), i, i+1)...), nil
	}
}

// withoutFingerprints returns k without the keys that have these fingerprints, except for the primary key.
func (k *keys) withoutFingerprints(fingerprints []string) *keys {
	others := slices.DeleteFunc(slices.Clone(k.raw[1:]), func(key []byte) bool { return slices.Contains(fingerprints, Fingerprint(key)) })
	if len(others) == len(k.raw)-1 {
		return k
	}
	return newKeys(slices.Concat(k.raw[:1], others)...)
}

// seal appends an encrypted message to dst.
func (k *keys) seal(dst, msg, aad []byte) []byte {
	dst = append(slices.Grow(dst, sealOverhead+len(msg)), sealVersion)
	return k.aeads[0].Seal(dst, nil, msg, aad) // it writes the nonce, too
}

// open decrypts a message, and returns the key that decrypted it.
func (k *keys) open(sealed, aad []byte) (plain, key []byte, err error) {
	if len(sealed) < sealOverhead || sealed[0] > sealVersion {
		return nil, nil, errUndecryptable
	}
	for i, aead := range k.aeads {
		plain, err := aead.Open(nil, nil, sealed[1:], aad)
		if err != nil {
			continue
		}
		if sealed[0] == 0 {
			plain, err = unpad(plain)
			if err != nil {
				return nil, nil, err
			}
		}
		if len(plain) == 0 {
			return nil, nil, errors.New("an encrypted message is empty")
		}
		return plain, k.raw[i], nil
	}
	return nil, nil, errUndecryptable
}

// unpad removes the padding of version 0, and checks every byte of it. The tag does not cover the version byte, so an
// attacker can change a message of version 1 to version 0.
func unpad(b []byte) ([]byte, error) {
	errPadding := errors.New("an encrypted message is badly padded")
	if len(b) == 0 || len(b)%paddedBlockSize != 0 {
		return nil, errPadding
	}
	last := b[len(b)-1]
	n := int(last)
	if n == 0 || n > paddedBlockSize || bytes.Count(b[len(b)-n:], []byte{last}) != n {
		return nil, errPadding
	}
	return b[:len(b)-n], nil
}

// sealFrame returns an encrypted message of a stream.
func (k *keys) sealFrame(msg []byte) []byte {
	frame := frameFor(msg)
	return k.seal(frame, msg, frame[:frameHeader:frameHeader])
}

// frameFor returns the header of msg's frame, with room for the rest.
func frameFor(msg []byte) []byte {
	frame := make([]byte, frameHeader, frameHeader+sealOverhead+len(msg))
	frame[0] = msgEncrypted
	binary.BigEndian.PutUint32(frame[1:], uint32(sealOverhead+len(msg)))
	return frame
}

// looksPlain reports whether a packet begins like a plaintext message of memberlist. An encrypted packet begins with
// its version, 0 or 1, and these are also the message types of pings. In a ping, a msgpack map follows whose first key
// is a word. A random nonce looks like that once in 600 times.
func looksPlain(b []byte) bool {
	if len(b) < 2 {
		return false
	}
	if b[0] > msgIndirectPing {
		return b[0] <= msgError && b[0] != msgEncrypted
	}
	if len(b) < 4 {
		return false
	}
	isMap := b[1]&0xf0 == 0x80       // msgpack's fixmap
	keyIsString := b[2]&0xe0 == 0xa0 // msgpack's fixstr
	lower := b[3] | 0x20
	return isMap && keyIsString && 'a' <= lower && lower <= 'z'
}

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
