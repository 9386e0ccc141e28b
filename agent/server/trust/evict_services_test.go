package trust_test

import (
	"slices"
	"testing"

	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
	"lictor/tlsutil"
)

// The client n1 has the services web and db.
func TestEvictionListsTokensOfServices(t *testing.T) {
	t.Parallel()
	const web, db, ownNode = `service "web" { policy = "write" } `, `service "db" { policy = "write" } `, `node "n1" { policy = "write" } `
	const all = `service_prefix "" { policy = "write" } `
	type rules = map[string]string // by accessor ID
	for name, test := range map[string]struct {
		tokens    rules
		isRevoked bool     // before the eviction
		sole      string   // the token that the machine must have had
		listed    []string // the advice
	}{
		"one token":                 {tokens: rules{"a": web}, sole: "a"},
		"one for all services":      {tokens: rules{"a": all}, sole: "a"},
		"after a revocation":        {tokens: rules{"a": web}, isRevoked: true, sole: "a"},
		"beside a management token": {tokens: rules{"a": web, "root": all + `acl = "write"`}, sole: "a"},
		"two tokens":                {tokens: rules{"a": web, "b": web}, listed: []string{"a (web)", "b (web)"}},
		"one and two":               {tokens: rules{"a": web + db, "b": web}, sole: "a", listed: []string{"b (web)"}},
		"the node's own token":      {tokens: rules{"own": ownNode + web}},
		"beside the node's own":     {tokens: rules{"own": ownNode + web, "a": web}, listed: []string{"a (web)"}},
		"beside the anonymous one":  {tokens: rules{wire.ACLAnonymousAccessor: all, "a": web}, listed: []string{"a (web)"}},
		"only the anonymous one":    {tokens: rules{wire.ACLAnonymousAccessor: all}},
		"other permissions":         {tokens: rules{"a": `service "web" { policy = "read" } service "cache" { policy = "write" }`}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, evict := startRosterWithACLs(t, servertest.Options{ACL: access.Settings{Enabled: true}})
			must(t, c.enlist(c.forge("n1", tlsutil.RoleClient), wire.EnlistRequest{Node: "n1"}))
			for _, service := range []string{"web", "db"} {
				req := &wire.RegisterRequest{Node: "n1", Address: "10.0.0.5", Service: &wire.NodeService{ID: service, Service: service}}
				_, err := c.leader.Raft.Apply(t.Context(), fsm.Register, req)
				must(t, err)
			}
			for accessor, rules := range test.tokens {
				c.addToken(accessor, rules)
			}
			if test.isRevoked {
				_, operator := c.state().ACLToken(nil, "operator")
				req := &wire.RevokeRequest{Node: "n1", WriteRequest: wire.WriteRequest{Token: operator.SecretID}}
				must(t, c.leader.Call(t.Context(), wire.MethodAuthorityRevoke, req, &wire.RevokeReply{}))
				expect.Eventually(t, "the node is gone", func() bool { _, n := c.state().Node(nil, "n1"); return n == nil })
			}
			want := func(sole string, listed []string) {
				t.Helper()
				reply, err := evict("n1")
				must(t, err)
				if sole != "" {
					sole = "The ACL token " + sole + ", the only one"
				}
				wantWayIn(t, reply, sole)
				c.wantProblem(sole)
				if !slices.Equal(reply.ServiceTokens, listed) {
					t.Errorf("the list is %q, want %q", reply.ServiceTokens, listed)
				}
			}
			want(test.sole, test.listed)
			c.addToken("replacement", all)
			want(test.sole, test.listed)
			c.deleteTokens("a") // that does not make b a token of the machine
			want("", slices.DeleteFunc(test.listed, func(line string) bool { return line[0] == 'a' }))
		})
	}
}
