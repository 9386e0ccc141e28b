package trust_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/servertest"
	"lictor/gossip"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// A server is evicted, and the leader dies as soon as the old CA is gone. Another server can issue certificates then. It
// has got the key of the new CA before that, but has given it to nobody: the thief can make certificates from the old CA.
func TestEvictLeavesNoCAWithoutKey(t *testing.T) {
	t.Parallel()
	for name, caFile := range map[string][]byte{"without ca_file": nil, "with another CA in ca_file": newConsulRoot(t).Cert} {
		t.Run(name, func(t *testing.T) { evictAndLoseLeader(t, caFile) })
	}
}

func evictAndLoseLeader(t *testing.T, caFile []byte) {
	t.Parallel()
	c := startRoster(t, servertest.Options{ManualCAs: func() []byte { return caFile }})
	c.fetchesCAKey = true
	background(t, func(ctx context.Context) { _ = c.follower.Trust.Certificates.FetchCAKey(ctx) })
	thief := c.pool(c.forge("b", tlsutil.RoleServer))
	var isDropped atomic.Bool
	c.leader.Raft.Locked(func() {
		c.leader.Raft.AfterApply = func() {
			if c.activeCA().ID == c.root.ID {
				return
			}
			cas := c.cas()
			if cas == 1 {
				c.c.Lead(nil)
				defer isDropped.Store(true)
				if c.follower.Trust.Certificates.MakeSignerCurrent() == "" {
					t.Error("the old CA is gone before the follower has the new key")
				}
			}
			for _, n := range []*servertest.Node{c.leader, c.follower} {
				if thief.Call(t.Context(), n.Target, wire.MethodAuthorityKey, wire.Empty{}, nil) == nil {
					t.Errorf("with %d CAs, %s gives the thief the key of the new one", cas, n.Raft.ID)
				}
			}
		}
	})
	c.beginEviction("c")
	depose := background(t, c.leader.Trust.Lead)
	expect.Eventually(t, "the old CA is gone", isDropped.Load)
	depose()
	c.leader.Stop()
	c.c.Lead(c.follower.Raft)
	_, request, err := tlsutil.NewNamedRequest("", tlsutil.NamedRequest{Subject: tlsutil.Subject{Datacenter: "dc1", Service: "web"}})
	if err != nil {
		t.Fatal(err)
	}
	servertest.AnswerTo[wire.IssuedCert](t, c.follower.Methods, wire.MethodConnectCASign, &wire.SignRequest{CSR: string(request)})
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
	asked = func() { ca = a.leader.Trust.Certificates.MakeSignerCurrent() }
	if err := rotate(servertest.Context(t)); err != nil {
		t.Errorf("when s2 has the key: %v", err)
	}
}
