// Package issuer verifies JSON Web Tokens (JWT) that third parties have issued, and asks these
// third parties for their keys.
//
// No error contains any part of a token or of its claims.
package issuer

import (
	"cmp"
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/fips140"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/hashicorp/cap/jwt"

	"lictor/internal/limit"
	"lictor/rpc/wire/parselimit"
	"lictor/tlsutil"
)

// Config says which tokens are valid.
type Config struct {
	// Exactly one of PublicKeys, JWKSURL and DiscoveryURL says where the signing keys are. The CA certificates are for the servers at
	// the two URLs, in PEM; "" means the CAs of the system.
	PublicKeys                    []string // PEM
	JWKSURL, JWKSCACert           string
	DiscoveryURL, DiscoveryCACert string // of OpenID Connect

	// Issuer must match the token's claim iss. "" means DiscoveryURL, as OpenID Connect requires, or any issuer if there is no
	// DiscoveryURL.
	Issuer     string
	Audiences  []string // one of them must be in the token; if empty, any audience is accepted
	Algorithms []string // if empty: RS256 with a DiscoveryURL, as in OpenID Connect, and otherwise all that fit the keys
	// The leeways allow for clock skew. A negative number means no leeway. 0 means the default: 150s for ExpirationLeeway, no
	// limit for NotBeforeLeeway (see times.go), and 60s for ClockSkewLeeway.
	ExpirationLeeway, NotBeforeLeeway, ClockSkewLeeway time.Duration

	Names Names
}

// Names has, for the fields of Config, the name under which the operator knows each setting. Errors use these names.
type Names struct {
	PublicKeys, JWKSURL, JWKSCACert, DiscoveryURL, DiscoveryCACert string
	Issuer, Audiences, Algorithms                                  string
	ExpirationLeeway, NotBeforeLeeway                              string
}

const (
	// maxTokenBytes is the largest size of a token in bytes.
	maxTokenBytes = 16 << 10
	// keysTTL is how long the keys of an issuer are cached. An issuer revokes a key by removing it from the published set.
	keysTTL = time.Hour
	// staleKeysTTL is how long old keys are used after the issuer did not answer.
	staleKeysTTL = time.Minute
)

