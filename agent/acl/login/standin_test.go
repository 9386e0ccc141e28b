package login_test

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
)

type claims = tokentest.Claims

// provider stands in for a provider of OpenID Connect. It publishes its keys, and gives out tokens
// for codes.
type provider struct {
	*httptest.Server
	t testing.TB

	mu     sync.Mutex // guards the fields below
	keys   map[string]*ecdsa.PrivateKey
	signer string // ID of the key that signs tokens
	down   bool
	asked  int                   // requests for the description or the keys
	codes  map[string]url.Values // queries of the logins that wait for a token
	person claims                // claims about everybody that logs in
	more   claims                // claims that only the userinfo endpoint tells
}

const clientSecret = "CLIENT-SECRET"

func newProvider(t testing.TB) *provider {
	p := &provider{t: t, keys: map[string]*ecdsa.PrivateKey{}, codes: map[string]url.Values{}}
	mux := http.NewServeMux()
	mux.HandleFunc("/.well-known/openid-configuration", p.published(func() any {
		return map[string]any{
			"issuer": p.URL, "jwks_uri": p.URL + "/keys", "authorization_endpoint": p.URL + "/authorize", "token_endpoint": p.URL + "/token",
			"userinfo_endpoint": p.URL + "/userinfo", "id_token_signing_alg_values_supported": []string{"ES256"},
		}
	}))
	mux.HandleFunc("/keys", p.published(func() any {
		var keys []any
		for _, text := range tokentest.UnreadableKeys { // no login may fail because of them
			keys = append(keys, json.RawMessage(text))
		}
		for id, key := range p.keys {
			keys = append(keys, jose.JSONWebKey{Key: key.Public(), KeyID: id, Algorithm: "ES256", Use: "sig"})
		}
		return map[string]any{"keys": keys}
	}))
	mux.HandleFunc("/userinfo", func(w http.ResponseWriter, _ *http.Request) {
		p.mu.Lock()
		defer p.mu.Unlock()
		answer(w, p.more)
	})
	mux.HandleFunc("/token", p.token)
	p.Server = httptest.NewTLSServer(mux)
	t.Cleanup(p.Close)
	p.rotate("first")
	return p
}

func answer(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	json.NewEncoder(w).Encode(v)
}

func (p *provider) published(what func() any) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.asked++
		if p.down {
			http.Error(w, "starting", http.StatusServiceUnavailable)
			return
		}
		answer(w, what())
	}
}

func (p *provider) set(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
}

// rotate adds a key that signs all further tokens.
func (p *provider) rotate(id string) {
	p.set(func() { p.keys[id], p.signer = tokentest.NewKey(p.t), id })
}

func caOf(s *httptest.Server) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}))
}

// sign returns a token about somebody. The function change may change its claims.
func (p *provider) sign(change func(claims)) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.signLocked(change)
}

func (p *provider) signLocked(change func(claims)) string {
	now := time.Now()
	c := claims{"iss": p.URL, "aud": "lictor", "sub": "ann", "iat": now.Unix(), "exp": now.Add(time.Hour).Unix()}
	if change != nil {
		change(c)
	}
	return signWith(p.t, jose.ES256, jose.JSONWebKey{Key: p.keys[p.signer], KeyID: p.signer}, c)
}

func signWith(t testing.TB, alg jose.SignatureAlgorithm, key any, c claims) string {
	return tokentest.Sign(t, alg, key, c)
}

// login does what a person does in the browser: it opens the address, and proves who it is. It
// returns the query with which the browser is redirected.
func (p *provider) login(address string) (state, code string) {
	u, err := url.Parse(address)
	if err != nil || !strings.HasPrefix(address, p.URL+"/authorize?") {
		p.t.Fatalf("%s: %v", address, err)
	}
	code = rand.Text()
	p.set(func() { p.codes[code] = u.Query() })
	return u.Query().Get("state"), code
}

// token exchanges a code for a token, once. It checks everything that the client must prove.
func (p *provider) token(w http.ResponseWriter, r *http.Request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	id, secret, ok := r.BasicAuth()
	if !ok {
		id, secret = r.FormValue("client_id"), r.FormValue("client_secret")
	}
	begun, ok := p.codes[r.FormValue("code")]
	delete(p.codes, r.FormValue("code"))
	hash := sha256.Sum256([]byte(r.FormValue("code_verifier")))
	problem := ""
	switch {
	case id != "lictor" || secret != clientSecret:
		problem = "invalid_client"
	case !ok || begun.Get("redirect_uri") != r.FormValue("redirect_uri"):
		problem = "invalid_grant"
	case begun.Get("code_challenge_method") != "S256" || begun.Get("code_challenge") != base64.RawURLEncoding.EncodeToString(hash[:]):
		problem = "invalid_grant"
	}
	if problem != "" {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusBadRequest)
		json.NewEncoder(w).Encode(map[string]string{"error": problem, "error_description": r.FormValue("code")})
		return
	}
	token := p.signLocked(func(c claims) {
		c["nonce"] = begun.Get("nonce")
		maps.Copy(c, p.person)
		maps.DeleteFunc(c, func(_ string, value any) bool { return value == nil })
	})
	answer(w, map[string]any{"access_token": "ACCESS-TOKEN", "token_type": "Bearer", "id_token": token, "expires_in": 60})
}
