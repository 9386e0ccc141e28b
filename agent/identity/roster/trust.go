package roster

import (
	"encoding/json"
	"errors"
	"slices"

	"lictor/rpc/wire"
)

// Trust is what a member, or another datacenter, believes. It is immutable. The zero value believes nothing yet.
//
// A statement is proven if a majority of the servers of the statement before have signed it. A thief with one server of several cannot
// make such a statement, although he has the key of the CA. Sometimes the honest servers cannot make one either: after the eviction of
// one of two servers, a recovery with peers.json, or a restore into a new cluster. So a member also follows a statement that one known
// server vouches for. But it remembers that place as a fork, and goes back there if a proven statement appears for it.
type Trust struct {
	Forks   []Fork     // the oldest first
	Current *Statement // the statement that the member follows
}

// Fork is a place at which a member has followed a statement that is not proven.
type Fork struct {
	At   *Statement // the statement before
	Took string     // the hash of the statement that the member has followed, or "" if later forks were not recorded
}

// maxForks limits Trust.Forks. The oldest ones stay, so that a thief cannot push out the place at which he began to lie.
const maxForks = 16

// Known names the statements in t.
func (t Trust) Known() wire.KnownStatements {
	known := wire.KnownStatements{Current: t.Current.Ref()}
	for _, fork := range t.Forks {
		known.Forks = append(known.Forks, fork.At.Ref())
	}
	return known
}

// Equal reports whether both have the same statements.
func (t Trust) Equal(other Trust) bool {
	return t.Current.Ref() == other.Current.Ref() && slices.Equal(t.Known().Forks, other.Known().Forks)
}

// Settled returns t without its forks. A member settles when no proven statement has appeared for a long time. Otherwise the keys of
// servers that are long gone could always overrule the present ones.
func (t Trust) Settled() Trust { return Trust{Current: t.Current} }

// Addrs returns the RPC addresses of the servers in all statements of t. There may be duplicates.
func (t Trust) Addrs() (addrs []string) {
	if t.Current == nil {
		return nil
	}
	for _, fork := range append([]Fork{{At: t.Current}}, t.Forks...) {
		for _, server := range fork.At.Servers {
			addrs = append(addrs, server.Addr)
		}
	}
	return addrs
}

// RulesOut reports whether a join token that names the CA with this fingerprint is out of date. That is certain only for a CA from before
// the first fork: a thief could call the cluster's new CA retired, to keep the member from using a token.
func (t Trust) RulesOut(ca string) bool { return t.Current.Retires(ca) && t.KnowsForSure(ca) }

// KnowsForSure reports whether the last statement before the first fork names the CA with this fingerprint.
func (t Trust) KnowsForSure(ca string) bool {
	proven := t.Current
	if len(t.Forks) > 0 {
		proven = t.Forks[0].At
	}
	return proven != nil && (proven.Retires(ca) || slices.Contains(Fingerprints(proven.CAs), ca))
}

// Offer is the answer of one server: the result of Missing.
type Offer struct {
	Statements []wire.SignedStatement
	// FromServer means that the sender has proved to be a server, with a certificate that the member accepts before Follow.
	FromServer bool
}

// Follow returns the trust after offers that were all made for t.Known. If the result differs from t, the member should ask again.
// wasMisled means that a proven statement has overruled one that t follows, so that the member may have taken files from a thief.
func (t Trust) Follow(offers ...Offer) (next Trust, wasMisled bool) {
	next = t
	for _, offer := range offers {
		// An earlier offer may have retired the CA of the sender's certificate.
		isVouched := offer.FromServer && next.Equal(t)
		var last *Statement
		for _, signed := range offer.Statements {
			s, err := Parse(signed.Text)
			if err != nil {
				break
			}
			last = s
			if i := next.forkDecidedBy(s, signed); i >= 0 {
				wasMisled = wasMisled || t.overruledBy(s)
				next = next.decide(i, s)
			} else {
				next = next.extend(s, signed, isVouched)
			}
		}
		if isVouched && last != nil && next.Equal(t) {
			next = t.jumpTo(last)
		}
	}
	return next, wasMisled
}

