package roster_test

import (
	"slices"
	"testing"

	"lictor/agent/identity/roster"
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
		{"a new gossip key", func(f *roster.Facts) { f.GossipKey = "key2" }, nil, list("key0", "key1", "key2")},
		{"a leader without a key", func(f *roster.Facts) { f.GossipKey = "" }, nil, nil},
		{"a leader that has missed the key", func(f *roster.Facts) { f.GossipKey = "key0" }, nil, nil},
		{"a return to an old key", func(f *roster.Facts) { f.GossipKey, f.HadLastKey = "key0", true }, nil, list("key1", "key0")},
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

func TestNextForgetsTheOldestGossipKeys(t *testing.T) {
	s, _ := history(66)
	for key, want := range map[string]bool{"key0": false, "key1": true, "key65": true} {
		expect(t, key, s[65].NamesGossipKey(key), want)
	}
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

func TestMissesGossipKey(t *testing.T) {
	s, _ := history(2)
	for _, tc := range []struct {
		name    string
		keyring []string // the primary key first
		want    bool
	}{
		{"no encryption", list(""), false},
		{"the present key", list("key1", "key0"), false},
		{"an old key", list("key0", "key1"), true},
		{"an unknown key", list("key2"), true},
		{"ahead in a change", list("key2", "key1"), false},
	} {
		expect(t, tc.name, s[1].MissesGossipKey(tc.keyring[0], tc.keyring[1:]), tc.want)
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
		forks   []wire.StatementRef
		want    []int
	}{
		{"up to date", ref(40), nil, nil},
		{"behind", ref(38), nil, list(39, 40)},
		{"far behind", ref(2), nil, fullOffer},
		{"no statement", wire.StatementRef{}, nil, list(40)},
		{"at a deleted statement", ref(1), nil, list(40)},
		{"ahead of this server", ref(41), nil, list(40)},
		{"misled", fake, list(ref(5), fake), list(6, 40)},
		{"misled after the newest", fake, list(ref(40)), list(40)},
		{"behind, with a fork", ref(38), list(ref(5)), list(6, 39, 40)},
		{"up to date, with a fork", ref(40), list(ref(5)), list(6)},
		{"too many forks", fake, slices.Repeat(list(ref(5)), 100), append(slices.Repeat(list(6), 16), 40)},
	} {
		var got []int
		for _, signed := range roster.Missing(wire.KnownStatements{Current: tc.current, Forks: tc.forks}, newest, readerOf(stored)) {
			got = append(got, int(must(roster.Parse(signed.Text)).Number))
		}
		expect(t, tc.name, got, tc.want)
	}
	expect(t, "nothing is published", missingFrom(nil, wire.KnownStatements{}), nil)
}
