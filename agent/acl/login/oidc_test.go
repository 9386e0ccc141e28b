package login_test

import (
	"errors"
	"maps"
	"strings"
	"testing"

	"lictor/agent/acl/login"
	"lictor/rpc/wire"
)

const redirect = "http://localhost:8550/oidc/callback"

func (p *provider) people(change func(map[string]any)) map[string]any {
	return p.config(func(c map[string]any) {
		c["OIDCClientID"], c["OIDCClientSecret"], c["AllowedRedirectURIs"] = "lictor", clientSecret, []any{redirect, "https://ui.example/callback"}
		if change != nil {
			change(c)
		}
	})
}

func begin(t *testing.T, m *login.Method) string {
	t.Helper()
	address, err := m.Begin(redirect, "nonce", map[string]string{"pc": "ann-1"})
	if err != nil {
		t.Fatal(err)
	}
	return address
}

func TestPeople(t *testing.T) {
	t.Parallel()
	p := newProvider(t)
	p.set(func() {
		p.person = claims{"org": claims{"team": "ops"}}
		p.more = claims{"sub": "ann", "groups": []string{"g1"}, "org": claims{"team": "SECRET"}}
	})
	m := newMethod(t, "oidc", p.people(nil))
	if err := m.Ask(t.Context()); err != nil {
		t.Fatal(err)
	}
	address := begin(t, m)
	if strings.Contains(address, clientSecret) || strings.Contains(address, "=nonce") {
		t.Errorf("the address has a secret: %s", address)
	}
	state, code := p.login(address)
	id, meta, err := m.Finish(t.Context(), state, code, "nonce")
	if err != nil || !maps.Equal(meta, map[string]string{"pc": "ann-1"}) {
		t.Fatalf("%v, %v", meta, err)
	}
	// The groups come from the userinfo endpoint, and the team from the signed token.
	rule := &wire.ACLBindingRule{BindType: "role", BindName: "${value.user}-${value.team}", Selector: "g1 in list.groups"}
	if rights, err := m.Rights(id, []*wire.ACLBindingRule{rule}, "dc1", nil); err != nil || rights.Roles[0] != "ann-ops" {
		t.Errorf("%+v, %v", rights, err)
	}
	_, _, err = m.Finish(t.Context(), state, code, "nonce")
	checkRefused(t, "the same attempt again", err, "unknown-attempt", state)

	_, err = m.Verify(t.Context(), p.sign(nil))
	checkRefused(t, "a bearer token", err, "needs-browser", "")
	if _, err := newMethod(t, "jwt", p.config(nil)).Begin(redirect, "", nil); err == nil {
		t.Error("a method of type jwt began a login for people")
	}
}

