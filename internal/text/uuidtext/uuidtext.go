// Package uuidtext says which texts are UUIDs: 32 hexadecimal digits of either case, in groups of 8, 4, 4, 4 and 12, with hyphens
// between the groups.
//
// uuid.Parse also accepts braces, a URN, and digits without hyphens. IDs are stored and compared as text, so these spellings would be
// different IDs, and Consul refuses them.
package uuidtext

import (
	"errors"
	"uuid"
)

// These errors reach clients of the catalog, and have Consul's texts.
var (
	errLength = errors.New("uuid string is wrong length")
	errForm   = errors.New("uuid is improperly formatted")
)

// Check returns an error if text is not a UUID. The error does not quote text, which may be a secret.
func Check(text string) error {
	if len(text) != len("00000000-0000-0000-0000-000000000000") {
		return errLength
	}
	if _, err := uuid.Parse(text); err != nil {
		return errForm
	}
	return nil
}

// Valid reports whether text is a UUID.
func Valid(text string) bool { return Check(text) == nil }
