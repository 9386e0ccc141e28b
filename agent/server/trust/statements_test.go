package trust_test

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// publish publishes statements until the newest one has all three servers. On a busy machine, a server may answer too late.
func (c *rosterCluster) publish(leader *servertest.Node) {
	c.t.Helper()
	expect.Eventually(c.t, "a statement is published", func() bool {
		return leader.Trust.Statements.Publish(c.t.Context()) == nil && len(statements.Newest(c.state()).Servers) == len(c.servers)
	})
}

// follow returns how far the later statements are proven to a member that knows one, by a server that it cannot verify.
func (c *rosterCluster) follow(known *roster.Statement) *roster.Statement {
	c.t.Helper()
	req, reply := &wire.KnownStatements{Current: known.Ref()}, &wire.StatementsReply{}
	must(c.t, c.callJoining(c.leader, c.forge("anybody", tlsutil.RoleClient), wire.MethodRosterStatements, req, reply))
	return roster.Follow(known, roster.Offer{Statements: reply.Statements})
}

// A statement waits for a majority of the servers in the one before, unless too few of them are still voters.
func TestStatementNeedsAMajority(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		running   int
		onlyVoter bool
		refusal   string
		isProven  bool
	}{
		"all servers":               {running: 3, isProven: true},
		"two of three":              {running: 2, isProven: true},
		"one of three":              {running: 1, refusal: "lacks signatures"},
		"the only one that is left": {running: 1, onlyVoter: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			c.publish(c.leader)
			first := statements.Newest(c.state())
			for _, s := range c.servers[test.running:] {
				s.Stop()
			}
			if test.onlyVoter {
				servertest.ShareRaft(c.leader)
			}
			_, err := c.leader.Raft.Apply(t.Context(), fsm.Revocation, &wire.Revocation{Node: "web", Time: time.Now(), Until: time.Now().Add(time.Hour)})
			must(t, err)
			want := first.Number + 1
			for range 2 { // the second call adds nothing
				wantError(t, c.leader.Trust.Statements.Publish(t.Context()), test.refusal)
				if newest, proven := statements.Newest(c.state()).Number, c.follow(first).Number; newest != want || (proven == want) != test.isProven {
					t.Errorf("statement %d is published, want %d, and %d is proven", newest, want, proven)
				}
			}
		})
	}
}

// Servers may have signed a draft. So the next leader publishes the same text, although the facts have changed again.
func TestDraftOutlastsItsLeader(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	first := statements.Newest(c.state())
	must(t, c.lan.OnlyKey(keyB))
	c.leader.Raft.Locked(func() { c.leader.Raft.AfterApply = func() { c.c.Lead(c.follower.Raft) } })
	wantError(t, c.leader.Trust.Statements.Publish(t.Context()), wire.ErrNoLeader.Error())
	draft := c.state().Statement(nil, first.Number+1)
	if offered := statements.Missing(c.state(), first.Ref()); draft == nil || len(offered) > 0 {
		t.Fatalf("the draft is %v, and members get %v", draft, offered)
	}

	key := gossip.NewKey()
	must(t, c.lan.OnlyKey(key))
	c.publish(c.follower)
	if c.state().Statement(nil, first.Number+1).Text != draft.Text {
		t.Error("two statements have one number")
	}
	if proven := c.follow(first); proven.GossipKey != gossip.Fingerprint(key) {
		t.Errorf("a member comes to statement %d", proven.Number)
	}
}

