package access_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
)

// useOf returns what ACL.TokenRead says about the use of a token. The answer of ACL.TokenList must be
// the same. Another server may report a use at any moment.
func useOf(t *testing.T, e *server.Methods, accessor string) wire.ACLTokenUse {
	t.Helper()
	q := wire.QueryOptions{Token: servertest.RootSecret}
	read := func() wire.ACLTokenUse {
		return servertest.AnswerTo[wire.ACLTokenReadReply](t, e, "ACL.TokenRead", &wire.ACLTokenReadRequest{TokenID: accessor, QueryOptions: q}).Use
	}
	before := read()
	list := servertest.AnswerTo[wire.ACLListReply[wire.ACLToken]](t, e, "ACL.TokenList", &wire.ACLListRequest{QueryOptions: q})
	use := read()
	if listed := list.Uses[accessor]; listed != before && listed != use {
		t.Errorf("the list says %+v, and the token %+v", listed, use)
	}
	return use
}

// The use of a token is known soon, and written at most once an hour while the token is in use.
func TestTokenUses(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Bootstrapped(t)
		time.Sleep(time.Hour)
		used, unused := newToken(t, e, wire.ACLToken{}), newToken(t, e, wire.ACLToken{})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- e.Access.FollowTokenUses(ctx) }()
		if got := useOf(t, e, used.AccessorID); !got.LastUsed.IsZero() || !got.UsesKnownSince.Equal(used.CreateTime) {
			t.Errorf("new token: %+v, created %v", got, used.CreateTime)
		}
		use := func(times int, every time.Duration) {
			for range times {
				if _, err := e.Access.Authorize(ctx, used.SecretID); err != nil {
					t.Fatal(err)
				}
				time.Sleep(every)
			}
			synctest.Wait()
		}
		applies := r.Applies
		use(10*60, time.Minute)
		if writes := r.Applies - applies; writes < 9 || writes > 11 {
			t.Errorf("%d log entries for ten hours of use", writes)
		}
		last := time.Now()
		applies = r.Applies
		time.Sleep(40 * 24 * time.Hour)
		if r.Applies != applies {
			t.Errorf("%d log entries while no token is in use", r.Applies-applies)
		}
		got := useOf(t, e, used.AccessorID)
		if late := last.Sub(got.LastUsed); late < -5*time.Minute || late > 65*time.Minute {
			t.Errorf("used until %v, but the answer is %v", last, got.LastUsed)
		}
		if since, ok := got.UnusedSince(); !ok || since != got.LastUsed {
			t.Errorf("unused since %v, %v", since, ok)
		}
		never := useOf(t, e, unused.AccessorID)
		if since, ok := never.UnusedSince(); !never.LastUsed.IsZero() || !ok || !since.Equal(unused.CreateTime) {
			t.Errorf("a token that was never used: %+v, unused since %v", never, since)
		}
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// The leader learns what another server has seen, also when that server stops. What it cannot tell now,
// it tells later.
func TestTokenUsesOfFollowers(t *testing.T) {
	t.Parallel()
	c := &servertest.Cluster{}
	ac := access.Settings{Enabled: true}
	a, b := servertest.StartNode(t, c, "a", servertest.Options{ACL: ac}), servertest.StartNode(t, c, "b", servertest.Options{ACL: ac})
	c.Lead(a.Raft)
	a.Router.SetServers("dc1", []rpcclient.Target{b.Target})
	b.Router.SetServers("dc1", []rpcclient.Target{a.Target})
	if err := a.Methods.Access.Seed(servertest.Context(t)); err != nil {
		t.Fatal(err)
	}
	servertest.AnswerTo[wire.ACLToken](t, a.Methods, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{Secret: servertest.RootSecret})
	tok := newToken(t, a.Methods, wire.ACLToken{})
	if _, err := b.Access.Authorize(servertest.Context(t), tok.SecretID); err != nil {
		t.Fatal(err)
	}
	a.Access.FlushTokenUses(servertest.Context(t))
	if got := useOf(t, b.Methods, tok.AccessorID); !got.LastUsed.IsZero() {
		t.Errorf("the leader knows of the use already: %+v", got)
	}
	c.Lead(nil)
	b.Access.FlushTokenUses(servertest.Context(t))
	c.Lead(a.Raft)
	a.Raft.Locked(func() { a.Raft.Pressure = 2 })
	b.Access.FlushTokenUses(servertest.Context(t))
	a.Raft.Locked(func() { a.Raft.Pressure = 0 })
	if got := useOf(t, a.Methods, tok.AccessorID); !got.LastUsed.IsZero() {
		t.Errorf("written without room: %+v", got)
	}
	b.Access.FlushTokenUses(servertest.Context(t))
	for name, e := range map[string]*server.Methods{"leader": a.Methods, "follower": b.Methods} {
		if got := useOf(t, e, tok.AccessorID); time.Since(got.LastUsed) > time.Minute {
			t.Errorf("the %s says %+v", name, got)
		}
	}
}
