package state_test

import (
	"testing"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// The last use of a token goes with the token, and does not wake those who watch tokens.
func TestACLTokenUses(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	must(t, s.ACLAuthMethodSet(1, &state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{{Name: "m", Type: "jwt"}}}))
	login := aclToken("login")
	login.AuthMethod, login.Local = "m", true
	must(t, setTokens(2, s, state.ACLTokenOptions{}, aclToken("A"), aclToken("b"), aclToken("unused"), login))
	ws := state.NewWatchSet()
	before, _ := s.ACLTokens(ws, &wire.ACLListRequest{})
	s.ACLToken(ws, "a")

	write := func(op func(w *state.Write)) {
		w := s.Begin()
		op(w)
		w.Commit()
	}
	uses := func(at time.Time, accessors ...string) { write(func(w *state.Write) { w.ACLTokenUses(at, accessors) }) }
	first := time.Unix(1e9, 0).UTC()
	later := first.Add(time.Hour)
	uses(first)
	uses(first, "a", "b", "login", "no such token")
	uses(later, "B")
	expect := func(when string, want map[string]time.Time) {
		t.Helper()
		for accessor, at := range want {
			if got := s.ACLTokenLastUse(accessor); !got.Equal(at) {
				t.Errorf("%s: token %q was used at %v, want %v", when, accessor, got, at)
			}
		}
	}
	expect("after uses", map[string]time.Time{"": first, "a": first, "b": later, "unused": {}, "no such token": {}, "login": first})
	if after, _ := s.ACLTokens(nil, &wire.ACLListRequest{}); fired(ws) || after != before {
		t.Errorf("a use wakes watchers of tokens, or changes the index from %d to %d", before, after)
	}

	must(t, s.ACLTokenDelete(3, &state.ACLTokenDeleteRequest{TokenIDs: []string{"a"}}))
	must(t, s.ACLAuthMethodDelete(4, &state.ACLAuthMethodDeleteRequest{AuthMethodNames: []string{"m"}}))
	must(t, setTokens(5, s, state.ACLTokenOptions{}, aclToken("a")))
	expect("after a deletion", map[string]time.Time{"": first, "a": {}, "b": later, "login": {}})

	write((*state.Write).ACLTokenUsesEnd)
	expect("without access control", map[string]time.Time{"": {}, "b": later})
	uses(later)
	expect("with access control again", map[string]time.Time{"": later, "b": later})
}
