package issuer_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/acl/issuer"
)

// Each of exp, iat and nbf is missing, long ago, now, or far ahead. A refusal blames the clocks only if they can be the reason.
//
// What we rely on in cap: it judges the times of a JWT after the signature, and makes up those that are missing.
// Why: its error is the same as for a wrong clock.
func TestEveryCombinationOfTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		key := tokentest.NewKey(t)
		const missing, past, present, future = "missing", "past", "present", "future"
		all := []string{missing, past, present, future}
		offsets := map[string]time.Duration{past: -time.Hour, future: time.Hour}
		for _, leeway := range []time.Duration{0, 10 * time.Minute, 2 * time.Hour} {
			v, err := issuer.New(issuer.Config{
				PublicKeys: []string{tokentest.PublicPEM(t, key)}, ExpirationLeeway: leeway, NotBeforeLeeway: leeway,
				Names: issuer.Names{ExpirationLeeway: "ExpirationLeeway", NotBeforeLeeway: "NotBeforeLeeway"},
			})
			if err != nil {
				t.Fatal(err)
			}
			check := func(claims tokentest.Claims, reason issuer.Reason, advice string) {
				t.Helper()
				_, err := v.Claims(t.Context(), tokentest.Sign(t, jose.ES256, key, claims))
				got, text := issuer.Reason(""), ""
				if invalid, is := errors.AsType[*issuer.InvalidError](err); is {
					got, text = invalid.Reason, invalid.Error()
				}
				if got != reason || !strings.Contains(text, advice) || (err == nil) != (reason == "") {
					t.Errorf("%v at %d, leeway %s: %q, %v; want %q, %q", claims, time.Now().Unix(), leeway, got, err, reason, advice)
				}
			}
			for i := range 4 * 4 * 4 {
				exp, iat, nbf := all[i%4], all[i/4%4], all[i/16]
				claims := tokentest.Claims{}
				for name, when := range map[string]string{"exp": exp, "iat": iat, "nbf": nbf} {
					if when != missing {
						claims[name] = time.Now().Add(offsets[when]).Unix()
					}
				}
				noStart := iat == missing && nbf == missing
				switch {
				case noStart && exp == missing:
					check(claims, issuer.NoTime, "exp, nbf or iat")
				case noStart && exp == future && leeway == 10*time.Minute:
					check(claims, issuer.NoTime, "last 10m0s before it expires: let the issuer add iat, or set NotBeforeLeeway")
				case nbf == future, nbf == missing && iat == future:
					check(claims, issuer.NotYetValid, "clocks")
				case exp == past:
					check(claims, issuer.Expired, "clocks")
				case iat == future:
					check(claims, issuer.NotYetValid, "clocks")
				case exp == missing && iat != present && nbf != present && leeway < time.Hour:
					check(claims, issuer.Expired, "ExpirationLeeway")
				default:
					check(claims, "", "")
				}
			}
			check(tokentest.Claims{"exp": time.Now().Add(time.Hour).Unix(), "iat": "today"}, issuer.Malformed, "not a number")
		}
	})
}
