package login_test

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"runtime/pprof"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/acl/login"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

func newMethod(t testing.TB, kind string, config map[string]any) *login.Method {
	t.Helper()
	m, err := login.New(&wire.ACLAuthMethod{Name: "sso", Type: kind, Config: config})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func (p *provider) config(change func(map[string]any)) map[string]any {
	c := map[string]any{
		"OIDCDiscoveryURL": p.URL, "OIDCDiscoveryCACert": caOf(p.Server), "BoundAudiences": []any{"lictor"}, "JWTSupportedAlgs": []any{"ES256"},
		"ClaimMappings": map[string]any{"sub": "user", "/org/team": "team"}, "ListClaimMappings": map[string]any{"groups": "groups"},
	}
	if change != nil {
		change(c)
	}
	return c
}

// checkRefused checks that a credential is refused for a reason, with 403, and that the error
// has no part of it.
func checkRefused(t *testing.T, name string, err error, reason, secret string) {
	t.Helper()
	if refused, ok := errors.AsType[*login.RefusedError](err); !ok || string(refused.Reason) != reason || !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("%s: %v, want the reason %s", name, err, reason)
		return
	}
	for _, part := range strings.Split(secret, ".") {
		if len(part) > 3 && strings.Contains(err.Error(), part) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: the error has a part of the credential: %v", name, err)
		}
	}
}

func TestBearerTokens(t *testing.T) {
	t.Parallel()
	p := newProvider(t)
	m := newMethod(t, "jwt", p.config(func(c map[string]any) { c["BoundIssuer"] = p.URL }))
	at := func(name string, d time.Duration) func(claims) {
		return func(c claims) { c[name] = time.Now().Add(d).Unix() }
	}
	encode := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
	var body string
	p.sign(func(c claims) {
		text, err := json.Marshal(c)
		if err != nil {
			t.Fatal(err)
		}
		body = encode(string(text))
	})
	public := tokentest.PublicPEM(t, p.keys["first"])
	for name, row := range map[string]struct{ token, reason string }{
		"valid":                  {p.sign(nil), ""},
		"with a newline":         {p.sign(nil) + "\n", ""},
		"none":                   {"", "missing"},
		"no token":               {"SECRET", "malformed"},
		"expired":                {p.sign(at("exp", -70*time.Second)), "expired"},
		"expired a moment ago":   {p.sign(at("exp", -50*time.Second)), ""},
		"not valid yet":          {p.sign(at("nbf", 70*time.Second)), "not-yet-valid"},
		"valid in a moment":      {p.sign(at("nbf", 50*time.Second)), ""},
		"from the future":        {p.sign(at("iat", 10*time.Minute)), "not-yet-valid"},
		"another audience":       {p.sign(func(c claims) { c["aud"] = "SECRET" }), "wrong-audience"},
		"one of many audiences":  {p.sign(func(c claims) { c["aud"] = []string{"x", "lictor"} }), ""},
		"another issuer":         {p.sign(func(c claims) { c["iss"] = "https://SECRET" }), "wrong-issuer"},
		"no times":               {p.sign(func(c claims) { delete(c, "exp"); delete(c, "iat") }), "no-time"},
		"only an end":            {p.sign(func(c claims) { delete(c, "iat") }), ""},
		"no algorithm":           {encode(`{"alg":"none"}`) + "." + body + ".", "wrong-algorithm"},
		"the public key as HMAC": {signWith(t, jose.HS256, []byte(public), claims{"sub": "SECRET"}), "wrong-algorithm"},
		"another key":            {signWith(t, jose.ES256, tokentest.NewKey(t), claims{"sub": "SECRET"}), "wrong-signature"},
		"another key, our ID":    {signWith(t, jose.ES256, jose.JSONWebKey{Key: tokentest.NewKey(t), KeyID: "first"}, claims{"sub": "SECRET"}), "wrong-signature"},
	} {
		_, err := m.Verify(t.Context(), row.token)
		if row.reason == "" && err != nil {
			t.Errorf("%s: %v", name, err)
		} else if row.reason != "" {
			checkRefused(t, name, err, row.reason, row.token)
		}
	}
	discovered := newMethod(t, "jwt", p.config(nil)) // without BoundIssuer, the provider says who the issuer is
	if _, err := discovered.Verify(t.Context(), p.sign(nil)); err != nil {
		t.Error(err)
	}
	for name, change := range map[string]func(claims){
		"another issuer than the provider": func(c claims) { c["iss"] = p.URL + "/SECRET" },
		"no issuer":                        func(c claims) { delete(c, "iss") },
	} {
		_, err := discovered.Verify(t.Context(), p.sign(change))
		checkRefused(t, name, err, "wrong-issuer", "")
	}
	open := newMethod(t, "jwt", p.config(func(c map[string]any) { delete(c, "BoundAudiences") }))
	_, err := open.Verify(t.Context(), p.sign(nil))
	checkRefused(t, "an audience, and no BoundAudiences", err, "wrong-audience", "")
	if _, err := open.Verify(t.Context(), p.sign(func(c claims) { delete(c, "aud") })); err != nil {
		t.Error(err)
	}
}

