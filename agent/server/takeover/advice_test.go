package takeover_test

import (
	"context"
	"strings"
	"testing"

	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// An empty server without acl.enabled gets the state of a Consul cluster that has access control.
func TestAdviceForServerWithoutACLs(t *testing.T) {
	t.Parallel()
	compare := func(isEnabled bool) error {
		c := &servertest.Cluster{}
		n := servertest.StartNode(t, c, "a", servertest.Options{ACL: access.Settings{Enabled: isEnabled}})
		c.Lead(n.Raft)
		takenOver(t, n)
		first := &state.ACLBootstrapRequest{Token: wire.ACLToken{AccessorID: "accessor", SecretID: "secret"}}
		if err := n.Raft.FSM.State().ACLBootstrap(1000, first); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		return n.Takeover.CompareState(ctx, func(string) { cancel() })
	}
	if err := compare(false); err == nil || !strings.Contains(err.Error(), "Set acl.enabled = true") {
		t.Fatalf("without acl.enabled: %v", err)
	}
	if err := compare(true); err != nil {
		t.Errorf("with acl.enabled: %v", err)
	}
}
