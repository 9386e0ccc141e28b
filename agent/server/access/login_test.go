package access_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// loginServer returns a server with the auth method "ci", whose tokens key signs.
func loginServer(t *testing.T, change func(*wire.ACLAuthMethod)) (e *server.Methods, r *servertest.FakeRaft, log *bytes.Buffer, bearer func(user string) string) {
	t.Helper()
	return loginServerWith(t, access.Settings{Enabled: true}, change)
}

func loginServerWith(t *testing.T, ac access.Settings, change func(*wire.ACLAuthMethod)) (e *server.Methods, r *servertest.FakeRaft, log *bytes.Buffer, bearer func(user string) string) {
	t.Helper()
	c := &servertest.Cluster{}
	r = servertest.NewFakeRaft(t, c, "a")
	r.Addr, c.Leader = "10.0.0.1:8300", r
	pool := rpcclient.NewPool(rpcclient.PoolConfig{})
	t.Cleanup(func() { pool.Close() })
	tls, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	log = &bytes.Buffer{}
	e = servertest.New(r, rpcroute.New("dc1", pool, rpcroute.Options{}), tls, servertest.Options{Datacenter: "dc1", ACL: ac, Log: hclog.New(&hclog.LoggerOptions{Output: log, Level: hclog.Trace})})
	key := tokentest.NewKey(t)
	m := &wire.ACLAuthMethod{Name: "ci", Type: "jwt", Config: map[string]any{
		"JWTValidationPubKeys": []any{tokentest.PublicPEM(t, key)}, "JWTSupportedAlgs": []any{"ES256"},
		"BoundAudiences": []any{"dc1"}, "ClaimMappings": map[string]any{"sub": "user"},
	}}
	if change != nil {
		change(m)
	}
	write(t, r, fsm.ACLAuthMethod, state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{m}})
	write(t, r, fsm.ACLRole, state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r1", Name: "builders"}}})
	write(t, r, fsm.ACLBindingRule, state.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{
		{ID: "b1", AuthMethod: "ci", BindType: "service", BindName: "${value.user}", Selector: `value.user != "lost" and value.user != "nobody"`},
		{ID: "b2", AuthMethod: "ci", BindType: "role", BindName: "builders", Selector: "value.user == ann"},
		{ID: "b3", AuthMethod: "ci", BindType: "policy", BindName: "absent", Selector: `value.user != "nobody"`},
	}})
	return e, r, log, func(user string) string { return tokentest.Sign(t, jose.ES256, key, tokentest.Valid(user, nil)) }
}

func write(t *testing.T, r *servertest.FakeRaft, mt fsm.MessageType, msg any) {
	t.Helper()
	if _, err := r.Apply(servertest.Context(t), mt, msg); err != nil {
		t.Fatal(err)
	}
}

// An auth method may be older than the time since which its datacenter copies global tokens from another one. That one
// would not know a global token from here, and the copying would delete it.
func TestGlobalLoginInASecondary(t *testing.T) {
	t.Parallel()
	ac := access.Settings{Enabled: true, PrimaryDatacenter: "dc0", ReplicateTokens: true}
	e, _, _, bearer := loginServerWith(t, ac, func(m *wire.ACLAuthMethod) { m.TokenLocality = "global" })
	token := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.Login", &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: bearer("ann")})
	if !token.Local || token.ExpirationTime != nil {
		t.Errorf("the token is not a local one that never expires: %+v", token)
	}
	renewed := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.RenewLogin", &wire.ACLRenewLoginRequest{WriteRequest: wire.WriteRequest{Token: token.SecretID}})
	if renewed.SecretID != token.SecretID || renewed.ExpirationTime != nil {
		t.Errorf("a renewal without a credential has changed the token: %+v", renewed)
	}
}

