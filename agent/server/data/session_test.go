package data_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// The caller of a new session may hang up while it is written. The session ends in time all the same.
func TestTTLOfASessionWhoseCreatorHungUp(t *testing.T) {
	e, r := servertest.Alone(t)
	servertest.Register(t, e, "n1", "")
	timers := func() (n int) {
		r.Locked(func() { n = len(r.Sessions) })
		return n
	}
	create := &wire.SessionRequest{Op: wire.SessionCreate, Session: wire.Session{Node: "n1", TTL: "10s"}}
	ctx, hangUp := context.WithCancel(t.Context())
	r.Locked(func() { r.Cancelable, r.BeforeApply = true, hangUp })
	if err := e.Call(ctx, "Session.Apply", create, new(string)); timers() != 1 {
		t.Errorf("nothing ends the session; the call has returned %v", err)
	}
	r.Locked(func() { r.BeforeApply = nil })
	create.Session.Node = "unknown"
	if err := e.Call(t.Context(), "Session.Apply", create, new(string)); err == nil || timers() != 1 {
		t.Errorf("a session that was not created: %v, %d timers", err, timers())
	}
}

func TestSessionApply(t *testing.T) {
	e, r := servertest.Alone(t)
	servertest.Register(t, e, "n1", "web")
	create := func(s wire.Session) *wire.SessionRequest {
		return &wire.SessionRequest{Op: wire.SessionCreate, Session: s}
	}
	for name, row := range map[string]struct {
		req  *wire.SessionRequest
		want string
	}{
		"no node":         {create(wire.Session{}), "Must provide Node"},
		"unknown node":    {create(wire.Session{Node: "n9"}), "apply failed: Missing node registration"},
		"unknown check":   {create(wire.Session{Node: "n1", NodeChecks: []string{"zz"}}), "apply failed: Missing check 'zz' registration"},
		"behavior":        {create(wire.Session{Node: "n1", Behavior: "x"}), "Invalid Behavior setting 'x'"},
		"TTL too short":   {create(wire.Session{Node: "n1", TTL: "5s"}), "Invalid Session TTL '5000000000', must be between [10s=24h0m0s]"},
		"TTL too long":    {create(wire.Session{Node: "n1", TTL: "25h"}), "Invalid Session TTL '90000000000000', must be between [10s=24h0m0s]"},
		"TTL negative":    {create(wire.Session{Node: "n1", TTL: "-1s"}), "Invalid Session TTL '-1000000000', must be between [10s=24h0m0s]"},
		"TTL no duration": {create(wire.Session{Node: "n1", TTL: "soon"}), `Session TTL 'soon' invalid: time: invalid duration "soon"`},
		"lock delay":      {create(wire.Session{Node: "n1", LockDelay: -1}), "Invalid LockDelay '-1ns', must not be negative"},
		"destroy nothing": {&wire.SessionRequest{Op: wire.SessionDestroy}, "Must provide ID"},
		"no operation":    {&wire.SessionRequest{Session: wire.Session{Node: "n1"}}, "Invalid session operation ''"},
	} {
		t.Run(name, func(t *testing.T) { servertest.Refused(t, e, "Session.Apply", row.req, row.want) })
	}

	id := servertest.AnswerTo[string](t, e, "Session.Apply", create(wire.Session{ID: "mine", Node: "n1", TTL: "10s", Checks: []string{"c-web"}}))
	if id == "" || id == "mine" {
		t.Errorf("id %q, want one that the server made", id)
	}
	got := servertest.AnswerTo[wire.IndexedSessions](t, e, "Session.Get", &wire.SessionSpecificRequest{Session: id}) // the field of old Consul agents
	if len(got.Sessions) != 1 {
		t.Fatalf("got %+v", got)
	}
	s := got.Sessions[0]
	if s.Behavior != wire.SessionRelease || s.LockDelay != 0 || len(s.NodeChecks) != 1 || s.CreateIndex == 0 {
		t.Errorf("session %+v", s)
	}
	r.Locked(func() {
		if r.Sessions[id] != 10*time.Second {
			t.Errorf("the TTL was not started: %v", r.Sessions)
		}
		r.Sessions[id] = time.Second
	})

	renewed := servertest.AnswerTo[wire.IndexedSessions](t, e, "Session.Renew", &wire.SessionSpecificRequest{SessionID: id, Session: id})
	if len(renewed.Sessions) != 1 || renewed.Sessions[0].ID != id || renewed.Index == 0 {
		t.Errorf("renewed %+v", renewed)
	}
	r.Locked(func() {
		if r.Sessions[id] != 10*time.Second {
			t.Errorf("the TTL was not started anew: %v", r.Sessions)
		}
	})
	r.ClearSession(id) // the leader is ending it
	for _, id := range []string{id, "nobody's"} {
		if got := servertest.AnswerTo[wire.IndexedSessions](t, e, "Session.Renew", &wire.SessionSpecificRequest{SessionID: id}); got.Sessions != nil {
			t.Errorf("renewed %+v", got)
		}
	}
	forever := servertest.AnswerTo[string](t, e, "Session.Apply", create(wire.Session{Node: "n1", TTL: "0s"}))
	if got := servertest.AnswerTo[wire.IndexedSessions](t, e, "Session.Renew", &wire.SessionSpecificRequest{SessionID: forever}); len(got.Sessions) != 1 {
		t.Errorf("a session without a TTL: %+v", got)
	}
	if got := servertest.AnswerTo[wire.IndexedSessions](t, e, "Session.NodeSessions", &wire.NodeSpecificRequest{Node: "n1"}); len(got.Sessions) != 2 {
		t.Errorf("sessions of n1: %+v", got)
	}

	servertest.AnswerTo[string](t, e, "Session.Apply", &wire.SessionRequest{Op: wire.SessionDestroy, Session: wire.Session{ID: id}})
	servertest.AnswerTo[string](t, e, "Session.Apply", &wire.SessionRequest{Op: wire.SessionDestroy, Session: wire.Session{ID: "nobody's"}})
	r.Locked(func() {
		if len(r.Sessions) != 0 {
			t.Errorf("TTLs left over: %v", r.Sessions)
		}
	})
	if got := servertest.AnswerTo[wire.IndexedSessions](t, e, "Session.List", &wire.SessionSpecificRequest{}); len(got.Sessions) != 1 {
		t.Errorf("sessions: %+v", got)
	}
	servertest.Refused(t, e, "Session.Get", &wire.SessionSpecificRequest{}, "Missing session")
	servertest.Refused(t, e, "Session.Renew", &wire.SessionSpecificRequest{}, "Missing session")
}

