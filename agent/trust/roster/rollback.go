package roster

import (
	"math"
	"slices"
	"time"

	"lictor/rpc/wire"
)

// This file decides what the leader does after a rollback: the servers have gone back to older disks, and have lost statements that members
// follow. The lost statements stay properly signed, so a thief can replay them to any agent that is at the statement before them. That is
// why agents never go back, and why the servers leave that statement as soon as they learn of the loss:
//
//   - If a member proves that they have lost no trust, their numbers jump ahead of the lost ones, as after a restore. Members follow.
//   - Otherwise they begin a new branch with the next number. The members that have a lost statement need join tokens, and then start on
//     that branch.

// maxJumps limits wire.Statement.Jumps.
const maxJumps = 16

// maxLostNumber keeps a jump from overflowing. No cluster gets that far.
const maxLostNumber = math.MaxUint64 / 2

// Admits reports whether the leader at s leads a member from the statement that it shows, which the cluster has not published, to its own
// without a join token. That statement must be of the same chain, at least half of the servers in s must have signed it, and s must keep its
// trust. Half is enough, because one of two servers signs alone while the other restarts. s and shown may be nil.
func (s *Statement) Admits(shown *wire.SignedStatement) bool { return s.admitted(shown) != nil }

// admitted returns the parsed statement if s admits it, and otherwise nil.
func (s *Statement) admitted(shown *wire.SignedStatement) *Statement {
	if s == nil || shown == nil {
		return nil
	}
	lost, err := Parse(shown.Text)
	if err != nil || lost.Chain != s.Chain || lost.Number > maxLostNumber || !s.keepsTrustOf(lost) {
		return nil
	}
	if half := (len(s.Servers) + 1) / 2; half == 0 || !s.hasSigners(*shown, half) {
		return nil
	}
	return lost
}

// Jump returns the statement with which the leader at s jumps ahead of one that it admits. It says the same as s, and has the new ID branch.
// The result is nil if s does not admit the statement, or is so far ahead that the member follows it already. So one jump answers all
// statements that were lost, and no member can cause a second one.
//
// The time puts the jump after a second rollback ahead of the first. It counts in seconds, so that wire.NumberAfterRestore is ahead of both.
func (s *Statement) Jump(shown *wire.SignedStatement, branch string, now time.Time) *Statement {
	lost := s.admitted(shown)
	if lost == nil || s.isFarAheadOf(lost.Number) {
		return nil
	}
	distance := uint64(max(now.Unix(), wire.RestoreJump))
	jump := wire.StatementJump{From: s.Number, To: max(s.Number, lost.Number) + distance, LostBranch: lost.Branch}
	jumps := append(slices.Clone(s.Jumps), jump)
	return s.repeat(jump.To, branch, jumps[max(0, len(jumps)-maxJumps):])
}

// BranchOff returns the statement with which the leader at s leaves a lost statement that it does not admit. It says the same as s, and has
// the new ID branch, so no lost statement can follow it. The result is nil if s is nil, or far ahead of the lost one.
func (s *Statement) BranchOff(lost wire.StatementRef, branch string) *Statement {
	if s == nil || s.isFarAheadOf(lost.Number) {
		return nil
	}
	return s.repeat(s.Number+1, branch, s.Jumps)
}

// repeat returns a successor of s with the same trust.
func (s *Statement) repeat(number uint64, branch string, jumps []wire.StatementJump) *Statement {
	next := s.Statement
	next.Number, next.Previous, next.Branch, next.Jumps = number, s.Hash, branch, jumps
	repeated, _ := Parse(encode(next)) // it has just been encoded
	return repeated
}

// keepsTrustOf reports whether a member that goes from a lost statement to s forgets no CA, revocation or gossip key, and gets no old one
// back. The servers may have replaced the CA or the key since the rollback. Statements do not show which of two lists of revocations is the
// later one, so those must be the same.
func (s *Statement) keepsTrustOf(lost *Statement) bool {
	isUnknownCA := func(ca string) bool { return !slices.Contains(Fingerprints(s.CAs), ca) && !s.Retires(ca) }
	isRetiredNoMore := func(ca string) bool { return !s.Retires(ca) }
	keepsCAs := !slices.ContainsFunc(Fingerprints(lost.CAs), isUnknownCA) && !slices.ContainsFunc(lost.RetiredCAs, isRetiredNoMore)

	isAcceptedAgain := func(key string) bool { return s.ReplacesGossipKey(key) && !slices.Contains(s.RemovedGossipKeys, key) }
	knowsKey := s.GossipKey == lost.GossipKey || (s.ReplacesGossipKey(lost.GossipKey) && !lost.ReplacesGossipKey(s.GossipKey))
	keepsKeys := knowsKey && !slices.ContainsFunc(lost.RemovedGossipKeys, isAcceptedAgain)

	return keepsCAs && keepsKeys && s.Revocations == lost.Revocations
}

// skips reports whether the servers have jumped past a statement of their chain, and s does not keep its trust. Another member has then
// shown them an earlier lost statement, and it may be the very machine whose revocation they have lost.
func (s *Statement) skips(other *Statement) bool {
	_, hasJumped := s.jumpPast(other.Number)
	return hasJumped && s.Chain == other.Chain && !s.keepsTrustOf(other)
}

// jumpPast returns the first jump in s that ends above a number. s may be nil.
func (s *Statement) jumpPast(number uint64) (_ wire.StatementJump, ok bool) {
	if s != nil {
		for _, jump := range s.Jumps {
			if jump.To > number {
				return jump, true
			}
		}
	}
	return wire.StatementJump{}, false
}

// numberAfter returns the number that follows another one in the chain of s, which may be nil.
func (s *Statement) numberAfter(number uint64) uint64 {
	if jump, ok := s.jumpPast(number); ok && jump.From == number {
		return jump.To
	}
	return number + 1
}

// NumberBefore is the number of the statement whose servers sign s.
func (s *Statement) NumberBefore() uint64 {
	if jump, ok := s.jumpPast(s.Number - 1); ok && jump.To == s.Number {
		return jump.From
	}
	return s.Number - 1
}