// If the userinfo endpoint fails, nobody knows the person's groups. No rule may then match because a group seems to be absent.
func TestFailedUserInfoGivesNoRights(t *testing.T) {
	t.Parallel()
	p := newProvider(t)
	m := newMethod(t, "oidc", p.people(nil))
	logIn := func(userInfo claims) *login.Identity {
		p.set(func() { p.person, p.more = claims{"org": claims{"team": "ops"}}, userInfo })
		state, code := p.login(begin(t, m))
		id, _, err := m.Finish(t.Context(), state, code, "nonce")
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	withoutGroups, unknownGroups := logIn(claims{"sub": "ann"}), logIn(nil)
	for selector, needsGroups := range map[string]bool{
		`contractors not in list.groups`:                       true,
		`not (contractors in list.groups)`:                     true,
		`contractors not in list["groups"]`:                    true,
		`list.groups is empty`:                                 true,
		`groups not in list`:                                   true,
		`all list.groups as g { g != contractors }`:            true,
		`not (any list.groups as g { g == contractors })`:      true,
		`value.team == ops and contractors not in list.groups`: true,
		``:                    false,
		`value.team == ops`:   false,
		`value.team != sales`: false,
		`value.team == ops or admins in list.groups`: false,
	} {
		rules := []*wire.ACLBindingRule{{BindType: "role", BindName: "staff", Selector: selector}}
		invalid := func(_ *wire.ACLBindingRule, err error) { t.Errorf("%s: %v", selector, err) }
		if _, err := m.Rights(withoutGroups, rules, "dc1", invalid); err != nil {
			t.Errorf("%s, for a person without groups: %v", selector, err)
		}
		if _, err := m.Rights(unknownGroups, rules, "dc1", invalid); (err != nil) != needsGroups {
			t.Errorf("%s, for a person whose groups are unknown: %v, want a refusal: %t", selector, err, needsGroups)
		}
	}
}

func TestAttacksOnPeople(t *testing.T) {
	t.Parallel()
	p := newProvider(t)
	m, other := newMethod(t, "oidc", p.people(nil)), newMethod(t, "oidc", p.people(nil))
	for _, uri := range []string{"", "https://evil.example/callback", "https://ui.example/callback/x", "http://localhost:8550/other", "https://ui.example:444/callback", "http://localhost.evil/oidc/callback", "http://a@localhost:8550/oidc/callback"} {
		_, err := m.Begin(uri, "nonce", nil)
		checkRefused(t, uri, err, "wrong-redirect", "")
	}
	if _, err := m.Begin("http://localhost:1234/oidc/callback", "nonce", nil); err != nil {
		t.Errorf("any port of this machine is allowed: %v", err)
	}
	if _, err := m.Begin(redirect, "nonce", map[string]string{"a": strings.Repeat("a", 2000)}); err == nil {
		t.Error("a state of any length")
	}

	// Each row begins a new login.
	finish := func(m *login.Method, change func(state, code string) (string, string, string)) error {
		state, code, nonce := change(p.login(begin(t, m)))
		_, _, err := m.Finish(t.Context(), state, code, nonce)
		if err != nil && (strings.Contains(err.Error(), code) && code != "" || strings.Contains(err.Error(), clientSecret)) {
			t.Errorf("the error has a secret: %v", err)
		}
		return err
	}
	for name, row := range map[string]struct {
		change func(state, code string) (string, string, string)
		reason string
	}{
		"another client":  {func(s, c string) (string, string, string) { return s, c, "other" }, "unknown-attempt"},
		"a changed state": {func(s, c string) (string, string, string) { return s[:60] + "AAAA" + s[64:], c, "nonce" }, "unknown-attempt"},
		"no state":        {func(s, c string) (string, string, string) { return "", c, "nonce" }, "unknown-attempt"},
		"a wrong code":    {func(s, c string) (string, string, string) { return s, "WRONG-CODE", "nonce" }, "wrong-code"},
		"another one's code": {func(s, c string) (string, string, string) {
			_, theirs := p.login(begin(t, m))
			return s, theirs, "nonce"
		}, "wrong-code"},
		"another server's state": {func(_, c string) (string, string, string) {
			s, _ := p.login(begin(t, other))
			return s, c, "nonce"
		}, "unknown-attempt"},
	} {
		checkRefused(t, name, finish(m, row.change), row.reason, "")
	}

	keep := func(s, c string) (string, string, string) { return s, c, "nonce" }
	for reason, person := range map[string]claims{
		"wrong-audience": {"aud": "SECRET"}, "wrong-issuer": {"iss": "https://SECRET"}, "expired": {"exp": 1000}, "wrong-signature": {"nonce": "SECRET"},
	} {
		p.set(func() { p.person = person })
		checkRefused(t, reason, finish(m, keep), reason, "")
	}
	p.set(func() { p.person = claims{"iat": nil} }) // the nonce shows that the token is new
	if err := finish(m, keep); err != nil {
		t.Errorf("without iat and nbf: %v", err)
	}
	p.set(func() { p.person = nil })
	if err := finish(m, keep); err != nil {
		t.Error(err)
	}

	wrong := newMethod(t, "oidc", p.people(func(c map[string]any) { c["OIDCClientSecret"] = "WRONG-SECRET" }))
	var failed *login.ProviderError
	if err := finish(wrong, keep); !errors.As(err, &failed) || !strings.Contains(failed.Err.Error(), "invalid_client") || strings.Contains(failed.Err.Error(), "SECRET") {
		t.Errorf("a wrong client secret is a mistake of the operator: %v", err)
	}
	p.Close()
	if err := newMethod(t, "oidc", p.people(nil)).Ask(t.Context()); err == nil || !strings.Contains(err.Error(), "error checking OIDCDiscoveryURL") {
		t.Errorf("no provider: %v", err)
	}
}
