package config

import (
	"bytes"
	"crypto/subtle"
	"fmt"
	"io"
)

const redacted = "[redacted]"

// Secret contains a key or a password. It is printed, logged and marshalled as
// "[redacted]", and it cannot be compared with ==. The zero value is an empty secret.
type Secret struct {
	_ [0]func()
	p *[]byte // fmt does not call Format on unexported fields, but prints only the address of a pointer
}

// NewSecret returns a secret with a copy of b. If b is empty, so is the secret.
func NewSecret(b []byte) Secret {
	if len(b) == 0 {
		return Secret{}
	}
	return Secret{p: new(bytes.Clone(b))}
}

// Bytes returns a copy of the secret, or nil if it is empty.
func (s Secret) Bytes() []byte {
	if s.p == nil {
		return nil
	}
	return bytes.Clone(*s.p)
}

// Empty reports whether the secret is empty.
func (s Secret) Empty() bool { return s.p == nil }

// Equal reports whether two secrets are equal, in constant time. An empty secret is not
// equal to any other, not even to another empty one, so that a missing key never matches a
// missing key.
func (s Secret) Equal(o Secret) bool {
	return s.p != nil && o.p != nil && subtle.ConstantTimeCompare(*s.p, *o.p) == 1
}

// Format prints "[redacted]" for every verb of package fmt.
func (Secret) Format(s fmt.State, _ rune) { _, _ = io.WriteString(s, redacted) }

// String returns "[redacted]".
func (Secret) String() string { return redacted }

// UnmarshalText replaces the secret. Package decode calls it.
func (s *Secret) UnmarshalText(text []byte) error {
	*s = NewSecret(text)
	return nil
}

// MarshalText returns "[redacted]", also for JSON and for logs.
func (Secret) MarshalText() ([]byte, error) { return []byte(redacted), nil }
