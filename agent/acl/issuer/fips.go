package issuer

import (
	"crypto/fips140"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/go-jose/go-jose/v4"
)

// When the JWT library reads a key that comes with certificates (x5c), it computes their SHA-1 thumbprint. With fips140=only that
// panics, and for published keys the panic is in a goroutine of the library. No signature is verified with these certificates, so
// this file refuses them in tokens, and normalizeKey removes them from published keys.

var errCertificates = errors.New("it has a key with certificates (x5c) in its header, which needs SHA-1, " +
	"and the server runs with fips140=only")

// checkForm returns an error if a token is not a JWT with one of the algorithms. With fips140=only, it returns errCertificates
// if the header of the token has a key with certificates. It does not verify the signature.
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

// checkIDToken returns an error if a response has an ID token with certificates. It leaves all other faults to the library.
func checkIDToken(body []byte) error {
	var answer struct {
		Token string `json:"id_token"`
	}
	_ = json.Unmarshal(body, &answer)
	if err := checkForm(answer.Token, joseAlgorithms(algorithms)); errors.Is(err, errCertificates) {
		return fmt.Errorf("the provider's token: %w", err)
	}
	return nil
}
