// Package login verifies a credential of a third party, and finds the identity and the rights of its holder. An auth method (type
// jwt, oidc or kubernetes) says which third party to trust. The binding rules of the method say which rights an identity gets.
//
// No error and no log line contains any part of a credential, or of a secret in the settings.
package login

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"lictor/agent/acl/issuer"
	"lictor/internal/limit"
	"lictor/rpc/wire"
)

// Method is an auth method. It is safe for concurrent use.
type Method struct {
	Name, Type string

	attributes attributes // the attributes that identities of this method can have
	addressKey string     // the key in the Config that says where the third party is
	source     source
}

// source is what differs between the types of auth methods.
type source interface {
	// testSettings sends a request to the third party that each login depends on.
	testSettings(ctx context.Context) error
	verify(ctx context.Context, bearer string) (*Identity, error)
}

// Types are the types of auth methods.
var Types = []string{"jwt", "kubernetes", "oidc"}

// New checks the settings of an auth method. It sends no request, so it also works while the third party is down. See Ask.
func New(m *wire.ACLAuthMethod) (*Method, error) {
	method := &Method{Name: m.Name, Type: m.Type}
	var err error
	switch m.Type {
	case "jwt":
		err = method.useJWT(m.Config)
	case "oidc":
		err = method.useOIDC(m.Config)
	case "kubernetes":
		err = method.useKubernetes(m.Config)
	default:
		err = fmt.Errorf("Type should be one of: [%s]", strings.Join(Types, " "))
	}
	if err != nil {
		return nil, fmt.Errorf("Invalid Auth Method: %w", err)
	}
	return method, nil
}

// Ask tests the settings with a request to the third party that each login depends on. The error is for the operator. Nomad looks
// for the words "error checking JWKSURL" in it.
func (m *Method) Ask(ctx context.Context) error {
	err := convertIssuerError(m.source.testSettings(ctx))
	if provider, ok := errors.AsType[*ProviderError](err); ok {
		return fmt.Errorf("Invalid Auth Method: error checking %s: %w", m.addressKey, provider.Err)
	}
	return err
}

// Verify returns the identity of the holder of a bearer token. The error is a *RefusedError if the token is not valid, and a
// *ProviderError if the third party gave no usable answer.
func (m *Method) Verify(ctx context.Context, bearer string) (*Identity, error) {
	id, err := m.source.verify(ctx, strings.TrimSpace(bearer))
	if err != nil {
		return nil, convertIssuerError(err)
	}
	return id, nil
}

// Identity is what a third party says about somebody. Its attributes have names such as
// value.team, list.groups and serviceaccount.name.
type Identity struct {
	// groups has the attributes as the selectors of binding rules need them. A group is the part of
	// a name before the dot: value.team is groups["value"]["team"].
	groups map[string]any
	// incomplete means that the third party has not reported all attributes. An absent attribute may then exist, with any value.
	incomplete bool
}

// mayHaveUnreported reports whether the identity may have values of an attribute that the third party has not reported. The name
// stands for one attribute, such as list.groups, or for a whole map, such as list.
func (id *Identity) mayHaveUnreported(name string) bool {
	_, isValue := id.value(name)
	group, key, _ := strings.Cut(name, ".")
	lists, _ := id.groups[group].(map[string][]string)
	_, isList := lists[key]
	return id.incomplete && !isValue && !isList
}

// value returns an attribute that has one value.
func (id *Identity) value(name string) (string, bool) {
	group, key, _ := strings.Cut(name, ".")
	values, _ := id.groups[group].(map[string]string)
	text, ok := values[key]
	return text, ok
}

// RefusedError means that a login is refused because of the credential or its holder. Trying again
// does not help.
type RefusedError struct {
	Reason issuer.Reason // does not change in later versions, so programs can use it
	text   string
}

// Reasons for a refusal, in addition to those of package issuer.
const (
	noRule      issuer.Reason = "no-matching-rule"
	badName     issuer.Reason = "bad-name"
	badAttempt  issuer.Reason = "unknown-attempt"
	badCode     issuer.Reason = "wrong-code"
	badRedirect issuer.Reason = "wrong-redirect"
	useBrowser  issuer.Reason = "needs-browser"
)

func (e *RefusedError) Error() string {
	return fmt.Sprintf("%s: the login is refused (reason: %s): %s", wire.ErrPermissionDenied, e.Reason, e.text)
}

// Is reports whether target is wire.ErrPermissionDenied.
func (e *RefusedError) Is(target error) bool { return target == wire.ErrPermissionDenied }

// ProviderError means that a third party gave no usable answer. The credential may be valid.
type ProviderError struct {
	Err error // for the operators of the server
}

func (e *ProviderError) Error() string {
	return "the server got no usable answer from the provider of the auth method: its log says why"
}
func (e *ProviderError) Unwrap() error { return e.Err }

// convertIssuerError converts an error of package issuer to an error of this package.
func convertIssuerError(err error) error {
	if keys, ok := errors.AsType[*issuer.KeysError](err); ok {
		return &ProviderError{keys.Err}
	}
	if invalid, ok := errors.AsType[*issuer.InvalidError](err); ok {
		return limit.Of(err).Mark(&RefusedError{invalid.Reason, "the bearer token is not accepted: " + invalid.Error()})
	}
	return err
}
