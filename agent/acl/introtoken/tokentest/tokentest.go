// Package tokentest makes the tokens that tests of auto_config need.
package tokentest

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// Claims are the claims of a token.
type Claims map[string]any

// NewKey returns a key for tokens with the algorithm ES256.
func NewKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// PublicPEM returns the public part of a key, as in jwt_validation_pub_keys.
func PublicPEM(t testing.TB, key crypto.Signer) string {
	t.Helper()
	der, err := x509.MarshalPKIXPublicKey(key.Public())
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))
}

// Valid returns the claims of a valid token for a node. The function change may change them; it
// may be nil.
func Valid(node string, change func(Claims)) Claims {
	now := time.Now()
	c := Claims{"iss": "vault", "aud": "dc1", "sub": node, "iat": now.Unix(), "exp": now.Add(time.Hour).Unix()}
	if change != nil {
		change(c)
	}
	return c
}

// Sign returns a token.
func Sign(t testing.TB, alg jose.SignatureAlgorithm, key any, c Claims) string {
	t.Helper()
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: alg, Key: key}, nil)
	if err != nil {
		t.Fatal(err)
	}
	payload, err := json.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	jws, err := signer.Sign(payload)
	if err != nil {
		t.Fatal(err)
	}
	text, err := jws.CompactSerialize()
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// UnreadableKeys are entries of a key set, in JSON, with which no signature can be verified.
var UnreadableKeys = map[string]string{
	"an unknown type":          `{"kty":"NEW","kid":"x"}`,
	"no type":                  `{"kid":"x"}`,
	"Ed448":                    `{"kty":"OKP","crv":"Ed448","x":"AQAB"}`,
	"X25519":                   `{"kty":"OKP","crv":"X25519","use":"enc","x":"AQAB"}`,
	"secp256k1":                `{"kty":"EC","crv":"secp256k1","alg":"ES256K","x":"AQAB","y":"AQAB"}`,
	"a short point":            `{"kty":"EC","crv":"P-256","alg":"ES256","x":"AQAB","y":"AQAB"}`,
	"ML-DSA":                   `{"kty":"AKP","alg":"ML-DSA-44","pub":"AQAB"}`,
	"RSA without a modulus":    `{"kty":"RSA","alg":"RS256","e":"AQAB"}`,
	"wrong base64":             `{"kty":"RSA","n":"%%","e":"AQAB"}`,
	"a damaged certificate":    `{"kty":"RSA","n":"AQAB","e":"AQAB","x5c":["AQAB"]}`,
	"a damaged thumbprint":     `{"kty":"RSA","n":"AQAB","e":"AQAB","x5t":"AQAB"}`,
	"a number as ID":           `{"kty":"RSA","n":"AQAB","e":"AQAB","kid":1}`,
	"null":                     `null`,
	"a text in place of a key": `"key"`,
}
