package roster_test

import (
	"slices"
	"testing"

	"lictor/agent/trust/roster"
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

// answerOf returns the offer of a server with a valid certificate, whose newest statement is at.
func answerOf(n node, at *roster.Statement, offered ...wire.SignedStatement) roster.Offer {
	return roster.Offer{Statements: offered, Newest: at.Ref(), Key: keyOf(n).id, FromServer: true}
}

func withLeader(o roster.Offer) roster.Offer {
	o.HasLeader = true
	return o
}

func TestFollow(t *testing.T) {
	s, proven := history(3)
	fake := forgeAfter(s[0], s3)
	copiedSignature := signedBy(fake, s3)
	copiedSignature.Signatures[keyOf(s1).id] = keyOf(s3).sign(fake.Text)
	handMade := must(roster.Next(nil, roster.Facts{}, "real"))
	afterHandMade := must(roster.Next(handMade, roster.Facts{Signer: "new"}, ""))
	for _, tc := range []struct {
		name    string
		current *roster.Statement
		offer   roster.Offer
		want    *roster.Statement
	}{
		{"the first statement, from a server", nil, fromServer(proven[2]), s[2]},
		{"the first statement, from anybody", nil, fromAnybody(proven...), nil},
		{"a proven chain", s[0], fromAnybody(proven...), s[2]},
		{"an empty offer", s[0], fromServer(), s[0]},
		{"a malformed text", s[0], fromServer(proven[1], wire.SignedStatement{}), s[1]},
		{"one signature", s[0], fromServer(signedBy(fake, s3)), s[0]},
		{"one signature under two IDs", s[0], fromServer(copiedSignature), s[0]},
		{"signatures of clients", s[0], fromServer(signedBy(fake, c1, c2)), s[0]},
		{"signatures of another text", s[0], fromServer(wire.SignedStatement{Text: fake.Text, Signatures: proven[1].Signatures}), s[0]},
		{"a gap", s[0], fromServer(proven[2]), s[0]},
		{"a replay", s[2], fromServer(proven[:2]...), s[2]},
		{"a better signed chain in place of the one that was followed", fake, fromServer(proven...), fake},
		{"nobody can sign, from a server", handMade, fromServer(signedBy(afterHandMade)), afterHandMade},
		{"nobody can sign, from anybody", handMade, fromAnybody(signedBy(afterHandMade)), handMade},
	} {
		expect(t, tc.name, roster.Follow(tc.current, tc.offer).Ref(), tc.want.Ref())
	}
}

// Each of three servers has signed, has not signed, or has a forged signature. Two valid ones prove a statement, in any position.
func TestFollowNeedsAMajority(t *testing.T) {
	s, _ := history(2)
	for combination := range 3 * 3 * 3 {
		signed, valid, rest := signedBy(s[1]), 0, combination
		for server := range allServers.all {
			switch key := keyOf(server); rest % 3 {
			case 1:
				signed.Signatures[key.id] = key.sign(signed.Text)
				valid++
			case 2:
				signed.Signatures[key.id] = keyOf(c1).sign(signed.Text)
			}
			rest /= 3
		}
		if follows := roster.Follow(s[0], fromServer(signed)) != s[0]; follows != (valid >= 2) {
			t.Errorf("combination %d, with %d valid signatures: follows = %t", combination, valid, follows)
		}
	}
}

func TestDecide(t *testing.T) {
	s, proven := history(3)
	recovered := must(roster.Next(s[0], factsOf(setOf(s1), setOf[ca](0), 0, 0), ""))
	fake := forgeAfter(s[0], s3)
	survivor, thief := withLeader(answerOf(s1, recovered, signedBy(recovered, s1))), withLeader(answerOf(s3, fake, signedBy(fake, s3)))
	afterRecovery := must(roster.Next(recovered, factsOf(setOf(s1), setOf[ca](0), 0, 7), ""))
	wentBack := withLeader(answerOf(s1, afterRecovery, signedBy(afterRecovery, s1)))
	newCA := must(roster.Next(s[1], factsOf(allServers, setOf[ca](1), 1, 2), ""))
	type timing string
	const waits, isSure timing = "it waits", "it is sure"
	for _, tc := range []struct {
		name         string
		current      *roster.Statement
		offers       []roster.Offer
		timing       timing
		member, peer *roster.Statement // what a member and another datacenter follow in the end
	}{
		{"nobody answers", s[0], nil, isSure, s[0], s[0]},
		{"a proof wins, after the thief", s[0], list(thief, fromAnybody(proven...)), isSure, s[2], s[2]},
		{"a proof wins, before the thief", s[0], list(fromAnybody(proven[1]), thief), isSure, s[1], s[1]},
		{"a majority confirms", s[0], list(thief, answerOf(s1, s[0]), answerOf(s2, s[0])), isSure, s[0], s[0]},
		{"one with a leader confirms", s[0], list(thief, withLeader(answerOf(s1, s[0]))), isSure, s[0], s[0]},
		{"one without a leader confirms, twice", s[0], list(survivor, answerOf(s2, s[0]), answerOf(s2, s[0])), waits, recovered, recovered},
		{"an outsider confirms", s[0], list(survivor, withLeader(answerOf(c1, s[0]))), waits, recovered, recovered},
		{"the others are silent", s[0], list(survivor), waits, recovered, recovered},
		{"all have moved on", s[0], list(survivor, answerOf(s2, recovered), answerOf(s3, recovered)), isSure, recovered, recovered},
		{"all but one have moved on", s[0], list(survivor, answerOf(s2, recovered), answerOf(s3, s[0])), waits, recovered, recovered},
		{"two directions", s[0], list(survivor, thief), isSure, s[0], s[0]},
		{"signed by one, from anybody", s[0], list(fromAnybody(signedBy(recovered, s1))), waits, recovered, recovered},
		{"not signed, from anybody", s[0], list(fromAnybody(signedBy(recovered))), isSure, s[0], s[0]},
		{"an older disk", s[2], list(withLeader(answerOf(s1, s[0], proven[0]))), isSure, s[2], s[0]},
		{"an older disk without a leader", s[2], list(answerOf(s1, s[0], proven[0])), isSure, s[2], s[2]},
		{"an older disk whose numbers have grown again", s[1], list(wentBack), isSure, s[1], afterRecovery},
		{"an older disk with a retired CA", newCA, list(wentBack), isSure, newCA, newCA},
	} {
		t.Run(tc.name, func(t *testing.T) {
			atOnce, mustWait := roster.Decide(tc.current, tc.offers, roster.Asker{})
			if expect(t, "it must wait", mustWait, tc.timing == waits); mustWait {
				expect(t, "meanwhile", atOnce.Ref(), tc.current.Ref())
			} else {
				expect(t, "at once", atOnce.Ref(), tc.member.Ref())
			}
			for isDatacenter, want := range map[bool]*roster.Statement{false: tc.member, true: tc.peer} {
				got, mustWait := roster.Decide(tc.current, tc.offers, roster.Asker{HasWaited: true, IsDatacenter: isDatacenter})
				expect(t, "after the wait", list[any](isDatacenter, got.Ref(), mustWait), list[any](isDatacenter, want.Ref(), false))
			}
		})
	}
}

func TestMakesMembersWait(t *testing.T) {
	s, _ := history(2)
	handMade := must(roster.Next(nil, roster.Facts{}, "real"))
	restored := must(roster.Next(s[0], roster.Facts{MinNumber: wire.RestoreJump}, ""))
	for _, tc := range []struct {
		name       string
		last, next *roster.Statement
		signatures int
		want       bool
	}{
		{"the first statement", nil, s[0], 0, false},
		{"a majority", s[0], s[1], 2, false},
		{"no majority", s[0], s[1], 1, true},
		{"nobody can sign", handMade, s[1], 0, false},
		{"a restore", s[0], restored, 3, true},
		{"a restore before the first statement", nil, restored, 0, true},
	} {
		expect(t, tc.name, tc.last.MakesMembersWait(tc.next, tc.signatures), tc.want)
	}
}

func TestEncodeAndDecode(t *testing.T) {
	s, _ := history(1)
	expect(t, "round trip", roster.DecodeTrust(roster.EncodeTrust(s[0])), s[0])
	for _, damaged := range list("", "{", "null", `{"Current":"x"}`, `{"Current":""}`) {
		expect(t, damaged, roster.DecodeTrust([]byte(damaged)), nil)
	}
}

// Whatever a member has stored, and whatever it is offered, its number does not go down.
func FuzzDecodeTrust(f *testing.F) {
	s, proven := history(2)
	f.Add(roster.EncodeTrust(s[0]), s[1].Text)
	f.Add([]byte(`{"Current":"null","Forks":[{"At":"{}"}]}`), `{"Number":1,"Servers":[{}]}`)
	f.Fuzz(func(t *testing.T, file []byte, text string) {
		current := roster.DecodeTrust(file)
		offer := withLeader(fromServer(wire.SignedStatement{Text: text, Signatures: proven[1].Signatures}))
		next, _ := roster.Decide(current, list(offer), roster.Asker{HasWaited: true})
		if next != current && current != nil && next.Number <= current.Number {
			t.Errorf("from %d to %d", current.Number, next.Number)
		}
		next.Addrs()
		missingFrom(proven, next.Ref())
	})
}

// FuzzFollow lets the thief of s3 make one offer for each byte of moves, while the member also reaches an honest server. The member must
// stay on the cluster's chain.
func FuzzFollow(f *testing.F) {
	const replay, strip, extend, forge, otherChain, anyText, kinds = 0, 1, 2, 3, 4, 5, 6
	s, proven := history(24)
	f.Add([]byte{forge, otherChain, replay + 3*kinds, extend, anyText}, `{"Chain":"real","Number":99999}`)
	f.Add(append(slices.Repeat([]byte{strip}, 17), forge), "")
	f.Fuzz(func(t *testing.T, moves []byte, text string) {
		current := s[0]
		for published, move := range moves[:min(len(moves), len(s)-1)] {
			offered := wire.SignedStatement{Text: text}
			switch move % kinds {
			case replay:
				offered = proven[int(move/kinds)%(published+1)]
			case strip:
				offered = signedBy(s[published+1], s3)
			case extend:
				offered = proven[published]
			case forge:
				offered = signedBy(forgeAfter(current, s3), s3)
			case otherChain:
				offered = signedBy(forgeAfter(nil, s3))
			}
			honest := withLeader(answerOf(s1, s[published], missingFrom(proven[:published+1], current.Ref())...))
			current, _ = roster.Decide(current, list(withLeader(answerOf(s3, current, offered)), honest), roster.Asker{HasWaited: true})
			expect(t, "the statement", current.Ref(), s[published].Ref())
		}
	})
}
