package state

import (
	"bytes"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"
	"time"

	"lictor/rpc/wire"
)

// maxJoinTokens is how many join tokens there can be.
const maxJoinTokens = 1000

// endedTokenKept is how long a join token is kept after its end. An agent that comes too
// late then learns what is wrong with its token.
const endedTokenKept = 24 * time.Hour

// JoinAttempt is what a new agent presents to join the cluster.
type JoinAttempt struct {
	TokenID string
	Hash    []byte // SHA-256 of the secret that the agent has sent
	Server  bool   // the agent will be a server
	Use     wire.JoinTokenUse
}

// check returns one of the errors wire.ErrToken... if the agent may not join with the token t,
// which is nil if there is none with that ID. again means that the agent has used the token
// before, under the same name. That is always permitted, because the answer may have been
// lost. If a has no key yet, check does not look at the earlier uses.
func (a *JoinAttempt) check(t *wire.JoinToken) (again bool, err error) {
	switch {
	case t == nil || subtle.ConstantTimeCompare(t.Hash, a.Hash) != 1:
		return false, wire.ErrTokenUnknown
	case t.Revoked:
		return false, wire.ErrTokenRevoked
	case !a.Use.Time.Before(t.Expires):
		return false, wire.ErrTokenExpired
	case t.Server != a.Server:
		return false, wire.ErrTokenRole
	case t.Node != "" && fold(t.Node) != fold(a.Use.Node):
		return false, wire.ErrTokenNode
	case len(a.Use.Key) == 0:
		return false, nil
	case slices.ContainsFunc(t.UsedBy, func(u wire.JoinTokenUse) bool {
		return bytes.Equal(u.Key, a.Use.Key) && fold(u.Node) == fold(a.Use.Node)
	}):
		return true, nil
	case len(t.UsedBy) >= t.Uses:
		return false, wire.ErrTokenUsed
	}
	return false, nil
}

// CheckJoin returns the error that JoinTokenUse would return for a, and whether the agent has
// used the token before. If a has no key yet, CheckJoin does not look at the earlier uses.
func (s *Store) CheckJoin(a *JoinAttempt) (again bool, err error) {
	return a.check(tableJoinTokens.get(s.read(nil), byID, a.TokenID))
}

// JoinTokens returns all join tokens, ordered by ID.
func (s *Store) JoinTokens(ws WatchSet) (uint64, []*wire.JoinToken) {
	return tableJoinTokens.all(s, ws, byID)
}

// JoinTokenCreate adds a join token. It removes tokens that ended more than a day ago, or all
// that have ended if there are too many. The time is that of t.Created.
func (w *Write) JoinTokenCreate(idx uint64, t *wire.JoinToken) error {
	if t.ID == "" || len(t.Hash) == 0 {
		return errors.New("a join token needs an ID and the hash of its secret")
	}
	if w.joinToken(t.ID) != nil {
		return fmt.Errorf("there is already a join token %.64q", t.ID)
	}
	all, kept := collect(tableJoinTokens.list(w.Txn, byID)), endedTokenKept
	if len(all) >= maxJoinTokens {
		kept = 0
	}
	ended := slices.DeleteFunc(slices.Clone(all), func(old *wire.JoinToken) bool { return !old.Expires.Add(kept).Before(t.Created) })
	if len(all)-len(ended) >= maxJoinTokens {
		return fmt.Errorf("there are already %d join tokens: revoke those that nobody needs (see lictor join-token list)", len(all))
	}
	for _, old := range ended {
		tableJoinTokens.remove(w, old)
	}
	tableJoinTokens.put(w, idx, nil, new(*t))
	return nil
}

// JoinTokenRevoke makes a join token useless from the time at on.
func (w *Write) JoinTokenRevoke(idx uint64, id string, at time.Time) error {
	old := w.joinToken(id)
	if old == nil {
		return fmt.Errorf("there is no join token %.64q (see lictor join-token list)", id)
	}
	n := *old
	n.Revoked = true
	if at.Before(n.Expires) {
		n.Expires = at
	}
	tableJoinTokens.put(w, idx, old, &n)
	return nil
}

// JoinTokenUse records that an agent joins with a join token. It returns one of the errors
// wire.ErrToken... if the agent may not.
func (w *Write) JoinTokenUse(idx uint64, a *JoinAttempt) error {
	if len(a.Use.Key) == 0 {
		return errors.New("only an agent with a key can use a join token")
	}
	old := w.joinToken(a.TokenID)
	if again, err := a.check(old); again || err != nil {
		return err
	}
	n := *old
	n.UsedBy = append(slices.Clip(n.UsedBy), a.Use)
	tableJoinTokens.put(w, idx, old, &n)
	return nil
}

func (w *Write) joinToken(id string) *wire.JoinToken {
	return tableJoinTokens.get(w.Txn, byID, id)
}
