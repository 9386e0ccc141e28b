package state

import (
	"cmp"
	"time"

	"lictor/rpc/wire"
)

// The store records when each token was last used, to about an hour. These times are not part of the tokens, whose
// format is Consul's. They raise no index: no blocking query waits for them, and the use of a token must not wake the
// queries that watch tokens.

// ACLTokenUse is the last known use of a token. The record with an empty AccessorID belongs to no token: it holds the
// time at which the tracking of uses began.
type ACLTokenUse struct {
	AccessorID     string
	Time           time.Time
	wire.RaftIndex `json:"-" codec:"-"`
}

// ACLTokenUses records that tokens were in use at the time usedAt. It skips tokens that do not exist. The first call starts the
// tracking, even if it names no token.
func (w *Write) ACLTokenUses(usedAt time.Time, accessors []string) {
	if tableUses.get(w.Txn, byID, usesSince) == nil {
		tableUses.insert(w, &ACLTokenUse{Time: usedAt})
	}
	for _, id := range accessors {
		if t := tableTokens.get(w.Txn, byID, fold(id)); t != nil {
			tableUses.insert(w, &ACLTokenUse{AccessorID: t.AccessorID, Time: usedAt})
		}
	}
}

// ACLTokenUsesEnd records that uses are not tracked from now on, until the next call of ACLTokenUses.
func (w *Write) ACLTokenUsesEnd() { w.removeUse("") }

// removeUse deletes the last use of a token. If accessor is "", it deletes the time at which the tracking began.
func (w *Write) removeUse(accessor string) {
	if use := tableUses.get(w.Txn, byID, usesKey(accessor)); use != nil {
		tableUses.remove(w, use)
	}
}

// ACLTokenLastUse returns the last known use of a token, or the zero time. If accessor is "", it returns the time at
// which the tracking began.
func (s *Store) ACLTokenLastUse(accessor string) time.Time {
	if use := tableUses.get(s.read(nil), byID, usesKey(accessor)); use != nil {
		return use.Time
	}
	return time.Time{}
}

// usesSince stands in for the accessor ID in the record with the time at which the tracking began: see usesKey and usesBucket.
const usesSince = "since"

// UsesSinceKey is the key of the system metadata with the time at which the tracking of token uses began.
const UsesSinceKey = LictorPrefix + "token-uses/" + usesSince

// usesKey returns the key of a token's use in tableUses.
func usesKey(accessor string) string { return cmp.Or(fold(accessor), usesSince) }

// usesBucket returns the last part of the key of the system metadata that has the use of a token. The uses of all tokens whose
// accessor IDs begin with the same two characters are stored together, in one bucket.
func usesBucket(accessor string) string {
	if k := usesKey(accessor); k != usesSince {
		return k[:min(2, len(k))]
	}
	return usesSince
}
