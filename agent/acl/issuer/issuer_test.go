package issuer_test

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"encoding/pem"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/acl/issuer"
)

// Without a list of algorithms, a token can have each one that fits a key. A provider of OpenID Connect has RS256.
func TestAlgorithms(t *testing.T) {
	t.Parallel()
	rsaKey, err1 := rsa.GenerateKey(rand.Reader, 2048)
	p384, err2 := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	_, edKey, err3 := ed25519.GenerateKey(rand.Reader)
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
	for alg, key := range map[jose.SignatureAlgorithm]crypto.Signer{
		jose.RS256: rsaKey, jose.RS512: rsaKey, jose.PS256: rsaKey, jose.ES256: tokentest.NewKey(t), jose.ES384: p384, jose.EdDSA: edKey,
	} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			self := "http://" + r.Host
			json.NewEncoder(w).Encode(map[string]any{"issuer": self, "jwks_uri": self, "keys": []jose.JSONWebKey{{Key: key.Public()}}})
		}))
		t.Cleanup(srv.Close)
		public := tokentest.PublicPEM(t, key)
		claims := tokentest.Valid("web-1", func(c tokentest.Claims) { c["iss"] = srv.URL })
		for name, row := range map[string]struct {
			cfg   issuer.Config
			valid bool
		}{
			"a key":          {issuer.Config{PublicKeys: []string{tokentest.PublicPEM(t, tokentest.NewKey(t)), public}}, true},
			"JWKS":           {issuer.Config{JWKSURL: srv.URL}, true},
			"OpenID Connect": {issuer.Config{DiscoveryURL: srv.URL}, alg == jose.RS256},
			"only ES256":     {issuer.Config{PublicKeys: []string{public}, Algorithms: []string{"ES256"}}, alg == jose.ES256},
		} {
			v, err := issuer.New(row.cfg)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := v.Claims(t.Context(), tokentest.Sign(t, alg, key, claims)); row.valid != (err == nil) {
				t.Errorf("%s, %s: %v, want valid %v", name, alg, err, row.valid)
			}
			invalid := (*issuer.InvalidError)(nil)
			if _, err := v.Claims(t.Context(), tokentest.Sign(t, jose.HS256, []byte(public), claims)); !errors.As(err, &invalid) || invalid.Reason != issuer.Algorithm {
				t.Errorf("%s, signed with the public key: %v", name, err)
			}
		}
	}
}

// A key that the issuer no longer publishes is not trusted for ever. While the issuer does not
// answer, its last known keys count.
func TestKeyThatWasTakenBack(t *testing.T) {
	t.Parallel()
	var published atomic.Pointer[ecdsa.PrivateKey] // nil while the issuer is down
	srv := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		key := published.Load()
		if key == nil {
			http.Error(w, "", http.StatusServiceUnavailable)
			return
		}
		json.NewEncoder(w).Encode(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "1", Algorithm: "ES256"}}})
	}))
	t.Cleanup(srv.Close)
	stolen := tokentest.NewKey(t)
	published.Store(stolen)
	v, err := issuer.New(issuer.Config{
		JWKSURL: srv.URL, JWKSCACert: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw})), Algorithms: []string{"ES256"},
	})
	if err != nil {
		t.Fatal(err)
	}
	token := tokentest.Sign(t, jose.ES256, stolen, tokentest.Valid("web-1", nil))
	for _, step := range []struct {
		name    string
		publish *ecdsa.PrivateKey
		valid   bool
	}{
		{"at first", stolen, true},
		{"the issuer is down", nil, true},
		{"the issuer has another key", tokentest.NewKey(t), false},
	} {
		published.Store(step.publish)
		if _, err := v.Claims(t.Context(), token); err != nil && step.valid {
			t.Errorf("%s, known keys: %v", step.name, err)
		}
		v.Age()
		_, err := v.Claims(t.Context(), token)
		if _, ok := errors.AsType[*issuer.InvalidError](err); step.valid && err != nil || !step.valid && !ok {
			t.Errorf("%s: %v, want valid %v", step.name, err, step.valid)
		}
	}
}

// The description of a provider must be its own, and must not lead to keys that come without TLS.
func TestDescription(t *testing.T) {
	t.Parallel()
	key := tokentest.NewKey(t)
	keys := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: "1", Algorithm: "ES256"}}})
	})
	plain := httptest.NewServer(keys)
	t.Cleanup(plain.Close)
	for name, row := range map[string]struct {
		issuer, keys string // "" means the right one
		valid        bool
	}{
		"right":             {"", "", true},
		"of another issuer": {"https://example.com", "", false},
		"keys without TLS":  {"", plain.URL, false},
	} {
		mux := http.NewServeMux()
		srv := httptest.NewTLSServer(mux)
		t.Cleanup(srv.Close)
		mux.Handle("/keys", keys)
		mux.HandleFunc("/.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
			json.NewEncoder(w).Encode(map[string]string{"issuer": cmp.Or(row.issuer, srv.URL), "jwks_uri": cmp.Or(row.keys, srv.URL+"/keys")})
		})
		v, err := issuer.New(issuer.Config{
			DiscoveryURL: srv.URL, DiscoveryCACert: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw})), Algorithms: []string{"ES256"},
		})
		if err != nil {
			t.Fatal(err)
		}
		token := tokentest.Sign(t, jose.ES256, key, tokentest.Valid("web-1", func(c tokentest.Claims) { c["iss"] = cmp.Or(row.issuer, srv.URL) }))
		_, err = v.Claims(t.Context(), token)
		if _, ok := errors.AsType[*issuer.KeysError](err); row.valid && err != nil || !row.valid && !ok {
			t.Errorf("a description that is %s: %v, want valid %v", name, err, row.valid)
		}
	}
}

// An issuer cannot fill the memory of the server.
func TestEndlessAnswer(t *testing.T) {
	t.Parallel()
	sent := make(chan int64, 1)
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		n := int64(0)
		for part := []byte(strings.Repeat(" ", 64<<10)); n < 1<<30; {
			m, err := w.Write(part)
			n += int64(m)
			if err != nil {
				break
			}
		}
		sent <- n
	}))
	t.Cleanup(srv.Close)
	v, err := issuer.New(issuer.Config{JWKSURL: srv.URL})
	if err != nil {
		t.Fatal(err)
	}
	keys := (*issuer.KeysError)(nil)
	if err := v.Ask(t.Context()); !errors.As(err, &keys) {
		t.Error(err)
	}
	if n := <-sent; n > 100<<20 {
		t.Errorf("the server has read %d bytes", n)
	}
}
