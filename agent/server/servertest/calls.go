package servertest

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Refused calls a method that must fail, and compares the whole text of the error.
func Refused(t *testing.T, e *server.Methods, method string, args any, want string) {
	t.Helper()
	err := e.Call(Context(t), method, args, nil)
	if err == nil || err.Error() != want {
		t.Errorf("%s %+v: %v, want %q", method, args, err, want)
	}
}

// CreateQuery stores a prepared query, and returns its ID.
func CreateQuery(t testing.TB, e *server.Methods, q wire.PreparedQuery) string {
	t.Helper()
	return AnswerTo[string](t, e, "PreparedQuery.Apply", &wire.PreparedQueryRequest{Op: wire.QueryCreate, Query: q})
}

// Answer is the result of a query that runs in the background.
type Answer[Reply any] struct {
	Reply Reply
	Err   error
	After time.Duration
}

// Ask starts a call in the background. The fake time of synctest stands still until all
// goroutines wait.
func Ask[Reply any](ctx context.Context, e *server.Methods, method string, args any) <-chan Answer[Reply] {
	ch := make(chan Answer[Reply], 1)
	start := time.Now()
	go func() {
		var a Answer[Reply]
		a.Err = e.Call(ctx, method, args, &a.Reply)
		a.After = time.Since(start)
		ch <- a
	}()
	synctest.Wait()
	return ch
}

// Still fails the test if a call has returned.
func Still[Reply any](t *testing.T, ch <-chan Answer[Reply], why string) {
	t.Helper()
	synctest.Wait()
	select {
	case a := <-ch:
		t.Fatalf("returned (%+v), though %s", a, why)
	default:
	}
}

// Now returns the result of a call. It fails the test if the call has not returned.
func Now[Reply any](t *testing.T, ch <-chan Answer[Reply], why string) Answer[Reply] {
	t.Helper()
	synctest.Wait()
	select {
	case a := <-ch:
		return a
	default:
		t.Fatalf("still waits, though %s", why)
		panic("unreachable")
	}
}

// Sink is a raft.SnapshotSink in memory.
type Sink struct{ bytes.Buffer }

func (s *Sink) ID() string    { return "snapshot" }
func (s *Sink) Cancel() error { return nil }
func (s *Sink) Close() error  { return nil }

var _ raft.SnapshotSink = (*Sink)(nil)

// RootSecret is the secret of the management token in the tests.
const RootSecret = "11111111-2222-3333-4444-555555555555"

// WithAccess returns a single server with access control, on which nobody has a token yet.
func WithAccess(t testing.TB, ac access.Settings) (*server.Methods, *FakeRaft) {
	t.Helper()
	ac.Enabled = true
	e, r := AloneWith(t, Options{Datacenter: "dc1", ACL: ac})
	if err := e.Access.Seed(Context(t)); err != nil {
		t.Fatal(err)
	}
	return e, r
}

// Bootstrapped is like WithAccess, with a management token.
func Bootstrapped(t testing.TB) (*server.Methods, *FakeRaft) {
	t.Helper()
	e, r := WithAccess(t, access.Settings{})
	AnswerTo[wire.ACLToken](t, e, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{Secret: RootSecret})
	return e, r
}

// ApplyKey calls KVS.Apply, and returns its result.
func ApplyKey(t testing.TB, e *server.Methods, op wire.KVOp, entry wire.DirEntry) bool {
	t.Helper()
	return AnswerTo[bool](t, e, "KVS.Apply", &wire.KVSRequest{Op: op, DirEnt: entry})
}

// JoinTarget returns the settings of an agent without a certificate that wants to join the
// cluster of this CA.
func JoinTarget(t *testing.T, ca []byte) *tls.Config {
	t.Helper()
	certs, err := tlsutil.ParseCertificates(ca)
	if err != nil {
		t.Fatal(err)
	}
	hash, err := tlsutil.PublicKeyHash(certs[0].PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	conf, err := tlsutil.JoinTarget{CAHash: hash, Datacenter: "dc1", Domain: "consul"}.Config(nil)
	if err != nil {
		t.Fatal(err)
	}
	return conf
}

// GiveToken makes a token with these rules and returns its secret. It writes directly to the state of r, not to the log.
func GiveToken(t testing.TB, r *FakeRaft, name, rules string, change ...func(*wire.ACLToken)) string {
	t.Helper()
	s := r.FSM.State()
	policy := &wire.ACLPolicy{ID: name, Name: name, Rules: rules}
	token := &wire.ACLToken{AccessorID: "accessor-" + name, SecretID: "secret-" + name, Policies: []wire.ACLLink{{ID: name}}}
	for _, c := range change {
		c(token)
	}
	policyErr := s.ACLPolicySet(1000, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{policy}})
	tokenErr := s.ACLTokenSet(1001, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}})
	if err := errors.Join(policyErr, tokenErr); err != nil {
		t.Fatal(err)
	}
	return token.SecretID
}
