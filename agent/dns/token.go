package dns

import (
	"context"
	"time"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file ends cached answers with the permissions that they were read with. The servers do that for the entries that they refresh. For
// the other entries, and during an outage, the agent has to watch its token itself.

// token stands for the agent's token with one set of permissions. A query uses only data that was read with the same *token.
type token struct {
	secret string
	stamp  uint64 // the last result of Config.Rights; only watchRights uses it
}

// UseToken tells the server which token its Source reads with. If that is another one than before, it drops all cached lookups.
func (s *Server) UseToken(secret string) {
	s.reloading.Lock()
	defer s.reloading.Unlock()
	if s.settings.Load().token.secret != secret {
		s.forgetLocked(&token{secret: secret})
	}
}

// forgetLocked drops all cached lookups, and the results of those that are still running.
func (s *Server) forgetLocked(t *token) {
	next := *s.settings.Load()
	next.token = t
	s.settings.Store(&next)
	s.cache.entries.Clear()
}

// How often watchRights looks at the token. The agent caches the permissions of a valid token, but asks the servers about an invalid one.
const (
	checkRightsEvery  = time.Second
	checkRefusedEvery = 10 * time.Second
)

// watchRights drops all cached lookups when the token expires, is deleted, or gets other permissions. It returns when ctx ends.
func (s *Server) watchRights(ctx context.Context) {
	for pause := time.Duration(0); s.cfg.Rights != nil && sleep.For(ctx, pause); {
		pause = checkRightsEvery
		g := s.settings.Load()
		if !g.UseCache {
			continue
		}
		switch stamp, err := s.cfg.Rights(ctx); {
		case wire.RefusedByACLs(err):
			s.noteRights(g.token, 0)
			pause = checkRefusedEvery
		case err == nil && stamp != 0:
			s.noteRights(g.token, stamp)
		}
	}
}

// noteRights records the permissions of a token. The stamp 0 means that it has none.
func (s *Server) noteRights(t *token, stamp uint64) {
	s.reloading.Lock()
	defer s.reloading.Unlock()
	switch {
	case t != s.settings.Load().token: // the agent has got another token meanwhile
	case t.stamp == 0:
		t.stamp = stamp
	case t.stamp != stamp:
		s.forgetLocked(&token{secret: t.secret, stamp: stamp})
	}
}
