package access_test

import (
	"testing"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// A node gets one token, however often it asks. If an operator adds rights to that token, the next agent of the node does not get them.
func TestAgentTokenHasOnlyTheRightsOfItsNode(t *testing.T) {
	d := startDatacenters(t, func(s *access.Settings) { s.ReplicateTokens = false })
	ask := func(node string) string {
		t.Helper()
		secret, err := d.east.Access.AgentToken(t.Context(), node)
		if err != nil {
			t.Fatal(err)
		}
		c, err := d.east.Access.Authorize(t.Context(), secret)
		if err != nil {
			t.Fatal(err)
		}
		if !c.May(acl.Node, node, acl.Write) || c.May(acl.Node, "other", acl.Write) || c.May(acl.Key, "x", acl.Read) {
			t.Errorf("the token of %s has the wrong rights", node)
		}
		return secret
	}
	first := ask("web.1")
	if ask("Web.1") != first || ask("web-2") == first {
		t.Error("a token does not belong to one node")
	}

	_, stored := d.east.State().ACLTokenBySecret(nil, ask("web-2"))
	wider := &wire.ACLSetRequest[wire.ACLToken]{Object: *stored}
	wider.Token, wider.Object.Policies = servertest.RootSecret, []wire.ACLLink{{ID: wire.ACLManagementPolicy}}
	servertest.AnswerTo[wire.ACLToken](t, d.east.Methods, wire.MethodACLTokenSet, wider)
	if second := ask("web-2"); second == stored.SecretID || ask("web-2") != second {
		t.Error("the node has not got exactly one new token")
	}

	if secret, err := d.west[0].Access.AgentToken(t.Context(), "web-3"); secret != "" || err != nil {
		t.Errorf("in a datacenter without local tokens: %q, %v", secret, err)
	}
}
