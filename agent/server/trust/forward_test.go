package trust_test

import (
	"crypto/x509"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/gossipkeys"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has the servers' side of the rule that trust only moves forward.

// A server that may have missed a revocation hands out nothing, by whatever method it is asked.
func TestLateServerHandsOutNothing(t *testing.T) {
	t.Parallel()
	var seen atomic.Pointer[roster.Statement]
	c := startRoster(t, servertest.Options{SeenStatement: seen.Load, AutoEncrypt: true})
	client, server := c.admit("web"), c.servers[2].machine
	c.publish(c.leader)
	applied := statements.Newest(c.state())
	joining := func(m machine, method string) func() error {
		return func() error { return c.callJoining(c.follower, m, method, wire.Empty{}, nil) }
	}
	asMember := func(m machine, method string) func() error {
		return func() error { return c.pool(m).Call(t.Context(), c.follower.Target, method, wire.Empty{}, nil) }
	}
	forClients := map[string]func() error{
		"a renewal":    joining(client, wire.MethodAuthorityRenew),
		"auto_encrypt": joining(client, wire.MethodAutoEncryptSign),
		"auto_config":  joining(client, wire.MethodAutoConfigInitialConfiguration),
		"an adoption":  joining(client, wire.MethodSecureAdopt),
		"the WAN key":  joining(client, wire.MethodSecureWANKeys),
		"on a session": func() error {
			req := &wire.RenewRequest{Request: client.request}
			return c.pool(client).Call(t.Context(), c.follower.Target, wire.MethodAuthorityRenewOnSession, req, nil)
		},
		"a new key":     asMember(client, wire.MethodSecureGossipKey),
		"a certificate": asMember(client, wire.MethodConnectCASign),
	}
	forServers := map[string]func() error{
		"a server's renewal": func() error { _, err := c.renewAs(server, "c"); return err },
		"the CA's key":       asMember(server, wire.MethodAuthorityKey),
	}
	check := func(calls map[string]func() error, want string) {
		t.Helper()
		for name, call := range calls {
			t.Run(name, func(t *testing.T) { wantError(t, call(), want) })
		}
	}

	withoutC, err := roster.Next(applied, roster.Facts{Servers: applied.Servers[:2]}, "")
	must(t, err)
	seen.Store(withoutC)
	check(forClients, "has not applied a trust statement")
	check(forServers, "has not applied a trust statement")
	wantError(t, joining(client, wire.MethodAuthorityJoin)(), "has not applied a trust statement")
	_, err = c.renewAs(c.servers[0].machine, "a") // it may be needed for the election that brings the log
	must(t, err)

	seen.Store(applied)
	c.follower.Raft.Locked(func() { c.follower.Raft.CutOff = true })
	check(forClients, wire.ErrNoLeader.Error())
	check(forServers, "")
}

// The leader alone has the new key. Even a forced change keeps the old one until a majority of the servers can hand out the new one.
func TestForcedKeyChangeWaitsForAMajority(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	old, _ := c.lan.Fingerprints()
	var haveFollowed atomic.Bool
	for _, s := range c.leader.Raft.Operators.Servers[1:] {
		s.Address = startStandIn(t, c.follower.TLS, wire.MethodRosterSign, func() any {
			if primary, others := c.lan.Fingerprints(); haveFollowed.Load() {
				return &wire.SignStatementReply{GossipKeys: append([]string{primary}, others...)}
			}
			return &wire.SignStatementReply{GossipKeys: []string{old}}
		}).Addr
	}
	c.runAgents()
	change, err := c.leader.Trust.Keys.StartRotation(t.Context(), gossipkeys.Rotation{Force: true})
	must(t, err)
	leadOnce := func() wire.KeyPhase {
		_, plan := c.state().SecurePlan(nil)
		must(t, c.leader.Trust.Keys.Lead(t.Context(), plan))
		_, plan = c.state().SecurePlan(nil)
		return plan.Keys.Phase
	}
	for range 2 {
		if phase := leadOnce(); phase != wire.KeysUse || statements.Newest(c.state()).GossipKey != old {
			t.Fatalf("the change is in phase %d", phase)
		}
	}
	haveFollowed.Store(true)
	if phase := leadOnce(); phase != wire.KeysRemove || statements.Newest(c.state()).GossipKey != change.Key {
		t.Errorf("the change is in phase %d, and the statement has %s", phase, statements.Newest(c.state()).GossipKey)
	}
	if leadOnce(); !slices.Equal(statements.Newest(c.state()).RemovedGossipKeys, []string{old}) {
		t.Error("no statement says that the old key is removed")
	}
}

// A leader that has missed a change of the key neither publishes its own key, nor takes it for the cluster's.
func TestLeaderWithAnOldGossipKey(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	present, _ := c.lan.Fingerprints()
	for _, s := range c.leader.Raft.Operators.Servers[1:] {
		s.Address = startStandIn(t, c.follower.TLS, wire.MethodRosterSign, func() any {
			return &wire.SignStatementReply{GossipKeys: []string{present}}
		}).Addr
	}
	must(t, c.lan.OnlyKey(gossip.NewKey()))
	statement, err := c.leader.Trust.Statements.Current(t.Context())
	if target := c.leader.Trust.Keys.TargetKey(); err != nil || statement.GossipKey != present || target != present {
		t.Errorf("the statement has %s, and the target is %s, want %s: %v", statement.GossipKey, target, present, err)
	}
}

// The cluster names a member that cannot follow its statements, until that member is back in one of three ways.
func TestDivergedMemberIsNamed(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	isNamed := c.namesAsDiverged
	own, other := statements.Newest(c.state()).Ref(), wire.StatementRef{Number: 99, Hash: "other"}
	for node, end := range map[string]func(m machine, node string){
		"follows": func(m machine, node string) { must(t, c.enlist(m, wire.EnlistRequest{Node: node, Statement: own})) },
		"joins":   func(_ machine, node string) { c.admit(node) },
		"revoked": func(_ machine, node string) { c.revoke(node) },
	} {
		m := c.admit(node)
		if must(t, c.enlist(m, wire.EnlistRequest{Node: node, Statement: own, IsStranded: true})); isNamed(node) {
			t.Errorf("%s: it is named, although it has only met a server that lags", node)
		}
		must(t, c.enlist(m, wire.EnlistRequest{Node: "a", Statement: other, IsStranded: true}))
		if !isNamed(node) || isNamed("a") {
			t.Errorf("%s: the problems are %+v", node, c.leader.Trust.Problems())
		}
		if end(m, node); isNamed(node) {
			t.Errorf("%s: it is still named", node)
		}
	}
}

// A member of a lost cluster may have no row, and may never have been in gossip. An eviction ends the problem all the same.
func TestEvictionOfDivergedMemberWithoutRow(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.note(state.DivergedChange(state.DivergedMember{Node: "gone", HasAsked: true}))
	_, err := c.evict(t.Context(), "gone", false)
	if must(t, err); c.state().DivergedMember("gone") != nil {
		t.Error("the member is still named")
	}
}

// After a restore into a new cluster, only the old CA leads a member here. An eviction that replaces it must not promise that member's return.
func TestEvictionNamesMembersThatAreNotBack(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.admit("back")
	c.admit("inherited")
	c.note(state.DivergedChange(state.DivergedMember{Node: "inherited"}))
	reply, err := c.evict(t.Context(), "c", false)
	must(t, err)
	if !slices.Equal(reply.ComeBack, []string{"back"}) || len(reply.Rejoin) != 1 || !strings.HasPrefix(reply.Rejoin[0], "inherited (") {
		t.Errorf("%q come back by themselves, and %q need a token", reply.ComeBack, reply.Rejoin)
	}
}

// Without a leader, a server renews the certificate of another one from its files. Its statement must name both that server and the CA.
func TestRenewalForElection(t *testing.T) {
	t.Parallel()
	var seen atomic.Pointer[roster.Statement]
	c := startRoster(t, servertest.Options{SeenStatement: seen.Load})
	client, server := c.admit("web"), c.servers[2].machine
	c.publish(c.leader)
	stated := statements.Newest(c.state())
	seen.Store(stated)
	expired := server.withCertificate(t, server, c.ca, -365*day)
	renew := func(m machine) (reply wire.Membership, err error) {
		err = c.callJoining(c.follower, m, wire.MethodAuthorityRenewForElection, &wire.RenewRequest{Request: m.request, Addr: "192.0.2.1"}, &reply)
		return reply, err
	}
	_, err := renew(expired)
	wantError(t, err, "has a leader")

	c.follower.Raft.Locked(func() { c.follower.Raft.CutOff = true })
	reply, err := renew(expired)
	must(t, err)
	got, want := parse(t, reply.Certificate), parse(t, server.cert)
	must(t, tlsutil.VerifyIssued([]byte(reply.Certificate), c.ca.Cert))
	if tlsutil.KeyIDOf(got) != c.keyID(server) || !slices.Equal(got.DNSNames, want.DNSNames) || !tlsutil.MemberSince(got).Equal(tlsutil.MemberSince(want)) {
		t.Errorf("issued for %q, a member since %s", got.DNSNames, tlsutil.MemberSince(got))
	}
	must(t, got.VerifyHostname("192.0.2.1"))
	if rest := (wire.Membership{Certificate: reply.Certificate, Time: reply.Time}); !reflect.DeepEqual(reply, rest) {
		t.Error("the reply has more than the certificate")
	}

	after := func(facts roster.Facts) *roster.Statement {
		next, err := roster.Next(stated, facts, "")
		must(t, err)
		return next
	}
	otherCA, err := authority.New("", "").LoadOrCreate()
	must(t, err)
	forOtherKey := machine{server.newcomer, server.cert}
	forOtherKey.request = client.request
	const notStated, otherKey = "does not name the caller", "names another CA"
	for name, test := range map[string]struct {
		caller    machine
		statement *roster.Statement
		want      string
	}{
		"a client":                      {client, stated, notStated},
		"a client that claims the role": {client.withCertificate(t, server, c.ca, 0), stated, notStated},
		"another key with the name":     {c.forge("c", tlsutil.RoleServer), stated, notStated},
		"a request for another key":     {forOtherKey, stated, "has not proved"},
		"no statement":                  {server, nil, notStated},
		"an evicted server":             {server, after(roster.Facts{CAs: stated.CAs, Servers: stated.Servers[:2]}), notStated},
		"a key of another CA":           {server, after(roster.Facts{CAs: otherCA.RootCert, Servers: stated.Servers}), otherKey},
		"a key of a stolen CA": {
			server, after(roster.Facts{CAs: stated.CAs, StolenCAs: roster.Fingerprints(stated.CAs), Servers: stated.Servers}), otherKey,
		},
	} {
		t.Run(name, func(t *testing.T) {
			seen.Store(test.statement)
			_, err := renew(test.caller)
			wantError(t, err, test.want)
		})
	}

	seen.Store(stated)
	c.follower.TLS.RefuseRevoked(func(*x509.Certificate) bool { return true })
	_, err = renew(server)
	wantError(t, err, "revoked")
}
