package roster_test

import (
	"fmt"
	"strings"
	"testing"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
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
		statement    *roster.Statement
		own, offered string
		takes        string
	}{
		{stated, "a", "b", always},
		{stated, "x", "b", ifIsolated},
		{stated, "b", "b", never},
		{stated, "b", "a", never},
		{stated, "x", "a", never},
		{stated, "b", "x", ifIsolated}, // the change has no statement yet
		{nil, "a", "b", ifIsolated},
	} {
		for isIsolated, want := range map[bool]bool{false: tc.takes == always, true: tc.takes != never} {
			name := fmt.Sprintf("%s is offered %s, isolated: %t", tc.own, tc.offered, isIsolated)
			expect(t, name, tc.statement.PrefersGossipKey(tc.offered, tc.own, isIsolated), want)
		}
	}
}

// An operator may install several keys ahead of time. But a change by the leader removes them all, and a thief may have any of them.
func TestKeysThatWereOnlyInstalled(t *testing.T) {
	for change, want := range map[string][]string{"": {"a"}, "c": {"b", "a"}} {
		facts := roster.Facts{Keyrings: list(list("c", "b", "a")), Change: wire.KeyChange{Key: change}}
		expect(t, "the old keys", must(roster.Next(after("a"), facts, "")).OldGossipKeys, want)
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
	reunited := must(roster.Next(after("a, b"), roster.Facts{Keyrings: list(list("d")), Change: wire.KeyChange{Key: "d", Replaces: "c"}}, ""))
	expect(t, "after a key for both", roster.CompareGossipKeys("c", after("a, c"), reunited), roster.OwnKeyIsOld)
}
