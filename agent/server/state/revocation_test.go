package state_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func TestRevocations(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	idx := uint64(0)
	do := func(fn func(w *state.Write, idx uint64) error) error {
		t.Helper()
		idx++
		return write(t, s, func(w *state.Write) error { return fn(w, idx) })
	}
	revoke := func(node string, at, until time.Time) {
		t.Helper()
		must(t, do(func(w *state.Write, idx uint64) error {
			return w.Revoke(idx, &wire.Revocation{Node: node, Time: at, Until: until})
		}))
	}
	// The node has used one token. The other one is not affected.
	for _, id := range []string{"used", "other"} {
		must(t, do(func(w *state.Write, idx uint64) error { return w.JoinTokenCreate(idx, token(id, noon, 9)) }))
	}
	use := func(id, key, node string) error {
		return do(func(w *state.Write, idx uint64) error { return w.JoinTokenUse(idx, attempt(id, key, node)) })
	}
	must(t, use("used", "k1", "Web"))
	must(t, use("other", "k2", "db"))

	// The clock of the leader that revokes is behind that of the leader where the node joined.
	revoke("web", noon.Add(-time.Minute), noon.Add(time.Hour))
	if r := s.Revocation("WEB"); r == nil || r.Time.Before(noon) || !r.Until.Equal(noon.Add(time.Hour)) {
		t.Errorf("%+v", r)
	}
	if err := use("used", "k1", "web"); !errors.Is(err, wire.ErrTokenRevoked) {
		t.Errorf("a revoked node uses its token again: %v", err)
	}
	must(t, use("other", "k2", "db"))

	// A revocation is never taken back, and goes when it is not needed any more.
	revoke("web", noon.Add(-time.Hour), noon)
	if r := s.Revocation("web"); r.Time.Before(noon) || !r.Until.Equal(noon.Add(time.Hour)) || r.CreateIndex == r.ModifyIndex {
		t.Errorf("%+v", r)
	}
	nodes := func() string {
		_, all := s.Revocations(nil)
		return strings.Join(keysOf(all, func(r *wire.Revocation) string { return r.Node }), " ")
	}
	revoke("db", noon.Add(time.Minute), noon.Add(9*time.Hour))
	if got := nodes(); got != "db web" {
		t.Errorf("revoked: %s", got)
	}
	revoke("new", noon.Add(2*time.Hour), noon.Add(9*time.Hour))
	if got := nodes(); got != "db new" {
		t.Errorf("later revoked: %s", got)
	}
	if s.Revocation("other") != nil {
		t.Error("a node is revoked that nobody has revoked")
	}
}
