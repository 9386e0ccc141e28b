package roster_test

import (
	"testing"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

// The caller is at a statement with s1 and s2, and trusts the CA 0.
func TestAcceptedServersWhileUndecided(t *testing.T) {
	after := func(last *roster.Statement, servers set[node], signer ca) *roster.Statement {
		return must(roster.Next(last, factsOf(servers, setOf(signer), signer, 0), "real"))
	}
	current := after(nil, setOf(s1, s2), 0)
	removal := after(current, setOf(s1), 0)
	newCA := after(removal, setOf(s1), 1)
	grown := after(newCA, setOf(s1, s3), 1)
	eviction := answerOf(s1, newCA, signedBy(removal, s1), signedBy(newCA, s1))
	forged := forgeAfter(current, s2)
	for _, tc := range []struct {
		name   string
		offers []roster.Offer
		want   []string
	}{
		{"no offer", nil, nil},
		{"an eviction", list(eviction), list(keyOf(s1).id)},
		{"an eviction, while the thief has no leader", list(eviction, answerOf(s2, current)), list(keyOf(s1).id)},
		{"an eviction, from an unknown server", list(fromAnybody(eviction.Statements...)), list(keyOf(s1).id)},
		{"an eviction, and a new server", list(fromAnybody(signedBy(removal, s1), signedBy(newCA, s1), signedBy(grown, s1))), list(keyOf(s1).id, keyOf(s3).id)},
		{"each shuts out the other", list(eviction, answerOf(s2, forged, signedBy(forged, s2))), []string{}},
		{"a recovery that keeps the CA", list(answerOf(s1, removal, signedBy(removal, s1))), nil},
		{"a forgery, while the cluster works", list(withLeader(answerOf(s1, current)), answerOf(s2, forged, signedBy(forged, s2))), nil},
		{"a stranger's forgery", list(fromAnybody(signedBy(forged, c1))), nil},
		{"a stranger's end of a real chain", list(fromAnybody(signedBy(removal, s1), wire.SignedStatement{Text: forgeAfter(removal, s2).Text})), nil},
	} {
		for _, asker := range list(roster.Asker{}, roster.Asker{IsDatacenter: true}) {
			unproven := roster.Unproven(current, tc.offers, asker)
			expect(t, tc.name, roster.AcceptedServers(unproven, list(caID(0))), tc.want)
		}
	}
	expect(t, "after the stolen CA was dropped", roster.AcceptedServers(list(newCA), list(caID(1))), nil)
}
