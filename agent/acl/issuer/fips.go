package issuer

import (
	"bytes"
	"crypto/fips140"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/go-jose/go-jose/v4"
)

// When the library reads a key that comes with certificates (x5c), it computes their SHA-1
// thumbprint. With fips140=only that panics, for published keys in a goroutine of the library.
// No signature is verified with these certificates, so this file keeps them from the library.

var errCertificates = errors.New("it has a key with certificates (x5c) in its header, which needs SHA-1, and the server runs with fips140=only")

// checkForm returns an error if a token is not a JWT with one of the algorithms, or if the library
// must not read it. It verifies nothing.
func checkForm(token string, algorithms []jose.SignatureAlgorithm) (err error) {
	var parsed *jose.JSONWebSignature
	fips140.WithoutEnforcement(func() { parsed, err = jose.ParseSignedCompact(token, algorithms) })
	if err != nil {
		return err
	}
	if key := parsed.Signatures[0].Header.JSONWebKey; key != nil && len(key.Certificates) > 0 && fips140.Enforced() {
		return errCertificates
	}
	return nil
}

// dropCertificates removes the certificates from an answer that is a set of keys. It returns an
// error for an answer with an ID token that has some.
func dropCertificates(resp *http.Response) error {
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	// Other answers, and malformed ones, are for the library to judge.
	var fields map[string]json.RawMessage
	var keys []map[string]json.RawMessage
	var token string
	_ = json.Unmarshal(body, &fields)
	_ = json.Unmarshal(fields["keys"], &keys)
	_ = json.Unmarshal(fields["id_token"], &token)
	if err := checkForm(token, joseAlgorithms(algorithms)); errors.Is(err, errCertificates) {
		return fmt.Errorf("the provider's token: %w", err)
	}
	if len(keys) > 0 {
		for _, key := range keys {
			delete(key, "x5c")
		}
		fields["keys"], _ = json.Marshal(keys) // they were JSON a moment ago
		body, _ = json.Marshal(fields)
	}
	resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	return nil
}
