package state_test

import (
	"errors"
	"testing"
	"time"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// Consul's rules, and what is different in format 1. Each case writes to two stores,
// one by the rules of each.
func TestRulesOfBothFormats(t *testing.T) {
	t.Parallel()
	type write = func(w *state.Write, idx uint64) error
	register := func(r *wire.RegisterRequest) write {
		return func(w *state.Write, idx uint64) error { return w.EnsureRegistration(idx, new(*r)) }
	}
	withID := func(r *wire.RegisterRequest, id string) *wire.RegisterRequest {
		r.ID = id
		return r
	}
	alive := check("a", wire.SerfHealth, "", "passing")
	node := func(s *state.Store) any { _, n := s.Node(nil, "a"); return n.RaftIndex }
	tests := []struct {
		name             string
		writes           []write // the first one at 1
		get              func(*state.Store) any
		format2, format1 any
	}{
		{"a node in other case", []write{register(reg("a")), register(reg("A"))}, node,
			wire.RaftIndex{CreateIndex: 1, ModifyIndex: 1}, wire.RaftIndex{CreateIndex: 1, ModifyIndex: 2}},
		{"a node without its ID", []write{register(withID(reg("a"), "id-1")), register(reg("a"))},
			func(s *state.Store) any { _, n := s.Node(nil, "a"); return n.ID }, "", "id-1"},
		{"a name that is free again", []write{register(withID(reg("b"), "id-1")), register(reg("a")), register(withID(reg("a"), "id-1"))}, node,
			wire.RaftIndex{CreateIndex: 1, ModifyIndex: 3}, wire.RaftIndex{CreateIndex: 2, ModifyIndex: 3}},
		{"a service in other case", []write{register(svc("a", "Web", "web")), register(svc("a", "web", "web"))},
			func(s *state.Store) any { _, n := s.NodeServices(nil, "a"); return len(n.Services) }, 1, 2},
		{"a service without weights", []write{register(svc("a", "web", "web"))},
			func(s *state.Store) any {
				_, n := s.NodeServices(nil, "a")
				return n.Services["web"].Weights != nil
			}, true, false},
		{"tags that are empty", []write{register(svc("a", "web", "web")), func(w *state.Write, idx uint64) error {
			r := svc("a", "web", "web")
			r.Service.Tags = []string{}
			return w.EnsureRegistration(idx, r)
		}}, func(s *state.Store) any {
			_, n := s.NodeServices(nil, "a")
			return n.Services["web"].ModifyIndex
		}, uint64(2), uint64(1)},
		{"the type of a check", []write{register(reg("a")), register(check("a", "c", "", "passing")), func(w *state.Write, idx uint64) error {
			r := check("a", "c", "", "passing")
			r.Check.Type = "ttl"
			return w.EnsureRegistration(idx, r)
		}}, func(s *state.Store) any { _, c := s.NodeChecks(nil, "a"); return c[0].ModifyIndex }, uint64(2), uint64(3)},
		{"the ID of a session in other case", []write{register(reg("a")),
			func(w *state.Write, idx uint64) error { return w.SessionCreate(idx, &wire.Session{ID: "s", Node: "a"}) },
			func(w *state.Write, idx uint64) error {
				_, err := w.KVS(idx, wire.KVLock, held("k", "", "S"))
				return err
			},
		}, func(s *state.Store) any { _, e := s.KVSGet(nil, "k"); return e != nil }, true, false},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			for _, format1 := range []bool{false, true} {
				s := newStore(t)
				for i, write := range test.writes {
					w := s.Begin()
					if format1 {
						w.UseFormat1()
					}
					if err := write(w, uint64(i+1)); err != nil && !format1 {
						t.Fatal(err)
					}
					w.Commit()
				}
				want := test.format2
				if format1 {
					want = test.format1
				}
				if got := test.get(s); got != want {
					t.Errorf("format 1 %t: %v, want %v", format1, got, want)
				}
			}
		})
	}

	s := newStore(t)
	with(t, s, 1, withID(reg("a"), "id-1"), alive)
	if err := s.EnsureRegistration(3, withID(reg("A"), "id-2")); !errors.Is(err, state.ErrNameTaken) {
		t.Errorf("the name of a node that is alive: %v", err)
	}
	with(t, s, 4, check("a", wire.SerfHealth, "", "critical"), withID(reg("a"), "id-2"))
}

// A check of the type session says whether there is a session with a name. Its index stays.
func TestSessionChecks(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	r := check("a", "c", "", "critical")
	r.Check.Type, r.Check.Definition.SessionName = "session", "leader"
	begun := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	s.At(begun)
	with(t, s, 1, reg("a"), r)
	status := func(want, output, since string) {
		t.Helper()
		if _, c := s.NodeChecks(nil, "a"); c[0].Status != want || c[0].Output != output || c[0].ModifyIndex != 2 || c[0].Since != since {
			t.Errorf("%+v", c[0])
		}
	}
	must(t, s.SessionCreate(3, &wire.Session{ID: "s", Name: "leader", Node: "a", NodeChecks: []string{"c"}}))
	status("passing", "Session 's' in force", "")
	s.At(begun.Add(time.Minute))
	must(t, s.SessionDestroy(4, "s"))
	status("critical", "Session 's' is invalid", "2026-01-02T03:05:05Z")
}
