package trust

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/internal/sleep"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// issuer is a server with a CA of its own. It gives a certificate to every agent that joins or renews.
type issuer struct {
	ca           *tlsutil.Pair
	port         int
	accepted     atomic.Int32          // counts its connections
	sessionErr   atomic.Pointer[error] // its answer to a renewal on a session, or nil
	token        *authority.JoinToken
	checkRenewal func(context.Context) error      // may be nil
	statement    atomic.Pointer[roster.Statement] // its newest one, or nil
	agentToken   atomic.Pointer[string]           // the ACL token in its answers, or nil
}

func startIssuer(t *testing.T, checkRenewal func(context.Context) error) *issuer {
	t.Helper()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	must(t, err)
	return startIssuerOf(t, ca, "s1", checkRenewal)
}

func startIssuerOf(t *testing.T, ca *tlsutil.Pair, node string, checkRenewal func(context.Context) error) *issuer {
	t.Helper()
	cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{
		Kind: tlsutil.RoleServer, Datacenter: "dc1", Domain: "consul", Node: node, Days: 1,
	})
	must(t, err)
	stanza := tlsutil.Stanza{CAPEM: ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true}
	conf, err := tlsutil.New(tlsutil.Config{InternalRPC: stanza, Datacenter: "dc1", Domain: "consul", Server: true}, nil)
	must(t, err)
	hash, err := conf.SignerHash()
	must(t, err)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	s := &issuer{ca: ca, port: ln.Addr().(*net.TCPAddr).Port, token: authority.NewJoinToken(hash, "dc1", "consul"), checkRenewal: checkRenewal}
	server, err := rpcserver.New(rpcserver.Config{TLS: conf, Table: rpcserver.Table{
		wire.MethodAuthorityJoin:  {Access: wire.AllowJoining, Handle: s.answer},
		wire.MethodAuthorityRenew: {Access: wire.AllowJoining, Handle: s.answer},
		wire.MethodStatusPing:     {Access: wire.AllowAll, Handle: func(context.Context, *rpcserver.Call) error { return nil }},
		wire.MethodAuthorityRenewOnSession: {Access: wire.AllowClient, Handle: func(ctx context.Context, c *rpcserver.Call) error {
			if err := s.sessionErr.Load(); err != nil {
				return *err
			}
			return s.answer(ctx, c)
		}},
		wire.MethodRosterStatements: {Access: wire.AllowJoining, Handle: func(_ context.Context, c *rpcserver.Call) error {
			return c.Reply(&wire.StatementsReply{Newest: s.statement.Load().Ref(), HasLeader: true})
		}},
	}})
	must(t, err)
	done := make(chan error, 1)
	go func() { done <- server.Serve(t.Context(), countingListener{ln, &s.accepted}) }()
	t.Cleanup(func() { <-done })
	return s
}

type countingListener struct {
	net.Listener
	accepted *atomic.Int32
}

func (l countingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	l.accepted.Add(1)
	return conn, err
}

func (s *issuer) answer(ctx context.Context, c *rpcserver.Call) error {
	var req wire.JoinRequest
	if err := c.Decode(&req); err != nil {
		return err
	}
	if req.TokenID == "" && s.checkRenewal != nil {
		if err := s.checkRenewal(ctx); err != nil {
			return err
		}
	}
	m, err := s.issue(nil, req.Request)
	if err != nil {
		return err
	}
	return c.Reply(m)
}

func (s *issuer) issue(_ []*x509.Certificate, request []byte) (*wire.Membership, error) {
	pub, err := tlsutil.RequestedKey(request)
	if err != nil {
		return nil, err
	}
	cert, err := tlsutil.IssueForKey(s.ca, pub, tlsutil.CertRequest{Kind: tlsutil.RoleClient, Datacenter: "dc1", Domain: "consul", Days: 1})
	m := &wire.Membership{
		Datacenter: "dc1", Domain: "consul", Certificate: string(cert), Roots: string(s.ca.Cert), GossipKeys: [][]byte{gossip.NewKey()},
	}
	if statement := s.statement.Load(); statement != nil {
		m.Statement = &wire.SignedStatement{Text: statement.Text}
	}
	if token := s.agentToken.Load(); token != nil {
		m.AgentToken = *token
	}
	return m, err
}

// newMember returns the settings of a client agent that has joined s. It has not seen s.token.
func (s *issuer) newMember(t *testing.T) *Settings {
	t.Helper()
	self := enroll.Agent{DataDir: t.TempDir(), Node: "c1", Datacenter: "dc1", Domain: "consul"}
	cfg := &Settings{Self: self, Enrolled: true, CertFile: self.CertFile(), RPCPort: s.port, RetryJoin: Addresses{Fixed: []string{"127.0.0.1"}}}
	_, err := self.Join(t.Context(), serversWithoutRetry(cfg, sayNothing), authority.NewJoinToken(s.token.CAHash, "dc1", "consul"))
	must(t, err)
	return cfg
}

