package state

import (
	"bytes"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// maxJoinTokens is how many join tokens there can be.
const maxJoinTokens = 1000

// expiredTokenRetention is how long a join token is kept after it has expired or was revoked. An agent that comes too late
// then learns what is wrong with its token.
const expiredTokenRetention = 24 * time.Hour

// JoinAttempt is what a new agent presents to join the cluster. Use.Key identifies the key pair for which the agent wants a
// certificate. It is empty in an attempt that only tests the token.
type JoinAttempt struct {
	TokenID string
	Hash    []byte // SHA-256 of the secret that the agent has sent
	Server  bool   // the agent will be a server
	Use     wire.JoinTokenUse
}

// check returns one of the errors wire.ErrToken... if the agent may not join with the token t. t is nil if no token has
// the ID. isRetry is true if the agent has used the token before, with the same name and key pair. Such a retry does not count
// against the limit of uses, because the first answer may have been lost. If the attempt has no key yet, check ignores the
// earlier uses.
func (attempt *JoinAttempt) check(t *wire.JoinToken) (isRetry bool, err error) {
	switch {
	case t == nil || subtle.ConstantTimeCompare(t.Hash, attempt.Hash) != 1:
		return false, wire.ErrTokenUnknown
	case t.Revoked:
		return false, wire.ErrTokenRevoked
	case !attempt.Use.Time.Before(t.Expires):
		return false, wire.ErrTokenExpired
	case t.Server != attempt.Server:
		return false, wire.ErrTokenRole
	case t.Node != "" && fold(t.Node) != fold(attempt.Use.Node):
		return false, wire.ErrTokenNode
	case len(attempt.Use.Key) == 0:
		return false, nil
	case slices.ContainsFunc(t.UsedBy, func(u wire.JoinTokenUse) bool {
		return bytes.Equal(u.Key, attempt.Use.Key) && fold(u.Node) == fold(attempt.Use.Node)
	}):
		return true, nil
	case len(t.UsedBy) >= t.Uses:
		return false, wire.ErrTokenUsed
	}
	return false, nil
}

// CheckJoin returns the error that JoinTokenUse would return for the attempt, and whether the agent has
// used the token before. If the attempt has no key yet, CheckJoin does not look at the earlier uses.
func (s *Store) CheckJoin(attempt *JoinAttempt) (isRetry bool, err error) {
	return attempt.check(tableJoinTokens.get(s.read(nil), byID, attempt.TokenID))
}

// JoinTokenUses returns how many agents have used a join token.
func (s *Store) JoinTokenUses(id string) int {
	if t := tableJoinTokens.get(s.read(nil), byID, id); t != nil {
		return len(t.UsedBy)
	}
	return 0
}

// JoinTokens returns all join tokens, ordered by ID.
func (s *Store) JoinTokens(ws WatchSet) (uint64, []*wire.JoinToken) {
	return tableJoinTokens.all(s, ws, byID)
}

// JoinTokenCreate adds a join token. It removes the tokens that expired more than a day before t.Created, or all
// expired tokens if there are too many.
func (w *Write) JoinTokenCreate(idx uint64, t *wire.JoinToken) error {
	if t.ID == "" || len(t.Hash) == 0 {
		return errors.New("a join token needs an ID and the hash of its secret")
	}
	if w.joinToken(t.ID) != nil {
		return fmt.Errorf("there is already a join token %.64q", t.ID)
	}
	tokens := collect(tableJoinTokens.list(w.Txn, byID))
	retention := expiredTokenRetention
	if len(tokens) >= maxJoinTokens {
		retention = 0
	}
	var removable []*wire.JoinToken
	for _, old := range tokens {
		if old.Expires.Add(retention).Before(t.Created) {
			removable = append(removable, old)
		}
	}
	if len(tokens)-len(removable) >= maxJoinTokens {
		return limit.JoinTokens.Errorf("there are already %d join tokens: revoke those that nobody needs (see lictor join-token list)", len(tokens))
	}
	for _, old := range removable {
		tableJoinTokens.remove(w, old)
	}
	tableJoinTokens.put(w, idx, nil, new(*t))
	return nil
}

// JoinTokenRevoke revokes a join token, and moves its expiry to revokedAt, unless the token expires earlier.
func (w *Write) JoinTokenRevoke(idx uint64, id string, revokedAt time.Time) error {
	old := w.joinToken(id)
	if old == nil {
		return fmt.Errorf("%w %.64q", wire.ErrNoJoinToken, id)
	}
	n := *old
	n.Revoked = true
	if revokedAt.Before(n.Expires) {
		n.Expires = revokedAt
	}
	tableJoinTokens.put(w, idx, old, &n)
	return nil
}

// JoinTokenUse records that an agent joins with a join token. It returns one of the errors
// wire.ErrToken... if the agent may not.
func (w *Write) JoinTokenUse(idx uint64, attempt *JoinAttempt) error {
	return w.JoinTokenUseAll(idx, []*JoinAttempt{attempt})[0]
}

// JoinTokenUseAll is JoinTokenUse for several agents, in order. It returns one result for each attempt, and copies each
// token only once.
func (w *Write) JoinTokenUseAll(idx uint64, attempts []*JoinAttempt) []error {
	results := make([]error, len(attempts))
	var changed []*wire.JoinToken // copies of the tokens that have been used, with the uses of the earlier attempts
	for i, attempt := range attempts {
		if len(attempt.Use.Key) == 0 {
			results[i] = errors.New("only an agent with a key can use a join token")
			continue
		}
		t := w.joinToken(attempt.TokenID)
		copyIndex := slices.IndexFunc(changed, func(t *wire.JoinToken) bool { return t.ID == attempt.TokenID })
		if copyIndex >= 0 {
			t = changed[copyIndex]
		}
		isRetry, err := attempt.check(t)
		results[i] = err
		if isRetry || err != nil {
			continue
		}
		if copyIndex < 0 {
			t = new(*t)
			t.UsedBy = slices.Clip(t.UsedBy) // append must not write into the array of the stored token
			changed = append(changed, t)
		}
		t.UsedBy = append(t.UsedBy, attempt.Use)
	}
	for _, t := range changed {
		tableJoinTokens.put(w, idx, w.joinToken(t.ID), t)
	}
	return results
}

func (w *Write) joinToken(id string) *wire.JoinToken {
	return tableJoinTokens.get(w.Txn, byID, id)
}
