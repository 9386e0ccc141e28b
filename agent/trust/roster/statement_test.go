package roster_test

import (
	"testing"
	"time"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

func TestNext(t *testing.T) {
	s, _ := history(1)
	expect(t, "the first statement", list[any](s[0].Chain, s[0].Number, s[0].Previous), list[any]("real", uint64(1), ""))
	present := func() roster.Facts { return factsOf(allServers, setOf[ca](0, 1), 1, 1) }
	last, oldCA := must(roster.Next(s[0], present(), "")), list(caID(0))
	for _, tc := range []struct {
		name    string
		change  func(*roster.Facts)
		retired []string
		keys    []string // the old gossip keys, then the present one; nil if no statement is due
	}{
		{"no change", func(*roster.Facts) {}, nil, nil},
		{"a server leaves", func(f *roster.Facts) { f.Servers = f.Servers[:2] }, nil, list("key0", "key1")},
		{"a server moves", func(f *roster.Facts) { f.Servers[0].Addr = "new:8300" }, nil, list("key0", "key1")},
		{"a server has a new key", func(f *roster.Facts) { f.Servers[0].Key = keyOf(c1).public }, nil, list("key0", "key1")},
		{"another signer", func(f *roster.Facts) { f.Signer = caID(0) }, nil, list("key0", "key1")},
		{"a dropped CA", func(f *roster.Facts) { f.CAs = pemOf(1) }, oldCA, list("key0", "key1")},
		{"a stolen CA", func(f *roster.Facts) { f.StolenCAs = oldCA }, oldCA, list("key0", "key1")},
		{"a stolen CA in the configuration", func(f *roster.Facts) { f.StolenCAs, f.ConfiguredCAs = oldCA, oldCA }, nil, nil},
		{"a new gossip key", func(f *roster.Facts) { f.Keyrings = list(list("key2")) }, nil, list("key0", "key1", "key2")},
		{"a revocation", func(f *roster.Facts) { f.Revocations = list(&wire.Revocation{Node: "c1"}) }, nil, list("key0", "key1")},
		{"a number that is reached", func(f *roster.Facts) { f.MinNumber = 2 }, nil, nil},
	} {
		t.Run(tc.name, func(t *testing.T) {
			facts := present()
			tc.change(&facts)
			next := must(roster.Next(last, facts, "unused"))
			if expect(t, "a statement is due", next != nil, tc.keys != nil); next == nil {
				return
			}
			expect(t, "link", list[any](next.Chain, next.Number, next.Previous), list[any]("real", uint64(3), last.Hash))
			expect(t, "servers", next.Servers, facts.Servers)
			expect(t, "retired CAs", next.RetiredCAs, tc.retired)
			expect(t, "gossip keys", append(next.OldGossipKeys, next.GossipKey), tc.keys)
			expect(t, "the same facts again", must(roster.Next(next, facts, "")), nil)
		})
	}
}

// Members of the lost cluster follow the new one, whatever they have seen since the snapshot, and never the lost one again.
func TestNextAfterARestore(t *testing.T) {
	lost, proven := history(40)
	facts := factsOf(setOf(c2), setOf[ca](0), 0, 9)
	first := must(roster.Next(nil, facts, "new"))
	facts.MinNumber = wire.NumberAfterRestore(2, time.Unix(1e9, 0))
	restored := must(roster.Next(first, facts, ""))
	expect(t, "the same facts again", must(roster.Next(restored, facts, "")), nil)
	facts.MinNumber = wire.NumberAfterRestore(2, time.Unix(1e9+10, 0))
	secondAttempt := must(roster.Next(nil, facts, "third"))
	for _, row := range []struct{ from, offered, want *roster.Statement }{
		{lost[39], first, lost[39]}, {lost[39], restored, restored}, {first, restored, restored}, {restored, lost[39], restored},
		{restored, secondAttempt, secondAttempt}, {secondAttempt, restored, secondAttempt},
	} {
		got, _ := roster.Decide(row.from, list(fromServer(signedBy(row.offered))), roster.Asker{HasWaited: true})
		expect(t, "the statement", got.Ref(), row.want.Ref())
	}
	expect(t, "with the proofs of the lost cluster", roster.Follow(restored, fromServer(proven...)), restored)
}

func TestHasEnough(t *testing.T) {
	s, _ := history(1)
	for _, tc := range []struct {
		name   string
		last   *roster.Statement
		voters set[node]
		needed int
	}{
		{"the first statement", nil, allServers, 0},
		{"all servers are left", s[0], allServers, 2},
		{"a majority is left", s[0], setOf(s1, s2), 2},
		{"a minority is left", s[0], setOf(s1, c1, c2), 1},
		{"no server is left", s[0], setOf(c1), 0},
	} {
		for signatures := range 4 {
			expect(t, tc.name, tc.last.HasEnough(signatures, serversOf(tc.voters)), signatures >= tc.needed)
		}
	}
}

func TestOutdates(t *testing.T) {
	s, _ := history(1)
	facts := factsOf(allServers, setOf[ca](1, 2), 2, 0)
	facts.StolenCAs = list(caID(1))
	statement := must(roster.Next(s[0], facts, ""))
	for _, tc := range []struct {
		name    string
		trusted set[ca]
		want    bool
	}{
		{"only the signer", setOf[ca](2), false},
		{"no signer", setOf[ca](1), true},
		{"a dropped CA", setOf[ca](0, 2), true},
		{"a stolen CA that is still in use", setOf[ca](1, 2), false},
		{"a CA that no statement names", setOf[ca](2, 3), false},
	} {
		expect(t, tc.name, statement.Outdates(caIDs(tc.trusted)), tc.want)
	}
}

func TestMissing(t *testing.T) {
	const newest = 40
	s, stored := history(newest + 1)   // the last one is a draft
	stored[0] = wire.SignedStatement{} // the first one is deleted
	ref := func(number int) wire.StatementRef { return s[number-1].Ref() }
	fake := wire.StatementRef{Number: 6, Hash: "forged"}
	var fullOffer []int
	for i := range roster.MaxOffered {
		fullOffer = append(fullOffer, 3+i)
	}
	for _, tc := range []struct {
		name    string
		current wire.StatementRef
		want    []int
	}{
		{"up to date", ref(40), nil},
		{"behind", ref(38), list(39, 40)},
		{"far behind", ref(2), fullOffer},
		{"no statement", wire.StatementRef{}, list(40)},
		{"at a deleted statement", ref(1), list(40)},
		{"ahead of this server", ref(41), list(40)},
		{"in another history", fake, list(40)},
	} {
		expect(t, tc.name, numbersIn(roster.Missing(tc.current, newest, readerOf(stored))), tc.want)
	}
	clear(stored[2:39])
	expect(t, "before a jump", numbersIn(roster.Missing(ref(2), newest, readerOf(stored))), list(40))
	expect(t, "nothing is published", missingFrom(nil, wire.StatementRef{}), nil)
}

func numbersIn(statements []wire.SignedStatement) (numbers []int) {
	for _, signed := range statements {
		numbers = append(numbers, int(must(roster.Parse(signed.Text)).Number))
	}
	return numbers
}
