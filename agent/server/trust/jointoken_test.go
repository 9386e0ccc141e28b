package trust_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// An eviction revokes all join tokens when it has replaced the CA. Until then, no server makes one.
func TestNoJoinTokenWhileCAIsReplaced(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	a.closeRoster()
	for name, n := range map[string]*servertest.Node{"leader": a.leader, "follower": a.follower} {
		err := n.Call(servertest.Context(t), wire.MethodAuthorityCreateToken, &wire.CreateJoinTokenRequest{}, &wire.CreateJoinTokenReply{})
		if err == nil || !strings.Contains(err.Error(), "a server is being evicted") {
			t.Errorf("%s: %v", name, err)
		}
	}
	a.note(state.EvictionsChange(nil))
	a.token(wire.CreateJoinTokenRequest{})
}

// The cluster has two CAs, and the follower still has a certificate from the old one. After an interrupted eviction of a server, the
// thief has such a certificate too, so a token must not accept it.
func TestJoinTokenWithTwoCAs(t *testing.T) {
	t.Parallel()
	for revoked, acceptsOldCA := range map[string]bool{"client": true, "server": false} {
		a := startAuthority(t, nil, nil, servertest.ServerMember("server", "id-of-server", "127.0.0.3:8300"))
		servertest.AnswerTo[wire.RevokeReply](t, a.leader.Methods, wire.MethodAuthorityRevoke, &wire.RevokeRequest{Node: revoked})
		servertest.AnswerTo[wire.CAChangeReply](t, a.leader.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})

		// The leader gets a certificate from the new CA.
		n := newNewcomer(t)
		m, err := a.join(n, a.leader, a.token(wire.CreateJoinTokenRequest{Server: true}), "a", func(r *wire.JoinRequest) { r.Server = true })
		if err != nil {
			t.Fatal(err)
		}
		renewed := a.stanza(tlsutil.RoleServer)
		renewed.CAPEM, renewed.CertPEM, renewed.KeyPEM = []byte(m.Roots), []byte(m.Certificate), n.key
		if err := a.leader.TLS.Update(tlsutil.Config{InternalRPC: renewed, Datacenter: "dc1", Domain: "consul"}); err != nil {
			t.Fatal(err)
		}

		token := a.token(wire.CreateJoinTokenRequest{Uses: 2})
		if _, err := a.join(newNewcomer(t), a.leader, token, "web-1", nil); err != nil {
			t.Errorf("a %s is revoked, join at the new CA: %v", revoked, err)
		}
		if _, err := a.join(newNewcomer(t), a.follower, token, "web-2", nil); (err == nil) != acceptsOldCA {
			t.Errorf("a %s is revoked, join at the old CA: %v", revoked, err)
		}
	}
}

// The servers have manually created certificates. With auto_encrypt, the cluster keeps its first CA for the clients, although no server
// has a certificate from it.
func TestJoinTokenWorksThroughImportAndRotations(t *testing.T) {
	t.Parallel()
	for _, autoEncrypt := range []bool{false, true} {
		ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
		if err != nil {
			t.Fatal(err)
		}
		own := authority.New("", "")
		first, err := own.LoadOrCreate()
		if err != nil {
			t.Fatal(err)
		}
		a := &authorityCluster{t: t, c: &servertest.Cluster{}, ca: ca}
		n := servertest.StartNode(t, a.c, "a", servertest.Options{Authority: own, AutoEncrypt: autoEncrypt, Stanza: a.stanza(tlsutil.RoleServer)})
		a.leader, a.follower = n, n
		a.c.Lead(n.Raft)
		if _, err := n.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{first}}); err != nil {
			t.Fatal(err)
		}
		if err := n.Trust.CA.Import(t.Context(), slices.Concat(ca.Cert, ca.Key), wire.WriteRequest{}); err != nil {
			t.Fatal(err)
		}
		for rotations := range 3 {
			if rotations > 0 {
				servertest.AnswerTo[wire.CAChangeReply](t, n.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
			}
			if _, err := a.join(newNewcomer(t), n, a.token(wire.CreateJoinTokenRequest{}), fmt.Sprint("web-", rotations), nil); err != nil {
				t.Errorf("auto_encrypt %t, %d rotations: %v", autoEncrypt, rotations, err)
			}
		}
	}
}
