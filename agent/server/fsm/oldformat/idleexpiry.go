package oldformat

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file recognizes the idle expiry in stored tokens. Builds up to commit c70a9ec6 let a local login token expire after idleExpiry if its
// auth method had no MaxTokenTTL, and extended the token while it was in use. Migration removes such an expiration time.

const idleExpiry = 30 * 24 * time.Hour

// HasIdleExpiry reports whether the expiration time of t is the idle expiry, and not one that an operator has chosen. m is the token's auth
// method, or nil.
//
// A token does not record why it expires. One from a MaxTokenTTL of 720h looks the same, so all tokens of a method that has a MaxTokenTTL
// keep their expiration time.
func HasIdleExpiry(t *wire.ACLToken, m *wire.ACLAuthMethod) bool {
	if m == nil || m.MaxTokenTTL != 0 || !t.Local || t.ExpirationTime == nil || t.ExpirationTime.IsZero() {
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

// tokensWithIdleExpiry returns the tokens for which HasIdleExpiry is true, including those that have expired.
func tokensWithIdleExpiry(s *state.Store) (tokens []*wire.ACLToken) {
	view := s.Snapshot()
	defer view.Close()
	for t := range view.ACLTokens() {
		if t.AuthMethod == "" {
			continue
		}
		if _, method := s.ACLAuthMethod(nil, t.AuthMethod); HasIdleExpiry(t, method) {
			tokens = append(tokens, t)
		}
	}
	return tokens
}

// tokensPerEntry limits the size of a log entry.
const tokensPerEntry = 256

// removeIdleExpiry removes the idle expiry from tokens, even if it has passed. The log entries are ordinary writes of tokens, so Consul applies
// them too.
func (m *Migration) removeIdleExpiry(ctx context.Context, tokens []*wire.ACLToken) error {
	for batch := range slices.Chunk(tokens, tokensPerEntry) {
		// With CAS, a token that was deleted or renewed meanwhile is left alone.
		req := &state.ACLTokenSetRequest{ACLTokenOptions: state.ACLTokenOptions{CAS: true, AllowMissingLinks: true}}
		for _, old := range batch {
			t := *old
			t.ExpirationTime, t.Hash = nil, acl.HashToken(old)
			req.Tokens = append(req.Tokens, &t)
		}
		if err := m.SetTokens(ctx, req); err != nil {
			return fmt.Errorf("remove the expiration time from login tokens without a MaxTokenTTL: %w", err)
		}
		m.Log.Info("removed the expiration time from login tokens without a MaxTokenTTL", "tokens", len(batch))
	}
	return nil
}