// algorithms are the signature algorithms that a token can have. All are asymmetric, so a forged token cannot choose an algorithm
// that signs with the public key.
var algorithms = []string{"RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "PS256", "PS384", "PS512", "EdDSA"}

// Verifier verifies tokens. It is safe for concurrent use.
type Verifier struct {
	cfg        Config
	expected   jwt.Expected
	static     bool                       // the keys are in the settings
	openKeySet func() (jwt.KeySet, error) // may send a request to the issuer

	fetching chan struct{} // holds a value while a call fetches the keys
	keys     atomic.Pointer[keys]
}

// keys are the keys of an issuer.
type keys struct {
	*jwt.Validator
	until time.Time // when the keys must be fetched again
}

// New checks the settings. It fetches no keys, so it also works while the issuer is down. The error has one line for each problem,
// and each line begins with the name of the setting.
func New(cfg Config) (*Verifier, error) {
	v := &Verifier{cfg: cfg, fetching: make(chan struct{}, 1), expected: jwt.Expected{
		// The library accepts only a discovery document whose issuer is exactly DiscoveryURL.
		Issuer: cmp.Or(cfg.Issuer, cfg.DiscoveryURL), Audiences: cfg.Audiences,
		ExpirationLeeway: cfg.ExpirationLeeway, ClockSkewLeeway: cfg.ClockSkewLeeway,
		NotBeforeLeeway: cmp.Or(cfg.NotBeforeLeeway, anyLifetime),
	}}
	names := cfg.Algorithms
	switch {
	case len(names) > 0:
	case cfg.DiscoveryURL != "":
		names = []string{"RS256"}
	default:
		names = algorithms
	}
	var errs []error
	for _, name := range names {
		if !slices.Contains(algorithms, name) {
			errs = append(errs, fmt.Errorf("%s: %.32q is not one of %s", cfg.Names.Algorithms, name, strings.Join(algorithms, ", ")))
		}
		v.expected.SigningAlgorithms = append(v.expected.SigningAlgorithms, jwt.Alg(name))
	}
	if err := errors.Join(append(errs, v.chooseKeySource())...); err != nil {
		return nil, err
	}
	return v, nil
}

// chooseKeySource checks the settings that say where the keys are, and sets v.openKeySet.
func (v *Verifier) chooseKeySource() error {
	c := &v.cfg
	sources := 0
	for _, set := range []bool{len(c.PublicKeys) > 0, c.JWKSURL != "", c.DiscoveryURL != ""} {
		if set {
			sources++
		}
	}
	switch {
	case sources != 1:
		return fmt.Errorf("exactly one of %s, %s and %s must be set", c.Names.PublicKeys, c.Names.JWKSURL, c.Names.DiscoveryURL)
	case c.JWKSURL != "":
		ctx, err := clientContext(c.Names.JWKSURL, c.JWKSURL, c.Names.JWKSCACert, c.JWKSCACert)
		v.openKeySet = func() (jwt.KeySet, error) { return jwt.NewJSONWebKeySet(ctx, c.JWKSURL, "") }
		return err
	case c.DiscoveryURL != "":
		ctx, err := clientContext(c.Names.DiscoveryURL, c.DiscoveryURL, c.Names.DiscoveryCACert, c.DiscoveryCACert)
		v.openKeySet = func() (jwt.KeySet, error) { return jwt.NewOIDCDiscoveryKeySet(ctx, c.DiscoveryURL, "") }
		return err
	}
	var keys []crypto.PublicKey
	for i, text := range c.PublicKeys {
		key, err := parseKey(text)
		if err != nil {
			return fmt.Errorf("%s: entry %d is not an RSA, ECDSA or Ed25519 public key in PEM", c.Names.PublicKeys, i+1)
		}
		if k, ok := key.(*rsa.PublicKey); ok && k.N.BitLen() < 2048 && fips140.Enabled() {
			return fmt.Errorf("%s: entry %d is an RSA key of less than 2048 bits, which FIPS 140-3 mode excludes", c.Names.PublicKeys, i+1)
		}
		keys = append(keys, key)
	}
	v.static = true
	v.openKeySet = func() (jwt.KeySet, error) { return jwt.NewStaticKeySet(keys) }
	return nil
}

// parseKey reads a public key in PEM. The library can verify with Ed25519 keys, but cannot parse them.
func parseKey(text string) (crypto.PublicKey, error) {
	clean, _ := tlsutil.CleanPEM([]byte(text)) // without a whole block, the library returns an error
	if block, _ := pem.Decode(clean); block != nil {
		key, _ := x509.ParsePKIXPublicKey(block.Bytes)
		if key, ok := key.(ed25519.PublicKey); ok {
			return key, nil
		}
	}
	return jwt.ParsePublicKeyPEM(clean)
}

// KeysError means that the keys of the issuer could not be fetched. The token may be valid.
type KeysError struct {
	Err error // for the operators of the server
}

func (e *KeysError) Error() string {
	return "the server could not get the keys of the token's issuer: its log says why"
}
func (e *KeysError) Unwrap() error { return e.Err }

// newKeysError returns a KeysError. It shortens err, because errors of the library can contain the whole response of the issuer.
func newKeysError(err error) error { return &KeysError{fmt.Errorf("%.300q", err.Error())} }

// InvalidError means that a token is not valid. A retry does not help.
type InvalidError struct {
	Reason Reason
	text   string
}

func (e *InvalidError) Error() string { return e.text }

// Reason says what is wrong with a token, for programs.
type Reason string

// The reasons.
const (
	Missing     Reason = "missing"
	Malformed   Reason = "malformed"
	Issuer      Reason = "wrong-issuer"
	Audience    Reason = "wrong-audience"
	Expired     Reason = "expired"
	NotYetValid Reason = "not-yet-valid"
	NoTime      Reason = "no-time"
	Algorithm   Reason = "wrong-algorithm"
	Signature   Reason = "wrong-signature"
)

// Claims returns the claims of a token if it is valid. The error is an *InvalidError or a
// *KeysError. After the latter, trying again may help.
func (v *Verifier) Claims(ctx context.Context, token string) (map[string]any, error) {
	switch {
	case token == "":
		return nil, &InvalidError{Missing, "there is none"}
	case len(token) > maxTokenBytes:
		return nil, limit.LoginSize.Mark(&InvalidError{Malformed, fmt.Sprintf("it has more than %d bytes", maxTokenBytes)})
	}
	if err := checkDepth(token); err != nil {
		return nil, limit.Nesting.Mark(&InvalidError{Malformed, "its " + err.Error()})
	}
	// A token that cannot be valid does not make the server ask the issuer.
	if err := checkForm(token, joseAlgorithms(v.expected.SigningAlgorithms)); err != nil {
		return nil, v.explain(err)
	}
	claims, err := v.validate(ctx, token)
	if err == nil {
		return claims, nil
	}
	err = v.explain(err)
	if invalid, ok := errors.AsType[*InvalidError](err); ok {
		return nil, v.explainMissingTime(token, invalid)
	}
	return nil, err
}

// checkDepth returns an error if the header or the claims of a token are nested too deeply. The library parses
// them before it has verified the signature.
func checkDepth(token string) error {
	parts := strings.SplitN(token, ".", 3)
	for _, part := range parts[:len(parts)-1] {
		text, _ := base64.RawURLEncoding.DecodeString(part) // the library refuses what is not base64
		if err := parselimit.JSON(text); err != nil {
			return err
		}
	}
	return nil
}

func joseAlgorithms[Name ~string](names []Name) (all []jose.SignatureAlgorithm) {
	for _, a := range names {
		all = append(all, jose.SignatureAlgorithm(a))
	}
	return all
}

// validate validates a token. If the cached keys are old, it fetches new keys, and falls back to the old keys if the issuer does
// not answer. Only one call fetches at a time.
func (v *Verifier) validate(ctx context.Context, token string) (map[string]any, error) {
	cached := v.keys.Load()
	if cached != nil && v.isFresh(cached) {
		return cached.Validate(ctx, token, v.expected)
	}
	// Take the right to fetch. If another call has it, wait for that call only if there are no old keys to use meanwhile.
	select {
	case v.fetching <- struct{}{}:
	default:
		if cached != nil { // another call is fetching the new keys
			return cached.Validate(ctx, token, v.expected)
		}
		select {
		case v.fetching <- struct{}{}:
		case <-ctx.Done():
			return nil, newKeysError(context.Cause(ctx))
		}
	}
	defer func() { <-v.fetching }()
	if latest := v.keys.Load(); latest != cached { // another call has stored keys meanwhile
		return latest.Validate(ctx, token, v.expected)
	}
	return v.fetchAndValidate(ctx, token, cached)
}

// fetchAndValidate validates a token with new keys from the issuer, and caches them. If the issuer does not answer, it uses oldKeys,
// and keeps them for staleKeysTTL. oldKeys is nil if there are none. The caller holds v.fetching.
func (v *Verifier) fetchAndValidate(ctx context.Context, token string, oldKeys *keys) (map[string]any, error) {
	next, fetchErr := v.newKeys()
	if fetchErr == nil {
		// The library fetches the keys during Validate, so only the error of Validate shows whether the issuer has answered.
		claims, err := next.Validate(ctx, token, v.expected)
		if !isFetchError(err) {
			v.keys.Store(next)
			return claims, err
		}
		fetchErr = err
	}
	if oldKeys == nil {
		return nil, newKeysError(fetchErr)
	}
	v.keys.Store(&keys{oldKeys.Validator, time.Now().Add(staleKeysTTL)})
	return oldKeys.Validate(ctx, token, v.expected)
}

// isFresh reports whether the cached keys can be used without a request to the issuer.
func (v *Verifier) isFresh(k *keys) bool { return v.static || time.Now().Before(k.until) }

// newKeys returns a key set. The library fetches the keys from the issuer when it needs them.
func (v *Verifier) newKeys() (*keys, error) {
	set, err := v.openKeySet()
	if err != nil {
		return nil, err
	}
	validator, err := jwt.NewValidator(set)
	return &keys{validator, time.Now().Add(keysTTL)}, err
}

// isFetchError reports whether an error of the library means that it could not fetch the keys of the issuer.
func isFetchError(err error) bool {
	return err != nil && strings.HasPrefix(err.Error(), "error verifying token signature: fetching keys")
}

// Ask asks the issuer for its keys. It returns a *KeysError if that fails.
func (v *Verifier) Ask(ctx context.Context) error {
	// No known key has signed this token, so the library fetches the keys.
	dummyToken := encode(fmt.Sprintf(`{"alg":%q,"kid":"lictor"}`, v.expected.SigningAlgorithms[0])) + "." + encode("{}") + "." + encode("x")
	_, err := v.Claims(ctx, dummyToken)
	if _, ok := errors.AsType[*KeysError](err); ok {
		return err
	}
	return nil
}

// explain converts an error of the library to an error of this package, because the library's errors can quote the token.
func (v *Verifier) explain(err error) error {
	if _, ok := errors.AsType[*KeysError](err); ok {
		return err
	}
	if isFetchError(err) {
		return newKeysError(err)
	}
	if errors.Is(err, errCertificates) {
		return &InvalidError{Malformed, err.Error()}
	}
	n := &v.cfg.Names
	issuer := "another issuer (iss) than " + n.Issuer + " has signed it"
	if v.cfg.Issuer == "" {
		issuer = "another issuer (iss) than " + n.DiscoveryURL + " has signed it; if it is right, set " + n.Issuer
	}
	reasons := []struct {
		libraryText string
		reason      Reason
		message     string
	}{
		{"invalid issuer", Issuer, issuer},
		{"invalid audience", Audience, "it is for another audience (aud) than those in " + n.Audiences},
		{"token is expired", Expired, "it has expired: compare the clocks of the issuer and the server, or get a new token"},
		{"token not yet valid", NotYetValid, "it is not valid yet: compare the clocks of the issuer and the server"},
		{"issued in the future", NotYetValid, "it is not valid yet: compare the clocks of the issuer and the server"},
		{"no issued at", NoTime, "it has no time (exp, nbf or iat)"},
		{"expected number value to unmarshal NumericDate", Malformed, "one of its times (exp, nbf or iat) is not a number"},
		{"unexpected algorithm", Algorithm, "it is signed with an algorithm that is not in " + n.Algorithms},
		{"unexpected signature algorithm", Algorithm, "it is signed with an algorithm that is not in " + n.Algorithms},
		{"no known key", Signature, "none of the keys that the server trusts has signed it"},
		{"failed to verify id token signature", Signature, "none of the keys that the server trusts has signed it"},
	}
	for _, r := range reasons {
		if strings.Contains(err.Error(), r.libraryText) {
			return &InvalidError{r.reason, r.message}
		}
	}
	return &InvalidError{Malformed, "it is not a signed JSON Web Token (JWT)"}
}
