package access_test

import (
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

const day = 24 * time.Hour

// oldCluster writes the log entries that builds with the idle expiry wrote for the auth method "ci" and one of its tokens.
type oldCluster struct {
	t *testing.T
	r *servertest.FakeRaft
}

func (c oldCluster) setMethod(maxTokenTTL time.Duration) {
	m := &wire.ACLAuthMethod{Name: "ci", Type: "jwt", MaxTokenTTL: maxTokenTTL}
	write(c.t, c.r, fsm.ACLAuthMethod, state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{m}})
}

func (c oldCluster) setToken(token *wire.ACLToken) {
	write(c.t, c.r, fsm.ACLToken, state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}})
}

// oldLogin returns a token as those builds issued it. They read the clock a second time for the expiration time.
func oldLogin(id string, lifetime time.Duration) *wire.ACLToken {
	return &wire.ACLToken{
		AccessorID: id, SecretID: "secret of " + id, AuthMethod: "ci", Local: true, Policies: []wire.ACLLink{{ID: wire.ACLManagementPolicy}},
		CreateTime: time.Now(), ExpirationTime: new(time.Now().Add(lifetime + 40*time.Microsecond)),
	}
}

func (c oldCluster) login(lifetime time.Duration) { c.setToken(oldLogin("t", lifetime)) }

func (c oldCluster) token() *wire.ACLToken {
	_, token := c.r.FSM.State().ACLToken(nil, "t")
	return token
}

// renewAfter waits, and then gives the token a new expiration time.
func (c oldCluster) renewAfter(pause, lifetime time.Duration) {
	time.Sleep(pause)
	token := *c.token()
	token.ExpirationTime = new(time.Now().Add(lifetime))
	token.Hash = acl.HashRenewedToken(&token)
	c.setToken(&token)
}

func (c oldCluster) edit() {
	token := *c.token()
	token.Description, token.Hash = "edited", nil
	c.setToken(&token)
}

// takeTheLead runs the leader's work until it waits.
func takeTheLead(t *testing.T, e *server.Methods) {
	go e.Access.Lead(t.Context())
	synctest.Wait()
}

func TestLeaderRemovesOnlyTheIdleExpiry(t *testing.T) {
	const idle = 30 * day
	for _, row := range []struct {
		name    string
		history func(oldCluster) // begins with an auth method without MaxTokenTTL
		isIdle  bool
	}{
		{"idle expiry", func(c oldCluster) { c.login(idle) }, true},
		{"idle expiry that passed while the servers were off", func(c oldCluster) { c.login(idle); time.Sleep(40 * day) }, true},
		{"extended", func(c oldCluster) { c.login(idle); c.renewAfter(16*day, idle) }, true},
		{"extended and edited", func(c oldCluster) { c.login(idle); c.renewAfter(16*day, idle); c.edit() }, true},
		{"method saved again", func(c oldCluster) { c.login(idle); c.setMethod(0) }, true},
		{"edited, and method saved again", func(c oldCluster) { c.login(idle); c.edit(); c.setMethod(0) }, true},
		{"extended, and method saved again", func(c oldCluster) { c.login(idle); c.renewAfter(16*day, idle); c.setMethod(0) }, true},
		{"extended after MaxTokenTTL was removed", func(c oldCluster) {
			c.setMethod(time.Hour)
			c.login(time.Hour)
			c.setMethod(0)
			c.renewAfter(time.Minute, idle)
		}, true},

		{"MaxTokenTTL", func(c oldCluster) { c.setMethod(time.Hour); c.login(time.Hour) }, false},
		{"MaxTokenTTL of 30 days", func(c oldCluster) { c.setMethod(idle); c.login(idle) }, false},
		{"MaxTokenTTL of 30 days, lowered", func(c oldCluster) { c.setMethod(idle); c.login(idle); c.setMethod(time.Hour) }, false},
		{"short MaxTokenTTL, removed", func(c oldCluster) { c.setMethod(time.Hour); c.login(time.Hour); c.setMethod(0) }, false},
		{"long MaxTokenTTL, removed", func(c oldCluster) { c.setMethod(90 * day); c.login(90 * day); c.setMethod(0); c.edit() }, false},
		{"renewed, and MaxTokenTTL removed", func(c oldCluster) {
			c.setMethod(time.Hour)
			c.login(time.Hour)
			c.renewAfter(time.Minute, time.Hour)
			c.setMethod(0)
		}, false},
		{"MaxTokenTTL of exactly 30 days, removed", func(c oldCluster) {
			c.setMethod(idle)
			token := oldLogin("t", idle)
			token.ExpirationTime = new(token.CreateTime.Add(idle)) // as this build issues it
			c.setToken(token)
			c.setMethod(0)
		}, false},
		{"created by an operator", func(c oldCluster) {
			token := oldLogin("t", idle)
			token.AuthMethod = ""
			c.setToken(token)
		}, false},
		{"global, from the primary datacenter's method of the same name", func(c oldCluster) {
			token := oldLogin("t", idle)
			token.Local = false
			c.setToken(token)
		}, false},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				e, r := servertest.WithAccess(t, access.Settings{})
				c := oldCluster{t, r}
				c.setMethod(0)
				row.history(c)
				before := c.token()
				takeTheLead(t, e)
				switch after := c.token(); {
				case row.isIdle && (after == nil || after.ExpirationTime != nil):
					t.Errorf("the token is %+v, want that it never expires", after)
				case !row.isIdle && after != before:
					t.Errorf("the leader changed %+v\nto %+v", before, after)
				}
			})
		})
	}
}

