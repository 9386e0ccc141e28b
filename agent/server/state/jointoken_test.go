package state_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

var noon = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

func token(id string, created time.Time, uses int) *wire.JoinToken {
	return &wire.JoinToken{ID: id, Hash: []byte("hash of " + id), Uses: uses, Created: created, Expires: created.Add(time.Hour)}
}

func attempt(id, key, node string) *state.JoinAttempt {
	return &state.JoinAttempt{TokenID: id, Hash: []byte("hash of " + id), Use: wire.JoinTokenUse{Key: []byte(key), Node: node, Time: noon}}
}

// write runs fn as a write of its own.
func write(t *testing.T, s *state.Store, fn func(w *state.Write) error) error {
	t.Helper()
	w := s.Begin()
	err := fn(w)
	w.Commit()
	return err
}

func TestJoinTokenLetsIn(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	idx := uint64(0)
	create := func(tok *wire.JoinToken) {
		t.Helper()
		idx++
		must(t, write(t, s, func(w *state.Write) error { return w.JoinTokenCreate(idx, tok) }))
	}
	create(token("one", noon, 1))
	create(token("two", noon, 2))
	forNode := token("for-web", noon, 9)
	forNode.Node = "Web"
	create(forNode)
	server := token("server", noon, 9)
	server.Server = true
	create(server)
	revoked := token("revoked", noon, 9)
	create(revoked)
	must(t, write(t, s, func(w *state.Write) error { return w.JoinTokenRevoke(9, "revoked", noon) }))

	late := attempt("two", "k1", "a")
	late.Use.Time = noon.Add(time.Hour)
	guess := attempt("two", "k1", "a")
	guess.Hash = []byte("hash of one")
	noHash := attempt("two", "k1", "a")
	noHash.Hash = nil
	asServer := attempt("two", "k1", "a")
	asServer.Server = true
	for i, step := range []struct {
		name string
		a    *state.JoinAttempt
		want error
	}{
		{"unknown", attempt("none", "k1", "a"), wire.ErrTokenUnknown},
		{"wrong secret", guess, wire.ErrTokenUnknown},
		{"no secret", noHash, wire.ErrTokenUnknown},
		{"expired", late, wire.ErrTokenExpired},
		{"revoked", attempt("revoked", "k1", "a"), wire.ErrTokenRevoked},
		{"a client's token for a server", asServer, wire.ErrTokenRole},
		{"a server's token for a client", attempt("server", "k1", "a"), wire.ErrTokenRole},
		{"another node", attempt("for-web", "k1", "db"), wire.ErrTokenNode},
		{"its node", attempt("for-web", "k1", "web"), nil},
		{"first use", attempt("one", "k1", "a"), nil},
		{"another agent", attempt("one", "k2", "b"), wire.ErrTokenUsed},
		{"another agent with the same name", attempt("one", "k2", "a"), wire.ErrTokenUsed},
		{"the same agent with another name", attempt("one", "k1", "b"), wire.ErrTokenUsed},
		{"the same agent again", attempt("one", "k1", "A"), nil},
		{"first of two", attempt("two", "k1", "a"), nil},
		{"first of two again", attempt("two", "k1", "a"), nil},
		{"second of two", attempt("two", "k2", "b"), nil},
		{"third of two", attempt("two", "k3", "c"), wire.ErrTokenUsed},
	} {
		_, checked := s.CheckJoin(step.a)
		err := write(t, s, func(w *state.Write) error { return w.JoinTokenUse(uint64(10+i), step.a) })
		if !errors.Is(err, step.want) || err != checked {
			t.Errorf("%s: %v, and checked before %v, want %v", step.name, err, checked, step.want)
		}
	}
	if err := write(t, s, func(w *state.Write) error { return w.JoinTokenUse(99, attempt("two", "", "a")) }); err == nil {
		t.Error("an agent without a key got in")
	}
	_, all := s.JoinTokens(nil)
	for _, tok := range all {
		if tok.ID == "two" && (len(tok.UsedBy) != 2 || tok.UsedBy[1].Node != "b") {
			t.Errorf("used by %+v", tok.UsedBy)
		}
	}
}

// A revoked token counts as ended, so it does not stay longer than others.
func TestEndedJoinTokensAreRemoved(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	create := func(idx uint64, tok *wire.JoinToken) error {
		return write(t, s, func(w *state.Write) error { return w.JoinTokenCreate(idx, tok) })
	}
	ids := func() string {
		_, all := s.JoinTokens(nil)
		return strings.Join(keysOf(all, func(tok *wire.JoinToken) string { return tok.ID }), " ")
	}
	long := token("long", noon, 1)
	long.Expires = noon.Add(1000 * time.Hour)
	must(t, create(1, long))
	must(t, create(2, token("short", noon, 1)))
	must(t, create(3, token("next-day", noon.Add(24*time.Hour), 1)))
	if got := ids(); got != "long next-day short" {
		t.Errorf("a day later there are %s", got)
	}
	must(t, write(t, s, func(w *state.Write) error { return w.JoinTokenRevoke(4, "long", noon.Add(2*time.Hour)) }))
	must(t, create(5, token("third-day", noon.Add(48*time.Hour), 1)))
	if got := ids(); got != "next-day third-day" {
		t.Errorf("two days later there are %s", got)
	}
	if err := create(6, token("third-day", noon, 1)); err == nil {
		t.Error("made a token twice")
	}
	if err := write(t, s, func(w *state.Write) error { return w.JoinTokenRevoke(7, "long", noon) }); err == nil {
		t.Error("revoked a token that does not exist")
	}

	// There is a limit. Tokens that have ended make room.
	at := noon.Add(49 * time.Hour)
	var err error
	for i := 0; err == nil && i < 2000; i++ {
		err = create(uint64(10+i), token(fmt.Sprint("n", i), at, 1))
	}
	if err == nil || !strings.Contains(err.Error(), "revoke") {
		t.Fatalf("%v, want an error that says what to do", err)
	}
	must(t, write(t, s, func(w *state.Write) error { return w.JoinTokenRevoke(3000, "n1", at) }))
	must(t, create(3001, token("after", at.Add(time.Second), 1)))
}
