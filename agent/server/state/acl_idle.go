package state

import (
	"bytes"
	"time"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

// This file recognizes the idle expiry in stored tokens. Builds up to commit c70a9ec6 let a local login token expire after idleExpiry if its
// auth method had no MaxTokenTTL, and extended the token while it was in use. The leader removes such an expiration time.

const idleExpiry = 30 * 24 * time.Hour

// HasIdleExpiry reports whether the expiration time of t is the idle expiry, and not one that an operator has chosen. m is the token's auth
// method, or nil.
//
// A token does not record why it expires. One from a MaxTokenTTL of 720h looks the same, so all tokens of a method that has a MaxTokenTTL
// keep their expiration time.
func HasIdleExpiry(t *wire.ACLToken, m *wire.ACLAuthMethod) bool {
	if m == nil || m.MaxTokenTTL != 0 || !t.Local || expiryKey(t) == nil {
		return false
	}
	if m.ModifyIndex < t.CreateIndex {
		return true // the method has had no MaxTokenTTL since before the login
	}
	// Those builds read the clock again for the expiration time, so the lifetime is a little longer than idleExpiry. In this build, a
	// lifetime is exactly MaxTokenTTL.
	excess := t.ExpirationTime.Sub(t.CreateTime) - idleExpiry
	wasExtended := bytes.Equal(t.Hash, acl.HashRenewedToken(t))
	return excess > 0 && (excess < time.Minute || wasExtended)
}

// ACLTokensWithIdleExpiry returns the tokens for which HasIdleExpiry is true, including those that have expired.
func (s *Store) ACLTokensWithIdleExpiry() (tokens []*wire.ACLToken) {
	tx := s.read(nil)
	for t := range tableTokens.list(tx, byExpiry) {
		if t.AuthMethod != "" && HasIdleExpiry(t, tableMethods.get(tx, byID, t.AuthMethod)) {
			tokens = append(tokens, t)
		}
	}
	return tokens
}
