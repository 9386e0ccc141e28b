package redact

import (
	"net/url"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// This file finds secrets in objects that Lictor does not interpret, such as the settings of an auth method or of Consul's CA. It
// decides by the names of the fields.

var (
	// secretNames are parts of the names of fields that have secrets. A field with such a name can be an object or a
	// list: everything in it is a secret, too.
	secretNames = []string{
		"token", "secret", "password", "passwd", "passphrase", "credential", "rpcauth",
		"privatekey", "pemkey", "signingkey", "encryptkey", "authkey", "apikey", "accesskey",
	}
	// secretTextSuffixes end the names of fields whose text is a secret. An object with such a name is not secret: it says where a
	// service finds a JWT or a cookie, and what that must contain.
	secretTextSuffixes = []string{"jwt", "jwks", "cookie", "authorization"}
	// publicSuffixes end the names of fields that describe a secret, but do not contain it.
	publicSuffixes = []string{"file", "path", "ttl", "type", "bits", "role"}
	// matcherFields are the fields that say which value a header or a parameter of a request must have.
	matcherFields = []string{"exact", "prefix", "suffix", "contains", "regex", "value"}
)

// publicMaps are fields whose keys are the names of claims in a login, and not the names of fields.
var publicMaps = []string{"claimmappings", "listclaimmappings"}

// loginParams is the field with which Consul's CA logs in at Vault. The names in it depend on the auth method, so all of it is
// secret.
const loginParams = "params"

// normalizeName returns the name of a field in the spelling of the lists above: in lower case, without "_" and "-".
func normalizeName(name string) string {
	return strings.NewReplacer("_", "", "-", "").Replace(strings.ToLower(name))
}

func hasAnySuffix(name string, suffixes []string) bool {
	return slices.ContainsFunc(suffixes, func(suffix string) bool { return strings.HasSuffix(name, suffix) })
}

// IsSecretName reports whether the text in a field, a header or a parameter with this name is a secret. The name can
// have any spelling: PrivateKey, private_key, private-key.
func IsSecretName(name string) bool {
	name = normalizeName(name)
	if hasAnySuffix(name, publicSuffixes) {
		return false
	}
	return containsSecretName(name) || hasAnySuffix(name, secretTextSuffixes)
}

func containsSecretName(normalized string) bool {
	return slices.ContainsFunc(secretNames, func(part string) bool { return strings.Contains(normalized, part) })
}

// Fields returns a copy of a decoded object in which wire.HiddenToken replaces every secret.
func Fields(object map[string]any) map[string]any {
	return hideFields(object, public)
}

// secrecy says whether a value belongs to a secret field.
type secrecy int

const (
	public secrecy = iota
	secret
)

// hideFields implements Fields. outer is the secrecy of the field whose value the object is. For each field, the first
// of these rules that applies decides:
//   - A field in publicMaps is copied unchanged.
//   - A field whose name has one of publicSuffixes is not secret.
//   - A field is secret if outer is, if its name marks it as secret, or if it has the value that a secret header or
//     parameter must match.
func hideFields(object map[string]any, outer secrecy) map[string]any {
	if object == nil {
		return nil
	}
	subject, _ := object["Name"].(string) // the name of a header or a parameter, if the object describes one
	out := make(map[string]any, len(object))
	for name, v := range object {
		normalized := normalizeName(name)
		if slices.Contains(publicMaps, normalized) {
			out[name] = v
			continue
		}
		// In {"Name": "Authorization", "Exact": "..."}, for example, the value of Exact is a secret.
		matchesSecret := slices.Contains(matcherFields, normalized) && IsSecretName(subject)
		isSecret := outer == secret || normalized == loginParams || containsSecretName(normalized) || matchesSecret
		if _, isObject := v.(map[string]any); !isObject {
			isSecret = isSecret || hasAnySuffix(normalized, secretTextSuffixes)
		}
		if isSecret && !hasAnySuffix(normalized, publicSuffixes) {
			out[name] = hideValue(v, secret)
		} else {
			out[name] = hideValue(v, public)
		}
	}
	return out
}

// hideValue returns the public form of the value of a field. If the field is secret, wire.HiddenToken replaces its numbers and its texts,
// but nil, booleans and empty texts stay. In a field that is not secret, only a URL with a user is changed.
func hideValue(v any, field secrecy) any {
	switch v := v.(type) {
	case map[string]any:
		return hideFields(v, field)
	case []any:
		out := make([]any, len(v))
		for i := range v {
			out[i] = hideValue(v[i], field)
		}
		return out
	case nil, bool:
		return v
	case string:
		if field == public {
			return withoutUser(v)
		}
		if v == "" {
			return v
		}
	}
	if field == secret {
		return wire.HiddenToken
	}
	return v
}

// withoutUser returns text, or its URL if text is a URL with a user.
func withoutUser(text string) string {
	if strings.Contains(text, "://") && strings.Contains(text, "@") {
		if u, err := url.Parse(text); err == nil && u.User != nil {
			return URL(u)
		}
	}
	return text
}

// URL returns a URL with its user and its query hidden: they can have passwords and keys.
func URL(u *url.URL) string {
	public := *u
	if u.User != nil {
		public.User = url.User("hidden")
	}
	if u.RawQuery != "" {
		public.RawQuery = "hidden"
	}
	return public.String()
}

// AuthMethod returns a copy of an auth method in which wire.HiddenToken replaces the secrets.
func AuthMethod(m *wire.ACLAuthMethod) *wire.ACLAuthMethod {
	public := *m
	public.Config = Fields(m.Config)
	return &public
}
