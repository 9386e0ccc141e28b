package issuer

import (
	"crypto/fips140"
	"encoding/json"
	"net/http"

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

// withReadableKeys removes the keys that the library cannot parse from a key set. It returns any other body unchanged.
func withReadableKeys(body []byte) []byte {
	var fields map[string]json.RawMessage
	var keys []json.RawMessage
	if json.Unmarshal(body, &fields) != nil || json.Unmarshal(fields["keys"], &keys) != nil {
		return body
	}
	readable := []json.RawMessage{}
	for _, key := range keys {
		if fips140.Enforced() {
			key = withoutCertificates(key)
		}
		if new(jose.JSONWebKey).UnmarshalJSON(key) == nil {
			readable = append(readable, key)
		}
	}
	fields["keys"], _ = json.Marshal(readable) // cannot fail: the keys were just decoded from JSON
	body, _ = json.Marshal(fields)
	return body
}
