package trust_test

import (
	"errors"
	"strings"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/agent/trust/authority"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// enforce makes the servers refuse what has been revoked, as their agents do after each change.
func (a *authorityCluster) enforce() {
	a.t.Helper()
	for _, n := range []*servertest.Node{a.leader, a.follower} {
		_, list := n.Raft.FSM.State().Revocations(nil)
		n.TLS.RefuseRevoked(authority.Revoked(list, "dc1", "consul"))
		n.Server.Recheck()
	}
}

// Nobody can use or renew a revoked certificate. The thief also fails who renews it just before
// the server learns of the revocation, or who uses the node's join token once more. The node
// itself can join again at once.
func TestRevokedCertificate(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	token, agent := a.token(wire.CreateJoinTokenRequest{Uses: 5}), newNewcomer(t)
	first, err := a.join(agent, a.leader, token, "Web", nil)
	if err != nil {
		t.Fatal(err)
	}
	caller := func(cert string) *rpcclient.Pool {
		t.Helper()
		conf, err := tlsutil.New(tlsutil.Config{Datacenter: "dc1", Domain: "consul", InternalRPC: tlsutil.Stanza{
			CAPEM: a.ca.Cert, CertPEM: []byte(cert), KeyPEM: agent.key, VerifyOutgoing: true, VerifyServerHostname: true,
		}}, nil)
		if err != nil {
			t.Fatal(err)
		}
		p := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
		t.Cleanup(func() { p.Close() })
		return p
	}
	list := func(p *rpcclient.Pool) error {
		return p.Call(servertest.Context(t), a.leader.Target, "Catalog.ListNodes", &wire.DCSpecificRequest{}, &wire.IndexedNodes{})
	}
	open := caller(first.Certificate)
	if err := list(open); err != nil {
		t.Fatal(err)
	}

	late, err := a.renew(a.leader, first.Certificate, agent, agent)
	if err != nil {
		t.Fatal(err)
	}
	if reply := servertest.AnswerTo[wire.RevokeReply](t, a.follower.Methods, "Authority.Revoke", &wire.RevokeRequest{Node: "web"}); reply.Known {
		t.Error("the catalog knows the node")
	}
	_, err = a.renew(a.leader, first.Certificate, agent, agent) // the TLS settings do not have the revocation yet
	wantError(t, err, "revoked")
	a.enforce()
	expect.Eventually(t, "the server closes the connection", func() bool { return list(open) != nil })
	for name, m := range map[string]*wire.Membership{"revoked": first, "renewed too late": late} {
		if list(caller(m.Certificate)) == nil {
			t.Errorf("%s: can call", name)
		}
		if _, err := a.renew(a.leader, m.Certificate, agent, newNewcomer(t)); err == nil || !strings.Contains(err.Error(), "revoked") {
			t.Errorf("%s: renewal: %v", name, err)
		}
	}
	for name, who := range map[string]newcomer{"same": agent, "new": newNewcomer(t)} {
		if _, err := a.join(who, a.leader, token, "web", nil); !errors.Is(err, wire.ErrTokenRevoked) {
			t.Errorf("the old token with the %s key: %v", name, err)
		}
	}

	again, err := a.join(agent, a.leader, a.token(wire.CreateJoinTokenRequest{}), "web", nil)
	if err != nil {
		t.Fatal(err)
	}
	a.enforce()
	if again, err = a.renew(a.leader, again.Certificate, agent, agent); err != nil {
		t.Fatal(err)
	}
	if err := list(caller(again.Certificate)); err != nil {
		t.Errorf("after joining again: %v", err)
	}
	if err := a.leader.Call(servertest.Context(t), "Authority.Revoke", &wire.RevokeRequest{Node: "a b"}, nil); err == nil {
		t.Error("revoked a node that cannot exist")
	}
}

// The leader's own duties may remove a server while its revocation is about to. Only a server that stays is an error.
func TestRevokedServerIsRemovedByAnother(t *testing.T) {
	t.Parallel()
	for _, stays := range []bool{false, true} {
		a := startAuthority(t, nil, nil)
		raft := &a.leader.Raft.Operators
		raft.Servers = []*wire.RaftServer{{ID: "id-of-s2", Node: "s2"}}
		raft.Removing = func() error {
			if stays {
				return errors.New("the disk is full")
			}
			raft.Servers = nil
			return nil
		}
		err := a.leader.Call(servertest.Context(t), wire.MethodAuthorityRevoke, &wire.RevokeRequest{Node: "s2"}, &wire.RevokeReply{})
		if failed := err != nil; failed != stays {
			t.Errorf("the server stays in Raft: %t; the revocation returns %v", stays, err)
		}
	}
}

// Everybody who reaches a server with auto_encrypt gets a certificate, but not for a node that
// was revoked.
func TestAutoEncryptForRevokedNode(t *testing.T) {
	t.Parallel()
	i := startIssuer(t, true)
	if _, _, err := i.autoEncrypt(t, "dc1", clientNamed("web1")); err != nil {
		t.Fatal(err)
	}
	if err := i.endpoints.Call(servertest.Context(t), "Authority.Revoke", &wire.RevokeRequest{Node: "web1"}, nil); err != nil {
		t.Fatal(err)
	}
	if _, _, err := i.autoEncrypt(t, "dc1", clientNamed("Web1")); err == nil || !strings.Contains(err.Error(), "revoked") {
		t.Errorf("issued again: %v", err)
	}
	if _, _, err := i.autoEncrypt(t, "dc1", clientNamed("web2")); err != nil {
		t.Error(err)
	}
}
