package issuer_test

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/acl/issuer"
)

// A key that cannot be read neither hides the other keys of its set, nor keeps a withdrawn key valid.
//
// What we rely on in go-oidc: it asks for a key set with a GET without credentials, and reads each key with go-jose.
// Why: it refuses the whole set for one key that it cannot read.
func TestUnreadableKeyInASet(t *testing.T) {
	t.Parallel()
	var published atomic.Pointer[[]any]
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		self := "http://" + r.Host
		json.NewEncoder(w).Encode(map[string]any{"issuer": self, "jwks_uri": self, "keys": published.Load()})
	}))
	t.Cleanup(srv.Close)
	old, next := tokentest.NewKey(t), tokentest.NewKey(t)
	claims := tokentest.Valid("web-1", func(c tokentest.Claims) { c["iss"] = srv.URL })
	public := func(key *ecdsa.PrivateKey) any { return jose.JSONWebKey{Key: key.Public()} }
	for name, text := range tokentest.UnreadableKeys {
		odd := json.RawMessage(text)
		for _, cfg := range []issuer.Config{
			{JWKSURL: srv.URL}, {JWKSURL: "http://user:password@" + srv.Listener.Addr().String()},
			{DiscoveryURL: srv.URL, Algorithms: []string{"ES256"}},
		} {
			for _, row := range []struct {
				name   string
				keys   []any
				signer *ecdsa.PrivateKey
				valid  bool
			}{
				{"a new key", []any{odd, public(next)}, next, true},
				{"a withdrawn key", []any{public(next), odd}, old, false},
				{"no readable key", []any{odd}, old, false},
			} {
				v, err := issuer.New(cfg)
				if err != nil {
					t.Fatal(err)
				}
				published.Store(&[]any{public(old)})
				if _, err := v.Claims(t.Context(), tokentest.Sign(t, jose.ES256, old, claims)); err != nil {
					t.Fatal(err)
				}
				published.Store(&row.keys)
				v.Age()
				_, err = v.Claims(t.Context(), tokentest.Sign(t, jose.ES256, row.signer, claims))
				_, invalid := errors.AsType[*issuer.InvalidError](err)
				if row.valid != (err == nil) || row.valid == invalid {
					t.Errorf("%s, %s: %v, want valid %v", name, row.name, err, row.valid)
				}
			}
		}
	}
}

// What a provider says about a person may have a claim with the name keys.
func TestClaimsAreNoKeySet(t *testing.T) {
	t.Parallel()
	const claims = `{"keys":["office"]}`
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, claims) }))
	t.Cleanup(srv.Close)
	transport, err := issuer.Transport("", srv.URL, "", "")
	if err != nil {
		t.Fatal(err)
	}
	r := httptest.NewRequest(http.MethodGet, srv.URL, nil)
	r.Header.Set("Authorization", "Bearer token")
	resp, err := transport.RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if got, err := io.ReadAll(resp.Body); err != nil || string(got) != claims {
		t.Errorf("%s, %v", got, err)
	}
}

// Issuers publish keys in another base64 than RFC 7517 demands, or with faults in fields that no signature depends on.
func TestKeysAsIssuersPublishThem(t *testing.T) {
	t.Parallel()
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	signers := map[jose.SignatureAlgorithm]crypto.Signer{
		jose.RS256: rsaKey, jose.ES256: tokentest.NewKey(t), jose.EdDSA: ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)),
	}
	type fields = map[string]any
	recode := func(to *base64.Encoding) func(fields) {
		return func(key fields) {
			for _, name := range []string{"n", "e", "x", "y"} {
				if text, ok := key[name].(string); ok {
					number, _ := base64.RawURLEncoding.DecodeString(text)
					key[name] = to.EncodeToString(number)
				}
			}
		}
	}
	for name, alter := range map[string]func(fields){
		"padding":                     recode(base64.URLEncoding),
		"standard base64":             recode(base64.StdEncoding),
		"a padded SHA-1 thumbprint":   func(key fields) { key["x5t"] = base64.URLEncoding.EncodeToString(make([]byte, 20)) },
		"a padded SHA-256 thumbprint": func(key fields) { key["x5t#S256"] = base64.URLEncoding.EncodeToString(make([]byte, 32)) },
		"a thumbprint in hex":         func(key fields) { key["x5t"] = strings.Repeat("2c", 16) },
		"no certificate in x5c":       func(key fields) { key["x5c"] = []string{"LS0tLS1CRUdJTg"} },
	} {
		for algorithm, signer := range signers {
			var key fields
			text, _ := jose.JSONWebKey{Key: signer.Public()}.MarshalJSON()
			if err := json.Unmarshal(text, &key); err != nil {
				t.Fatal(err)
			}
			alter(key)
			srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				json.NewEncoder(w).Encode(fields{"keys": []any{key}})
			}))
			t.Cleanup(srv.Close)
			v, err := issuer.New(issuer.Config{JWKSURL: srv.URL})
			if err != nil {
				t.Fatal(err)
			}
			claims := tokentest.Valid("web-1", nil)
			if _, err := v.Claims(t.Context(), tokentest.Sign(t, algorithm, signer, claims)); err != nil {
				t.Errorf("%s, %s: %v", name, algorithm, err)
			}
			if _, err := v.Claims(t.Context(), tokentest.Sign(t, jose.ES256, tokentest.NewKey(t), claims)); err == nil {
				t.Errorf("%s, %s: another key is accepted", name, algorithm)
			}
		}
	}
}
