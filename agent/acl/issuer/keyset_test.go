package issuer_test

import (
	"crypto/ecdsa"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/acl/issuer"
)

// A key that cannot be read neither hides the other keys of its set, nor keeps a withdrawn key valid.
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
