package orders

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/bits"
	"slices"
	"strings"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file turns the small numbers of the model into real keys, CAs, rows and signatures. Its caches have no locks, so the tests of this
// package do not run in parallel.

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func list[T any](entries ...T) []T { return entries }

// memoize returns a function that calls f only once for each argument.
func memoize[K comparable, V any](f func(K) V) func(K) V {
	results := map[K]V{}
	return func(k K) V {
		v, ok := results[k]
		if !ok {
			v = f(k)
			results[k] = v
		}
		return v
	}
}

// interner returns a function that gives equal values the same pointer.
func interner[T comparable]() func(T) *T { return memoize(func(v T) *T { return &v }) }

// set is a set of numbers below 16.
type set[T ~uint8] uint16

func setOf[T ~uint8](members ...T) (s set[T]) {
	for _, m := range members {
		s |= 1 << m
	}
	return s
}

func (s set[T]) has(m T) bool { return s&(1<<m) != 0 }
func (s set[T]) len() int     { return bits.OnesCount16(uint16(s)) }
func (s set[T]) first() T     { return T(bits.TrailingZeros16(uint16(s))) }

func (s set[T]) all(yield func(T) bool) {
	for s != 0 && yield(s.first()) {
		s &= s - 1
	}
}

// node is a machine with its identity key.
type node uint8

const (
	s1 node = iota // s1 to s3 are the servers of dc1
	s2
	s3
	s4 // the server of a new cluster, into which the operator restores a snapshot of dc1
	c1 // c1 and c2 are the clients of dc1
	c2
	r1    // the server of dc2
	r2    // the client of dc2
	thief // a key that the thief has created
	nobody

	nodeCount = thief
)

var (
	allServers = setOf(s1, s2, s3, s4, r1)
	nodesIn    = [...]set[node]{dc1: setOf(s1, s2, s3, s4, c1, c2), dc2: setOf(r1, r2)}
)

func (n node) String() string {
	return [...]string{"s1", "s2", "s3", "s4", "c1", "c2", "r1", "r2", "thief", "nobody"}[n]
}

func (n node) isServer() bool { return allServers.has(n) }

func (n node) dc() dcID {
	if nodesIn[dc2].has(n) {
		return dc2
	}
	return dc1
}

type dcID uint8

const (
	dc1 dcID = iota
	dc2
)

func (d dcID) other() dcID    { return 1 - d }
func (d dcID) String() string { return [...]string{"dc1", "dc2"}[d] }

type identityKey struct {
	id     string
	public []byte
	sign   func(text string) []byte // like tlsutil.Configurator.SignStatement
}

var keyOf = memoize(func(node) identityKey {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	public := must(x509.MarshalPKIXPublicKey(key.Public()))
	return identityKey{tlsutil.KeyID(public), public, memoize(func(text string) []byte {
		digest := sha256.Sum256([]byte(strings.Repeat("Lictor trust statement\x00", 3) + text))
		return must(ecdsa.SignASN1(rand.Reader, key, digest[:]))
	})}
})

var rowOf = memoize(func(n node) *wire.RosterRow {
	return &wire.RosterRow{Key: keyOf(n).id, Node: n.String(), CertName: n.String(), Server: n.isServer()}
})

var revocationsOf = memoize(func(nodes set[node]) (revocations []*wire.Revocation) {
	for n := range nodes.all {
		revocations = append(revocations, &wire.Revocation{Node: n.String(), Keys: list(keyOf(n).id), Server: n.isServer()})
	}
	return revocations
})

func serversOf(nodes set[node]) (servers []wire.StatementServer) {
	for n := range nodes.all {
		servers = append(servers, wire.StatementServer{ID: n.String(), Addr: n.String(), Key: keyOf(n).public})
	}
	return servers
}

func signedBy(s *roster.Statement, signers set[node]) wire.SignedStatement {
	signed := wire.SignedStatement{Text: s.Text, Signatures: map[string][]byte{}}
	for n := range signers.all {
		signed.Signatures[keyOf(n).id] = keyOf(n).sign(s.Text)
	}
	return signed
}

// CAs and gossip keys are numbered in the order in which the clusters create them. The last number is for those of the thief.
type (
	ca        uint8
	gossipKey uint8
)

const (
	thiefCA  ca        = 15
	thiefKey gossipKey = 15
)

var (
	pemOf = memoize(func(ca) string {
		key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
		template := &x509.Certificate{IsCA: true, BasicConstraintsValid: true}
		der := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))
		return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	})
	caID   = memoize(func(c ca) string { return roster.Fingerprints(pemOf(c))[0] })
	caIDs  = memoize(func(cas set[ca]) []string { return roster.Fingerprints(bundleOf(cas)) })
	keyID  = memoize(func(k gossipKey) string { return fmt.Sprint("key", k) })
	keyIDs = memoize(func(keys set[gossipKey]) (ids []string) {
		for k := range keys.all {
			ids = append(ids, keyID(k))
		}
		return ids
	})
)

func bundleOf(cas set[ca]) (bundle string) {
	for c := range cas.all {
		bundle += pemOf(c)
	}
	return bundle
}

// statement is a trust statement, with its content in the numbers of the model. Equal statements have the same pointer.
type statement struct {
	*roster.Statement
	servers, revoked set[node]
	cas, retired     set[ca]
	key              gossipKey
	removedKeys      set[gossipKey]
}

var statementOf = memoize(func(text string) *statement {
	s := &statement{Statement: must(roster.Parse(text))}
	cas := roster.Fingerprints(s.CAs)
	s.servers = setWhere(nobody, func(n node) bool { return s.HasServer(keyOf(n).id) })
	s.revoked = revokedByHash[s.Revocations]
	s.cas = setWhere(thiefCA+1, func(c ca) bool { return slices.Contains(cas, caID(c)) })
	s.retired = setWhere(thiefCA+1, func(c ca) bool { return s.Retires(caID(c)) })
	s.key = setWhere(thiefKey+1, func(k gossipKey) bool { return s.GossipKey == keyID(k) }).first()
	s.removedKeys = setWhere(thiefKey+1, func(k gossipKey) bool { return slices.Contains(s.RemovedGossipKeys, keyID(k)) })
	return s
})

var revokedByHash = func() map[string]set[node] {
	sets := map[string]set[node]{}
	for nodes := range setOf(nodeCount) {
		sets[roster.HashOfRevocations(revocationsOf(nodes))] = nodes
	}
	return sets
}()

// setWhere returns the numbers below limit for which isMember is true.
func setWhere[T ~uint8](limit T, isMember func(T) bool) (s set[T]) {
	for m := T(0); m < limit; m++ {
		if isMember(m) {
			s |= setOf(m)
		}
	}
	return s
}

// real returns nil if s is nil.
func (s *statement) real() *roster.Statement {
	if s == nil {
		return nil
	}
	return s.Statement
}

func (s *statement) isForged() bool { return s.servers.has(thief) }

// chain is a published statement with those before it. Equal chains have the same pointer.
type chain struct {
	*statement
	signers set[node]
	before  *chain
}

var internChain = interner[chain]()

func (c *chain) first() *statement {
	for c.before != nil {
		c = c.before
	}
	return c.statement
}

// missing is roster.Missing on a server that has published c.
func (c *chain) missing(known *statement) []wire.SignedStatement {
	return roster.Missing(known.Ref(), c.Number, func(number uint64) *wire.SignedStatement {
		for at := c; at != nil; at = at.before {
			if at.Number == number {
				return new(signedBy(at.Statement, at.signers))
			}
		}
		return nil
	})
}
