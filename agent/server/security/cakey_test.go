package security_test

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/servertest"
	"lictor/gossip"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// A server is shut out, and the leader dies as soon as the old CA is gone. Another server can issue certificates then. It
// has got the key of the new CA before that, but has given it to nobody: the thief can make certificates from the old CA.
func TestEvictLeavesNoCAWithoutKey(t *testing.T) {
	t.Parallel()
	var a *authorityCluster
	agents := func() []wire.EncryptionRow {
		key := a.follower.Security.Certificates.HeldCA()
		return []wire.EncryptionRow{{Node: "b", Server: true, Status: serf.StatusAlive.String(), Trusts: []string{key}, Report: &wire.EncryptionReport{CAKey: key}}}
	}
	a = startAuthority(t, openPool(t, gossip.LAN), agents,
		strict(servertest.ServerMember("s2", "id-of-s2", "10.0.0.2:8300")), strict(servertest.ServerMember("b", "b", "127.0.0.1:8300")))
	fetching, stop := context.WithCancel(t.Context())
	fetched := make(chan error, 1)
	go func() { fetched <- a.follower.Security.Certificates.FetchCAKey(fetching) }()
	defer func() { stop(); <-fetched }()

	conf, err := tlsutil.New(tlsutil.Config{InternalRPC: a.stanza(tlsutil.RoleServer), Datacenter: "dc1", Domain: "consul"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	thief := rpc.NewPool(rpc.PoolConfig{TLS: conf, LocalAddr: netip.MustParseAddr("127.0.0.9")})
	defer thief.Close()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var active *wire.CARoot
	a.leader.Raft.Locked(func() {
		a.leader.Raft.AfterApply = func() {
			_, roots := a.leader.Raft.FSM.State().CARoots(nil)
			if roots[0].ID == a.root.ID || ctx.Err() != nil {
				return
			}
			for _, n := range []*servertest.Node{a.leader, a.follower} {
				if thief.Call(servertest.Context(t), n.Target, "Authority.Key", wire.Empty{}, &wire.AuthorityKeyReply{}) == nil {
					t.Errorf("with %d CAs, %s gives the thief the key of the new one", len(roots), n.Raft.ID)
				}
			}
			if len(roots) == 1 {
				active = roots[0]
				cancel()
			}
		}
	})
	if err := a.leader.Call(ctx, "Secure.Evict", &wire.EvictRequest{Node: "s2"}, &wire.EvictReply{}); active == nil {
		t.Fatalf("the old CA is still there: %v", err)
	}
	var key wire.AuthorityKeyReply // for a certificate of the follower, which no agent renews here
	if err := a.follower.Pool.Call(servertest.Context(t), a.leader.Target, "Authority.Key", wire.Empty{}, &key); err != nil {
		t.Fatal(err)
	}
	a.leader.Stop()
	a.c.Lead(a.follower.Raft)
	a.ca = &tlsutil.Pair{Cert: []byte(active.RootCert), Key: key.CA}
	now := a.stanza(tlsutil.RoleServer)
	if err := a.follower.TLS.Update(tlsutil.Config{InternalRPC: now, Datacenter: "dc1", Domain: "consul"}); err != nil {
		t.Fatal(err)
	}
	_, request, err := tlsutil.NewNamedRequest("", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}})
	if err != nil {
		t.Fatal(err)
	}
	expect.Eventually(t, "another server can issue certificates", func() bool {
		return a.follower.Call(servertest.Context(t), "ConnectCA.Sign", &wire.SignRequest{CSR: string(request)}, &wire.IssuedCert{}) == nil
	})
}

