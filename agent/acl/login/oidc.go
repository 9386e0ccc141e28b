package login

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/cap/oidc"
	"golang.org/x/oauth2"

	"lictor/agent/acl/issuer"
)

// browserLogin lets people log in with a browser (type oidc). A login has two requests: Begin returns the URL at which the person
// authenticates, and Finish receives the authorization code from the provider.
//
// Begin stores nothing, so unauthenticated callers cannot fill the memory or evict the attempts of other people. The state of an
// attempt travels through the browser, as OAuth's parameter "state", signed with the field key. The nonce and the PKCE verifier are
// derived from the state and that key.
type browserLogin struct {
	cfg  *tokenConfig
	oidc *oidc.Config
	key  [32]byte // signs states; another server, or this one after a restart, has another key

	discovering sync.Mutex // held while the provider's discovery document is fetched
	cached      atomic.Pointer[provider]

	mu   sync.Mutex           // guards the field below
	used map[string]time.Time // signatures of used states, with their expiry
}

// provider is the cached result of OIDC discovery.
type provider struct {
	*oidc.Provider
	err   error     // set if Provider is nil
	until time.Time // when discovery must be repeated
}

const (
	// attemptTTL is how long a person can take to log in.
	attemptTTL = 10 * time.Minute
	// maxUsedStates limits the number of states that are remembered.
	maxUsedStates = 20_000
	// maxStateLength limits the length of a state. Providers accept only short ones.
	maxStateLength = 1500
)

func (m *Method) useOIDC(config map[string]any) error {
	cfg := &tokenConfig{}
	if err := decodeConfig(config, cfg); err != nil {
		return err
	}
	if err := errors.Join(cfg.requireUnset(jwtOnly, m.Type), m.useClaims(cfg)); err != nil {
		return err
	}
	pkce := cfg.OIDCClientUsePKCE == nil || *cfg.OIDCClientUsePKCE
	switch {
	case cfg.OIDCDiscoveryURL == "":
		return errors.New("Config: OIDCDiscoveryURL is missing")
	case cfg.OIDCClientID == "":
		return errors.New("Config: OIDCClientID is missing")
	case cfg.OIDCClientAssertion != nil:
		return errors.New("Config: OIDCClientAssertion is not supported: use OIDCClientSecret")
	case cfg.OIDCClientSecret == "" && !pkce:
		return errors.New("Config: OIDCClientSecret is missing")
	case len(cfg.AllowedRedirectURIs) == 0:
		return errors.New("Config: AllowedRedirectURIs is missing, such as http://localhost:8550/oidc/callback")
	}
	for _, uri := range cfg.AllowedRedirectURIs {
		if !isRedirectURI(uri) {
			return fmt.Errorf("Config: AllowedRedirectURIs: %.200q is not an HTTP address", uri)
		}
	}
	transport, err := issuer.Transport("OIDCDiscoveryURL", cfg.OIDCDiscoveryURL, "OIDCDiscoveryCACert", cfg.OIDCDiscoveryCACert)
	if err != nil {
		return err
	}
	var algorithms []oidc.Alg
	for _, name := range cfg.JWTSupportedAlgs {
		algorithms = append(algorithms, oidc.Alg(name))
	}
	if len(algorithms) == 0 {
		algorithms = []oidc.Alg{oidc.RS256}
	}
	p := &browserLogin{cfg: cfg, used: map[string]time.Time{}, oidc: &oidc.Config{
		ClientID: cfg.OIDCClientID, ClientSecret: oidc.ClientSecret(cfg.OIDCClientSecret), Scopes: cfg.OIDCScopes,
		Issuer: cfg.OIDCDiscoveryURL, SupportedSigningAlgs: algorithms, AllowedRedirectURLs: cfg.AllowedRedirectURIs,
		Audiences: cfg.BoundAudiences, RoundTripper: transport,
	}}
	if p.oidc.Validate() != nil {
		return errors.New("Config: JWTSupportedAlgs has an unknown algorithm")
	}
	rand.Read(p.key[:])
	m.source, m.addressKey = p, names.DiscoveryURL
	return nil
}

// isRedirectURI reports whether uri is an absolute HTTP or HTTPS URL without a fragment.
func isRedirectURI(uri string) bool {
	u, err := url.Parse(uri)
	if err != nil {
		return false
	}
	isHTTP := u.Scheme == "https" || u.Scheme == "http"
	return isHTTP && u.Host != "" && u.Fragment == ""
}

func (p *browserLogin) testSettings(context.Context) error {
	_, err := p.discoverProvider()
	return err
}

func (p *browserLogin) verify(context.Context, string) (*Identity, error) {
	return nil, &RefusedError{useBrowser, "this auth method is for people with a browser: use lictor login -type=oidc"}
}