// A stolen server gets no signature for a statement of its own.
func TestServerSignsOnlyItsState(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	stored := statements.Newest(c.state())
	invented, err := roster.Next(stored, roster.Facts{Signer: "thief"}, "")
	must(t, err)
	const refusal = "does not have that trust statement"
	for name, test := range map[string]struct {
		ref  wire.StatementRef
		want string
	}{
		"in the state":    {stored.Ref(), ""},
		"only the key":    {wire.StatementRef{}, ""},
		"another text":    {wire.StatementRef{Number: stored.Number, Hash: invented.Hash}, refusal},
		"the next number": {invented.Ref(), refusal},
	} {
		t.Run(name, func(t *testing.T) {
			if test.ref == invented.Ref() && testing.Short() {
				t.Skip("make test-long runs it") // the server waits for the entry
			}
			var reply wire.SignStatementReply
			req := &wire.SignStatementRequest{Statement: test.ref}
			wantError(t, c.servers[2].Pool.Call(t.Context(), c.follower.Target, wire.MethodRosterSign, req, &reply), test.want)
			for _, s := range []*roster.Statement{stored, invented} {
				signed := tlsutil.IsStatementSignature(stored.KeyOf("b"), s.Text, reply.Signature)
				if signed != (s == stored && test.ref == stored.Ref()) {
					t.Errorf("statement %d is signed: %t", s.Number, signed)
				}
			}
		})
	}
}

// With the plan, a member gets the statements that it lacks, and learns whether its row is out of date.
func TestPlanForAMember(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	key := c.keyID(c.admit("web"))
	var refs []wire.StatementRef
	for range 3 {
		must(t, c.lan.OnlyKey(gossip.NewKey()))
		c.publish(c.leader)
		refs = append(refs, statements.Newest(c.state()).Ref())
	}
	type known = wire.KnownStatements
	unknown := wire.StatementRef{Number: refs[2].Number, Hash: "another"}
	for name, test := range map[string]struct {
		key, node  string
		known      known
		mustEnlist bool
		statements int
	}{
		"up to date":       {key, "Web", known{Current: refs[2]}, false, 0},
		"renamed":          {key, "new", known{Current: refs[2]}, true, 0},
		"without a row":    {"another", "web", known{}, true, 1},
		"behind":           {key, "web", known{Current: refs[0]}, false, 2},
		"in another chain": {key, "web", known{Current: unknown}, false, 1},
	} {
		req := &wire.SecurePlanRequest{Member: &wire.MemberState{Key: test.key, Node: test.node, Statements: test.known}}
		reply := servertest.AnswerTo[wire.SecurePlanReply](t, c.leader.Methods, wire.MethodSecurePlan, req)
		if reply.MustEnlist != test.mustEnlist || len(reply.Statements) != test.statements {
			t.Errorf("%s: it must enlist: %t, and gets %d statements", name, reply.MustEnlist, len(reply.Statements))
		}
	}
}

// A member's blocking query moves to a server that has gone back to an older state. Its index is one that this server will not reach soon.
// The answer has the server's own index, so that the next query waits, and misses no change.
func TestQueryForThePlanDoesNotWaitWithALostStatement(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	own := statements.Newest(c.state()).Ref()
	for name, test := range map[string]struct {
		known      wire.StatementRef
		statements int
	}{
		"a statement is lost":   {wire.StatementRef{Number: own.Number + 1, Hash: "lost"}, 1},
		"only the plan is lost": {own, 0},
	} {
		t.Run(name, func(t *testing.T) {
			ask := func(index uint64, wait time.Duration) (reply wire.SecurePlanReply) {
				ctx, cancel := context.WithTimeout(t.Context(), expect.Patience)
				defer cancel()
				must(t, c.leader.Methods.Call(ctx, wire.MethodSecurePlan, &wire.SecurePlanRequest{
					Member:       &wire.MemberState{Key: "key", Node: "web", Statements: wire.KnownStatements{Current: test.known}},
					QueryOptions: wire.QueryOptions{MinQueryIndex: index, MaxQueryTime: wait},
				}, &reply))
				return reply
			}
			index, reply := ask(0, 0).Index, ask(1<<30, 10*time.Minute)
			if len(reply.Statements) != test.statements || reply.Index != index {
				t.Errorf("got %d statements at index %d, want %d at index %d", len(reply.Statements), reply.Index, test.statements, index)
			}
			const wait = 20 * time.Millisecond
			began := time.Now()
			if ask(reply.Index, wait); time.Since(began) < wait {
				t.Error("the next query does not wait")
			}
		})
	}
}

