package issuer

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/cap/jwt"
)

// If a token has no start time or no expiry, the JWT library derives the missing time from the other one and a leeway, as in
// Consul. The library may then report that the token is not valid yet or has expired, although no clock is wrong. This file
// gives the operator a better message for that case.

// anyLifetime is the default of NotBeforeLeeway. iat and nbf are optional (RFC 7519), so a token with only exp is valid until it
// expires.
const anyLifetime = 100 * 365 * 24 * time.Hour

// explainMissingTime replaces refusal with a clearer error if the library has refused a token because the token lacks a time. The
// library checks times only after the signature, so the token is authentic.
func (v *Verifier) explainMissingTime(token string, refusal *InvalidError) *InvalidError {
	if refusal.Reason != NotYetValid && refusal.Reason != Expired {
		return refusal
	}
	var claims struct{ Exp, Iat, Nbf any }
	text, err := base64.RawURLEncoding.DecodeString(strings.Split(token, ".")[1]) // checkForm has counted the parts
	if err != nil || json.Unmarshal(text, &claims) != nil {
		return refusal
	}
	hasStart := claims.Iat != nil || claims.Nbf != nil
	switch c := &v.cfg; {
	case refusal.Reason == NotYetValid && !hasStart:
		return &InvalidError{NoTime, fmt.Sprintf("it has neither iat nor nbf, so it counts only for the last %s before it expires: "+
			"let the issuer add iat, or set %s to the lifetime of its tokens", leeway(v.expected.NotBeforeLeeway), c.Names.NotBeforeLeeway)}
	case refusal.Reason == Expired && claims.Exp == nil:
		return &InvalidError{Expired, fmt.Sprintf("it has no exp, so it counts only for its first %s: "+
			"get a new token, let the issuer add exp, or raise %s", leeway(c.ExpirationLeeway), c.Names.ExpirationLeeway)}
	}
	return refusal
}

// leeway returns the time that a setting for a leeway stands for.
func leeway(setting time.Duration) time.Duration {
	return max(cmp.Or(setting, jwt.DefaultLeewaySeconds*time.Second), 0)
}