func TestLogin(t *testing.T) {
	t.Parallel()
	e, r, log, bearer := loginServer(t, func(m *wire.ACLAuthMethod) { m.MaxTokenTTL = 10 * time.Minute })
	good := bearer("ann")
	token := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.Login", &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: good, Meta: map[string]string{"pod": "a-1"}})
	if token.Description != `token created via login: {"pod":"a-1"}` || !token.Local || token.AuthMethod != "ci" || len(token.SecretID) != 36 || token.SecretID == token.AccessorID {
		t.Errorf("%+v", token)
	}
	if left := time.Until(*token.ExpirationTime); left > 10*time.Minute || left < 9*time.Minute {
		t.Errorf("the token expires in %s", left)
	}
	if len(token.Roles) != 1 || token.Roles[0].Name != "builders" || len(token.Policies) != 0 || len(token.ServiceIdentities) != 1 || token.ServiceIdentities[0].ServiceName != "ann" {
		t.Errorf("rights: %+v", token)
	}

	expired := tokentest.Sign(t, jose.ES256, tokentest.NewKey(t), tokentest.Valid("SECRET", nil))
	for name, row := range map[string]struct {
		req  wire.ACLLoginRequest
		want string
		is   error
	}{
		"no method":         {wire.ACLLoginRequest{AuthMethod: "x", BearerToken: good}, `auth method "x" not found`, wire.ErrACLNotFound},
		"no credential":     {wire.ACLLoginRequest{AuthMethod: "ci"}, "(reason: missing)", wire.ErrPermissionDenied},
		"a wrong signature": {wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: expired}, "(reason: wrong-signature)", wire.ErrPermissionDenied},
		"no rule":           {wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: bearer("nobody")}, "(reason: no-matching-rule)", wire.ErrPermissionDenied},
		"no right":          {wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: bearer("lost")}, "(reason: no-rights)", wire.ErrPermissionDenied},
		"long Meta":         {wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: good, Meta: map[string]string{"a": strings.Repeat("a", 5000)}}, "Meta is 5001 bytes", nil},
	} {
		err := e.Call(servertest.Context(t), "ACL.Login", &row.req, nil)
		if err == nil || !strings.Contains(err.Error(), row.want) || row.is != nil && !errors.Is(err, row.is) {
			t.Errorf("%s: %v, want %q", name, err, row.want)
		}
		for _, part := range strings.Split(row.req.BearerToken, ".") {
			if part != "" && (strings.Contains(err.Error(), part) || strings.Contains(log.String(), part)) {
				t.Errorf("%s: the error or the log has a part of the credential", name)
			}
		}
	}
	if text := log.String(); !strings.Contains(text, "wrong-signature") || strings.Contains(text, token.SecretID) {
		t.Errorf("the log does not say why logins were refused, or it has a secret:\n%s", text)
	}

	// A changed method counts for the next login.
	_, m := r.FSM.State().ACLAuthMethod(nil, "ci")
	changed := *m
	changed.Config = map[string]any{"JWTValidationPubKeys": []any{tokentest.PublicPEM(t, tokentest.NewKey(t))}}
	write(t, r, fsm.ACLAuthMethod, state.ACLAuthMethodSetRequest{AuthMethods: []*wire.ACLAuthMethod{&changed}})
	if err := e.Call(servertest.Context(t), "ACL.Login", &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: good}, nil); !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("after the method has another key: %v", err)
	}
}

func TestLogout(t *testing.T) {
	t.Parallel()
	e, r, _, bearer := loginServer(t, nil)
	login := func() wire.ACLToken {
		return servertest.AnswerTo[wire.ACLToken](t, e, "ACL.Login", &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: bearer("ann")})
	}
	first, second := login(), login()
	write(t, r, fsm.ACLToken, state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{{AccessorID: "t1", SecretID: "made by hand"}}})
	logout := func(secret, other string) error {
		return e.Call(servertest.Context(t), "ACL.Logout", &wire.ACLDeleteRequest[wire.ACLToken]{ID: other, WriteRequest: wire.WriteRequest{Token: secret}}, nil)
	}
	if err := logout(first.SecretID, second.AccessorID); err != nil {
		t.Fatal(err)
	}
	s := r.FSM.State()
	_, gone := s.ACLToken(nil, first.AccessorID)
	_, stays := s.ACLToken(nil, second.AccessorID)
	if gone != nil || stays == nil {
		t.Errorf("the logout deleted %v and %v", gone == nil, stays == nil)
	}
	if err := logout(first.SecretID, ""); !errors.Is(err, wire.ErrACLNotFound) {
		t.Errorf("again: %v", err)
	}
	if err := logout("made by hand", ""); err == nil || err.Error() != "Permission denied: token wasn't created via login" {
		t.Errorf("a token that no login has made: %v", err)
	}
}