// A new key of the provider is accepted at once. Without an answer of the provider, the error is not
// that the credential is wrong.
func TestKeyRotation(t *testing.T) {
	p := newProvider(t)
	m := newMethod(t, "jwt", p.config(nil))
	old := p.sign(nil)
	p.set(func() { p.down = true })
	if err := m.Ask(t.Context()); err == nil || !strings.Contains(err.Error(), "error checking OIDCDiscoveryURL: ") || errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("the provider is down: %v", err)
	}
	if err := newMethod(t, "jwt", map[string]any{"JWKSURL": p.URL, "JWKSCACert": caOf(p.Server)}).Ask(t.Context()); err == nil || !strings.Contains(err.Error(), "error checking JWKSURL: ") {
		t.Errorf("the keys are not there: %v", err)
	}
	var provider *login.ProviderError
	if _, err := m.Verify(t.Context(), old); !errors.As(err, &provider) {
		t.Errorf("a login while the provider is down: %v", err)
	}
	p.set(func() { p.down = false })
	if err := m.Ask(t.Context()); err != nil {
		t.Error(err)
	}
	if _, err := m.Verify(t.Context(), old); err != nil {
		t.Error(err)
	}
	awaitKeyFetches(t)
	p.rotate("second")
	if _, err := m.Verify(t.Context(), p.sign(nil)); err != nil {
		t.Errorf("after a new key: %v", err)
	}
	p.set(func() { p.down = true })
	if _, err := m.Verify(t.Context(), old); err != nil {
		t.Errorf("a known key while the provider is down: %v", err)
	}
}

// awaitKeyFetches waits until go-oidc has finished all its requests for keys. A login that arrives during a request gets that request's
// keys, and go-oidc ends a request only after it has answered the callers. The test must not be parallel, because all goroutines count.
func awaitKeyFetches(t *testing.T) {
	t.Helper()
	expect.Eventually(t, "go-oidc finishes its requests for keys", func() bool {
		var stacks strings.Builder
		if err := pprof.Lookup("goroutine").WriteTo(&stacks, 1); err != nil {
			t.Fatal(err)
		}
		return !strings.Contains(stacks.String(), "github.com/coreos/go-oidc/")
	})
}

