package login

import (
	"errors"
	"fmt"
	"reflect"
	"strings"

	"lictor/agent/config/decode"
)

// tokenConfig is the Config of the types jwt and oidc. Existing clients send all keys for both types, with the zero value in the
// keys that do not apply.
type tokenConfig struct {
	JWTSupportedAlgs                      []string
	BoundAudiences                        []string
	ClaimMappings, ListClaimMappings      map[string]string
	OIDCDiscoveryURL, OIDCDiscoveryCACert string

	// Only for the type jwt.
	JWKSURL, JWKSCACert                                string
	JWTValidationPubKeys                               []string
	BoundIssuer                                        string
	ExpirationLeeway, NotBeforeLeeway, ClockSkewLeeway decode.Signed

	// Only for the type oidc.
	OIDCClientID, OIDCClientSecret string
	OIDCClientAssertion            *clientAssertion
	OIDCClientUsePKCE              *bool
	OIDCScopes, OIDCACRValues      []string
	AllowedRedirectURIs            []string
	VerboseOIDCLogging             bool // has no effect: it would log credentials
	// These fields are only stored. Consul uses them to end the session at the provider on a logout.
	OIDCLogoutURL              string
	OIDCPostLogoutRedirectURIs []string
}

// clientAssertion is how a server authenticates to the provider if it has no OIDCClientSecret.
type clientAssertion struct {
	Audience     []string
	PrivateKey   *struct{ PemKey string }
	KeyAlgorithm string
}

// jwtOnly and oidcOnly are the keys that only one of the types has.
var (
	jwtOnly = []string{
		"JWKSURL", "JWKSCACert", "JWTValidationPubKeys", "BoundIssuer", "ExpirationLeeway", "NotBeforeLeeway", "ClockSkewLeeway",
	}
	oidcOnly = []string{
		"OIDCClientID", "OIDCClientSecret", "OIDCClientAssertion", "OIDCClientUsePKCE", "OIDCScopes", "OIDCACRValues",
		"AllowedRedirectURIs", "VerboseOIDCLogging", "OIDCLogoutURL", "OIDCPostLogoutRedirectURIs",
	}
)

// requireUnset returns an error if one of the keys has a value.
func (c *tokenConfig) requireUnset(keys []string, methodType string) error {
	for _, key := range keys {
		if !reflect.ValueOf(c).Elem().FieldByName(key).IsZero() {
			return fmt.Errorf("%s must not be set for type %q", key, methodType)
		}
	}
	return nil
}

// addClaims adds the names under which selectors can use claims, such as value.team. group is the part before the dot, and mappings
// maps each claim to the part after it. key is the name of the setting, for errors.
func (a attributes) addClaims(key, group string, k kind, mappings map[string]string) error {
	for _, name := range mappings {
		if a[group+"."+name] != noAttribute {
			return fmt.Errorf("%s: two claims have the name %.64q", key, name)
		}
		a[group+"."+name] = k
	}
	return nil
}

// decodeConfig reads the Config of an auth method into a struct. Its errors never quote a value, because a value can be a secret.
func decodeConfig(config map[string]any, target any) error {
	fields := reflect.TypeOf(target).Elem()
	normalized := map[string]any{}
	for key, value := range config {
		field, _ := fields.FieldByNameFunc(func(name string) bool { return strings.EqualFold(name, key) })
		normalized[key] = normalizeValue(value, field.Type)
	}
	err := decode.Into(normalized, target)
	switch unknown, isUnknown := errors.AsType[*decode.UnknownKey](err); {
	case isUnknown:
		return fmt.Errorf("Config has invalid keys: %.200s", unknown.Path)
	case err != nil:
		return fmt.Errorf("Config: %w", err)
	}
	return nil
}

// normalizeValue converts two forms that Consul accepts and stores unchanged: a single string in place of a list, and a map inside a
// list, as converters from HCL write it.
func normalizeValue(value any, field reflect.Type) any {
	switch v := value.(type) {
	case string:
		if field == reflect.TypeFor[[]string]() {
			return []any{v}
		}
	case []any:
		if field == reflect.TypeFor[map[string]string]() && len(v) == 1 {
			return v[0]
		}
	}
	return value
}
