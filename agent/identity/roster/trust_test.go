package roster_test

import (
	"slices"
	"testing"

	"lictor/agent/identity/roster"
	"lictor/rpc/wire"
)

// history returns a chain of three servers, and its statements with the signatures of s1 and s2. statements[i] has the number i+1.
func history(length int) (statements []*roster.Statement, proven []wire.SignedStatement) {
	var last *roster.Statement
	for i := range length {
		last = must(roster.Next(last, factsOf(allServers, setOf[ca](0), 0, gossipKey(i)), "real"))
		statements, proven = append(statements, last), append(proven, signedBy(last, s1, s2))
	}
	return statements, proven
}

func fromAnybody(s ...wire.SignedStatement) roster.Offer { return roster.Offer{Statements: s} }

func fromServer(s ...wire.SignedStatement) roster.Offer {
	return roster.Offer{Statements: s, FromServer: true}
}

func trustAt(s *roster.Statement) roster.Trust { return roster.Trust{Current: s} }

func forkedAt(at, took *roster.Statement) roster.Trust {
	return roster.Trust{Forks: list(roster.Fork{At: at, Took: took.Hash}), Current: took}
}

// askServers follows honest servers until they have nothing new.
func askServers(trust roster.Trust, published []wire.SignedStatement) roster.Trust {
	for {
		next, _ := trust.Follow(fromAnybody(missingFrom(published, trust.Known())...))
		if next.Equal(trust) {
			return next
		}
		trust = next
	}
}

func TestFollow(t *testing.T) {
	s, proven := history(3)
	fake, otherChain := forgeAfter(s[0], s3), forgeAfter(nil, s3)
	copiedSignature := signedBy(fake, s3)
	copiedSignature.Signatures[keyOf(s1).id] = keyOf(s3).sign(fake.Text)
	movedSignatures := wire.SignedStatement{Text: fake.Text, Signatures: proven[1].Signatures}
	afterFake := must(roster.Next(fake, roster.Facts{}, ""))
	handMade := must(roster.Next(nil, roster.Facts{}, "real"))
	first, misled := trustAt(s[0]), forkedAt(s[0], fake)

	for _, tc := range []struct {
		name      string
		trust     roster.Trust
		offers    []roster.Offer
		want      roster.Trust
		wasMisled bool
	}{
		{"the first statement, from a server", roster.Trust{}, list(fromServer(proven[2])), trustAt(s[2]), false},
		{"the first statement, from anybody", roster.Trust{}, list(fromAnybody(proven...)), roster.Trust{}, false},
		{"a proven chain", first, list(fromAnybody(proven...)), trustAt(s[2]), false},
		{"an empty offer", first, list(fromServer()), first, false},
		{"a malformed text ends the offer", first, list(fromServer(proven[1], wire.SignedStatement{}, proven[2])), trustAt(s[1]), false},

		{"one signature", first, list(fromAnybody(signedBy(fake, s3))), misled, false},
		{"one signature under two IDs", first, list(fromAnybody(copiedSignature)), misled, false},
		{"signatures of clients", first, list(fromAnybody(signedBy(fake, c1, c2))), first, false},
		{"signatures of another text", first, list(fromAnybody(movedSignatures)), first, false},
		{"stripped, from anybody", first, list(fromAnybody(signedBy(s[1]))), first, false},
		{"stripped, from a server", first, list(fromServer(signedBy(s[1]))), forkedAt(s[0], s[1]), false},
		{"stripped, and proven later", forkedAt(s[0], s[1]), list(fromAnybody(proven[1])), trustAt(s[1]), false},

		{"the thief answers first", first, list(fromServer(signedBy(fake, s3)), fromAnybody(proven...)), trustAt(s[2]), false},
		{"the thief answers last", first, list(fromAnybody(proven[1]), fromServer(signedBy(forgeAfter(s[1], s3)))), trustAt(s[1]), false},
		{"a proof overrules a fork", misled, list(fromAnybody(proven[1])), trustAt(s[1]), true},
		{"a proof overrules a higher number", misled, list(fromServer(signedBy(afterFake, s3)), fromAnybody(proven[1])), trustAt(s[1]), true},
		{"a minority overrules nothing", misled, list(fromAnybody(signedBy(s[1], s1))), misled, false},

		{"a replay", trustAt(s[2]), list(fromServer(proven[:2]...)), trustAt(s[2]), false},
		{"another text with the same number", trustAt(s[1]), list(fromServer(signedBy(fake, s3))), trustAt(s[1]), false},
		{"a successor of another statement", trustAt(s[1]), list(fromAnybody(signedBy(afterFake, s1, s2))), trustAt(s[1]), false},
		{"a jump, from anybody", first, list(fromAnybody(proven[2])), first, false},
		{"a jump, from a server", first, list(fromServer(proven[2])), forkedAt(s[0], s[2]), false},
		{"a restore into a new cluster", trustAt(s[2]), list(fromServer(signedBy(otherChain))), forkedAt(s[2], otherChain), false},
		{"no fork if nobody can sign", trustAt(handMade), list(fromServer(proven[1])), trustAt(s[1]), false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, wasMisled := tc.trust.Follow(tc.offers...)
			expect(t, "trust", string(got.Encode()), string(tc.want.Encode()))
			expect(t, "wasMisled", wasMisled, tc.wasMisled)
		})
	}
}