// When a server stops trusting the old CA, it has the key of the new one already, and connections that were opened with
// certificates from the old one may stay open for a moment. Nobody gets the new key, or a certificate, over them.
func TestOldConnectionsGetNoKey(t *testing.T) {
	t.Parallel()
	a := startAuthority(t, nil, nil)
	_, request, err := tlsutil.NewNamedRequest("", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}})
	if err != nil {
		t.Fatal(err)
	}
	steal := func() (errs []error) {
		for method, req := range map[string]any{"Authority.Key": wire.Empty{}, "ConnectCA.Sign": &wire.SignRequest{CSR: string(request)}} {
			errs = append(errs, a.follower.Pool.Call(servertest.Context(t), a.leader.Target, method, req, nil))
		}
		return errs
	}
	if errs := steal(); errors.Join(errs...) != nil {
		t.Fatal(errs)
	}
	other := startAuthority(t, nil, nil)
	if err := a.leader.TLS.Update(tlsutil.Config{InternalRPC: other.stanza(tlsutil.RoleServer), Datacenter: "dc1", Domain: "consul"}); err != nil {
		t.Fatal(err)
	}
	for _, err := range steal() {
		if err == nil || !strings.Contains(err.Error(), "signed by unknown authority") {
			t.Errorf("over a connection with a certificate from the old CA: %v", err)
		}
	}
}

// A change of the CA is complete when all live servers have the new key. It names those that do not get it. It does not
// wait for a server that is off, nor for one that somebody has invented in gossip.
func TestRotateCANamesServersWithoutKey(t *testing.T) {
	t.Parallel()
	var ca string // whose key s2 has
	asked := func() {}
	a := startAuthority(t, openPool(t, gossip.LAN), func() []wire.EncryptionRow {
		asked()
		row := func(name string, status serf.MemberStatus) wire.EncryptionRow {
			return wire.EncryptionRow{Node: name, ID: "id-of-" + name, Server: true, Status: status.String()}
		}
		s2 := row("s2", serf.StatusAlive)
		s2.Report = &wire.EncryptionReport{CAKey: ca}
		return []wire.EncryptionRow{s2, row("off", serf.StatusFailed), row("ghost", serf.StatusAlive)}
	})
	a.leader.Raft.Operators.Servers = []*wire.RaftServer{{ID: "id-of-s2"}, {ID: "id-of-off"}}
	rotate := func(ctx context.Context) error {
		return a.leader.Call(ctx, "Authority.RotateCA", &wire.RotateCARequest{}, &wire.CAChangeReply{})
	}
	ctx, cancel := context.WithCancel(t.Context())
	asked = cancel // it would wait for 20 seconds
	err := rotate(ctx)
	if err == nil || !strings.Contains(err.Error(), "s2 (it does not have the private key of the new CA)") || strings.Contains(err.Error(), "ghost") || strings.Contains(err.Error(), "off (") {
		t.Error(err)
	}
	asked = func() { ca = a.leader.Security.Certificates.HeldCA() }
	if err := rotate(servertest.Context(t)); err != nil {
		t.Errorf("when s2 has the key: %v", err)
	}
}

// During the eviction of a server, a follower keeps the key of the new CA on standby for as long as it trusts the old CA.
func TestStandbyKeyIsUnusedWhileTheOldCAIsTrusted(t *testing.T) {
	t.Parallel()
	agents := func() []wire.EncryptionRow { // an agent that keeps the old CA in the cluster
		return []wire.EncryptionRow{{Node: "slow", Status: serf.StatusAlive.String()}}
	}
	a := startAuthority(t, openPool(t, gossip.LAN), agents)
	servertest.AnswerTo[wire.CAChangeReply](t, a.leader.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
	follower := a.follower.Security.Certificates
	if len(follower.OlderCAs()) != 1 {
		t.Fatal("the cluster does not have the old CA")
	}
	guard := &a.leader.Security.Certificates.Guard
	guard.Begin([]serf.Member{servertest.ServerMember("b", "b", "127.0.0.1:8300")}, "evicted")
	defer guard.End()

	fetching, stop := context.WithCancel(t.Context())
	fetched := make(chan error, 1)
	go func() { fetched <- follower.FetchCAKey(fetching) }()
	defer func() { stop(); <-fetched }()
	usesKey := func() bool {
		return a.leader.Pool.Call(servertest.Context(t), a.follower.Target, wire.MethodAuthorityKey, wire.Empty{}, nil) == nil
	}
	expect.Eventually(t, "the follower has the key, and has decided what to do with it", func() bool {
		hasAskedAgain := strings.Count(a.log.String(), "gave the private key of the CA") >= 2
		return hasAskedAgain || usesKey()
	})
	if follower.HeldCA() == "" || usesKey() {
		t.Errorf("the key is not on standby: the follower holds %q", follower.HeldCA())
	}
}
