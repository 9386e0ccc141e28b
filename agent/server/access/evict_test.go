package access_test

import (
	"strings"
	"testing"

	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// A node of another datacenter can have the same name as the evicted node. It keeps its token.
func TestEvictionRespectsDatacentersOfTemplatedPolicy(t *testing.T) {
	e, r := servertest.Bootstrapped(t)
	for datacenters, wantDeleted := range map[string]bool{"": true, "dc1": true, "dc2 dc1": true, "dc2": false, "dc2 dc3": false} {
		policy := &wire.ACLTemplatedPolicy{
			TemplateName: "builtin/node", TemplateVariables: &wire.ACLTemplateVariables{Name: "n1"}, Datacenters: strings.Fields(datacenters),
		}
		token := newToken(t, e, wire.ACLToken{ACLIdentities: wire.ACLIdentities{TemplatedPolicies: []*wire.ACLTemplatedPolicy{policy}}})
		if _, _, err := e.Access.DeleteNodeTokens(servertest.Context(t), "n1"); err != nil {
			t.Fatal(err)
		}
		if _, stored := r.FSM.State().ACLToken(nil, token.AccessorID); (stored == nil) != wantDeleted {
			t.Errorf("datacenters %q: deleted is %v, want %v", datacenters, stored == nil, wantDeleted)
		}
	}
}
