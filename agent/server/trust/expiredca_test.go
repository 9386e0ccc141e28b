package trust_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/trust/certificates"
	"lictor/agent/server/trust/statements"
	"lictor/agent/trust/roster"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// Only the record of the CA has expired here, so that the servers can go on calling each other.
func TestSuccessorOfAnExpiredCA(t *testing.T) {
	t.Parallel()
	var seen atomic.Pointer[roster.Statement]
	c := startRoster(t, servertest.Options{SeenStatement: seen.Load})
	member, forged := c.admit("web"), c.forge("db", tlsutil.RoleClient)
	c.publish(c.leader)
	stated := statements.Newest(c.state())
	seen.Store(stated)

	successor, err := tlsutil.CreateCA(tlsutil.CARequest{Domain: "consul", Days: 30})
	must(t, err)
	for _, s := range c.servers {
		must(t, s.TLS.Update(s.tlsConfig(s.cas+string(successor.Cert))))
	}
	root, err := c.servers[1].authority.Prepare(slices.Concat(successor.Cert, successor.Key), nil)
	must(t, err)
	activate := func() error {
		return c.follower.Call(t.Context(), wire.MethodAuthorityUseCA, &wire.UseCARequest{Root: root}, &wire.Empty{})
	}
	const trustsDroppedCA = "has not applied a trust statement"
	wantError(t, activate(), trustsDroppedCA)

	expired := *c.activeCA()
	expired.NotAfter = time.Now().Add(-time.Hour)
	_, err = c.leader.Raft.Apply(t.Context(), fsm.CARoots, &wire.CARootsRequest{Index: expired.ModifyIndex, Roots: []*wire.CARoot{&expired}})
	must(t, err)
	wantError(t, c.leader.Call(t.Context(), wire.MethodAuthorityRotateCA, &wire.RotateCARequest{}, nil), "guides/expired-ca.md")

	retiring := *stated
	retiring.RetiredCAs = []string{certificates.Fingerprint(root)}
	seen.Store(&retiring)
	wantError(t, activate(), trustsDroppedCA)
	seen.Store(stated)
	must(t, activate())

	_, err = c.renewAs(forged, "db")
	wantError(t, err, trustsDroppedCA)
	c.renewServers()
	if _, err := c.renewAs(forged, "db"); err == nil {
		t.Error("the key of the expired CA has led to a certificate from its successor")
	}
	renewed, err := c.renewAs(member, "web")
	must(t, err)
	must(t, tlsutil.VerifyIssued([]byte(renewed.cert), successor.Cert))
}
