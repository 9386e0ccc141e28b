package wire

import (
	"cmp"
	"strings"
)

// Two names mean the same object if Fold returns the same text for them. That holds for the names and IDs of nodes,
// services, checks, sessions, prepared queries, datacenters, policies and roles, and for the IDs of tokens. Keys and
// events are compared byte by byte.
//
// The state store finds objects by the folded name, and access control checks rights for the folded name too. If any code compared
// names in another way, a caller could change an object that its token does not permit.

// Fold returns the form in which a name is compared: in lower case. Different forms of
// Unicode for the same letter, and spaces, make different names.
func Fold(name string) string { return strings.ToLower(name) }

// SameName reports whether two names mean the same object.
func SameName(a, b string) bool { return a == b || Fold(a) == Fold(b) }

// IDOrName returns the ID of a service. Callers may leave it out if it is the name.
func (s *NodeService) IDOrName() string { return cmp.Or(s.ID, s.Service) }

// IDOrName returns the ID of a check. Callers may leave it out if it is the name.
func (c *HealthCheck) IDOrName() string { return cmp.Or(c.CheckID, c.Name) }

// PlainName reports whether the catalog accepts name: it must have no ASCII control characters.
func PlainName(name string) bool {
	return !strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r == 0x7f })
}
