package issuer

import (
	"encoding/json"
	"net/http"
	"strings"

	"github.com/go-jose/go-jose/v4"
)

// The JWT library refuses a whole key set if it cannot parse one key. Nobody could then log in with a new key, and the old keys
// would stay in use, even keys that the issuer has revoked. So this file drops unreadable keys, as RFC 7517 says in section 5.

// mayAskForKeys reports whether a request may be a request for a key set. Requests for tokens and claims have credentials. A
// request for keys has none, except for a user and password in its URL.
func mayAskForKeys(r *http.Request) bool {
	hasOwnCredentials := r.Header.Get("Authorization") != "" && r.URL.User == nil
	return r.Method == http.MethodGet && !hasOwnCredentials
}

// toRawURLBase64 converts any form of base64 to the form that RFC 7517 demands.
var toRawURLBase64 = strings.NewReplacer("+", "-", "/", "_", "=", "")

// normalizeKey returns a published key in the form that the library accepts. Some issuers write the numbers of a key with padding,
// or in standard base64. The certificates and their thumbprints are removed: no signature is verified with them, but the library
// refuses a key if they have a fault. With fips140=only, certificates also make the library panic: see fips.go.
func normalizeKey(key json.RawMessage) json.RawMessage {
	var fields map[string]any
	if json.Unmarshal(key, &fields) != nil {
		return key
	}
	for _, name := range []string{"x5c", "x5t", "x5t#S256"} {
		delete(fields, name)
	}
	for _, name := range []string{"n", "e", "x", "y"} {
		if number, ok := fields[name].(string); ok {
			fields[name] = toRawURLBase64.Replace(number)
		}
	}
	key, _ = json.Marshal(fields) // cannot fail: the fields were just decoded from JSON
	return key
}

// withReadableKeys normalizes the keys of a key set, and removes those that the library cannot parse. It returns any other body unchanged.
func withReadableKeys(body []byte) []byte {
	var fields map[string]json.RawMessage
	var keys []json.RawMessage
	if json.Unmarshal(body, &fields) != nil || json.Unmarshal(fields["keys"], &keys) != nil {
		return body
	}
	readable := []json.RawMessage{}
	for _, key := range keys {
		key = normalizeKey(key)
		if new(jose.JSONWebKey).UnmarshalJSON(key) == nil {
			readable = append(readable, key)
		}
	}
	fields["keys"], _ = json.Marshal(readable) // cannot fail: the keys were just decoded from JSON
	body, _ = json.Marshal(fields)
	return body
}