func TestLocksOfANodeRespectACLs(t *testing.T) {
	for listPolicy, want := range map[bool][]string{false: {"listed/a", "read/a"}, true: {"listed/a"}} {
		e, r := servertest.WithAccess(t, access.Settings{ListKeys: listPolicy})
		const id = "aaaaaaaa-0000-0000-0000-000000000001"
		w := r.FSM.State().Begin()
		errs := []error{
			w.EnsureRegistration(900, &wire.RegisterRequest{Node: "n1", Address: "10.0.0.1"}),
			w.SessionCreate(900, &wire.Session{ID: id, Node: "n1"}),
		}
		for _, key := range []string{"hidden/a", "listed/a", "read/a"} {
			_, err := w.KVS(900, wire.KVLock, &wire.DirEntry{Key: key, Session: id})
			errs = append(errs, err)
		}
		w.Commit()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
		const keyRules = `key_prefix "listed/" { policy = "list" } key_prefix "read/" { policy = "read" }`
		ask := func(name, rules string) *wire.IndexedSessions {
			req := &wire.NodeSpecificRequest{Node: "n1", WithLocks: true}
			req.Token = servertest.GiveToken(t, r, name, rules)
			return new(servertest.AnswerTo[wire.IndexedSessions](t, e, "Session.NodeSessions", req))
		}
		if got := ask("both", keyRules+` session "n1" { policy = "read" }`); !slices.Equal(got.Locks[id], want) || !got.ResultsFilteredByACLs {
			t.Errorf("with the list policy %t: %+v, want %q", listPolicy, got, want)
		}
		if got := ask("keys", keyRules); len(got.Locks) > 0 {
			t.Errorf("a token that may not read the session gets %v", got.Locks)
		}
	}
}
