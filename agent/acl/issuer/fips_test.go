package issuer_test

import (
	"crypto/fips140"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/agent/acl/issuer"
	"lictor/test/harness/expect"
)

// Many issuers publish certificates with their keys, and anybody can put one into the header of a token.
func TestKeysWithCertificatesInFIPSMode(t *testing.T) {
	expect.WithFIPSOnly(t, func(t *testing.T) {
		key := tokentest.NewKey(t)
		der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{}, &x509.Certificate{}, key.Public(), key)
		if err != nil {
			t.Fatal(err)
		}
		var jwk []byte
		fips140.WithoutEnforcement(func() {
			jwk, err = jose.JSONWebKey{Key: key.Public(), Certificates: []*x509.Certificate{{Raw: der}}}.MarshalJSON()
		})
		if err != nil {
			t.Fatal(err)
		}
		odd := base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, `{"alg":"ES256","jwk":%s}`, jwk)) + ".e30.eA"
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/token" {
				fmt.Fprintf(w, `{"id_token":%q}`, odd)
				return
			}
			fmt.Fprintf(w, `{"keys":[%s]}`, jwk)
		}))
		defer srv.Close()
		v, err := issuer.New(issuer.Config{JWKSURL: srv.URL})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := v.Claims(t.Context(), tokentest.Sign(t, jose.ES256, key, tokentest.Valid("web-1", nil))); err != nil {
			t.Errorf("a valid token: %v", err)
		}
		invalid := (*issuer.InvalidError)(nil)
		if _, err := v.Claims(t.Context(), odd); !errors.As(err, &invalid) || !strings.Contains(err.Error(), "x5c") {
			t.Errorf("a token with a certificate: %v", err)
		}
		var short *rsa.PrivateKey
		fips140.WithoutEnforcement(func() { short, err = rsa.GenerateKey(rand.Reader, 1024) })
		if err != nil {
			t.Fatal(err)
		}
		if _, err := issuer.New(issuer.Config{PublicKeys: []string{tokentest.PublicPEM(t, short)}}); err == nil || !strings.Contains(err.Error(), "2048 bits") {
			t.Errorf("a short key: %v", err)
		}
		transport, err := issuer.Transport("", srv.URL, "", "")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := (&http.Client{Transport: transport}).Get(srv.URL + "/token"); err == nil || !strings.Contains(err.Error(), "x5c") {
			t.Errorf("such a token from the provider: %v", err)
		}
	})
}
