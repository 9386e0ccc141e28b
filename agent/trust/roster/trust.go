package roster

import (
	"encoding/json"
	"slices"
	"time"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file decides which statements a member, or another datacenter, follows. It stores one statement, and replaces it only by one
// with a higher number, unless an operator resets its trust: with a token or, on a server, with peers.json. See Asker for datacenters.
//
// A statement is proven if a majority of the servers in the statement before have signed it. The thief of one server among several cannot
// make such a statement, although he has the key of the CA. Sometimes the honest servers cannot make one either: after the eviction of one
// of two servers, a recovery with peers.json, or a restore into a new cluster. A member follows such a statement only after it has asked
// the other servers. That decision is final: a better signed chain that turns up later may come from servers that were evicted meanwhile.
//
// Servers that have gone back to older disks come forward to their members: see rollback.go.

// Patience is how long a member gives the other servers to answer, before it follows a statement that is not proven.
const Patience = 30 * time.Second

// Offer is the answer of one server to a member that has named its statement.
type Offer struct {
	Statements []wire.SignedStatement // the result of Missing
	Newest     wire.StatementRef      // the server's newest statement
	HasLeader  bool
	Key        string // the ID of the key that the sender has proved to have
	// FromServer means that the sender has the certificate of a server, from a CA that the member accepts.
	FromServer bool
}

// Follow returns the last statement to which an offer proves the way from current, or else current. The word of a server is enough if
// nobody can sign: current is nil, or the servers have hand-made certificates.
func Follow(current *Statement, offer Offer) *Statement {
	if current == nil && offer.FromServer {
		return Last(offer.Statements)
	}
	for _, signed := range offer.Statements {
		s, err := ParseSigned(signed)
		if err != nil || !s.follows(current) {
			continue
		}
		nobodyCanSign := len(current.Servers) == 0
		if current.hasSigners(signed, current.Majority()) || (nobodyCanSign && offer.FromServer) {
			current = s
		}
	}
	return current
}

// FollowLog is Follow for a server that reads its own log, which needs no proof.
func FollowLog(current *Statement, offered []wire.SignedStatement) *Statement {
	if s := Last(offered); s.Ref().Number > current.Ref().Number {
		return s
	}
	return current
}

// Last returns the last statement of a list, or nil if the list is empty or that statement is malformed.
func Last(list []wire.SignedStatement) *Statement {
	if len(list) == 0 {
		return nil
	}
	s, _ := ParseSigned(list[len(list)-1])
	return s
}

// Asker describes the caller of Decide.
type Asker struct {
	HasWaited bool // for Patience
	// IsDatacenter means that the caller is the leader of another datacenter. It also follows servers that have gone back to an older
	// disk, unless they bring back a retired CA. It takes nothing else from them that could be out of date.
	IsDatacenter bool
}

// Decide returns the statement that a member follows after it has asked all servers. If that is not current, the member should ask again.
// mustWait means that there is a statement without a proof, and that a server in current may know better. The member asks again when a
// silent server answers, and after Patience.
func Decide(current *Statement, offers []Offer, asker Asker) (next *Statement, mustWait bool) {
	next = current
	for _, offer := range offers {
		if s := Follow(current, offer); s.outranks(next, current) {
			next = s
		}
	}
	if next != current || current == nil || current.isConfirmed(offers) {
		return next, false
	}
	switch unproven := current.onlyUnproven(offers, asker); {
	case unproven == nil:
		return current, false
	case !asker.HasWaited && !current.isLeftByAll(offers):
		return current, true
	default:
		return unproven, false
	}
}

// outranks reports whether a member at current prefers s to other, if both are proven. They are usually of one history. If not, then the
// servers have gone back, and somebody replays what they have lost. The history in which they have learned of that loss wins.
func (s *Statement) outranks(other, current *Statement) bool {
	if current != nil && (s.Branch == current.Branch) != (other.Branch == current.Branch) {
		return s.Branch != current.Branch
	}
	return s.Ref().Number > other.Ref().Number
}

// isConfirmed reports whether the servers in s still work as a cluster at s: a majority of them is there, or one that has a leader.
func (s *Statement) isConfirmed(offers []Offer) bool {
	keys := map[string]bool{} // a server may answer at several addresses
	for _, offer := range offers {
		if offer.Newest != s.Ref() || !s.HasServer(offer.Key) {
			continue
		}
		if keys[offer.Key] = true; offer.HasLeader {
			return true
		}
	}
	return len(keys) >= s.Majority()
}

// onlyUnproven returns the statement without a proof that the offers lead to from s. It returns nil if there is none, and also if they
// lead in different directions, because one of those is a thief's.
func (s *Statement) onlyUnproven(offers []Offer, asker Asker) (only *Statement) {
	for _, offer := range offers {
		switch next := s.unprovenIn(offer, asker); {
		case next == nil:
		case only == nil, next.Hash == only.Hash:
			only = next
		case next.follows(s) || only.follows(s) || next.Chain != only.Chain:
			return nil
		case next.Number > only.Number: // two servers of one cluster, of which one lags
			only = next
		}
	}
	return only
}

// unprovenIn returns the successor of s in an offer, if at least one known server stands for it. A server may also offer a statement that is
// so far ahead that the cluster cannot have those in between. Any other statement belongs to a history that the member has not lived
// through, and that may lack its revocations.
func (s *Statement) unprovenIn(offer Offer, asker Asker) *Statement {
	for _, signed := range offer.Statements {
		next, err := ParseSigned(signed)
		if err != nil {
			continue
		}
		isBackedSuccessor := next.follows(s) && (offer.FromServer || s.hasSigners(signed, 1))
		isBeyondKeptStatements := offer.FromServer && next.isFarAheadOf(s.Number) && !next.skips(s)
		// The servers of another datacenter may have gone back to older disks. Only a datacenter follows them, and never to a retired CA.
		hasGoneBack := offer.FromServer && offer.HasLeader && next.Ref() == offer.Newest && next.Hash != s.Hash
		isAcceptableRollback := asker.IsDatacenter && hasGoneBack && !Overlap(Fingerprints(next.CAs), s.RetiredCAs)
		if isBackedSuccessor || isBeyondKeptStatements || isAcceptableRollback {
			return next
		}
	}
	return nil
}

// isLeftByAll reports whether all servers in s have answered, and are at later statements. One that is still at s may be about to find
// its leader again.
func (s *Statement) isLeftByAll(offers []Offer) bool {
	return !slices.ContainsFunc(s.Servers, func(server wire.StatementServer) bool {
		return !slices.ContainsFunc(offers, func(o Offer) bool { return o.Key == tlsutil.KeyID(server.Key) && o.Newest.Number > s.Number })
	})
}

// MakesMembersWait reports whether members need Patience to get from s, which may be nil, to next, which has this many signatures.
func (s *Statement) MakesMembersWait(next *Statement, signatures int) bool {
	if jumps := next.Number > s.Ref().Number+1; jumps || s == nil {
		return jumps
	}
	return len(s.Servers) > 0 && signatures < s.Majority()
}

// follows reports whether s is a successor of last, which may be nil. The statement at the end of a jump also follows those
// statements of the lost branch whose trust it keeps. It follows no later branch, because a second rollback can lose the jump too.
func (s *Statement) follows(last *Statement) bool {
	if last == nil || s.Chain != last.Chain {
		return false
	}
	if jump, hasJumped := s.jumpPast(last.Number); hasJumped && jump.To == s.Number {
		return s.Previous == last.Hash || (jump.LostBranch == last.Branch && s.keepsTrustOf(last))
	}
	return s.Previous == last.Hash && s.Number == last.Number+1
}

// isFarAheadOf reports whether the cluster of s no longer keeps the statements that follow the one with a number.
func (s *Statement) isFarAheadOf(number uint64) bool {
	return s.Number > number && s.Number-number >= Kept
}

// storedTrust is the format in which a member stores its statement. The files of earlier builds also have Forks, which do not count.
type storedTrust struct {
	Current    string
	Signatures map[string][]byte `json:",omitempty"`
}

// EncodeTrust returns the stored form of a statement.
func EncodeTrust(s *Statement) []byte {
	text, _ := json.Marshal(storedTrust{s.Text, s.Signatures}) // strings and bytes always encode
	return text
}

// DecodeTrust is the reverse of EncodeTrust. For a text that is missing or damaged it returns nil, with which a member takes the newest
// statement of a server that its CAs verify.
func DecodeTrust(text []byte) *Statement {
	var stored storedTrust
	if json.Unmarshal(text, &stored) != nil {
		return nil
	}
	s, _ := ParseSigned(wire.SignedStatement{Text: stored.Current, Signatures: stored.Signatures})
	return s
}
