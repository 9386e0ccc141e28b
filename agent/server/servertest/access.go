package servertest

import (
	"crypto/tls"
	"errors"
	"testing"

	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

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
