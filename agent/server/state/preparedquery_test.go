package state_test

import (
	"errors"
	"testing"

	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

func query(id, name string) *wire.PreparedQuery {
	return &wire.PreparedQuery{ID: id, Name: name, Service: wire.ServiceQuery{Service: "web"}}
}

func pattern(id, name string) *wire.PreparedQuery {
	q := query(id, name)
	q.Template.Type = wire.TemplateNamePrefix
	return q
}

func TestPreparedQueryNames(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	must(t, s.PreparedQueryCreate(1, query("Q-1", "geo")))
	must(t, s.PreparedQueryCreate(2, pattern("q-2", "geo")))
	must(t, s.PreparedQueryCreate(3, pattern("q-3", "geo-db-")))
	if got := s.ResolvePreparedQuery("other"); got != nil {
		t.Errorf("nobody answers for all names yet: %+v", got)
	}
	must(t, s.PreparedQueryCreate(4, pattern("q-4", "")))
	for name, want := range map[string]string{
		"q-1": "Q-1", "Q-3": "q-3", "geo": "Q-1", "GEO": "Q-1", "geo-": "q-2", "geo-db": "q-2", "geo-db-": "q-3", "Geo-DB-x": "q-3",
		"ge": "q-4", "": "q-4", "/": "q-4", "other": "q-4",
	} {
		if got := s.ResolvePreparedQuery(name); got == nil || got.ID != want {
			t.Errorf("%q: %+v, want %s", name, got, want)
		}
	}
	for _, tc := range []struct {
		q    *wire.PreparedQuery
		want string
	}{
		{query("x", "GEO"), "name 'GEO' aliases an existing query name"},
		{pattern("x", "geo-DB-"), "name 'geo-DB-' aliases an existing query name"},
		{pattern("x", ""), "name '' aliases an existing query name"},
		{query("x", "Q-3"), "name 'Q-3' aliases an existing query ID"},
		{query("q-1", "x"), `prepared query "q-1" exists already`},
		{query("", "x"), "Missing prepared query ID"},
		{&wire.PreparedQuery{ID: "x", Session: "gone"}, "invalid session"},
	} {
		if err := s.PreparedQueryCreate(9, tc.q); err == nil || err.Error() != tc.want {
			t.Errorf("%+v: %v, want %s", tc.q, err, tc.want)
		}
	}
	// An update may keep the name of a query or change it.
	must(t, s.PreparedQueryUpdate(10, query("q-1", "geo")))
	must(t, s.PreparedQueryUpdate(11, query("q-1", "new")))
	must(t, s.PreparedQueryCreate(12, query("q-5", "geo")))
	if err := s.PreparedQueryUpdate(13, query("q-1", "geo")); err == nil {
		t.Error("two queries have the same name")
	}
	if _, q := s.PreparedQuery(nil, "q-1"); q == nil || q.Name != "new" || q.CreateIndex != 1 || q.ModifyIndex != 11 {
		t.Errorf("%+v", q)
	}
}

func TestPreparedQueryIndexes(t *testing.T) {
	t.Parallel()
	s := newStore(t)
	ws, list := state.NewWatchSet(), state.NewWatchSet()
	if idx, q := s.PreparedQuery(ws, "q"); idx != 0 || q != nil {
		t.Errorf("%d %+v", idx, q)
	}
	if idx, all := s.PreparedQueries(list); idx != 0 || len(all) != 0 || all == nil {
		t.Errorf("%d %+v", idx, all)
	}
	must(t, s.PreparedQueryCreate(3, query("q", "a")))
	if !fired(ws) || !fired(list) {
		t.Error("nobody heard of a new query")
	}
	ws = state.NewWatchSet()
	if idx, _ := s.PreparedQuery(ws, "q"); idx != 3 {
		t.Errorf("index %d", idx)
	}
	must(t, s.PreparedQueryCreate(4, query("r", "b")))
	if fired(ws) {
		t.Error("woken by another query")
	}
	if idx, all := s.PreparedQueries(nil); idx != 4 || len(all) != 2 {
		t.Errorf("%d %+v", idx, all)
	}
	must(t, s.PreparedQueryDelete(5, "q"))
	if !fired(ws) {
		t.Error("nobody heard of the end of a query")
	}
	for _, err := range []error{s.PreparedQueryDelete(6, "q"), s.PreparedQueryUpdate(6, query("q", "a"))} {
		if !errors.Is(err, state.ErrNoQuery) || err.Error() != "Cannot modify non-existent prepared query: 'q'" {
			t.Errorf("%v", err)
		}
	}
	if idx, all := s.PreparedQueries(nil); idx != 5 || len(all) != 1 {
		t.Errorf("%d %+v", idx, all)
	}
}

// The prepared queries of a session are deleted with it, however it ends.
func TestPreparedQueryOfSession(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*state.Store) error{
		"destroyed":      func(s *state.Store) error { return s.SessionDestroy(9, "s") },
		"node gone":      func(s *state.Store) error { return s.DeleteNode(9, "n") },
		"check critical": func(s *state.Store) error { return s.EnsureRegistration(9, check("n", "c", "", "critical")) },
	} {
		s := newStore(t)
		with(t, s, 1, reg("n"), check("n", "c", "", "passing"))
		must(t, s.SessionCreate(4, &wire.Session{ID: "s", Node: "n", NodeChecks: []string{"c"}}))
		tied := query("q", "")
		tied.Session = "s"
		must(t, s.PreparedQueryCreate(5, tied))
		must(t, s.PreparedQueryCreate(6, query("r", "stays")))
		must(t, end(s))
		idx, all := s.PreparedQueries(nil)
		if idx != 9 || len(all) != 1 || all[0].ID != "r" {
			t.Errorf("%s: %d %+v", name, idx, all)
		}
	}
}