// discoverProvider returns the provider. It repeats the discovery if the cached result is old, and keeps the old result if the
// provider does not answer. Only callers without a usable result wait for a discovery that another caller runs.
func (p *browserLogin) discoverProvider() (*oidc.Provider, error) {
	cached := p.cached.Load()
	hasExpiredError := cached != nil && cached.Provider == nil && time.Now().After(cached.until)
	switch {
	case cached == nil, hasExpiredError: // there is no usable result
		p.discovering.Lock()
	case time.Now().Before(cached.until):
		return cached.Provider, cached.err
	default: // the result is old, but usable while another caller renews it
		if !p.discovering.TryLock() {
			return cached.Provider, cached.err
		}
	}
	defer p.discovering.Unlock()
	if latest := p.cached.Load(); latest != cached { // another caller has finished a discovery meanwhile
		return latest.Provider, latest.err
	}
	next := p.runDiscovery(cached)
	p.cached.Store(next)
	return next.Provider, next.err
}

// runDiscovery fetches the discovery document, and returns the result to cache. previous is the last result, or nil.
func (p *browserLogin) runDiscovery(previous *provider) *provider {
	begun := time.Now()
	discovered, err := oidc.NewProvider(p.oidc)
	switch {
	case err == nil:
		return &provider{Provider: discovered, until: begun.Add(time.Hour)}
	case previous != nil && previous.Provider != nil:
		return &provider{Provider: previous.Provider, until: time.Now().Add(time.Minute)}
	}
	return &provider{err: &ProviderError{fmt.Errorf("%.300q", err.Error())}, until: time.Now().Add(time.Second)}
}

// The state parameter is a signature followed by a body. The body has random bytes, the expiry as 8 bytes, and the attempt.
const (
	stateRandomBytes = 16
	stateHeaderBytes = stateRandomBytes + 8
)

// attempt is the JSON payload of the state parameter. It is signed, but not encrypted.
type attempt struct {
	Redirect string
	Meta     map[string]string `json:",omitempty"`
}

var errNotOIDC = errors.New("the auth method is not of type oidc")

// Begin returns the URL at which a person authenticates. The provider then sends the browser to redirect, with a code and a state.
// clientNonce is a secret of the client, which the client also passes to Finish.
func (m *Method) Begin(redirect, clientNonce string, meta map[string]string) (string, error) {
	p, ok := m.source.(*browserLogin)
	if !ok {
		return "", errNotOIDC
	}
	text, err := json.Marshal(attempt{redirect, meta})
	if err != nil {
		return "", err
	}
	random := make([]byte, stateRandomBytes, stateHeaderBytes+len(text))
	rand.Read(random)
	body := append(binary.BigEndian.AppendUint64(random, uint64(time.Now().Add(attemptTTL).Unix())), text...)
	state := encode(append(p.sign("state", clientNonce, body), body...))
	if len(state) > maxStateLength {
		return "", fmt.Errorf("the redirect URI and Meta are too long: the state for the provider would have %d bytes, and at most %d are allowed",
			len(state), maxStateLength)
	}
	provider, err := p.discoverProvider()
	if err != nil {
		return "", err
	}
	r, err := p.request(state, redirect, time.Now().Add(attemptTTL))
	address := ""
	if err == nil {
		address, err = provider.AuthURL(context.Background(), r)
	}
	if errors.Is(err, oidc.ErrUnauthorizedRedirectURI) || errors.Is(err, oidc.ErrInvalidParameter) {
		return "", &RefusedError{
			badRedirect, fmt.Sprintf("the redirect URI %.200q is not in AllowedRedirectURIs of auth method %s", redirect, m.Name),
		}
	}
	return address, err
}

// sign returns an HMAC that only this server can compute. Different purposes give different values.
func (p *browserLogin) sign(purpose, clientNonce string, body []byte) []byte {
	h := hmac.New(sha256.New, p.key[:])
	fmt.Fprintf(h, "%s %d %s", purpose, len(clientNonce), clientNonce)
	h.Write(body)
	return h.Sum(nil)
}

// request returns the description of an attempt that the library needs.
func (p *browserLogin) request(state, redirect string, expiry time.Time) (*oidc.Req, error) {
	options := []oidc.Option{
		oidc.WithState(state), oidc.WithNonce(encode(p.sign("nonce", "", []byte(state)))), oidc.WithACRValues(p.cfg.OIDCACRValues...),
	}
	if p.cfg.OIDCClientUsePKCE == nil || *p.cfg.OIDCClientUsePKCE {
		verifier, err := oidc.NewCodeVerifier(oidc.WithVerifier(encode(p.sign("verifier", "", []byte(state)))))
		if err != nil {
			return nil, err
		}
		options = append(options, oidc.WithPKCE(verifier))
	}
	return oidc.NewRequest(time.Until(expiry), redirect, options...)
}

// Finish returns the identity of a person, and the metadata that Begin got. The error is as for
// Verify.
func (m *Method) Finish(ctx context.Context, state, code, clientNonce string) (*Identity, map[string]string, error) {
	p, ok := m.source.(*browserLogin)
	if !ok {
		return nil, nil, errNotOIDC
	}
	a, expiry, err := p.redeemState(state, clientNonce)
	if err != nil {
		return nil, nil, err
	}
	provider, err := p.discoverProvider()
	if err != nil {
		return nil, nil, err
	}
	r, err := p.request(state, a.Redirect, expiry)
	if err != nil {
		return nil, nil, err
	}
	token, err := provider.Exchange(ctx, r, state, code)
	if err != nil {
		return nil, nil, explain(err)
	}
	claims := map[string]any{}
	if err := token.IDToken().Claims(&claims); err != nil {
		return nil, nil, &RefusedError{issuer.Malformed, "the provider's token has no claims"}
	}
	id, err := p.identity(ctx, provider, token, claims)
	return id, a.Meta, err
}

