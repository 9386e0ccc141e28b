package access_test

import (
	"testing"

	"lictor/agent/acl"
	"lictor/agent/server/access"
	"lictor/agent/server/servertest"
	"lictor/rpc/wire"
)

// The list has exactly the tokens with which a request succeeds.
func TestPermittedIsWhatIsEnforced(t *testing.T) {
	t.Parallel()
	e, _ := servertest.Bootstrapped(t)
	writes := newPolicy(t, e, "writes", `key_prefix "app/" { policy = "write" }`)
	newPolicy(t, e, "denies", `key "app/db" { policy = "deny" } key_prefix "app/d" { policy = "list" }`)
	servertest.AnswerTo[wire.ACLPolicy](t, e, "ACL.PolicySet", &wire.ACLSetRequest[wire.ACLPolicy]{
		Object: wire.ACLPolicy{Name: "remote", Rules: writes.Rules, Datacenters: []string{"dc2"}}, Create: true, WriteRequest: root(),
	})
	role := servertest.AnswerTo[wire.ACLRole](t, e, "ACL.RoleSet", &wire.ACLSetRequest[wire.ACLRole]{
		Object: wire.ACLRole{Name: "r", Policies: []wire.ACLLink{{Name: "writes"}}}, Create: true, WriteRequest: root(),
	})
	byRole := newToken(t, e, wire.ACLToken{Roles: []wire.ACLLink{{Name: "r"}}, Local: true})
	remote := newToken(t, e, wire.ACLToken{Policies: []wire.ACLLink{{Name: "remote"}}})
	tokens := []wire.ACLToken{
		byRole, remote, {AccessorID: wire.ACLAnonymousAccessor},
		newToken(t, e, wire.ACLToken{Roles: []wire.ACLLink{{Name: "r"}}, Policies: []wire.ACLLink{{Name: "denies"}}}),
		newToken(t, e, wire.ACLToken{ACLIdentities: wire.ACLIdentities{TemplatedPolicies: []*wire.ACLTemplatedPolicy{{TemplateName: "builtin/nomad-client"}}}}),
	}
	permitted := func(req wire.ACLPermittedRequest) map[string]wire.ACLPermit {
		req.Resource, req.Token = "key", servertest.RootSecret
		found := map[string]wire.ACLPermit{}
		for _, p := range servertest.AnswerTo[wire.ACLPermittedReply](t, e, "ACL.Permitted", &req).Tokens {
			found[p.AccessorID] = p
		}
		return found
	}
	for _, key := range []string{"app/db", "app/dc", "app/x", "app", "APP/x"} {
		found := permitted(wire.ACLPermittedRequest{Segment: key})
		for i, token := range tokens {
			want := ""
			if may(e, token.SecretID, key) {
				want = "read"
			}
			if e.Call(servertest.Context(t), "KVS.Apply", &wire.KVSRequest{Op: "set", DirEnt: wire.DirEntry{Key: key}, WriteRequest: wire.WriteRequest{Token: token.SecretID}}, nil) == nil {
				want = "write"
			}
			if got := found[token.AccessorID].Access; got != want {
				t.Errorf("token %d may %q the key %s, and the list says %q", i, want, key, got)
			}
		}
	}
	if p := permitted(wire.ACLPermittedRequest{Segment: "app/x"})[byRole.AccessorID]; p.Rule != writes.Rules || p.PolicyID != writes.ID {
		t.Errorf("the reason is %+v", p)
	}
	for _, id := range []string{writes.ID, role.ID} {
		if p, ok := permitted(wire.ACLPermittedRequest{Segment: "app/x", Without: id})[byRole.AccessorID]; ok {
			t.Errorf("without %s: %+v", id, p)
		}
	}
	found := permitted(wire.ACLPermittedRequest{Segment: "app/x", For: "dc2", DefaultPolicy: "allow"})
	if found[byRole.AccessorID].Access != "" || found[remote.AccessorID].Policy != "remote" || found[wire.ACLAnonymousAccessor].Access != "write" {
		t.Errorf("for another datacenter: %+v", found)
	}
}

func TestPermittedWithoutCopiesOfTokens(t *testing.T) {
	t.Parallel()
	d := startDatacenters(t, func(s *access.Settings) {
		s.ReplicateTokens, s.AgentCaller = false, func(string) *acl.Caller { return acl.Unrestricted() }
	})
	d.lead(d.west[0])
	req := &wire.ACLPermittedRequest{Resource: "key", QueryOptions: wire.QueryOptions{Token: servertest.RootSecret}}
	if r := servertest.AnswerTo[wire.ACLPermittedReply](t, d.west[0].Methods, "ACL.Permitted", req); r.TokensIn != "dc1" || r.DefaultPolicy != "deny" {
		t.Errorf("%+v", r)
	}
}