// startWith does what a member does at its start with a token, and returns its output.
func startWith(t *testing.T, cfg *Settings, token *authority.JoinToken) (said string) {
	t.Helper()
	o := EnrollOptions{Token: token.Text, Say: func(line string) { said += line + "\n" }}
	_, err := Enroll(t.Context(), &EnrollSettings{Settings: *cfg, HasJoinToken: true}, o)
	must(t, err)
	return said
}

// An agent that needs its new token uses it, even if the servers are slow to say so.
func TestRejoinWithSlowServer(t *testing.T) {
	t.Parallel()
	s := startIssuer(t, func(ctx context.Context) error {
		sleep.For(ctx, quickTimeout) // real time: a slow server
		return wire.ErrRevoked
	})
	if said := startWith(t, s.newMember(t), s.token); !strings.Contains(said, "Joined datacenter") {
		t.Error(said)
	}
}

// All servers may be starting. A new token does not keep a member from starting too, and stays usable.
func TestRejoinWithoutAnswer(t *testing.T) {
	t.Parallel()
	s := startIssuer(t, func(context.Context) error { return wire.ErrNoLeader })
	cfg := s.newMember(t)
	if said := startWith(t, cfg, s.token); !strings.Contains(said, "restart it") || cfg.Self.HasSeen(s.token) {
		t.Error(said)
	}
}

// replaceCA moves a member from the CA of old to that of next. It records that in the file with this name.
func replaceCA(t *testing.T, cfg *Settings, old, next *issuer, name string) {
	t.Helper()
	_, err := cfg.Self.RenewWith(next.issue)
	must(t, err)
	statement := statementAfter(t, statementAfter(t, nil, roster.Facts{CAs: string(old.ca.Cert)}), roster.Facts{CAs: string(next.ca.Cert)})
	content := map[string][]byte{"statements.json": roster.EncodeTrust(statement), "dropped-cas": fmt.Appendf(nil, "%x\n", old.token.CAHash)}
	must(t, os.WriteFile(filepath.Join(cfg.Self.DataDir, "authority", name), content[name], 0o600))
}

// recordsOfDroppedCAs are the current file, and the one that earlier builds have stored.
var recordsOfDroppedCAs = []string{"statements.json", "dropped-cas"}

// An agent has an unused token from before an eviction. It keeps the new CA while its servers answer. Without them, the token counts: the
// cluster may have the old CA again, from a backup.
func TestRejoinWithTokenOfDroppedCA(t *testing.T) {
	t.Parallel()
	old, present := startIssuer(t, nil), startIssuer(t, nil)
	cfg := old.newMember(t)
	replaceCA(t, cfg, old, present, "statements.json")
	present.statement.Store(cfg.Self.Statement())
	cfg.RPCPort = present.port
	if said := startWith(t, cfg, old.token); cfg.Self.Trusts(old.token.CAHash) || !strings.Contains(said, "is ignoring the join token, because") {
		t.Fatalf("the agent has not ignored the token:\n%s", said)
	}
	cfg.RPCPort = old.port
	if said := startWith(t, cfg, old.token); !cfg.Self.Trusts(old.token.CAHash) {
		t.Error(said)
	}
}

// The unused token is from before an eviction, which has revoked it. It leads nowhere, even if only the evicted server answers.
func TestRejoinWithRevokedToken(t *testing.T) {
	t.Parallel()
	evicted := startIssuer(t, nil)
	evicted.statement.Store(statementAfter(t, nil, roster.Facts{}))
	cfg := evicted.newMember(t)
	seen := statementAfter(t, cfg.Self.Statement(), roster.Facts{Signer: "new", RevokedTokens: []string{evicted.token.ID}})
	must(t, cfg.Self.SaveStatement(seen))
	if said := startWith(t, cfg, evicted.token); cfg.Self.Statement().Ref() != seen.Ref() || !strings.Contains(said, "has revoked it") {
		t.Error(said)
	}
}

