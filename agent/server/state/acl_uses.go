package state

import (
	"cmp"
	"time"

	"lictor/rpc/wire"
)

// The store knows when each token was last used, to about an hour. These times are not part of the
// tokens, whose format is Consul's. They have no index: nobody waits for them, and a use of a token
// must not wake those who wait for changes of tokens.

// ACLTokenUse is the last known use of a token. The one with the AccessorID "" does not belong to a
// token: its time is that since which uses are known.
type ACLTokenUse struct {
	AccessorID     string
	Time           time.Time
	wire.RaftIndex `json:"-" codec:"-"`
}

// ACLTokenUses records that tokens are in use at a time. Tokens that do not exist are left out. The
// first call begins the records, also if it names no token.
func (w *Write) ACLTokenUses(at time.Time, accessors []string) {
	if tableUses.get(w.Txn, byID, usesSince) == nil {
		tableUses.insert(w, &ACLTokenUse{Time: at})
	}
	for _, id := range accessors {
		if t := tableTokens.get(w.Txn, byID, fold(id)); t != nil {
			tableUses.insert(w, &ACLTokenUse{AccessorID: t.AccessorID, Time: at})
		}
	}
}

// ACLTokenUsesEnd records that uses are not known from now on, until the next call of ACLTokenUses.
func (w *Write) ACLTokenUsesEnd() { w.removeUse("") }

func (w *Write) removeUse(accessor string) {
	if use := tableUses.get(w.Txn, byID, usesKey(accessor)); use != nil {
		tableUses.remove(w, use)
	}
}

// ACLTokenLastUse returns the last known use of a token, or the zero time. It returns the time since
// which uses are known if accessor is "".
func (s *Store) ACLTokenLastUse(accessor string) time.Time {
	if use := tableUses.get(s.read(nil), byID, usesKey(accessor)); use != nil {
		return use.Time
	}
	return time.Time{}
}

// usesSince is the key and the bucket of the time since which uses are known.
const usesSince = "since"

func usesKey(accessor string) string { return cmp.Or(fold(accessor), usesSince) }

// usesBucket returns the last part of the key of the system metadata that has the use of a token.
func usesBucket(accessor string) string {
	if k := usesKey(accessor); k != usesSince {
		return k[:min(2, len(k))]
	}
	return usesSince
}
