package server_test

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"testing"
	"time"

	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// The second copy of each write goes to a new leader, which has only the log.
func TestEveryWriteHappensOnce(t *testing.T) {
	t.Parallel()
	all := requestExamples()
	all[wire.MethodACLLogin] = called[wire.ACLToken](&wire.ACLLoginRequest{AuthMethod: "m", BearerToken: signedJWT(t)})
	for method, m := range methodTable() {
		facts, isExempt := wire.Methods[method], m.withoutWriteID != "" || m.examples.forwarded
		if want := !facts.Repeatable && !isExempt; facts.TakesWriteID != want {
			t.Errorf("%s: TakesWriteID must be %t, or withoutWriteID in its row in methods_test.go must change", method, want)
		}
		if !facts.TakesWriteID {
			continue
		}
		t.Run(method, func(t *testing.T) {
			entries := 0
			for _, request := range all[method].requests {
				entries += sendTwice(t, method, request, all[method].reply)
			}
			if entries == 0 {
				t.Error("no example writes")
			}
		})
	}
}

// A repeated transaction reveals no more than the first, and its errors have the positions of the request.
func TestARepeatedTransactionHidesWhatTheTokenMayNotRead(t *testing.T) {
	t.Parallel()
	op := func(verb wire.KVOp, key string) *wire.TxnOp {
		return &wire.TxnOp{KV: &wire.TxnKVOp{Verb: verb, DirEnt: wire.DirEntry{Key: key}}}
	}
	for _, ops := range [][]*wire.TxnOp{
		{op(wire.KVSet, "dir/a"), op(wire.KVGetTree, "dir/")},
		{op(wire.KVGet, "dir/sub/b"), op(wire.KVSet, "dir/a"), op(wire.KVCAS, "dir/a")},
	} {
		request := &wire.TxnRequest{Ops: ops, WriteRequest: wire.WriteRequest{Token: "secret-one-key"}}
		if sendTwice(t, wire.MethodTxnApply, request, func() any { return new(wire.TxnResponse) }) != 1 {
			t.Error("the transaction has no entry")
		}
	}
}

// sendTwice compares the answers to two copies of a write, and returns the number of entries of the first.
func sendTwice(t *testing.T, method string, request any, newReply func() any) (entries int) {
	o := servertest.Options{Datacenter: "dc1", ACL: access.Settings{Enabled: true}}
	first, a := servertest.AloneWith(t, o)
	b := servertest.NewFakeRaft(t, a.Cluster, "b")
	second := servertest.New(b, nil, nil, o)
	for _, r := range []*servertest.FakeRaft{a, b} {
		fill(t, r.FSM.State())
		servertest.GiveToken(t, r, "one-key", `key "dir/a" { policy = "write" }`)
	}
	a.Cluster.SkipTo(2000)
	withToken, hasToken := request.(wire.WithToken)
	if hasToken {
		withToken.SetToken(cmp.Or(withToken.RequestToken(), servertest.RootSecret))
	}
	send := func(to *server.Methods, id rpc.WriteID) (string, error) {
		reply := newReply()
		err := to.Call(rpc.WithWriteID(t.Context(), method, &id), method, request, reply)
		if r, ok := reply.(*wire.ACLDeleteReply); ok {
			r.Deleted = nil // only for agents of Consul, which send no IDs
		}
		return encode(t, reply), err
	}
	want, err := send(first, rpc.WriteID{})
	if err != nil {
		t.Fatal(err)
	}
	a.Cluster.Lead(b)
	for range 2 {
		if got, err := send(second, rpc.WriteID{}); err != nil || got != want || b.Applies > 0 {
			t.Errorf("another copy has written %d entries, and got %q, %v; want %q", b.Applies, got, err, want)
		}
	}
	if a.Applies == 0 {
		return 0
	}
	wantRefusal := func(who string, id rpc.WriteID) {
		if got, err := send(second, id); !errors.Is(err, wire.ErrOutcomeUnknown) || got != encode(t, newReply()) || b.Applies > 0 {
			t.Errorf("%s has written %d entries, and got %q, %v", who, b.Applies, got, err)
		}
	}
	wantRefusal("a reader of the log", rpc.WriteID{Secret: [16]byte{1}})
	if hasToken {
		withToken.SetToken(someSecret)
		wantRefusal("another token", rpc.WriteID{})
	}
	return a.Applies
}

// signedJWT returns a credential for the auth method of fill.
func signedJWT(t *testing.T) string {
	text := base64.RawURLEncoding.EncodeToString
	claims := fmt.Appendf(nil, `{"aud":"lictor","sub":"me","iat":%d,"exp":%d}`, time.Now().Unix(), time.Now().Add(time.Hour).Unix())
	signed := text([]byte(`{"alg":"ES256"}`)) + "." + text(claims)
	hash := sha256.Sum256([]byte(signed))
	r, s, err := ecdsa.Sign(rand.Reader, jwtKey, hash[:])
	if err != nil {
		t.Fatal(err)
	}
	return signed + "." + text(append(r.FillBytes(make([]byte, 32)), s.FillBytes(make([]byte, 32))...))
}
