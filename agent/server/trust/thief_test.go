package trust_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file has ways in which a stolen machine could outlast its eviction.

// The cluster has dropped the stolen CA, but the follower was off, and still trusts it.
func TestLateServerGivesNoGossipKeyToTheThief(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	members := []machine{c.admit("web"), c.forge("innocent", tlsutil.RoleClient)}
	_, err := c.evict(t.Context(), "c", false)
	must(t, err)
	must(t, c.follower.TLS.Update(c.servers[1].tlsConfig(c.root.RootCert+c.activeCA().RootCert)))
	must(t, c.lan.InstallKey(keyB))
	req := &wire.GossipKeyRequest{Key: gossip.Fingerprint(keyB)}
	req.Proof = c.lan.Prove(req.Claim())
	c.decide(wire.SecurePlan{Keys: wire.KeyChange{Phase: wire.KeysInstall, Key: req.Key, Origin: "dc1", Without: []string{"c"}}})
	for _, m := range members {
		wantError(t, c.pool(m).Call(t.Context(), c.follower.Target, wire.MethodSecureGossipKey, req, nil), "ask another server")
	}
}

// A renamed client renews its certificate for a second key, and enlists that key under its first name. In the renewal, it may claim a
// name for which the leader writes nothing.
func TestSecondKeyOfAMachineIsRevokedToo(t *testing.T) {
	t.Parallel()
	for name, claimed := range map[string]string{"no name": "", "a server's name": "b", "a name that is too long": strings.Repeat("x", 200)} {
		t.Run(name, func(t *testing.T) {
			c := startRoster(t, servertest.Options{})
			first, second := c.admit("old"), newNewcomer(t)
			must(t, c.enlist(first, wire.EnlistRequest{Node: "new"}))
			first.request = second.request
			renewed, err := c.renewAs(first, claimed)
			if err != nil {
				return // the second key has no certificate
			}
			m := machine{second, renewed.cert}
			_ = c.enlist(m, wire.EnlistRequest{Node: "old"}) // a refusal is right too
			c.revoke("new")
			_, err = c.renewAs(m, "old")
			wantError(t, err, "revoked")
		})
	}
}

// The server b answers the leader with the identity key of c.
func TestServerCannotHideBehindAnotherKey(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	c.publish(c.leader)
	liar := startStandIn(t, c.follower.TLS, wire.MethodRosterSign, func() any {
		return &wire.SignStatementReply{Key: c.servers[2].TLS.Chain()[0].RawSubjectPublicKeyInfo}
	})
	raft := &c.leader.Raft.Operators
	raft.Servers[1].Address = liar.Addr
	wantError(t, c.leader.Trust.Statements.Publish(t.Context()), "")
	c.revoke("b")
	if !slices.Equal(raft.Removed, []string{"b"}) {
		t.Errorf("removed %q from Raft", raft.Removed)
	}
}

// Servers that have missed the new CA go by Revocation.Server.
func TestSecondRevocationRemembersTheServer(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	_, err := c.evict(t.Context(), "c", false)
	must(t, err)
	c.revoke("c")
	if r := c.state().Revocation("c"); !r.Server {
		t.Errorf("%+v", r)
	}
}

// The first attempt fails. The result still has the join token, which other machines may need.
func TestRevokedTokenIsNamedAfterARetry(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	token := c.token(wire.CreateJoinTokenRequest{Uses: 10})
	c.leader.Raft.Operators.Removing = func() error { return errors.New("no quorum") }
	_, err := c.evict(t.Context(), "c", false)
	wantError(t, err, "no quorum")
	c.leader.Raft.Operators.Removing = nil
	if reply, err := c.evict(t.Context(), "c", false); err != nil || !slices.Equal(reply.JoinTokens, []string{token.ID}) {
		t.Errorf("%+v, %v", reply, err)
	}
}

// A client claims the name of a live server. The server's row must not begin to age.
func TestMemberCannotPushOutAnother(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	_ = c.enlist(c.admit("web"), wire.EnlistRequest{Node: "b"}) // a refusal is right too
	if issuer := c.leader.Trust.Certificates; issuer.AwayKeys(issuer.MemberRows())[c.keyID(c.servers[1].machine)] {
		t.Error("the server counts as away")
	}
}

// With the certificate of a server, a key gets the key of the CA. Its row must say so.
func TestClientsKeyJoinsAsAServer(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	m, token := c.admit("web"), c.token(wire.CreateJoinTokenRequest{Server: true})
	_, err := c.join(m.newcomer, c.leader, token, "web", func(r *wire.JoinRequest) { r.Server, r.KeepsKey = true, true })
	if row := c.row(m); row.Server != (err == nil) {
		t.Errorf("%v; the row is %+v", err, row)
	}
}

// The thief hears of the eviction, and enlists a forged server before the roster closes.
func TestForgedServerEnlistsDuringItsEviction(t *testing.T) {
	t.Parallel()
	c := startRoster(t, servertest.Options{})
	done, forged := c.beginEviction("c"), c.forge("d", tlsutil.RoleServer)
	_ = c.enlist(forged, wire.EnlistRequest{Node: "d"}) // a refusal is right too
	c.runAgents()
	c.lead()
	must(t, <-done)
	if _, err := c.renewAs(forged, "d"); err == nil {
		t.Error("the thief has a server's certificate from the new CA")
	}
}