func TestBadMethods(t *testing.T) {
	t.Parallel()
	key := tokentest.PublicPEM(t, tokentest.NewKey(t))
	for name, row := range map[string]struct {
		kind   string
		config map[string]any
		want   string
	}{
		"unknown type":        {"ldap", nil, "Type should be one of: [jwt kubernetes oidc]"},
		"unknown key":         {"jwt", map[string]any{"Zz": 1, "JWTValidationPubKeys": []any{key}}, "has invalid keys: Zz"},
		"no keys":             {"jwt", nil, "exactly one of JWTValidationPubKeys, JWKSURL and OIDCDiscoveryURL"},
		"two sources":         {"jwt", map[string]any{"JWTValidationPubKeys": []any{key}, "JWKSURL": "https://a"}, "exactly one of"},
		"wrong type":          {"jwt", map[string]any{"BoundIssuer": []any{"SECRET"}}, `key "BoundIssuer" must be a string, not a list`},
		"wrong time":          {"jwt", map[string]any{"ClockSkewLeeway": "SECRET"}, `key "ClockSkewLeeway" has an invalid duration`},
		"wrong algorithm":     {"jwt", map[string]any{"JWTValidationPubKeys": []any{key}, "JWTSupportedAlgs": []any{"HS256"}}, "JWTSupportedAlgs"},
		"claim name":          {"jwt", map[string]any{"JWTValidationPubKeys": []any{key}, "ClaimMappings": map[string]any{"a": "c", "b": "c"}}, "ClaimMappings: two claims"},
		"a key of oidc":       {"jwt", map[string]any{"JWTValidationPubKeys": []any{key}, "OIDCClientSecret": "SECRET"}, "OIDCClientSecret must not be set"},
		"no client":           {"oidc", map[string]any{"OIDCDiscoveryURL": "https://a"}, "OIDCClientID is missing"},
		"no redirect":         {"oidc", map[string]any{"OIDCDiscoveryURL": "https://a", "OIDCClientID": "a"}, "AllowedRedirectURIs is missing"},
		"a redirect to files": {"oidc", map[string]any{"OIDCDiscoveryURL": "https://a", "OIDCClientID": "a", "AllowedRedirectURIs": []any{"file:///a"}}, "not an HTTP address"},
		"a logout for jwt":    {"jwt", map[string]any{"JWTValidationPubKeys": []any{key}, "OIDCLogoutURL": "https://a/out"}, `OIDCLogoutURL must not be set for type "jwt"`},
		"no host":             {"kubernetes", map[string]any{"ServiceAccountJWT": "a.b.c"}, "Host is missing"},
		"plaintext":           {"kubernetes", map[string]any{"Host": "http://10.0.0.1", "ServiceAccountJWT": "a.b.c"}, "HTTPS"},
		"no account":          {"kubernetes", map[string]any{"Host": "10.0.0.1", "ServiceAccountJWT": "SECRET"}, "ServiceAccountJWT must be"},
		"no CA":               {"kubernetes", map[string]any{"Host": "10.0.0.1:6443", "ServiceAccountJWT": "a.b.c", "CACert": "SECRET"}, "CACert is not a certificate"},
	} {
		_, err := login.New(&wire.ACLAuthMethod{Name: "sso", Type: row.kind, Config: row.config})
		if err == nil || !strings.Contains(err.Error(), row.want) || strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: %v, want %q", name, err, row.want)
		}
	}
	for _, ca := range []string{"JWKSCACert", "OIDCDiscoveryCACert"} {
		if err := newMethod(t, "jwt", map[string]any{"JWTValidationPubKeys": []any{key}, ca: "a"}).Ask(t.Context()); err == nil || !strings.Contains(err.Error(), ca) {
			t.Errorf("%s without its address: %v", ca, err)
		}
	}
	// The client module sends all keys for each type, most of them with null.
	all := map[string]any{"JWTValidationPubKeys": []any{key}, "ClockSkewLeeway": 5e9, "ExpirationLeeway": "1m"}
	for _, k := range []string{"OIDCClientID", "OIDCClientAssertion", "OIDCScopes", "VerboseOIDCLogging", "OIDCLogoutURL", "OIDCPostLogoutRedirectURIs"} {
		all[k] = nil
	}
	newMethod(t, "jwt", all)
	newMethod(t, "oidc", map[string]any{
		"OIDCDiscoveryURL": "https://a", "OIDCClientID": "a", "OIDCClientSecret": "b", "AllowedRedirectURIs": []any{"https://b/in"},
		"OIDCLogoutURL": "https://a/out", "OIDCPostLogoutRedirectURIs": []any{"https://b/out"},
	})
}

// Consul accepts and stores these forms.
func TestShortFormsOfSettings(t *testing.T) {
	t.Parallel()
	key := tokentest.NewKey(t)
	m := newMethod(t, "jwt", map[string]any{
		"JWTValidationPubKeys": tokentest.PublicPEM(t, key), "boundaudiences": "dc1", "ClaimMappings": []any{map[string]any{"sub": "user-name"}},
	})
	id, err := m.Verify(t.Context(), tokentest.Sign(t, jose.ES256, key, tokentest.Valid("ann", nil)))
	if err != nil {
		t.Fatal(err)
	}
	if rights, err := m.Rights(id, []*wire.ACLBindingRule{{BindType: "role", BindName: "${value.user-name}"}}, "dc1", nil); err != nil || rights.Roles[0] != "ann" {
		t.Errorf("%+v, %v", rights, err)
	}
	_, err = m.Verify(t.Context(), tokentest.Sign(t, jose.ES256, key, tokentest.Valid("ann", func(c claims) { c["aud"] = "dc2" })))
	checkRefused(t, "another audience", err, "wrong-audience", "")
}