// A restore brings back more tokens than fit into one log entry, long after their idle expiry. The leader's work is running already.
func TestRestoredLoginsLoseTheirIdleExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const logins = 300
		_, old := servertest.WithAccess(t, access.Settings{})
		c := oldCluster{t, old}
		c.setMethod(0)
		for i := range logins {
			c.setToken(oldLogin(fmt.Sprint(i), 30*day))
		}
		saved, err := old.FSM.Snapshot()
		if err != nil {
			t.Fatal(err)
		}
		sink := &servertest.Sink{}
		if err := saved.Persist(sink); err != nil {
			t.Fatal(err)
		}
		e, r := servertest.WithAccess(t, access.Settings{})
		r.Cluster.SkipTo(2 * logins)
		takeTheLead(t, e)
		time.Sleep(40 * day)
		if err := r.FSM.Restore(io.NopCloser(sink)); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if _, tokens := r.FSM.State().ACLTokens(nil, &wire.ACLListRequest{AuthMethod: "ci"}); len(tokens) != logins {
			t.Errorf("%d of %d tokens are valid", len(tokens), logins)
		}
	})
}

// A token keeps its expiration time when its method loses its MaxTokenTTL, unless its holder presents a credential again.
func TestExpiryOutlastsTheRemovalOfMaxTokenTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, r, _, bearer := loginServer(t, func(m *wire.ACLAuthMethod) { m.MaxTokenTTL = 30 * day })
		token := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.Login", &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: bearer("ann")})
		_, stored := r.FSM.State().ACLAuthMethod(nil, "ci")
		m := *stored
		m.MaxTokenTTL = 0
		write(t, r, fsm.ACLAuthMethod, state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{&m}})
		time.Sleep(20 * day)
		takeTheLead(t, e)
		req := &wire.ACLRenewLoginRequest{WriteRequest: wire.WriteRequest{Token: token.SecretID}}
		if got := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.RenewLogin", req).ExpirationTime; got == nil || !got.Equal(*token.ExpirationTime) {
			t.Errorf("without a credential, the expiration time %s became %v", token.ExpirationTime, got)
		}
		req.BearerToken = bearer("ann")
		if got := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.RenewLogin", req).ExpirationTime; got != nil {
			t.Errorf("with a credential, the token expires at %s, unlike that of a new login", got)
		}
	})
}