func TestManyForksKeepTheFirst(t *testing.T) {
	s, proven := history(2)
	trust := trustAt(s[0])
	for i := range 20 {
		trust, _ = trust.Follow(fromServer(signedBy(must(roster.Next(trust.Current, factsOf(setOf(s3), 0, thiefCA, gossipKey(i)), "")))))
	}
	expect(t, "forks", len(trust.Forks), 16)
	expect(t, "trust", askServers(trust, proven).Known(), trustAt(s[1]).Known())
}

// The thief fills the list of forks with real statements, and only then begins to lie.
func TestLieAfterManyStrippedStatements(t *testing.T) {
	s, proven := history(20)
	for _, stripped := range list(15, 16, 17) {
		trust := trustAt(s[0])
		for _, next := range s[1 : 1+stripped] {
			trust, _ = trust.Follow(fromAnybody(signedBy(next, s1)))
		}
		before := string(trust.Encode())
		misled, _ := trust.Follow(fromAnybody(signedBy(forgeAfter(trust.Current, s3), s3)))
		expect(t, "the receiver", string(trust.Encode()), before)
		expect(t, "trust", askServers(misled, proven).Known(), trustAt(s[19]).Known())
	}
}

// The thief leads a member to the newest real statement by way of his own, for which he could prove a successor at any time.
func TestDetourLeavesNoFork(t *testing.T) {
	s, proven := history(3)
	trust, _ := forkedAt(s[0], forgeAfter(s[0], s3)).Follow(fromServer(proven[2]))
	expect(t, "trust", askServers(trust, proven).Known(), trustAt(s[2]).Known())
}

func TestRulesOut(t *testing.T) {
	s, _ := history(1)
	rotated := must(roster.Next(s[0], factsOf(allServers, setOf[ca](1), 1, 0), ""))
	for _, tc := range []struct {
		name            string
		trust           roster.Trust
		ca              ca
		knows, rulesOut bool
	}{
		{"no statement", roster.Trust{}, 0, false, false},
		{"in use", trustAt(rotated), 1, true, false},
		{"dropped", trustAt(rotated), 0, true, true},
		{"dropped after a fork", forkedAt(s[0], rotated), 0, true, true},
		{"a new CA that the thief calls retired", forkedAt(s[0], forgeAfter(s[0], s3)), 1, false, false},
	} {
		expect(t, tc.name, list(tc.trust.KnowsForSure(caID(tc.ca)), tc.trust.RulesOut(caID(tc.ca))), list(tc.knows, tc.rulesOut))
	}
}

func TestAddrs(t *testing.T) {
	s, _ := history(1)
	trust := forkedAt(s[0], forgeAfter(s[0], s3))
	expect(t, "no statement", roster.Trust{}.Addrs(), nil)
	expect(t, "with a fork", trust.Addrs(), list("s3:8300", "s1:8300", "s2:8300", "s3:8300"))
	expect(t, "settled", trust.Settled().Addrs(), list("s3:8300"))
}

func TestEncodeAndDecode(t *testing.T) {
	s, _ := history(2)
	for _, trust := range list(roster.Trust{}, trustAt(s[0]), forkedAt(s[0], s[1])) {
		expect(t, "round trip", roster.DecodeTrust(trust.Encode()), trust)
	}
	for _, damaged := range list("", "{", "null", `{"Current":"x"}`, `{"Current":"{}","Forks":[{"At":"x"}]}`) {
		expect(t, damaged, roster.DecodeTrust([]byte(damaged)), roster.Trust{})
	}
}

func FuzzDecodeTrust(f *testing.F) {
	s, proven := history(2)
	f.Add(forkedAt(s[0], s[1]).Encode(), s[1].Text)
	f.Add([]byte(`{"Current":"null","Forks":[{"At":"{}"}]}`), `{"Number":1,"Servers":[{}]}`)
	f.Fuzz(func(t *testing.T, file []byte, text string) {
		trust := roster.DecodeTrust(file)
		expect(t, "round trip", roster.DecodeTrust(trust.Encode()), trust)
		next, _ := trust.Follow(fromServer(wire.SignedStatement{Text: text, Signatures: proven[1].Signatures}))
		expect(t, "the receiver", trust, roster.DecodeTrust(file))
		next.Addrs()
		next.RulesOut(text)
		missingFrom(proven, next.Known())
	})
}

// FuzzFollow lets the thief of s3 make one offer for each byte of moves. The cluster then publishes one more statement, and the member
// must find its way to it.
func FuzzFollow(f *testing.F) {
	const replay, strip, extend, forge, otherChain, anyText, kinds = 0, 1, 2, 3, 4, 5, 6
	s, proven := history(24)
	f.Add([]byte{forge, otherChain, replay + 3*kinds, extend, anyText}, `{"Chain":"real","Number":99}`)
	f.Add(append(slices.Repeat([]byte{strip}, 17), forge), "")
	f.Fuzz(func(t *testing.T, moves []byte, text string) {
		trust := trustAt(s[0])
		public := min(len(moves)+1, len(s)-1) // a long chain is slow to verify
		for _, move := range moves[:min(len(moves), 32)] {
			offered, next := wire.SignedStatement{Text: text}, trust.Current.Number%uint64(public)
			switch move % kinds {
			case replay:
				offered = proven[int(move/kinds)%public]
			case strip:
				offered = signedBy(s[next])
			case extend:
				offered = proven[next]
			case forge:
				if fake := forgeAfter(trust.Current, s3); fake != nil {
					offered = signedBy(fake, s3)
				}
			case otherChain:
				offered = signedBy(forgeAfter(nil, s3))
			}
			trust, _ = trust.Follow(fromServer(offered))
		}
		expect(t, "trust", askServers(trust, proven[:public+1]).Known(), trustAt(s[public]).Known())
	})
}
