package roster_test

import (
	"fmt"
	"strings"
	"testing"

	"lictor/agent/identity/roster"
)

// withKeyrings returns the statement after last, or last if none is due. Each word of keyrings is that of a server, with a letter for each
// key, or "-" if the server does not answer.
func withKeyrings(last *roster.Statement, keyrings string) *roster.Statement {
	var facts roster.Facts
	for word := range strings.FieldsSeq(keyrings) {
		facts.Keyrings = append(facts.Keyrings, strings.Split(strings.Trim(word, "-"), ""))
	}
	if next := must(roster.Next(last, facts, "real")); next != nil {
		return next
	}
	return last
}

// after returns the last statement of a history of keyrings, which commas separate.
func after(history string) (s *roster.Statement) {
	for keyrings := range strings.SplitSeq(history, ",") {
		s = withKeyrings(s, keyrings)
	}
	return s
}

func TestStatedGossipKeys(t *testing.T) {
	for history, want := range map[string]string{ // the key, the old ones, and the removed ones
		"a a a, ab ab ab":             "a [] []",
		"a a a, ba ab ab":             "a [] []",
		"a a a, ba ba ab":             "b [a] []",
		"a a a, ba ba -":              "b [a] []",
		"a a a, b - -":                "a [] []",
		"a a a, b b a":                "b [a] [a]",
		"a a a, b b a, x b b":         "b [a] [a]", // a leader with a key that no statement has named
		"a a a, b b b, a a b":         "b [a] [a]", // older disks
		"a a a, b b b, a a -":         "b [a] [a]",
		"a a a, b b b, ba ba ba":      "b [a] []", // the operator goes back
		"a a a, b b b, ab ab ab":      "a [b] []",
		"a a, ba ab":                  "a [] []",
		"a, b, c":                     "c [a b] [a b]",
		"a a a, ba ba ba, cba cba cb": "c [a b] []",
	} {
		s := after(history)
		expect(t, history, fmt.Sprint(s.GossipKey, " ", s.OldGossipKeys, " ", s.RemovedGossipKeys), want)
	}
}

func TestNextForgetsTheOldestGossipKeys(t *testing.T) {
	s, _ := history(66)
	expect(t, "the old keys", list(s[65].ReplacesGossipKey("key0"), s[65].ReplacesGossipKey("key1")), list(false, true))
}

func TestWhichGossipKeyAMemberTakes(t *testing.T) {
	const never, ifIsolated, always = "never", "if isolated", "always"
	stated := after("a, b")
	for _, tc := range []struct {
		statement        *roster.Statement
		keyring, offered string
		misses           bool
		takes            string
	}{
		{stated, "a", "b", true, always},
		{stated, "ab", "b", true, always},
		{stated, "x", "b", true, ifIsolated},
		{stated, "xb", "b", false, never}, // it is ahead in a change
		{stated, "ba", "b", false, never},
		{stated, "b", "a", false, never},
		{stated, "x", "a", true, never},
		{stated, "b", "x", false, ifIsolated}, // the leader runs an older release
		{nil, "a", "b", false, ifIsolated},
	} {
		keys := strings.Split(tc.keyring, "")
		name := fmt.Sprintf("%s is offered %s", tc.keyring, tc.offered)
		expect(t, name+": it misses the key", tc.statement.MissesGossipKey(keys[0], keys[1:]), tc.misses)
		for isIsolated, want := range map[bool]bool{false: tc.takes == always, true: tc.takes != never} {
			expect(t, fmt.Sprint(name, ", isolated: ", isIsolated), tc.statement.PrefersGossipKey(tc.offered, keys[0], keys[1:], isIsolated), want)
		}
	}
}

func TestCompareGossipKeys(t *testing.T) {
	for _, tc := range []struct {
		own, remote string
		want        roster.KeyOrder
	}{
		{"a, b", "a, b", roster.KeysAgree},
		{"a", "x", roster.KeysAgree},
		{"a, b", "x, y", roster.KeysAgree},
		{"a", "a, b, c", roster.OwnKeyIsOld},
		{"a, b", "a", roster.OwnKeyIsNew},
		{"a, b", "a, c", roster.KeysDiverged},
		{"a, b", "b, a", roster.KeysDiverged},
	} {
		own := after(tc.own)
		expect(t, tc.own+" and "+tc.remote, roster.CompareGossipKeys(own.GossipKey, own, after(tc.remote)), tc.want)
	}
	reunited := must(roster.Next(after("a, b"), roster.Facts{Keyrings: list(list("d")), ReplacedKey: "c"}, ""))
	expect(t, "after a key for both", roster.CompareGossipKeys("c", after("a, c"), reunited), roster.OwnKeyIsOld)
}
