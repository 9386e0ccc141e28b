package roster_test

import (
	"math"
	"slices"
	"testing"
	"time"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
)

var today = time.Unix(1.8e9, 0)

// change is something that happens to a cluster of three servers, with the CA 0 and the gossip key 0.
type change = func(*roster.Facts)

func keyrings(keys ...gossipKey) change {
	return func(f *roster.Facts) {
		f.Keyrings = list[[]string](nil)
		for _, k := range keys {
			f.Keyrings[0] = append(f.Keyrings[0], keyID(k))
		}
	}
}

func signerOf(cas set[ca], signer ca) change {
	return func(f *roster.Facts) { f.CAs, f.Signer = bundleOf(cas), caID(signer) }
}

func servers(nodes ...node) change {
	return func(f *roster.Facts) { f.Servers = serversOf(setOf(nodes...)) }
}

func revoking(f *roster.Facts) { f.Revocations = list(&wire.Revocation{Node: "c2"}) }

// newestAfter returns the statement of that cluster after some changes.
func newestAfter(changes ...change) *roster.Statement {
	facts := factsOf(allServers, setOf[ca](0), 0, 0)
	s := must(roster.Next(nil, facts, "real"))
	for _, apply := range changes {
		apply(&facts)
		s = must(roster.Next(s, facts, ""))
	}
	return s
}

func shown(s *roster.Statement, signers ...node) *wire.SignedStatement {
	return new(signedBy(s, signers...))
}

// The leader jumps if it has lost no trust. If it jumps for another member, then a member follows under the same condition.
func TestJumpLosesNoTrust(t *testing.T) {
	leaves, returns := servers(s1, s2), servers(s1, s2, s3)
	newKey, oldKeyGone := keyrings(1, 0), keyrings(1)
	newCA, oldCAGone := signerOf(setOf[ca](0, 1), 1), signerOf(setOf[ca](1), 1)
	for _, tc := range []struct {
		name         string
		newest, lost *roster.Statement
		jumps        bool
	}{
		{"a server has left", newestAfter(), newestAfter(leaves), true},
		{"a server has come back", newestAfter(), newestAfter(leaves, returns), true},
		{"the numbers have grown again", newestAfter(servers(s1, s3), returns, leaves), newestAfter(leaves), true},
		{"a new key since the rollback", newestAfter(newKey, oldKeyGone), newestAfter(leaves), true},
		{"a new CA since the rollback", newestAfter(newCA, oldCAGone), newestAfter(leaves), true},
		{"a revocation since the rollback", newestAfter(revoking), newestAfter(leaves), false},
		{"a lost revocation", newestAfter(), newestAfter(leaves, revoking), false},
		{"a lost key", newestAfter(), newestAfter(newKey), false},
		{"a lost key, and another new one", newestAfter(keyrings(2)), newestAfter(newKey), false},
		{"the lost removal of a key", newestAfter(newKey), newestAfter(newKey, oldKeyGone), false},
		{"the lost return to a key", newestAfter(newKey), newestAfter(newKey, keyrings(0, 1)), false},
		{"a lost CA", newestAfter(), newestAfter(newCA), false},
		{"the lost end of a CA", newestAfter(newCA), newestAfter(newCA, oldCAGone), false},
		{"a lost theft of the CA", newestAfter(newCA), newestAfter(newCA, func(f *roster.Facts) { f.StolenCAs = list(caID(0)) }), false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			proof := shown(tc.lost, s1, s2)
			expect(t, "it is admitted", tc.newest.Admits(proof), tc.jumps)
			expect(t, "the leader jumps", tc.newest.Jump(proof, "b", today) != nil, tc.jumps)

			harmless := tc.newest.BranchOff(tc.newest.Ref(), tc.newest.Branch)
			jump := tc.newest.Jump(shown(harmless, s1, s2, s3), "b", today)
			want := map[bool]*roster.Statement{true: jump, false: tc.lost}[tc.jumps]
			expect(t, "with a proof", roster.Follow(tc.lost, fromAnybody(signedBy(jump, s1, s2))).Ref(), want.Ref())
			for _, offered := range list(jump, jump.BranchOff(jump.Ref(), "later")) {
				got, _ := roster.Decide(tc.lost, list(withLeader(answerOf(s1, offered, signedBy(offered)))), roster.Asker{HasWaited: true})
				expect(t, "without a proof, it follows", got != tc.lost, tc.jumps)
			}
			expect(t, "a member that has missed nothing", roster.Follow(tc.newest, fromAnybody(signedBy(jump, s1, s2, s3))).Ref(), jump.Ref())
			expect(t, "with too few signatures", roster.Follow(tc.lost, fromServer(signedBy(jump, s1))).Ref(), tc.lost.Ref())
		})
	}
}

