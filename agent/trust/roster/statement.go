package roster

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"

	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Statement is a parsed trust statement. It is immutable.
type Statement struct {
	wire.Statement
	Text, Hash string
	Signatures map[string][]byte // those with which it has arrived, if any: see wire.SignedStatement
}

// Parse parses the text of a statement. It does not verify anything.
func Parse(text string) (*Statement, error) {
	s := &Statement{Text: text, Hash: hashOf(text)}
	if err := json.Unmarshal([]byte(text), &s.Statement); err != nil {
		return nil, fmt.Errorf("a trust statement is malformed: %w", err)
	}
	return s, nil
}

// ParseSigned is like Parse, and keeps the signatures.
func ParseSigned(signed wire.SignedStatement) (*Statement, error) {
	s, err := Parse(signed.Text)
	if err == nil {
		s.Signatures = signed.Signatures
	}
	return s, err
}

// Signed is the reverse of ParseSigned. It returns nil if s is nil, or has no signatures.
func (s *Statement) Signed() *wire.SignedStatement {
	if s == nil || len(s.Signatures) == 0 {
		return nil
	}
	return &wire.SignedStatement{Text: s.Text, Signatures: s.Signatures}
}

func hashOf(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// Ref names s, which may be nil.
func (s *Statement) Ref() wire.StatementRef {
	if s == nil {
		return wire.StatementRef{}
	}
	return wire.StatementRef{Number: s.Number, Hash: s.Hash}
}

// HasServer reports whether one of the servers in s has the identity key with this ID. s may be nil.
func (s *Statement) HasServer(keyID string) bool {
	return s != nil && slices.ContainsFunc(s.Servers, func(server wire.StatementServer) bool { return tlsutil.KeyID(server.Key) == keyID })
}

// KeyOf returns the identity key of the server with a node ID, or nil. s may be nil.
func (s *Statement) KeyOf(id string) []byte {
	if s == nil {
		return nil
	}
	for _, server := range s.Servers {
		if server.ID == id {
			return server.Key
		}
	}
	return nil
}

// Retires reports whether the CA with this fingerprint no longer proves that a peer is a server. s may be nil.
func (s *Statement) Retires(ca string) bool { return s != nil && slices.Contains(s.RetiredCAs, ca) }

// Outdates reports whether an agent that trusts the CAs with these fingerprints is behind s: it lacks the CA that signs, or has one that
// the cluster has dropped. s may be nil.
func (s *Statement) Outdates(trusted []string) bool {
	if s == nil {
		return false
	}
	isDropped := func(ca string) bool { return s.Retires(ca) && !slices.Contains(Fingerprints(s.CAs), ca) }
	return !slices.Contains(trusted, s.Signer) || slices.ContainsFunc(trusted, isDropped)
}

// RevokesToken reports whether s lists the join token with this ID as revoked. s may be nil.
func (s *Statement) RevokesToken(id string) bool {
	return s != nil && slices.Contains(s.RevokedTokens, id)
}

// Majority returns how many servers of s must sign the next statement.
func (s *Statement) Majority() int { return len(s.Servers)/2 + 1 }

// hasSigners reports whether enough servers of s have signed next. needed must be positive. It stops at that number, because every member
// verifies every statement.
func (s *Statement) hasSigners(next wire.SignedStatement, needed int) bool {
	for _, server := range s.Servers {
		signature := next.Signatures[tlsutil.KeyID(server.Key)]
		if signature == nil || !tlsutil.IsStatementSignature(server.Key, next.Text, signature) {
			continue
		}
		if needed--; needed == 0 {
			return true
		}
	}
	return false
}

// HasEnough reports whether the statement after s, which has this many signatures, needs no further ones. It needs a majority of the servers in
// s, unless too few of them are left among present. s is nil before the first statement.
func (s *Statement) HasEnough(signatures int, present []wire.StatementServer) bool {
	if s == nil {
		return true
	}
	remaining := 0
	for _, server := range present {
		if s.HasServer(tlsutil.KeyID(server.Key)) {
			remaining++
		}
	}
	if remaining < s.Majority() {
		return signatures >= min(remaining, 1) // without any signature, a member that was off could not follow
	}
	return signatures >= s.Majority()
}

// Addrs returns the RPC addresses of the servers in s, which may be nil.
func (s *Statement) Addrs() (addrs []string) {
	if s == nil {
		return nil
	}
	for _, server := range s.Servers {
		addrs = append(addrs, server.Addr)
	}
	return addrs
}

// Facts are what the leader puts into a statement.
type Facts struct {
	CAs, Signer string // see wire.Statement
	// StolenCAs is the result of ReplacedCAs. ConfiguredCAs are in the leader's own configuration: the cluster cannot retire those.
	StolenCAs, ConfiguredCAs []string
	Servers                  []wire.StatementServer // ordered by ID
	Revocations              []*wire.Revocation
	RevokedTokens            []string // the oldest first. They alone are no reason for a statement
	// Keyrings has the keyring of each voter in Raft, or nil for one that does not answer. Change is the running change of the key.
	Keyrings [][]string
	Change   wire.KeyChange
	// MinNumber is the lowest number that the newest statement may have: see wire.NumberAfterRestore.
	MinNumber uint64
}

// maxRevokedTokens limits wire.Statement.RevokedTokens.
const maxRevokedTokens = 64

// Kept is how many statements the cluster keeps. With a new gossip key in each hour, they cover 42 days.
const Kept = 2048

// NextNumber returns the number of the statement after last, which may be nil.
func NextNumber(last *Statement, minNumber uint64) uint64 { return max(last.Ref().Number+1, minNumber) }

// Next returns the statement that follows last, or nil if last says the same as facts. If last is nil, the result is the first
// statement of a chain with the ID newChain.
func Next(last *Statement, facts Facts, newChain string) (*Statement, error) {
	before := wire.Statement{Chain: newChain}
	if last != nil {
		before = last.Statement
	}
	next := before
	next.CAs, next.Signer, next.Servers, next.Revocations = facts.CAs, facts.Signer, facts.Servers, HashOfRevocations(facts.Revocations)
	dropped := retire(before.RetiredCAs, Fingerprints(before.CAs), Fingerprints(next.CAs))
	next.RetiredCAs = union(retire(dropped, facts.StolenCAs, facts.ConfiguredCAs))
	stateGossipKeys(&next, facts)
	if last != nil && encode(next) == encode(before) && last.Number >= facts.MinNumber {
		return nil, nil
	}
	next.RevokedTokens = facts.RevokedTokens[max(0, len(facts.RevokedTokens)-maxRevokedTokens):]
	next.Number, next.Previous = NextNumber(last, facts.MinNumber), last.Ref().Hash
	return Parse(encode(next))
}

func encode(s wire.Statement) string {
	text, _ := json.Marshal(s) // it has only strings, bytes and numbers
	return string(text)
}

// retire returns the fingerprints in retired and in usedBefore that are not in usedNow.
func retire(retired, usedBefore, usedNow []string) []string {
	return slices.DeleteFunc(slices.Concat(retired, usedBefore), func(f string) bool { return f == "" || slices.Contains(usedNow, f) })
}

// Fingerprints returns the fingerprints of CAs in PEM, or nil if the text has none.
func Fingerprints(cas string) (list []string) {
	certs, _ := tlsutil.ParseCertificates([]byte(cas))
	for _, ca := range certs {
		list = append(list, tlsutil.FingerprintOf(ca))
	}
	return list
}

// MaxOffered is how many consecutive statements Missing returns. A caller that lacks more asks again.
const MaxOffered = 32

// Missing returns the statements that follow the one that a caller has. If the cluster has not published that one, they begin at the next
// jump, and end with the newest. If there is no way from the caller's statement, Missing returns the newest alone. newest is the number of
// the newest published statement, and read returns the statement with a number, or nil.
func Missing(known wire.StatementRef, newest uint64, read func(number uint64) *wire.SignedStatement) (list []wire.SignedStatement) {
	isInChain, last := IsInChain(known, newest, read), read(newest)
	if last == nil || (isInChain && known.Number == newest) {
		return nil
	}
	parsed, _ := Parse(last.Text) // a malformed statement has no jumps
	number := parsed.numberAfter(known.Number)
	if !isInChain {
		jump, hasJumped := parsed.jumpPast(known.Number)
		if !hasJumped || known.Number == 0 {
			return []wire.SignedStatement{*last}
		}
		number = jump.To
	}
	for range MaxOffered {
		if s := read(number); s != nil && number <= newest {
			list = append(list, *s)
		}
		number = parsed.numberAfter(number)
	}
	if len(list) == 0 || (!isInChain && list[len(list)-1].Text != last.Text) {
		list = append(list, *last)
	}
	return list
}

// IsInChain reports whether a cluster has published a statement. See Missing for the other arguments.
func IsInChain(ref wire.StatementRef, newest uint64, read func(number uint64) *wire.SignedStatement) bool {
	s := read(ref.Number)
	return ref.Number <= newest && s != nil && hashOf(s.Text) == ref.Hash
}