// forkDecidedBy returns the position of the fork for which s is proven, or -1.
func (t Trust) forkDecidedBy(s *Statement, signed wire.SignedStatement) int {
	return slices.IndexFunc(t.Forks, func(f Fork) bool { return s.follows(f.At) && f.At.Signers(signed) >= f.At.Majority() })
}

// overruledBy reports whether t has followed another statement in place of s.
func (t Trust) overruledBy(s *Statement) bool {
	return slices.ContainsFunc(t.Forks, func(f Fork) bool { return s.follows(f.At) && f.Took != s.Hash })
}

// decide returns t after s was proven for the fork at position i.
func (t Trust) decide(i int, s *Statement) Trust {
	if t.Forks[i].Took == s.Hash {
		return Trust{slices.Delete(slices.Clone(t.Forks), i, i+1), t.Current}
	}
	return Trust{t.Forks[:i], s}
}

// extend returns t with s as its current statement, if s is the next one, and at least one known server stands for it.
func (t Trust) extend(s *Statement, signed wire.SignedStatement, isVouched bool) Trust {
	if !s.follows(t.Current) {
		return t
	}
	switch signers := t.Current.Signers(signed); {
	case signers >= t.Current.Majority():
		return Trust{t.Forks, s}
	case signers > 0, isVouched:
		return t.fork(s)
	}
	return t
}

// jumpTo returns t after a server has offered s, to which no chain leads. The member follows its servers, but never back to an earlier
// number of the same chain.
func (t Trust) jumpTo(s *Statement) Trust {
	if t.Current != nil && s.Chain == t.Current.Chain && s.Number <= t.Current.Number {
		return t
	}
	return t.fork(s)
}

// fork returns t with s as its current statement, although s is not proven.
func (t Trust) fork(s *Statement) Trust {
	nobodyCanSign := t.Current == nil || len(t.Current.Servers) == 0 // servers with hand-made certificates sign nothing
	if nobodyCanSign {
		return Trust{t.Forks, s}
	}
	if len(t.Forks) >= maxForks { // the last fork stands for this one too, so any proof for it must take the member back
		forks := slices.Clone(t.Forks)
		forks[len(forks)-1].Took = ""
		return Trust{forks, s}
	}
	return Trust{append(slices.Clip(t.Forks), Fork{t.Current, s.Hash}), s}
}

// follows reports whether s is a successor of last, which may be nil.
func (s *Statement) follows(last *Statement) bool {
	return last != nil && s.Previous == last.Hash && s.Number == last.Number+1 && s.Chain == last.Chain
}

// storedTrust is a Trust with the texts of its statements.
type storedTrust struct {
	Forks   []storedFork `json:",omitempty"`
	Current string
}

type storedFork struct{ At, Took string }

// Encode returns t in JSON.
func (t Trust) Encode() []byte {
	var stored storedTrust
	if t.Current != nil {
		stored.Current = t.Current.Text
	}
	for _, fork := range t.Forks {
		stored.Forks = append(stored.Forks, storedFork{fork.At.Text, fork.Took})
	}
	text, _ := json.Marshal(stored) // texts always encode
	return text
}

// DecodeTrust is the reverse of Encode. For a text that is missing or damaged it returns the zero value, with which a member takes the
// newest statement of a server that its CAs verify.
func DecodeTrust(text []byte) (t Trust) {
	var stored storedTrust
	err := json.Unmarshal(text, &stored)
	if err == nil {
		t.Current, err = Parse(stored.Current)
	}
	for _, fork := range stored.Forks {
		at, parseErr := Parse(fork.At)
		t.Forks, err = append(t.Forks, Fork{at, fork.Took}), errors.Join(err, parseErr)
	}
	if err != nil {
		return Trust{}
	}
	return t
}
