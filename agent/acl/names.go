package acl

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"lictor/internal/limit"
	"lictor/internal/text/uuidtext"
	"lictor/rpc/wire"
)

var (
	policyName   = regexp.MustCompile(`^[A-Za-z0-9_-]+(/[A-Za-z0-9_-]*)?$`)
	plainName    = regexp.MustCompile(`^[A-Za-z0-9_-]+$`)
	identityName = regexp.MustCompile(`^[a-z0-9]([a-z0-9_-]*[a-z0-9])?$`)
)

// CheckPolicyName returns an error if a new policy must not have the name.
func CheckPolicyName(name string) error {
	if strings.HasPrefix(name, "builtin/") {
		return fmt.Errorf("names that begin with builtin/ are for built-in policies: %s", quoteShort(name))
	}
	return checkName(name, 128, policyName, "letters, digits, '-', '_' and one '/' that is not the first character")
}

// CheckRoleName returns an error if a role must not have the name.
func CheckRoleName(name string) error {
	return checkName(name, 256, plainName, "letters, digits, '-' and '_'")
}

// CheckAuthMethodName returns an error if an auth method must not have the name.
func CheckAuthMethodName(name string) error { return CheckRoleName(name) }

// CheckIdentityName returns an error if there can be no identity for a service or a node with
// the name.
func CheckIdentityName(name string) error {
	return checkName(name, 256, identityName, "lower-case letters, digits, '-' and '_', and begins and ends with a letter or a digit")
}

func checkName(name string, maxLength int, pattern *regexp.Regexp, patternInWords string) error {
	switch {
	case name == "":
		return errors.New("no Name is set")
	case len(name) > maxLength:
		return limit.NameLength.Errorf("the name %s is longer than %d characters", quoteShort(name), maxLength)
	case !pattern.MatchString(name):
		return fmt.Errorf("the name %s is not valid: a name has only %s", quoteShort(name), patternInWords)
	}
	return nil
}

// CheckID returns an error if id is not allowed as the accessor ID or the secret of a new token. The error does not contain id.
func CheckID(id string) error {
	switch {
	case !uuidtext.Valid(id):
		return errors.New("not a valid UUID")
	case strings.HasPrefix(id, wire.ACLReservedPrefix):
		return fmt.Errorf("UUIDs that begin with %s are for built-in objects", wire.ACLReservedPrefix)
	}
	return nil
}
