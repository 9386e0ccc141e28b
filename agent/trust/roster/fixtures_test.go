package roster_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file makes real keys, CAs and signatures. Its caches have no locks, so the tests of this package do not run in parallel.

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func expect[T any](t *testing.T, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s:\n got %+v\nwant %+v", what, got, want)
	}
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

// set is a set of small numbers.
type set[T ~uint8] uint16

func setOf[T ~uint8](members ...T) (s set[T]) {
	for _, m := range members {
		s |= 1 << m
	}
	return s
}

func (s set[T]) has(m T) bool { return s&(1<<m) != 0 }

func (s set[T]) all(yield func(T) bool) {
	for m := T(0); s>>m != 0; m++ {
		if s.has(m) && !yield(m) {
			return
		}
	}
}

// node is one of three servers and two clients.
type node uint8

const (
	s1 node = iota
	s2
	s3
	c1
	c2
	nodeCount
)

var allServers = setOf(s1, s2, s3)

func (n node) String() string { return [...]string{"s1", "s2", "s3", "c1", "c2"}[n] }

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

func serversOf(nodes set[node]) (servers []wire.StatementServer) {
	for n := range nodes.all {
		servers = append(servers, wire.StatementServer{ID: n.String(), Addr: n.String() + ":8300", Key: keyOf(n).public})
	}
	return servers
}

func signedBy(s *roster.Statement, signers ...node) wire.SignedStatement {
	signed := wire.SignedStatement{Text: s.Text, Signatures: map[string][]byte{}}
	for _, n := range signers {
		signed.Signatures[keyOf(n).id] = keyOf(n).sign(s.Text)
	}
	return signed
}

// CAs and gossip keys are numbered in the order in which the cluster makes them. The last number is for those that the thief makes.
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
	caID  = memoize(func(c ca) string { return roster.Fingerprints(pemOf(c))[0] })
	caIDs = memoize(func(cas set[ca]) []string { return roster.Fingerprints(bundleOf(cas)) })
	keyID = memoize(func(k gossipKey) string { return fmt.Sprint("key", k) })
)

func bundleOf(cas set[ca]) (bundle string) {
	for c := range cas.all {
		bundle += pemOf(c)
	}
	return bundle
}

func factsOf(servers set[node], cas set[ca], signer ca, key gossipKey) roster.Facts {
	return roster.Facts{Servers: serversOf(servers), CAs: bundleOf(cas), Signer: caID(signer), Keyrings: list(list(keyID(key)))}
}

// forgeAfter returns a statement in which the thief is the only server. If last is nil, it begins another chain.
func forgeAfter(last *roster.Statement, thief node) *roster.Statement {
	facts := factsOf(setOf(thief), setOf(thiefCA), thiefCA, thiefKey)
	facts.StolenCAs = caIDs(^setOf(thiefCA))
	return must(roster.Next(last, facts, "forged"))
}

// missingFrom is roster.Missing on a server that has published these statements.
func missingFrom(published []wire.SignedStatement, known wire.StatementRef) []wire.SignedStatement {
	return roster.Missing(known, uint64(len(published)), readerOf(published))
}

func readerOf(stored []wire.SignedStatement) func(uint64) *wire.SignedStatement {
	return func(number uint64) *wire.SignedStatement {
		if number == 0 || number > uint64(len(stored)) || stored[number-1].Text == "" {
			return nil
		}
		return &stored[number-1]
	}
}