// errAttempt is the error for every fault of a state, so that it reveals nothing to an attacker.
var errAttempt = &RefusedError{badAttempt, "this login was not begun here, has been finished already, or took too long: begin again"}

// redeemState checks the state of an attempt, and remembers that it was used.
func (p *browserLogin) redeemState(state, clientNonce string) (a attempt, expiry time.Time, err error) {
	raw, err := base64.RawURLEncoding.Strict().DecodeString(state)
	if err != nil || len(state) > maxStateLength || len(raw) < sha256.Size+stateHeaderBytes {
		return a, expiry, errAttempt
	}
	signature, body := raw[:sha256.Size], raw[sha256.Size:]
	expiry = time.Unix(int64(binary.BigEndian.Uint64(body[stateRandomBytes:])), 0)
	if !hmac.Equal(signature, p.sign("state", clientNonce, body)) || time.Now().After(expiry) {
		return a, expiry, errAttempt
	}
	if err := json.Unmarshal(body[stateHeaderBytes:], &a); err != nil {
		return a, expiry, errAttempt
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, isReplay := p.used[string(signature)]; isReplay {
		return a, expiry, errAttempt
	}
	if len(p.used) >= maxUsedStates {
		maps.DeleteFunc(p.used, func(_ string, expiry time.Time) bool { return time.Now().After(expiry) })
	}
	if len(p.used) >= maxUsedStates {
		return a, expiry, errors.New("too many people log in at the moment: try again in a few minutes")
	}
	p.used[string(signature)] = expiry
	return a, expiry, nil
}

// identity returns the identity that the claims of an ID token describe. If the token lacks a mapped claim, such as groups, identity
// asks the provider's UserInfo endpoint for more claims. If that fails, the login goes on with an incomplete identity, because some
// providers never answer there.
func (p *browserLogin) identity(ctx context.Context, provider *oidc.Provider, token *oidc.Tk, claims map[string]any) (*Identity, error) {
	id, err := p.cfg.identity(claims)
	if err != nil {
		return nil, err
	}
	// id.groups are not the person's groups. They are the attributes, grouped by the prefix of their names: value.NAME and list.NAME.
	hasAllValues := len(id.groups["value"].(map[string]string)) == len(p.cfg.ClaimMappings)
	hasAllLists := len(id.groups["list"].(map[string][]string)) == len(p.cfg.ListClaimMappings)
	if hasAllValues && hasAllLists {
		return id, nil
	}
	subject, _ := claims["sub"].(string)
	userInfo := map[string]any{}
	source := oauth2.StaticTokenSource(&oauth2.Token{AccessToken: string(token.AccessToken())})
	if token.AccessToken() == "" || provider.UserInfo(ctx, source, subject, &userInfo) != nil {
		id.incomplete = true
		return id, nil
	}
	maps.Copy(userInfo, claims) // the signed claims win
	return p.cfg.identity(userInfo)
}

// explain converts an error of the library to an error of this package, because the library's errors can quote claims and codes.
func explain(err error) error {
	if answer, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		if answer.ErrorCode == "invalid_grant" {
			return &RefusedError{badCode, "the provider does not accept the code: begin again"}
		}
		return &ProviderError{fmt.Errorf("the provider refused to exchange a code: %.64q (check OIDCClientID and OIDCClientSecret)",
			cmp.Or(answer.ErrorCode, answer.Error()))}
	}
	refused := []struct {
		libraryErr error
		reason     issuer.Reason
	}{
		{oidc.ErrInvalidIssuer, issuer.Issuer}, {oidc.ErrInvalidAudience, issuer.Audience},
		{oidc.ErrInvalidAuthorizedParty, issuer.Audience}, {oidc.ErrExpiredToken, issuer.Expired},
		{oidc.ErrInvalidNotBefore, issuer.NotYetValid}, {oidc.ErrInvalidIssuedAt, issuer.NotYetValid},
		{oidc.ErrUnsupportedAlg, issuer.Algorithm}, {oidc.ErrInvalidSignature, issuer.Signature}, {oidc.ErrInvalidNonce, issuer.Signature},
		{oidc.ErrMissingClaim, issuer.Malformed}, {oidc.ErrMissingIDToken, issuer.Malformed}, {oidc.ErrInvalidParameter, badAttempt},
	}
	for _, r := range refused {
		if errors.Is(err, r.libraryErr) {
			return &RefusedError{r.reason, "the provider's token about the person is not accepted"}
		}
	}
	if failed, ok := errors.AsType[*url.Error](err); ok {
		return &ProviderError{failed}
	}
	return &ProviderError{errors.New("the provider did not exchange a code for a token that the server can verify")}
}

func encode(b []byte) string { return base64.RawURLEncoding.EncodeToString(b) }
