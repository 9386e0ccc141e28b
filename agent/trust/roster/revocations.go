package roster

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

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
	return s == nil || s.Revocations == "" || s.Revocations == HashOfRevocations(offered) || covers(offered, has)
}

// lagTime is how long a server may go on answering without a revocation. One that is cut off stops within ten seconds.
const lagTime = time.Minute

// ServerMayLag reports whether a list may be from a server that has not applied the revocations which an agent got at the time changedAt.
// Statements cannot show that, because a revocation takes effect before the statement that covers it, and some agents have no statement.
//
// The agent may have its list from a thief, who must not be able to make it last. So the result is false for a list with a further
// revocation, and does not depend on the dates in the agent's list.
func ServerMayLag(offered, has []*wire.Revocation, changedAt time.Time) bool {
	now := time.Now()
	isExpired := func(r *wire.Revocation) bool { return r.Until.Before(now) } // the next revocation removes these
	onlyRemoves := covers(has, slices.DeleteFunc(slices.Clone(offered), isExpired)) && !covers(offered, has)
	return onlyRemoves && now.Sub(changedAt).Abs() < lagTime
}

// covers reports whether list revokes everything that other revokes.
func covers(list, other []*wire.Revocation) bool {
	byNode := map[string]*wire.Revocation{}
	for _, r := range list {
		byNode[wire.Fold(r.Node)] = r
	}
	return !slices.ContainsFunc(other, func(r *wire.Revocation) bool {
		kept := byNode[wire.Fold(r.Node)]
		return kept == nil || kept.Time.Before(r.Time) || len(union(kept.Keys, r.Keys)) > len(union(kept.Keys))
	})
}
