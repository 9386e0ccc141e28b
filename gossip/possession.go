package gossip

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"regexp"
	"slices"

	"github.com/hashicorp/memberlist"
)

// This file lets an agent prove, outside gossip, that it has a pool's key. It also converts keys to fingerprints, for
// agents that may not see the keys.

// proofLabel separates proofs from all other values that are derived from the key.
const proofLabel = "lictor gossip key possession v1\x00"

func prove(key []byte, text string) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(proofLabel))
	mac.Write([]byte(text))
	return mac.Sum(nil)
}

// Prove returns a proof that this agent has the pool's primary key. The proof is valid for
// text only, and reveals nothing about the key. It is nil without encryption.
func (p *Pool) Prove(text string) []byte {
	keys := p.link.encryption.Load().keys
	if keys == nil {
		return nil
	}
	return prove(keys.primary(), text)
}

// Proves reports whether proof was made for text with a key of the pool. Any key will do,
// because agents have different primary keys during a rotation.
func (p *Pool) Proves(text string, proof []byte) bool {
	return slices.ContainsFunc(p.rawKeys(), func(key []byte) bool { return hmac.Equal(proof, prove(key, text)) })
}

// HasKey reports whether a member has the pool's primary key, by sending it a ping that is encrypted with that key.
// This is for members that cannot send a proof. HasKey takes at most three seconds.
func (p *Pool) HasKey(ctx context.Context, m Member) bool {
	pr := p.prober(m)
	if pr.keys == nil {
		return false
	}
	pings := pr.attempts()
	pr.stream(ctx, pings[tryKey:])
	return pings[tryKey].outcome.Answered()
}

// KeysByFingerprint returns this agent's keys in base64, by fingerprint.
func (p *Pool) KeysByFingerprint() map[string]string {
	out := map[string]string{}
	for _, key := range p.rawKeys() {
		out[Fingerprint(key)] = base64.StdEncoding.EncodeToString(key)
	}
	return out
}

// fingerprintPattern matches a fingerprint.
var fingerprintPattern = regexp.MustCompile("^[0-9a-f]{16}$")

// KeyName returns the fingerprint of a base64 key. A fingerprint is returned as it is:
// servers send it in place of a key to agents that may not see the key.
func KeyName(key string) string {
	raw, err := base64.StdEncoding.DecodeString(key)
	switch {
	case err == nil && memberlist.ValidateKey(raw) == nil:
		return Fingerprint(raw)
	case fingerprintPattern.MatchString(key):
		return key
	}
	return "unreadable key"
}
