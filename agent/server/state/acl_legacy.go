package state

import (
	"fmt"
	"strings"

	"lictor/rpc/wire"
)

// Consul up to release 1.10 writes legacy tokens that have a secret but no accessor ID. Its leader assigns the accessor
// ID in a later entry. Until then, the token has a provisional accessor ID with this prefix, and keeps it if no such
// entry comes.

const provisionalPrefix = "00000000-0000-0000-0001-"

// provisionalAccessor returns the provisional accessor ID of a legacy token, which is derived from the token's CreateIndex. The
// anonymous token gets its fixed accessor ID.
func provisionalAccessor(secret string, createIndex uint64) string {
	if secret == wire.ACLAnonymousSecret {
		return wire.ACLAnonymousAccessor
	}
	return fmt.Sprintf("%s%012x", provisionalPrefix, createIndex)
}

// provisionalToken returns the token with a secret if its accessor ID is provisional, and otherwise nil.
func (w *Write) provisionalToken(secret string) *wire.ACLToken {
	if t := tableTokens.get(w.Txn, bySecret, secret); t != nil && strings.HasPrefix(t.AccessorID, provisionalPrefix) {
		return t
	}
	return nil
}

// ACLLegacySet writes a legacy token. t has no accessor ID: it gets that of the stored token with the same secret, or a
// provisional one.
func (w *Write) ACLLegacySet(idx uint64, t wire.ACLToken) error {
	t.AccessorID = provisionalAccessor(t.SecretID, idx)
	if old := tableTokens.get(w.Txn, bySecret, t.SecretID); old != nil {
		t.AccessorID = old.AccessorID
	}
	return w.putACLToken(idx, &t, ACLTokenOptions{})
}

// ACLLegacyDelete deletes the token with a secret, unless it is the anonymous one.
func (w *Write) ACLLegacyDelete(idx uint64, secret string) {
	if t := tableTokens.get(w.Txn, bySecret, secret); t != nil && t.AccessorID != wire.ACLAnonymousAccessor {
		w.deleteACLToken(idx, t.AccessorID)
	}
}
