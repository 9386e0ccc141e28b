package roster_test

import (
	"testing"
	"time"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

func TestAcceptsRevocations(t *testing.T) {
	revoke := func(node string, at int64, keys ...string) *wire.Revocation {
		return &wire.Revocation{Node: node, Time: time.Unix(at, 0), Keys: keys}
	}
	web, db, other := revoke("web", 5, "key"), revoke("db", 5), revoke("other", 5)
	stated := must(roster.Next(nil, roster.Facts{Revocations: list(web, db)}, "real"))
	for _, tc := range []struct {
		name         string
		offered, has []*wire.Revocation
		want         bool
	}{
		{"those of the statement", list(db, web), list(web), true},
		{"those of the statement, in place of a thief's", list(web, db), list(other), true},
		{"a further one", list(web, db, other), list(web, db), true},
		{"a later one for the same node", list(revoke("WEB", 6, "key", "new"), db), list(web, db), true},
		{"one is missing", list(web, other), list(web, db), false},
		{"none", nil, list(web), false},
		{"an earlier time", list(revoke("web", 4, "key"), db), list(web, db), false},
		{"a key is missing", list(revoke("web", 5), db), list(web, db), false},
	} {
		expect(t, tc.name, stated.AcceptsRevocations(tc.offered, tc.has), tc.want)
		expect(t, tc.name+", stored by an earlier build", readStoredTrust(t).AcceptsRevocations(tc.offered, tc.has), true)
	}
}
