package roster

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"lictor/rpc/wire"
)

// This file ties lists of revocations to statements. A statement has only the hash of its list, because the cluster keeps many statements.

// HashOfRevocations returns the value for wire.Statement.Revocations. The order of the list does not matter.
func HashOfRevocations(list []*wire.Revocation) string {
	var lines []string
	for _, r := range list {
		lines = append(lines, fmt.Sprintf("%q %d %q", wire.Fold(r.Node), r.Time.UnixNano(), union(r.Keys)))
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(strings.Join(union(lines), "\n"))))
}

// AcceptsRevocations reports whether a member at s replaces the revocations that it has by those that a server at s offers. The server may
// add some, which the next statement is about to cover, but only the list of s can take any away. s may be nil.
func (s *Statement) AcceptsRevocations(offered, has []*wire.Revocation) bool {
	if s == nil || s.Revocations == "" || s.Revocations == HashOfRevocations(offered) {
		return true
	}
	byNode := map[string]*wire.Revocation{}
	for _, r := range offered {
		byNode[wire.Fold(r.Node)] = r
	}
	return !slices.ContainsFunc(has, func(r *wire.Revocation) bool {
		kept := byNode[wire.Fold(r.Node)]
		return kept == nil || kept.Time.Before(r.Time) || len(union(kept.Keys, r.Keys)) > len(union(kept.Keys))
	})
}