func TestJumpNeedsSignatures(t *testing.T) {
	three, two, lost := newestAfter(), newestAfter(servers(s1, s2)), newestAfter(servers(s1, s3), servers(s1, s2, s3))
	numbered := func(number uint64) *roster.Statement {
		facts := factsOf(allServers, setOf[ca](0), 0, 0)
		facts.MinNumber = number
		return must(roster.Next(three, facts, ""))
	}
	otherChain := must(roster.Next(nil, factsOf(allServers, setOf[ca](0), 0, 0), "other"))
	for _, tc := range []struct {
		name   string
		newest *roster.Statement
		shown  *wire.SignedStatement
		jumps  bool
	}{
		{"two of three", three, shown(lost, s1, s3), true},
		{"one of two", two, shown(lost, s1), true},
		{"one of three", three, shown(lost, s3), false},
		{"a server that was evicted", two, shown(lost, s3), false},
		{"clients", three, shown(lost, c1, c2), false},
		{"nobody", three, shown(lost), false},
		{"servers without keys", newestAfter(servers()), shown(lost, s1, s2), false},
		{"signatures for another number", three, &wire.SignedStatement{Text: numbered(99).Text, Signatures: shown(lost, s1, s2).Signatures}, false},
		{"another chain", three, shown(otherChain, s1, s2), false},
		{"the highest number", three, shown(numbered(math.MaxUint64), s1, s2), false},
		{"a malformed text", three, &wire.SignedStatement{Text: "{"}, false},
		{"no signed statement", three, nil, false},
		{"a cluster without statements", nil, shown(lost, s1, s2), false},
	} {
		expect(t, tc.name, tc.newest.Jump(tc.shown, "b", today) != nil, tc.jumps)
	}
}

func TestNumberOfAJump(t *testing.T) {
	newest, early, late := newestAfter(), newestAfter(servers(s1, s2)), newestAfter(servers(s1, s2), servers(s1, s2, s3))
	jump := newest.Jump(shown(early, s1, s2), "b", today)
	for _, lost := range list(early, late) {
		expect(t, "it is still admitted", jump.Admits(shown(lost, s1, s2)), true)
		expect(t, "a second jump", jump.Jump(shown(lost, s1, s2), "c", today.Add(time.Hour)), nil)
		expect(t, "a branch after the jump", jump.BranchOff(lost.Ref(), "c"), nil)
		expect(t, "the jump is longer than the kept statements", jump.Number-lost.Number >= roster.Kept, true)
	}
	for name, now := range map[string]time.Time{"the same time": today, "a clock before 1970": {}} {
		again := newest.Jump(shown(jump, s1, s2), "c", now)
		expect(t, "after a second rollback, with "+name, roster.Follow(jump, fromAnybody(signedBy(again, s1, s2))).Ref(), again.Ref())
		expect(t, "a restore is far ahead", wire.NumberAfterRestore(newest.Number, today) > again.Number+roster.Kept, true)
	}
}

func TestMissingAcrossJumps(t *testing.T) {
	stored := map[uint64]*wire.SignedStatement{}
	var published []*roster.Statement
	publish := func(s *roster.Statement) *roster.Statement {
		stored[s.Number], published = &wire.SignedStatement{Text: s.Text}, append(published, s)
		return s
	}
	repeat := func(s *roster.Statement) *roster.Statement { return s.BranchOff(s.Ref(), s.Hash) }
	s := publish(repeat(publish(newestAfter())))
	var lost []wire.StatementRef
	for range 2 {
		abandoned := repeat(repeat(s))
		lost = append(lost, abandoned.Ref())
		s = publish(repeat(publish(s.Jump(shown(abandoned, s1, s2), "b", today))))
	}
	check := func(name string, known wire.StatementRef, want ...*roster.Statement) {
		t.Helper()
		var numbers []int
		for _, s := range want {
			numbers = append(numbers, int(s.Number))
		}
		expect(t, name, numbersIn(roster.Missing(known, s.Number, func(n uint64) *wire.SignedStatement { return stored[n] })), numbers)
	}
	check("before both", published[0].Ref(), published[1:]...)
	check("lost at first", lost[0], published[2:]...)
	check("lost later", lost[1], published[4:]...)
	check("no statement", wire.StatementRef{}, s)
	expect(t, "who signs a jump", published[2].NumberBefore(), published[1].Number)
	expect(t, "who signs the next", published[3].NumberBefore(), published[2].Number)
	for range roster.MaxOffered {
		s = publish(repeat(s))
	}
	check("another datacenter may need the newest", lost[1], append(slices.Clone(published[4:4+roster.MaxOffered]), s)...)
}

// The thief replays more statements than the servers have published since the rollback.
func TestReplayOfLostStatements(t *testing.T) {
	s, proven := history(3)
	branch := s[0].BranchOff(s[2].Ref(), "b")
	lostJump := s[0].Jump(shown(s[0].BranchOff(s[0].Ref(), ""), s1, s2), "lost", today)
	honest, thief := withLeader(answerOf(s1, branch, signedBy(branch, s1, s2))), fromAnybody(proven...)
	for _, tc := range []struct {
		name    string
		current *roster.Statement
		offers  []roster.Offer
	}{
		{"after a join token", branch, list(thief)},
		{"a jump that a second rollback has lost", branch, list(fromAnybody(signedBy(lostJump, s1, s2)))},
		{"a member that was off", s[0], list(thief, honest)},
		{"the servers answer first", s[0], list(honest, thief)},
	} {
		got, _ := roster.Decide(tc.current, tc.offers, roster.Asker{HasWaited: true})
		expect(t, tc.name, got.Ref(), branch.Ref())
	}
}

// A member can show its statement after a restart.
func TestSignaturesAreStored(t *testing.T) {
	s, proven := history(2)
	stored := roster.DecodeTrust(roster.EncodeTrust(roster.Follow(s[0], fromAnybody(proven...))))
	expect(t, "the statement", stored.Signed(), &proven[1])
	expect(t, "one stored by an earlier build", readStoredTrust(t).Signed(), nil)
}