func TestRenewLogin(t *testing.T) {
	t.Parallel()
	e, _, _, bearer := loginServer(t, func(m *wire.ACLAuthMethod) { m.MaxTokenTTL = time.Minute })
	token := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.Login", &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: bearer("ann"), Meta: map[string]string{"a": "b"}})
	renew := func(secret, credential string) (renewed wire.ACLToken, err error) {
		err = e.Call(servertest.Context(t), "ACL.RenewLogin", &wire.ACLRenewLoginRequest{BearerToken: credential, WriteRequest: wire.WriteRequest{Token: secret}}, &renewed)
		return renewed, err
	}
	if _, err := renew(token.SecretID, ""); !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("a token lives longer than MaxTokenTTL without a credential: %v", err)
	}
	again, err := renew(token.SecretID, bearer("bob"))
	if err != nil || again.SecretID != token.SecretID || again.Description != token.Description || !again.ExpirationTime.After(*token.ExpirationTime) {
		t.Errorf("%+v, %v", again, err)
	}
	if len(again.Roles) != 0 || again.ServiceIdentities[0].ServiceName != "bob" {
		text, _ := json.Marshal(again)
		t.Errorf("the rights are not those of the new credential: %s", text)
	}
	if _, err := renew("unknown", bearer("ann")); !errors.Is(err, wire.ErrACLNotFound) {
		t.Error(err)
	}
}

// Without a MaxTokenTTL, a token never expires, whether it is used or not.
func TestLoginsWithoutMaxTokenTTLStay(t *testing.T) {
	for _, locality := range []string{"local", "global"} {
		synctest.Test(t, func(t *testing.T) {
			e, _, _, bearer := loginServer(t, func(m *wire.ACLAuthMethod) { m.TokenLocality = locality })
			token := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.Login", &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: bearer("ann")})
			for _, pause := range []time.Duration{14 * day, 31 * day} {
				time.Sleep(pause)
				if _, err := e.Access.Authorize(t.Context(), token.SecretID); err != nil {
					t.Errorf("locality %q, after %s without use: %v", locality, pause, err)
				}
			}
		})
	}
}

// A secondary datacenter of Consul copies a token again only if its hash is new.
func TestRenewedLoginHasANewHash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _, _, bearer := loginServer(t, func(m *wire.ACLAuthMethod) { m.TokenLocality, m.MaxTokenTTL = "global", time.Hour })
		token := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.Login", &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: bearer("ann")})
		for range 2 {
			time.Sleep(time.Minute)
			req := &wire.ACLRenewLoginRequest{BearerToken: bearer("ann"), WriteRequest: wire.WriteRequest{Token: token.SecretID}}
			renewed := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.RenewLogin", req)
			if !renewed.ExpirationTime.After(*token.ExpirationTime) || bytes.Equal(renewed.Hash, token.Hash) {
				t.Fatalf("%+v\nbecame %+v", token, renewed)
			}
			token = renewed
		}
	})
}

// A stored rule whose selector is invalid gives nothing, and the other rules still count.
func TestStoredRuleWithAnInvalidSelector(t *testing.T) {
	t.Parallel()
	e, r, log, bearer := loginServer(t, nil)
	write(t, r, fsm.ACLBindingRule, state.ACLBindingRuleSetRequest{BindingRules: []*wire.ACLBindingRule{
		{ID: "b4", AuthMethod: "ci", BindType: "role", BindName: "builders", Selector: "value.usr != ann"},
	}})
	token := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.Login", &wire.ACLLoginRequest{AuthMethod: "ci", BearerToken: bearer("bob")})
	if len(token.Roles) != 0 || len(token.ServiceIdentities) != 1 || !strings.Contains(log.String(), "rule=b4") {
		t.Errorf("%+v\n%s", token, log)
	}
}