func TestBindingRules(t *testing.T) {
	t.Parallel()
	p := newProvider(t)
	m := newMethod(t, "jwt", p.config(nil))
	id, err := m.Verify(t.Context(), p.sign(func(c claims) {
		c["sub"], c["org"], c["groups"] = "Ann", claims{"team": "ops"}, []string{"g1", "g2"}
	}))
	if err != nil {
		t.Fatal(err)
	}
	rule := func(kind, name, selector string) *wire.ACLBindingRule {
		return &wire.ACLBindingRule{ID: "r1", AuthMethod: "sso", BindType: kind, BindName: name, Selector: selector}
	}
	show := func(r *login.Rights) string {
		text, err := json.Marshal(r)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	template := rule("templated-policy", "builtin/service", "")
	template.BindVars = &wire.ACLTemplateVariables{Name: "tp-${value.user}"}
	for name, row := range map[string]struct {
		rule *wire.ACLBindingRule
		want string // "" if it does not match
	}{
		"service in lower case": {rule("service", "${value.team}-${ value.user }", ""), `"ServiceName":"ops-ann"`},
		"node":                  {rule("node", "${value.user}", ""), `{"NodeName":"ann","Datacenter":"dc1"}`},
		"role":                  {rule("role", "${value.user}", ""), `"Roles":["Ann"]`},
		"policy":                {rule("policy", "team/${value.team}", ""), `"Policies":["team/ops"]`},
		"template":              {template, `"TemplateVariables":{"name":"tp-Ann"}`},
		"selector":              {rule("role", "a", `value.team == ops and "g2" in list.groups`), `"a"`},
		"another team":          {rule("role", "a", `value.team == dev`), ""},
		"another group":         {rule("role", "a", `"g" in list.groups`), ""},
		"elements of a list":    {rule("role", "a", `any list.groups as g { g matches "^g" }`), `"a"`},
	} {
		if err := m.CheckRule(row.rule); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		rights, err := m.Rights(id, []*wire.ACLBindingRule{row.rule}, "dc1", nil)
		if row.want == "" {
			checkRefused(t, name, err, "no-matching-rule", "")
		} else if err != nil || !strings.Contains(show(rights), row.want) {
			t.Errorf("%s: %s, %v, want %s", name, show(rights), err, row.want)
		}
	}
	_, err = m.Rights(id, nil, "dc1", nil)
	checkRefused(t, "no rules", err, "no-matching-rule", "")
	all, err := m.Rights(id, []*wire.ACLBindingRule{rule("role", "a", ""), rule("role", "b", "value.team == x"), rule("policy", "c", "")}, "dc1", nil)
	if err != nil || fmt.Sprint(all.Roles, all.Policies) != "[a] [c]" {
		t.Errorf("all matching rules add up: %+v, %v", all, err)
	}

	for name, row := range map[string]struct {
		rule *wire.ACLBindingRule
		want string
	}{
		"type":             {rule("group", "a", ""), "unknown BindType"},
		"no name":          {rule("role", "", ""), "no BindName"},
		"unknown variable": {rule("role", "${value.nope}", ""), "not a variable"},
		"list as variable": {rule("role", "${list.groups}", ""), "not a variable"},
		"bad name":         {rule("service", "a b", ""), "valid name of a service"},
		"half a variable":  {rule("role", "${value.user", ""), "valid name of a role"},
		"selector":         {rule("role", "a", "value.team =="), "not a filter expression"},
		"unknown template": {rule("templated-policy", "builtin/x", ""), "not the name of a templated policy"},
		"no BindVars":      {rule("templated-policy", "builtin/service", ""), "needs BindVars.Name"},
	} {
		if err := m.CheckRule(row.rule); err == nil || !strings.Contains(err.Error(), row.want) || !strings.HasPrefix(err.Error(), "Invalid Binding Rule: ") {
			t.Errorf("%s: %v, want %q", name, err, row.want)
		}
	}
}

// Names get into rules. Nobody can choose a name that ends the rule and begins another.
func TestNamesThatBreakOut(t *testing.T) {
	t.Parallel()
	p := newProvider(t)
	m := newMethod(t, "jwt", p.config(nil))
	for _, name := range []string{
		`a" { policy = "write" } operator = "write" service "b`, "a\nb", "a/b", "-a", "a-", "a.b", "${value.team}", "ä", strings.Repeat("a", 257), "a\x00", "global-management\n",
	} {
		id, err := m.Verify(t.Context(), p.sign(func(c claims) { c["sub"] = name }))
		if err != nil {
			t.Fatal(err)
		}
		for _, kind := range login.BindTypes {
			r := &wire.ACLBindingRule{ID: "r1", BindType: kind, BindName: "${value.user}"}
			if kind == "templated-policy" {
				r.BindName, r.BindVars = "builtin/service", &wire.ACLTemplateVariables{Name: "${value.user}"}
			}
			if kind == "policy" && name == "a/b" || (kind == "policy" || kind == "role") && strings.Trim(name, "-a") == "" && len(name) < 3 {
				continue // these are valid names
			}
			_, err := m.Rights(id, []*wire.ACLBindingRule{r}, "dc1", nil)
			checkRefused(t, kind+" "+name, err, "bad-name", "")
		}
	}
	id, err := m.Verify(t.Context(), p.sign(func(c claims) { delete(c, "sub") }))
	if err != nil {
		t.Fatal(err)
	}
	_, err = m.Rights(id, []*wire.ACLBindingRule{{BindType: "role", BindName: "admin${value.user}"}}, "dc1", nil)
	checkRefused(t, "a missing claim", err, "no-matching-rule", "")
}