// A member takes nothing from servers at another statement, until it gets a new join token.
func TestServersAtAnotherStatement(t *testing.T) {
	t.Parallel()
	first := statementAfter(t, nil, roster.Facts{})
	seen, diverged := statementAfter(t, first, roster.Facts{Signer: "seen"}), statementAfter(t, first, roster.Facts{Signer: "other"})
	for name, other := range map[string]*roster.Statement{
		"an older disk": first, "the same number": diverged, "a higher number": statementAfter(t, diverged, roster.Facts{}),
	} {
		s := startIssuer(t, nil)
		s.statement.Store(seen)
		cfg := s.newMember(t)
		s.statement.Store(other)
		before, _ := os.ReadFile(cfg.CertFile)
		_, err := cfg.Self.Renew(t.Context(), serversWithoutRetry(cfg, sayNothing), nil)
		if after, _ := os.ReadFile(cfg.CertFile); !errors.Is(err, enroll.ErrOtherStatement) || !slices.Equal(before, after) {
			t.Errorf("%s: the agent has renewed: %v", name, err)
		}
		if said := startWith(t, cfg, s.token); cfg.Self.Statement().Ref() != other.Ref() {
			t.Errorf("%s: the token has not reset the agent's trust:\n%s", name, said)
		}
	}
}

// A new membership does not inherit the dropped CAs of the last one.
func TestJoinForgetsDroppedCAs(t *testing.T) {
	t.Parallel()
	for _, name := range recordsOfDroppedCAs {
		first, other := startIssuer(t, nil), startIssuer(t, func(context.Context) error { return wire.ErrUnknownMember })
		cfg := first.newMember(t)
		replaceCA(t, cfg, first, startIssuer(t, nil), name)
		cfg.RPCPort = other.port
		said := startWith(t, cfg, other.token)
		if cfg.Self.HasDropped(first.token.CAHash) || !strings.Contains(said, "Joined datacenter") {
			t.Errorf("%s:\n%s", name, said)
		}
	}
}

// An agent has missed an eviction, and the evicted server still renews its certificate. The operator gets a warning.
func TestRejoinWhileEvictedServerRuns(t *testing.T) {
	t.Parallel()
	evicted, cluster := startIssuer(t, nil), startIssuer(t, nil)
	cfg := evicted.newMember(t)
	if said := startWith(t, cfg, evicted.token); strings.Contains(said, "Warning") {
		t.Error(said)
	}
	if said := startWith(t, cfg, cluster.token); !strings.Contains(said, "lictor evict") {
		t.Error(said)
	}
}

// An agent has missed a change of the CA. The error of its renewal blames no token, and a new token brings the agent back.
func TestRejoinAfterMissedCA(t *testing.T) {
	t.Parallel()
	cfg, cluster := startIssuer(t, nil).newMember(t), startIssuer(t, nil)
	cfg.RPCPort = cluster.port
	_, err := cfg.Self.Renew(t.Context(), serversWithoutRetry(cfg, sayNothing), nil)
	if !errors.Is(err, tlsutil.ErrOtherCluster) || strings.Contains(err.Error(), "the join token") {
		t.Error(err)
	}
	if said := startWith(t, cfg, cluster.token); !cfg.Self.Trusts(cluster.token.CAHash) {
		t.Error(said)
	}
}

// Frozen servers do not hold up a member with a token that it does not need. One after the other, they would use up rejoinTimeout.
func TestRejoinWithFrozenServers(t *testing.T) {
	t.Parallel()
	var calls atomic.Int32
	s := startIssuer(t, func(context.Context) error {
		if calls.Add(1) <= 2 {
			<-t.Context().Done()
		}
		return nil
	})
	cfg := s.newMember(t)
	cfg.RetryJoin.Fixed = []string{"127.0.0.1", "127.0.0.1", "127.0.0.1"}
	if said := startWith(t, cfg, s.token); !cfg.Self.HasSeen(s.token) || strings.Contains(said, "Joined datacenter") {
		t.Error(said)
	}
}

// A member that drops a retired CA without a renewal has what the servers announce.
func TestDroppingARetiredCA(t *testing.T) {
	t.Parallel()
	old, present := startIssuer(t, nil), startIssuer(t, nil)
	self := present.newMember(t).Self
	announced := self.StoredTrust()
	both := slices.Concat(old.ca.Cert, present.ca.Cert)
	must(t, os.WriteFile(self.CAsFile(), both, 0o600))
	during := statementAfter(t, nil, roster.Facts{CAs: string(both)})
	after := statementAfter(t, during, roster.Facts{CAs: string(present.ca.Cert)})
	for _, row := range []struct {
		statement *roster.Statement
		drops     bool
	}{{nil, false}, {during, false}, {after, true}} {
		if got := self.DropRetiredCAs(row.statement); got != row.drops || (self.StoredTrust() == announced) != row.drops {
			t.Errorf("statement %d: dropped: %t", row.statement.Ref().Number, got)
		}
	}
}