// Outside of lictor secure, a certificate is not enough to get the gossip key: the caller must be in the statement of its datacenter.
func TestWANKeys(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{WAN: joinedWAN(t)})
	must(t, c.lan.InstallKey(keyB))
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	must(t, err)
	issue := func(role tlsutil.Role) machine {
		pair, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: role, Datacenter: "dc0", Domain: "consul", Days: 1})
		must(t, err)
		return machine{newcomer{key: pair.Key}, string(pair.Cert)}
	}
	listed, unlisted := issue(tlsutil.RoleServer), issue(tlsutil.RoleServer)
	statement, err := roster.Next(nil, roster.Facts{Servers: []wire.StatementServer{{Key: parse(t, listed.cert).RawSubjectPublicKeyInfo}}}, "dc0")
	must(t, err)
	c.note(state.RemoteTrustChange("dc0", state.RemoteTrust{Trust: string(roster.EncodeTrust(statement))}))
	const denied = "Permission denied"
	for name, test := range map[string]struct {
		caller     machine
		secureRuns bool
		phase      wire.KeyPhase
		want       [][]byte
		refusal    string
	}{
		"in the statement":               {caller: listed, want: [][]byte{keyA}},
		"not in the statement":           {caller: unlisted, refusal: denied},
		"while secure runs":              {caller: unlisted, secureRuns: true, want: [][]byte{keyA, keyB}},
		"a client while secure runs":     {caller: issue(tlsutil.RoleClient), secureRuns: true, refusal: denied},
		"from another CA":                {caller: listed.withCertificate(t, listed, c.ca, 0), refusal: denied},
		"while a new key is installed":   {caller: listed, phase: wire.KeysInstall, want: [][]byte{keyA}},
		"while a new key comes into use": {caller: listed, phase: wire.KeysUse, refusal: "try again"},
		"while the old key is removed":   {caller: listed, phase: wire.KeysRemove, refusal: "try again"},
	} {
		t.Run(name, func(t *testing.T) {
			c.decide(wire.SecurePlan{
				Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: !test.secureRuns, Keys: wire.KeyChange{Phase: test.phase},
				Datacenters: []wire.SecureDatacenter{{Name: "dc0", CAs: string(ca.Cert)}},
			})
			var reply wire.WANKeysReply
			wantError(t, c.callJoining(c.follower, test.caller, wire.MethodSecureWANKeys, wire.Empty{}, &reply), test.refusal)
			if !slices.EqualFunc(reply.Keys, test.want, bytes.Equal) {
				t.Errorf("the keys are %x, want %x", reply.Keys, test.want)
			}
		})
	}
}

// A statement does not wait for servers that are off. It becomes proven when they are back.
func TestLateSignatures(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	first := statements.Newest(c.state())
	for _, s := range c.leader.Raft.Operators.Servers[1:] {
		s.Address = "127.0.0.1:1"
	}
	must(t, c.lan.OnlyKey(keyB))
	wantError(t, c.leader.Trust.Statements.Publish(t.Context()), statements.ErrNotProven.Error())
	for i, s := range c.leader.Raft.Operators.Servers {
		s.Address = c.servers[i].Raft.Addr
	}
	c.publish(c.leader)
	if proven := c.follow(first); proven.GossipKey != gossip.Fingerprint(keyB) {
		t.Errorf("a member comes to statement %d", proven.Number)
	}
}

// A server that has not renewed when the old CA is dropped by force needs a statement with the new CA. If it is needed for the quorum, nobody
// can publish that afterwards.
func TestForcedDropPublishesTheNewCAFirst(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	c.runAgents()
	servertest.AnswerTo[wire.CAChangeReply](t, c.leader.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
	servertest.AnswerTo[wire.CAChangeReply](t, c.leader.Methods, wire.MethodAuthorityDropOldCAs, &wire.DropOldCAsRequest{Force: true})
	publishedAt, _ := c.state().NewestStatement(nil)
	droppedAt, roots := c.state().CARoots(nil)
	if s := statements.Newest(c.state()); len(roots) != 1 || s.Signer != certificates.Fingerprint(roots[0]) || publishedAt > droppedAt {
		t.Errorf("%d CAs since index %d; statement %d of index %d has the CA %s", len(roots), droppedAt, s.Number, publishedAt, s.Signer)
	}
}
