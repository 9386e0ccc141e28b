package oldformat

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/state"
	"lictor/internal/sleep"
)

// Migration rewrites the objects in the state that have an old meaning. It writes to the log, so that all servers keep the same state. All
// exported fields are required.
type Migration struct {
	State      func() *state.Store // returns the current store
	SetTokens  func(context.Context, *state.ACLTokenSetRequest) error
	WriteNotes func(context.Context, ...state.MetadataChange) error
	Log        hclog.Logger

	mu       sync.Mutex // held during a step
	migrated uint64     // the ID of the last store that had nothing to rewrite
}

const retryPause = time.Second

// Migrate returns the current store when it has no old objects, or nil if ctx ends first. Only the leader may call it.
//
// A duty that would misread old objects calls Migrate first: it would delete a token that must not expire, for example. The work is done once
// for each store, because only a restore can bring old objects back, and that replaces the store.
func (m *Migration) Migrate(ctx context.Context) *state.Store {
	for ctx.Err() == nil {
		s := m.State()
		isDone, err := m.step(ctx, s)
		if isDone {
			return s
		}
		if err != nil && ctx.Err() == nil {
			m.Log.Warn("could not update the data that an earlier build has stored; will try again", "error", err)
			sleep.For(ctx, retryPause)
		}
	}
	return nil
}

// step rewrites one kind of old objects, or reports that s has none.
func (m *Migration) step(ctx context.Context, s *state.Store) (isDone bool, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s.ID() == m.migrated {
		return true, nil
	}
	if tokens := tokensWithIdleExpiry(s); len(tokens) > 0 {
		return false, m.removeIdleExpiry(ctx, tokens)
	}
	if clients := leftBehind(s); len(clients) > 0 {
		return false, m.invite(ctx, clients)
	}
	m.migrated = s.ID()
	return true, nil
}
