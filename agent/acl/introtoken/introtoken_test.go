package introtoken_test

import (
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken"
	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/acl/issuer"
	"lictor/test/harness/expect"
)

type claims = tokentest.Claims

var newKey, publicPEM, sign = tokentest.NewKey, tokentest.PublicPEM, tokentest.Sign

func valid(change func(claims)) claims { return tokentest.Valid("web-1", change) }

func newVerifier(t testing.TB, c introtoken.Config) *introtoken.Verifier {
	t.Helper()
	v, err := introtoken.New(c)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func settings(keys ...string) introtoken.Config {
	return introtoken.Config{
		Config: issuer.Config{PublicKeys: keys, Algorithms: []string{"ES256"}, Issuer: "vault", Audiences: []string{"dc1"}},
		Claims: map[string]string{"sub": "node_name"}, Assertions: []string{`value.node_name == "${node}"`},
	}
}

func TestVerify(t *testing.T) {
	t.Parallel()
	key, other := newKey(t), newKey(t)
	pub := publicPEM(t, key)
	v := newVerifier(t, settings(publicPEM(t, other), pub))
	encode := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
	body, err := json.Marshal(valid(nil))
	if err != nil {
		t.Fatal(err)
	}
	at := func(name string, d time.Duration) func(claims) {
		return func(c claims) { c[name] = time.Now().Add(d).Unix() }
	}
	good := sign(t, jose.ES256, key, valid(nil))
	for name, row := range map[string]struct{ token, node, want string }{
		"valid":                   {good, "web-1", ""},
		"none":                    {"", "web-1", "there is none"},
		"no token at all":         {"SECRET", "web-1", "not a signed JSON Web Token"},
		"too long":                {strings.Repeat("x", 20<<10), "web-1", "more than 16384 bytes"},
		"for another node":        {good, "web-2", "assertion 1 in claim_assertions"},
		"in capitals":             {good, "WEB-1", "assertion 1 in claim_assertions"},
		"a name with quotes":      {good, `x" or value.node_name != "y`, "cannot be compared"},
		"a name with a backquote": {good, "x`", "cannot be compared"},
		"no name":                 {good, "", "cannot be compared"},
		"expired":                 {sign(t, jose.ES256, key, valid(at("exp", -2*time.Minute))), "web-1", "it has expired"},
		"not valid yet":           {sign(t, jose.ES256, key, valid(at("nbf", time.Hour))), "web-1", "not valid yet"},
		"from the future":         {sign(t, jose.ES256, key, valid(at("iat", 30*time.Minute))), "web-1", "not valid yet"},
		"no time": {sign(t, jose.ES256, key, valid(func(c claims) {
			delete(c, "iat")
			delete(c, "exp")
		})), "web-1", "it has no time"},
		"another issuer":           {sign(t, jose.ES256, key, valid(func(c claims) { c["iss"] = "SECRET" })), "web-1", "another issuer"},
		"another audience":         {sign(t, jose.ES256, key, valid(func(c claims) { c["aud"] = []string{"SECRET"} })), "web-1", "another audience"},
		"a claim written twice":    {sign(t, jose.ES256, key, valid(func(c claims) { c["SUB"] = "SECRET" })), "web-1", "not a signed"},
		"signed by another key":    {sign(t, jose.ES256, newKey(t), valid(nil)), "web-1", "none of the keys"},
		"changed":                  {good[:strings.Index(good, ".")+1] + encode(`{"sub":"SECRET"}`) + good[strings.LastIndex(good, "."):], "web-1", "none of the keys"},
		"alg none":                 {encode(`{"alg":"none"}`) + "." + encode(string(body)) + ".", "web-1", "an algorithm that is not in jwt_supported_algs"},
		"signed with a public key": {sign(t, jose.HS256, []byte(pub), valid(nil)), "web-1", "an algorithm that is not in jwt_supported_algs"},
		"text of ours as its algorithm": {encode(`{"alg":"fetching keys SECRET"}`) + "." + encode(string(body)) + ".AAAA", "web-1",
			"an algorithm that is not in jwt_supported_algs"},
	} {
		err := v.Verify(t.Context(), row.token, row.node)
		if row.want == "" != (err == nil) || err != nil && !strings.Contains(err.Error(), row.want) {
			t.Errorf("%s: %v, want %q", name, err, row.want)
		}
		if _, ok := errors.AsType[*issuer.KeysError](err); ok || err != nil && strings.Contains(err.Error(), "SECRET") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAssertions(t *testing.T) {
	t.Parallel()
	key := newKey(t)
	token := sign(t, jose.ES256, key, valid(func(c claims) {
		c["consul"] = claims{"hostname": "web-1"}
		c["groups"] = []any{"web-1", 7, true}
		c["level"], c["path"] = 3, "/metrics"
	}))
	c := introtoken.Config{
		Config:     issuer.Config{PublicKeys: []string{publicPEM(t, key)}, Algorithms: []string{"ES256"}},
		Claims:     map[string]string{"/consul/hostname": "host", "level": "level", "absent": "absent", "path": "path"},
		ListClaims: map[string]string{"groups": "groups", "sub": "subject"},
	}
	for assertion, want := range map[string]bool{
		`value.host == "${node}"`:                 true,
		`value.host == "${ node }"`:               true,
		`value.host != "${node}"`:                 false,
		`"${node}" in list.groups`:                true,
		`"${node}" in list.subject`:               true,
		`"7" in list.groups`:                      true,
		`"web" in list.groups`:                    false,
		`value.level == 3`:                        true,
		`value.absent == "${node}"`:               false,
		`"host" in value`:                         true,
		`"absent" in value`:                       false,
		`list is not empty`:                       true,
		`value.path == "/metrics"`:                true,
		`value.host matches "^web-"`:              true,
		`any list.groups as g { g == "${node}" }`: true,
	} {
		c.Assertions = []string{`value.level == 3`, assertion}
		if err := newVerifier(t, c).Verify(t.Context(), token, "web-1"); want != (err == nil) {
			t.Errorf("%s: %v", assertion, err)
		}
	}
	c.Claims["groups"], c.Assertions = "group", []string{`value.group != "web-1"`}
	if newVerifier(t, c).Verify(t.Context(), token, "web-1") == nil {
		t.Error("a list that is mapped as a single value counts as missing")
	}
}

func TestBadSettings(t *testing.T) {
	t.Parallel()
	pub := publicPEM(t, newKey(t))
	for name, row := range map[string]struct {
		change func(*introtoken.Config)
		want   string
	}{
		"no keys":            {func(c *introtoken.Config) { c.PublicKeys = nil }, "exactly one of"},
		"two sources":        {func(c *introtoken.Config) { c.JWKSURL = "https://a/b" }, "exactly one of"},
		"no key":             {func(c *introtoken.Config) { c.PublicKeys = []string{pub, "x"} }, "jwt_validation_pub_keys: entry 2 is not"},
		"no address":         {func(c *introtoken.Config) { c.PublicKeys, c.JWKSURL = nil, "file:///a" }, "jwks_url is not an HTTP address"},
		"no CA":              {func(c *introtoken.Config) { c.PublicKeys, c.DiscoveryURL, c.DiscoveryCACert = nil, "https://a", "x" }, "oidc_discovery_ca_cert is not"},
		"a symmetric method": {func(c *introtoken.Config) { c.Algorithms = []string{"HS256"} }, `"HS256" is not one of`},
		"no expression":      {func(c *introtoken.Config) { c.Assertions = []string{"value.node_name =="} }, "not a filter expression"},
		"no quotes":          {func(c *introtoken.Config) { c.Assertions = []string{"value.node_name == ${node}"} }, `write "${node}" with quotes`},
		"a mistyped name":    {func(c *introtoken.Config) { c.Assertions = []string{`value.nodename != "x"`} }, "value.nodename is not known"},
		"a part of the name": {func(c *introtoken.Config) { c.Assertions = []string{`"${node}" in value.node_name`} }, "would also accept a part"},
		"a key":              {func(c *introtoken.Config) { c.Assertions = []string{`"${node}" in list`} }, "compare ${node} with =="},
		"a pattern":          {func(c *introtoken.Config) { c.Assertions = []string{`not value.node_name matches "${node}"`} }, "would also accept a part"},
		"a segment":          {func(c *introtoken.Config) { c.Assertions = []string{`value.node_name == "${segment}"`} }, "no segments and partitions"},
		"unknown variable":   {func(c *introtoken.Config) { c.Assertions = []string{`value.node_name == "${host}"`} }, "there is only ${node}"},
	} {
		c := settings(pub)
		row.change(&c)
		if _, err := introtoken.New(c); err == nil || !strings.Contains(err.Error(), row.want) {
			t.Errorf("%s: %v, want %q", name, err, row.want)
		}
	}
	c := settings(pub)
	if !c.BindsNode() {
		t.Error("the assertion binds the token to a node")
	}
	c.Assertions = []string{`value.node_name == "x"`}
	if c.BindsNode() {
		t.Error("the assertion does not bind the token to a node")
	}
}

// The server may start before the issuer. Tokens with unknown keys do not make it ask the
// issuer each time.
func TestKeysFromTheIssuer(t *testing.T) {
	t.Parallel()
	key := newKey(t)
	var up atomic.Bool
	var asked atomic.Int64
	mux := http.NewServeMux()
	srv := httptest.NewTLSServer(mux)
	t.Cleanup(srv.Close)
	answer := func(path string, v any) {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) {
			asked.Add(1)
			if !up.Load() {
				http.Error(w, "starting", http.StatusServiceUnavailable)
				return
			}
			w.Header().Set("Content-Type", "application/json")
			json.NewEncoder(w).Encode(v)
		})
	}
	answer("/.well-known/openid-configuration", map[string]string{"issuer": srv.URL, "jwks_uri": srv.URL + "/keys"})
	answer("/keys", jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "1", Algorithm: "ES256", Use: "sig"}}})
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw}))
	ours := func(c claims) { c["iss"] = srv.URL }
	good, bad := sign(t, jose.ES256, key, valid(ours)), sign(t, jose.ES256, newKey(t), valid(ours))
	otherIssuer := sign(t, jose.ES256, key, valid(nil))
	for name, c := range map[string]issuer.Config{
		"discovery": {DiscoveryURL: srv.URL, DiscoveryCACert: ca, Algorithms: []string{"ES256"}},
		"jwks":      {JWKSURL: srv.URL + "/keys", JWKSCACert: ca, Algorithms: []string{"ES256"}},
	} {
		up.Store(false)
		v := newVerifier(t, introtoken.Config{Config: c})
		var keys *issuer.KeysError
		if err := v.Verify(t.Context(), good, "web-1"); !errors.As(err, &keys) || !strings.Contains(keys.Err.Error(), "503") {
			t.Errorf("%s: the issuer is down: %v", name, err)
		}
		up.Store(true)
		var err error
		// The library may give the answer of the failed request once more.
		expect.Eventually(t, name+": the verifier gets the keys", func() bool {
			err = v.Verify(t.Context(), good, "web-1")
			return !errors.As(err, &keys)
		})
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
		before := asked.Load()
		for range 100 {
			if err := v.Verify(t.Context(), bad, "web-1"); err == nil {
				t.Fatalf("%s: a token with another key is valid", name)
			}
		}
		if n := asked.Load() - before; n > 20 {
			t.Errorf("%s: 100 bad tokens caused %d requests to the issuer", name, n)
		}
		if err := v.Verify(t.Context(), good, "web-1"); err != nil {
			t.Errorf("%s: after the bad tokens: %v", name, err)
		}
		// Providers with many tenants sign the tokens of all of them with the same keys.
		if err := v.Verify(t.Context(), otherIssuer, "web-1"); (err == nil) != (c.DiscoveryURL == "") {
			t.Errorf("%s: a token of another issuer: %v", name, err)
		}
	}
	// A server with another certificate is not the issuer.
	v := newVerifier(t, introtoken.Config{Config: issuer.Config{JWKSURL: srv.URL + "/keys", Algorithms: []string{"ES256"}}})
	var keys *issuer.KeysError
	if err := v.Verify(t.Context(), good, "web-1"); !errors.As(err, &keys) {
		t.Errorf("an unknown certificate: %v", err)
	}
}

func BenchmarkBadToken(b *testing.B) {
	v := newVerifier(b, settings(publicPEM(b, newKey(b))))
	token := sign(b, jose.ES256, newKey(b), valid(nil))
	for b.Loop() {
		if v.Verify(b.Context(), token, "web-1") == nil {
			b.Fatal("valid")
		}
	}
}

func TestVerifierBindsNode(t *testing.T) {
	t.Parallel()
	cfg := settings(publicPEM(t, newKey(t)))
	for _, row := range []struct {
		assertions []string
		want       bool
	}{
		{nil, false},
		{[]string{`value.node_name == "node"`}, false},
		{[]string{`value.node_name == "${node}"`}, true},
		{[]string{`value.node_name != "db"`, `value.node_name == "${ node }"`}, true},
	} {
		cfg.Assertions = row.assertions
		if got := newVerifier(t, cfg).BindsNode(); got != row.want {
			t.Errorf("%q: %v, want %v", row.assertions, got, row.want)
		}
	}
}
