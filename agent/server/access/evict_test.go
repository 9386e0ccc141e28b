package access_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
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

func TestEvictionDeletesOrNamesAgentTokens(t *testing.T) {
	t.Parallel()
	const (
		writeWeb = `node "Web" { policy = "write" } `
		writeAll = `node_prefix "" { policy = "write" } `
	)
	web := &wire.ACLNodeIdentity{NodeName: "web", Datacenter: "dc1"}
	db := &wire.ACLNodeIdentity{NodeName: "db", Datacenter: "dc1"}
	remote := &wire.ACLNodeIdentity{NodeName: "db", Datacenter: "dc2"}
	type nodes = []*wire.ACLNodeIdentity
	for name, row := range map[string]struct {
		rules                    string
		identities               nodes
		byRole, local, anonymous bool
		deleted, named           bool
	}{
		"identity":                     {identities: nodes{web}, deleted: true},
		"identity of a role":           {identities: nodes{web}, byRole: true, deleted: true},
		"policy":                       {rules: writeWeb + `node_prefix "" { policy = "read" }`, deleted: true},
		"policy of a role":             {rules: writeWeb, byRole: true, deleted: true},
		"other node is denied":         {identities: nodes{web, db}, rules: `node "db" { policy = "deny" }`, deleted: true},
		"local, with a remote node":    {identities: nodes{web, remote}, local: true, deleted: true},
		"global, with a remote node":   {identities: nodes{web, remote}, named: true},
		"two identities":               {identities: nodes{web, db}, named: true},
		"two rules":                    {rules: writeWeb + `node "db" { policy = "write" }`, named: true},
		"all nodes":                    {rules: writeAll, named: true},
		"name as a prefix":             {rules: `node_prefix "web" { policy = "write" }`, named: true},
		"identity and another prefix":  {identities: nodes{web}, rules: `node_prefix "db" { policy = "write" }`, named: true},
		"acl:write, made for the node": {rules: writeWeb + `acl = "write"`, named: true},
		"management":                   {rules: writeAll + `acl = "write"`},
		"all nodes but this one":       {rules: writeAll + `node "web" { policy = "deny" }`},
		"only reads":                   {rules: `node "web" { policy = "read" }`},
		"other node":                   {identities: nodes{db}},
		"anonymous, for the node":      {rules: writeWeb, anonymous: true},
		"anonymous, for all nodes":     {rules: writeAll, anonymous: true},
	} {
		t.Run(name, func(t *testing.T) {
			e, r := servertest.Bootstrapped(t)
			policies := []wire.ACLLink{{ID: newPolicy(t, e, "agent", row.rules).ID}}
			identities := wire.ACLIdentities{NodeIdentities: row.identities}
			token := wire.ACLToken{Policies: policies, ACLIdentities: identities, Local: row.local}
			if row.byRole {
				role := servertest.AnswerTo[wire.ACLRole](t, e, "ACL.RoleSet", &wire.ACLSetRequest[wire.ACLRole]{
					Object: wire.ACLRole{Name: "agent", Policies: policies, ACLIdentities: identities}, Create: true, WriteRequest: root(),
				})
				token = wire.ACLToken{Roles: []wire.ACLLink{{ID: role.ID}}}
			}
			if row.anonymous {
				token.AccessorID = wire.ACLAnonymousAccessor
			}
			token = servertest.AnswerTo[wire.ACLToken](t, e, "ACL.TokenSet",
				&wire.ACLSetRequest[wire.ACLToken]{Object: token, Create: !row.anonymous, WriteRequest: root()})

			var want []string
			if row.named {
				want = []string{token.AccessorID}
			}
			if got := e.Access.SharedNodeTokens("WEB", e.Access.Cutoff(0)); !slices.Equal(got, want) {
				t.Errorf("shared tokens: %v, want %v", got, want)
			}
			if _, _, err := e.Access.DeleteNodeTokens(servertest.Context(t), "WEB"); err != nil {
				t.Fatal(err)
			}
			if _, stored := r.FSM.State().ACLToken(nil, token.AccessorID); (stored == nil) != row.deleted {
				t.Errorf("deleted is %v, want %v", stored == nil, row.deleted)
			}
		})
	}
}

func TestSharedNodeTokensLeavesOutExpiredTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Bootstrapped(t)
		policy := newPolicy(t, e, "agents", `node_prefix "" { policy = "write" }`)
		expires := time.Now().Add(2 * time.Minute)
		newToken(t, e, wire.ACLToken{Policies: []wire.ACLLink{{ID: policy.ID}}, ExpirationTime: &expires})
		if got := e.Access.SharedNodeTokens("web", e.Access.Cutoff(0)); len(got) != 1 {
			t.Errorf("before the token expires: %v", got)
		}
		time.Sleep(time.Until(expires) + time.Millisecond)
		if got := e.Access.SharedNodeTokens("web", e.Access.Cutoff(0)); got != nil {
			t.Errorf("after the token has expired: %v", got)
		}
	})
}

// The tokens of the primary count in a secondary datacenter, whether it replicates them or not.
func TestTokensBeforeInASecondary(t *testing.T) {
	t.Parallel()
	for _, replicates := range []bool{true, false} {
		d := startDatacenters(t, func(s *access.Settings) { s.ReplicateTokens = replicates })
		old := newToken(t, d.east.Methods, wire.ACLToken{})
		newToken(t, d.east.Methods, wire.ACLToken{Local: true})
		west := d.west[0]
		cutoff := west.Access.Cutoff(west.Raft.AppliedIndex())
		newToken(t, d.east.Methods, wire.ACLToken{})
		d.lead(west)
		expect.Eventually(t, "the management token and the old token are listed", func() bool {
			accessors, err := west.Access.TokensBefore(t.Context(), cutoff)
			return err == nil && len(accessors) == 2 && accessors[1] == old.AccessorID
		})
	}
}
