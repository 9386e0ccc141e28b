package roster

import (
	"bytes"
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
}

// Parse parses the text of a statement. It does not verify anything.
func Parse(text string) (*Statement, error) {
	s := &Statement{Text: text, Hash: hashOf(text)}
	if err := json.Unmarshal([]byte(text), &s.Statement); err != nil {
		return nil, fmt.Errorf("a trust statement is malformed: %w", err)
	}
	return s, nil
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

// Majority returns how many servers of s must sign the next statement.
func (s *Statement) Majority() int { return len(s.Servers)/2 + 1 }

// Signers returns how many servers of s have signed next.
func (s *Statement) Signers(next wire.SignedStatement) (count int) {
	for _, server := range s.Servers {
		signature := next.Signatures[tlsutil.KeyID(server.Key)]
		if signature != nil && tlsutil.IsStatementSignature(server.Key, next.Text, signature) {
			count++
		}
	}
	return count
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

// NamesGossipKey reports whether the key with this fingerprint is the present one or an old one. s may be nil.
func (s *Statement) NamesGossipKey(key string) bool {
	return s != nil && (key == s.GossipKey || slices.Contains(s.OldGossipKeys, key))
}

// MissesGossipKey reports whether an agent with this keyring is behind s. An agent that has the key of s, and uses a key that no
// statement has named, is ahead: the key is changing. If the change has ended, only the servers can tell: see enroll.Findings.MayBeOlderThan.
func (s *Statement) MissesGossipKey(primary string, others []string) bool {
	if s == nil || s.GossipKey == "" || primary == "" || primary == s.GossipKey {
		return false
	}
	return slices.Contains(s.OldGossipKeys, primary) || !slices.Contains(others, s.GossipKey)
}

// Facts are what the leader puts into a statement.
type Facts struct {
	CAs, Signer string // see wire.Statement
	// StolenCAs is the result of ReplacedCAs. ConfiguredCAs are in the leader's own configuration: the cluster cannot retire those.
	StolenCAs, ConfiguredCAs []string
	Servers                  []wire.StatementServer // ordered by ID
	// GossipKey is the fingerprint of the leader's primary key. HadLastKey means that the leader has used the key of the last statement.
	// Without that, a key that was replaced once shows only that the leader has missed a change.
	GossipKey  string
	HadLastKey bool
}

// maxOldGossipKeys limits wire.Statement.OldGossipKeys.
const maxOldGossipKeys = 64

// Next returns the statement that follows last, or nil if last says the same as facts. If last is nil, the result is the first
// statement of a chain with the ID newChain.
func Next(last *Statement, facts Facts, newChain string) (*Statement, error) {
	before := wire.Statement{Chain: newChain}
	if last != nil {
		before = last.Statement
	}
	next := before
	next.CAs, next.Signer, next.Servers = facts.CAs, facts.Signer, facts.Servers
	dropped := retire(before.RetiredCAs, Fingerprints(before.CAs), Fingerprints(next.CAs))
	next.RetiredCAs = union(retire(dropped, facts.StolenCAs, facts.ConfiguredCAs))
	leaderIsBehind := slices.Contains(before.OldGossipKeys, facts.GossipKey) && !facts.HadLastKey
	if facts.GossipKey != "" && facts.GossipKey != before.GossipKey && !leaderIsBehind {
		next.GossipKey = facts.GossipKey
		next.OldGossipKeys = retire(before.OldGossipKeys, []string{before.GossipKey}, []string{next.GossipKey})
		next.OldGossipKeys = next.OldGossipKeys[max(0, len(next.OldGossipKeys)-maxOldGossipKeys):]
	}
	sameServers := slices.EqualFunc(next.Servers, before.Servers, func(a, b wire.StatementServer) bool {
		return a.ID == b.ID && a.Addr == b.Addr && bytes.Equal(a.Key, b.Key)
	})
	sameCAs := next.CAs == before.CAs && next.Signer == before.Signer && slices.Equal(next.RetiredCAs, before.RetiredCAs)
	if last != nil && sameServers && sameCAs && next.GossipKey == before.GossipKey {
		return nil, nil
	}
	next.Number, next.Previous = before.Number+1, last.Ref().Hash
	text, err := json.Marshal(next)
	if err != nil {
		return nil, err
	}
	return Parse(string(text))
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

// Missing returns the statements that a caller lacks. newest is the number of the newest published statement, and read returns the
// statement with a number, or nil.
//
// For each of the caller's forks that is in this chain, the result has the next statement, whose signatures may decide the fork. The
// statements after the caller's current one follow. If that one is not in this chain, the newest statement follows alone.
func Missing(known wire.KnownStatements, newest uint64, read func(number uint64) *wire.SignedStatement) (list []wire.SignedStatement) {
	has := func(ref wire.StatementRef) bool {
		s := read(ref.Number)
		return ref.Number <= newest && s != nil && hashOf(s.Text) == ref.Hash
	}
	offer := func(first, last uint64) {
		for number := first; number <= min(last, newest); number++ {
			if s := read(number); s != nil {
				list = append(list, *s)
			}
		}
	}
	for _, fork := range known.Forks[:min(len(known.Forks), maxForks)] {
		if has(fork) {
			offer(fork.Number+1, fork.Number+1)
		}
	}
	if has(known.Current) {
		offer(known.Current.Number+1, known.Current.Number+MaxOffered)
	} else {
		offer(newest, newest)
	}
	return list
}
