package trust_test

import (
	"context"
	"testing"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/roster"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// startObserver runs a follower of dc2, which has a CA of its own, and follows the present statement of c. It returns that CA too.
func (c *rosterCluster) startObserver() (*servertest.Node, string) {
	t, cas := c.t, c.leader.Trust.Plan.LocalCAs()
	ca, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 2})
	must(t, err)
	cert, err := tlsutil.IssueCertificate(ca, tlsutil.CertRequest{Kind: tlsutil.RoleServer, Datacenter: "dc2", Domain: "consul", Days: 1})
	must(t, err)
	o := servertest.Options{Datacenter: "dc2", Stanza: tlsutil.Stanza{
		CAPEM: ca.Cert, CertPEM: cert.Cert, KeyPEM: cert.Key, VerifyIncoming: true, VerifyOutgoing: true, VerifyServerHostname: true,
	}}
	dc2 := &servertest.Cluster{}
	leader, follower := servertest.StartNode(t, dc2, "x", o), servertest.StartNode(t, dc2, "y", o)
	dc2.Lead(leader.Raft)
	_, err = leader.Raft.Apply(t.Context(), fsm.SecurePlan, &wire.SecurePlan{
		Step: wire.SecureStrict, Target: wire.SecureStrict, Settled: true, Datacenters: []wire.SecureDatacenter{{Name: "dc1", CAs: cas}},
	})
	must(t, err)
	followed := state.RemoteTrust{Trust: string(roster.EncodeTrust(statements.Newest(c.state())))}
	_, err = leader.Raft.ApplyEntry(t.Context(), fsm.MetadataEntry(state.RemoteTrustChange("dc1", followed)))
	must(t, err)
	must(t, follower.TLS.TrustDatacenters(map[string]string{"dc1": cas}))
	return follower, string(ca.Cert)
}

// Only the server a is left to sign the eviction of c, so dc2 must wait before it follows that. It refuses the thief meanwhile.
func TestUndecidedDatacenterRefusesTheEvictedServer(t *testing.T) {
	t.Parallel()
	for name, wasOff := range map[string]bool{"it was off": true, "it is running": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startRoster(t, servertest.Options{})
			stopAgents := c.runAgents()
			servertest.AnswerTo[wire.CAChangeReply](t, c.leader.Methods, wire.MethodAuthorityRotateCA, &wire.RotateCARequest{})
			stopAgents()
			c.publish(c.leader)
			first := statements.Newest(c.state())
			far, farCA := c.startObserver()
			pingFrom := func(m machine) func() error {
				conf, err := tlsutil.New(m.tlsConfig(c.root.RootCert+farCA), nil)
				must(t, err)
				pool := rpcclient.NewPool(rpcclient.PoolConfig{TLS: conf})
				t.Cleanup(func() { pool.Close() })
				return func() error { return pool.Call(t.Context(), far.Target, wire.MethodStatusPing, wire.Empty{}, nil) }
			}
			honest, evicted, forged := pingFrom(c.servers[0].machine), pingFrom(c.servers[2].machine), pingFrom(c.forge("a", tlsutil.RoleServer))
			if !wasOff {
				background(t, func(ctx context.Context) { far.Trust.Statements.ScreenDatacenters(ctx, far.Server.Recheck) })
				must(t, evicted())
			}

			c.servers[1].Stop()
			c.servers[2].Stop()
			servertest.ShareRaft(c.leader)
			c.closeRoster()
			must(t, c.leader.Trust.Statements.Publish(t.Context()))
			if c.follow(first).Number != first.Number {
				t.Fatal("the eviction is proven")
			}
			if !wasOff {
				expect.Eventually(t, "the open connection is refused", func() bool { return evicted() != nil })
			}
			if evicted() == nil || forged() == nil {
				t.Error("dc2 answers the thief")
			}
			must(t, honest())
		})
	}
}
