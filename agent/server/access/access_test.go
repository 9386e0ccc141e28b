package access_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/acl"
	"lictor/agent/server"
	"lictor/agent/server/access"
	"lictor/agent/server/fsm"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
)

func root() wire.WriteRequest { return wire.WriteRequest{Token: servertest.RootSecret} }

func newToken(t testing.TB, e *server.Methods, object wire.ACLToken) wire.ACLToken {
	t.Helper()
	return servertest.AnswerTo[wire.ACLToken](t, e, "ACL.TokenSet", &wire.ACLSetRequest[wire.ACLToken]{Object: object, Create: true, WriteRequest: root()})
}

func newPolicy(t testing.TB, e *server.Methods, name, rules string) wire.ACLPolicy {
	t.Helper()
	return servertest.AnswerTo[wire.ACLPolicy](t, e, "ACL.PolicySet", &wire.ACLSetRequest[wire.ACLPolicy]{
		Object: wire.ACLPolicy{Name: name, Rules: rules}, Create: true, WriteRequest: root(),
	})
}

// fails calls a method that must fail with an error that has this text in it.
func fails(t testing.TB, e *server.Methods, method string, args any, want string) {
	t.Helper()
	if err := e.Call(servertest.Context(t), method, args, nil); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%s: %v, want %q", method, err, want)
	}
}

// Everything about tokens needs a right, and the secrets of others need acl:write.
func TestACLMethodsNeedRights(t *testing.T) {
	t.Parallel()
	e, _ := servertest.Bootstrapped(t)
	reader := newToken(t, e, wire.ACLToken{Policies: []wire.ACLLink{{Name: newPolicy(t, e, "reader", `acl = "read"`).Name}}})
	nobody := newToken(t, e, wire.ACLToken{})
	withToken := func(secret string) map[string]any {
		w, q := wire.WriteRequest{Token: secret}, wire.QueryOptions{Token: secret}
		return map[string]any{
			"write ACL.TokenSet":          &wire.ACLSetRequest[wire.ACLToken]{Create: true, WriteRequest: w},
			"write ACL.TokenClone":        &wire.ACLSetRequest[wire.ACLToken]{Object: wire.ACLToken{AccessorID: nobody.AccessorID}, WriteRequest: w},
			"write ACL.TokenDelete":       &wire.ACLDeleteRequest[wire.ACLToken]{ID: "x", WriteRequest: w},
			"write ACL.PolicySet":         &wire.ACLSetRequest[wire.ACLPolicy]{Create: true, WriteRequest: w},
			"write ACL.PolicyDelete":      &wire.ACLDeleteRequest[wire.ACLPolicy]{ID: "x", WriteRequest: w},
			"write ACL.RoleSet":           &wire.ACLSetRequest[wire.ACLRole]{Create: true, WriteRequest: w},
			"write ACL.RoleDelete":        &wire.ACLDeleteRequest[wire.ACLRole]{ID: "x", WriteRequest: w},
			"write ACL.AuthMethodSet":     &wire.ACLSetRequest[wire.ACLAuthMethod]{WriteRequest: w},
			"write ACL.AuthMethodDelete":  &wire.ACLDeleteRequest[wire.ACLAuthMethod]{ID: "x", WriteRequest: w},
			"write ACL.BindingRuleSet":    &wire.ACLSetRequest[wire.ACLBindingRule]{WriteRequest: w},
			"write ACL.BindingRuleDelete": &wire.ACLDeleteRequest[wire.ACLBindingRule]{ID: "x", WriteRequest: w},
			"read ACL.TokenRead":          &wire.ACLTokenReadRequest{TokenID: nobody.AccessorID, TokenIDType: "accessor", QueryOptions: q},
			"read ACL.TokenList":          &wire.ACLListRequest{QueryOptions: q},
			"read ACL.TokenBatchRead":     &wire.ACLBatchReadRequest[wire.ACLToken]{QueryOptions: q},
			"read ACL.PolicyRead":         &wire.ACLReadRequest[wire.ACLPolicy]{QueryOptions: q},
			"read ACL.PolicyList":         &wire.ACLListRequest{QueryOptions: q},
			"read ACL.PolicyBatchRead":    &wire.ACLBatchReadRequest[wire.ACLPolicy]{QueryOptions: q},
			"read ACL.RoleRead":           &wire.ACLReadRequest[wire.ACLRole]{QueryOptions: q},
			"read ACL.RoleList":           &wire.ACLListRequest{QueryOptions: q},
			"read ACL.RoleBatchRead":      &wire.ACLBatchReadRequest[wire.ACLRole]{QueryOptions: q},
			"read ACL.AuthMethodRead":     &wire.ACLReadRequest[wire.ACLAuthMethod]{QueryOptions: q},
			"read ACL.AuthMethodList":     &wire.ACLListRequest{QueryOptions: q},
			"read ACL.BindingRuleRead":    &wire.ACLReadRequest[wire.ACLBindingRule]{QueryOptions: q},
			"read ACL.BindingRuleList":    &wire.ACLListRequest{QueryOptions: q},
		}
	}
	mistakes := map[string]string{ // in these requests, which the method finds if the token permits the call
		"ACL.TokenDelete": "token does not exist", "ACL.PolicyDelete": "policy does not exist", "ACL.RoleDelete": "role does not exist",
		"ACL.AuthMethodDelete": "auth method does not exist", "ACL.BindingRuleDelete": "binding rule does not exist",
		"ACL.PolicySet": "Invalid Policy: no Name", "ACL.RoleSet": "Invalid Role: no Name",
		"ACL.AuthMethodSet": "Invalid Auth Method: no Name", "ACL.BindingRuleSet": "cannot find auth method",
	}
	for who, c := range map[string]struct {
		secret      string
		read, write string // the error; "" if it is not one about rights
	}{
		"anonymous": {"", "anonymous token lacks permission 'acl:read'", "anonymous token lacks permission 'acl:write'"},
		"nobody":    {nobody.SecretID, "lacks permission 'acl:read'", "lacks permission 'acl:write'"},
		"unknown":   {"unknown", "ACL not found", "ACL not found"},
		"reader":    {reader.SecretID, "", "lacks permission 'acl:write'"},
		"root":      {servertest.RootSecret, "", ""},
	} {
		for name, args := range withToken(c.secret) {
			kind, method, _ := strings.Cut(name, " ")
			want := c.read
			if kind == "write" {
				want = c.write
			}
			err := e.Call(servertest.Context(t), method, args, nil)
			denied := err != nil && !errors.Is(err, wire.ErrNoACLObject) && (errors.Is(err, wire.ErrPermissionDenied) || errors.Is(err, wire.ErrACLNotFound))
			if denied != (want != "") || denied && !strings.Contains(err.Error(), want) {
				t.Errorf("%s as %s: %v, want %q", method, who, err, want)
			}
			if !denied && !strings.HasPrefix(fmt.Sprint(err), cmp.Or(mistakes[method], "<nil>")) {
				t.Errorf("%s as %s: %v, want %q", method, who, err, mistakes[method])
			}
		}
	}

	for secret, hidden := range map[string]bool{reader.SecretID: true, servertest.RootSecret: false} {
		q := wire.QueryOptions{Token: secret}
		list := servertest.AnswerTo[wire.ACLListReply[wire.ACLToken]](t, e, "ACL.TokenList", &wire.ACLListRequest{QueryOptions: q}).Objects
		batch := servertest.AnswerTo[wire.ACLListReply[wire.ACLToken]](t, e, "ACL.TokenBatchRead", &wire.ACLBatchReadRequest[wire.ACLToken]{IDs: []string{nobody.AccessorID, "x"}, QueryOptions: q}).Objects
		one := servertest.AnswerTo[wire.ACLTokenReadReply](t, e, "ACL.TokenRead", &wire.ACLTokenReadRequest{TokenID: nobody.AccessorID, QueryOptions: q})
		if len(list) < 4 || len(batch) != 1 || one.Redacted != hidden {
			t.Fatalf("%d and %d tokens, redacted %v", len(list), len(batch), one.Redacted)
		}
		for _, tok := range append(append(list, batch...), one.Token) {
			if (tok.SecretID == wire.HiddenToken) != hidden {
				t.Errorf("the secret of %s is shown as %q", tok.AccessorID, tok.SecretID)
			}
		}
	}
	own := servertest.AnswerTo[wire.ACLTokenReadReply](t, e, "ACL.TokenRead", &wire.ACLTokenReadRequest{TokenID: nobody.SecretID, TokenIDType: "secret", QueryOptions: wire.QueryOptions{Token: nobody.SecretID}})
	if own.Token == nil || own.Token.SecretID != nobody.SecretID || own.Redacted {
		t.Errorf("the own token: %+v", own)
	}
}

func TestACLDisabled(t *testing.T) {
	t.Parallel()
	e, r := servertest.Alone(t)
	for method, args := range map[string]any{
		"ACL.BootstrapTokens": &wire.ACLBootstrapRequest{}, "ACL.TokenList": &wire.ACLListRequest{}, "ACL.Authorize": &wire.ACLAuthorizeRequest{},
		"ACL.TokenSet": &wire.ACLSetRequest[wire.ACLToken]{Create: true}, "ACL.TokenRead": &wire.ACLTokenReadRequest{},
	} {
		servertest.Refused(t, e, method, args, "ACL support disabled")
	}
	if r.Applies != 0 {
		t.Error("something was written")
	}
}

func TestTokenSetRefuses(t *testing.T) {
	t.Parallel()
	e, _ := servertest.Bootstrapped(t)
	soon := time.Now().Add(30 * time.Second)
	later := time.Now().Add(time.Hour)
	for want, object := range map[string]wire.ACLToken{
		`No such ACL policy with name "x"`:                                {Policies: []wire.ACLLink{{Name: "x"}}},
		`No such ACL policy with ID "x"`:                                  {Policies: []wire.ACLLink{{ID: "x"}}},
		`No such ACL role with name "x"`:                                  {Roles: []wire.ACLLink{{Name: "x"}}},
		"Invalid Token: AccessorID is already in use":                     {AccessorID: newToken(t, e, wire.ACLToken{}).AccessorID},
		"Invalid Token: SecretID is already in use":                       {SecretID: servertest.RootSecret},
		"Invalid Token: SecretID - not a valid UUID":                      {SecretID: "x"},
		"Invalid Token: AccessorID - UUIDs that begin":                    {AccessorID: wire.ACLReservedPrefix + "ff"},
		"ExpirationTime cannot be less than 1m0s in the future (was 30s)": {ExpirationTime: &soon},
		"ExpirationTime cannot be less than 1m0s in the future (was 10s)": {ExpirationTTL: 10 * time.Second},
		"Token Expiration TTL and Expiration Time cannot both be set":     {ExpirationTTL: time.Hour, ExpirationTime: &later},
		"AuthMethod field is disallowed outside of login":                 {AuthMethod: "m"},
		`Node identity "n" is missing the Datacenter field`:               {ACLIdentities: wire.ACLIdentities{NodeIdentities: []*wire.ACLNodeIdentity{{NodeName: "n"}}}},
		"Service identity: the name":                                      {ACLIdentities: wire.ACLIdentities{ServiceIdentities: []*wire.ACLServiceIdentity{{ServiceName: `a" {`}}}},
		"templated policy builtin/service: no Name":                       {ACLIdentities: wire.ACLIdentities{TemplatedPolicies: []*wire.ACLTemplatedPolicy{{TemplateName: "builtin/service"}}}},
		`templated policy "x" does not exist`:                             {ACLIdentities: wire.ACLIdentities{TemplatedPolicies: []*wire.ACLTemplatedPolicy{{TemplateName: "x"}}}},
	} {
		fails(t, e, "ACL.TokenSet", &wire.ACLSetRequest[wire.ACLToken]{Object: object, Create: true, WriteRequest: root()}, want)
	}

	// The secret of one token would be public as the AccessorID of another.
	fails(t, e, "ACL.TokenSet", &wire.ACLSetRequest[wire.ACLToken]{Object: wire.ACLToken{AccessorID: newToken(t, e, wire.ACLToken{}).SecretID}, Create: true, WriteRequest: root()}, "AccessorID is already in use")
	fails(t, e, "ACL.TokenSet", &wire.ACLSetRequest[wire.ACLToken]{Object: wire.ACLToken{SecretID: newToken(t, e, wire.ACLToken{}).AccessorID}, Create: true, WriteRequest: root()}, "SecretID is already in use")

	local := wire.ACLToken{Local: true}
	local.ServiceIdentities = []*wire.ACLServiceIdentity{{ServiceName: "web", Datacenters: []string{"dc1"}}}
	for _, local.AccessorID = range []string{"", newToken(t, e, wire.ACLToken{Local: true}).AccessorID} {
		fails(t, e, "ACL.TokenSet", &wire.ACLSetRequest[wire.ACLToken]{Object: local, Create: local.AccessorID == "", WriteRequest: root()},
			`Service identity "web" cannot specify a list of datacenters on a local token`)
	}

	old := newToken(t, e, wire.ACLToken{Description: "old", ExpirationTTL: time.Hour})
	change := func(fn func(*wire.ACLToken)) *wire.ACLSetRequest[wire.ACLToken] {
		n := wire.ACLToken{AccessorID: old.AccessorID}
		fn(&n)
		return &wire.ACLSetRequest[wire.ACLToken]{Object: n, WriteRequest: root()}
	}
	for want, fn := range map[string]func(*wire.ACLToken){
		`Cannot find token "x"`:                         func(n *wire.ACLToken) { n.AccessorID = "x" },
		"Changing a token's SecretID is not permitted":  func(n *wire.ACLToken) { n.SecretID = "x" },
		"Cannot toggle local mode of " + old.AccessorID: func(n *wire.ACLToken) { n.Local = true },
		"Cannot change expiration time of ":             func(n *wire.ACLToken) { n.ExpirationTime = &later },
		"Cannot change AuthMethod of " + old.AccessorID: func(n *wire.ACLToken) { n.AuthMethod = "m" },
	} {
		fails(t, e, "ACL.TokenSet", change(fn), want)
	}
	changed := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.TokenSet", change(func(n *wire.ACLToken) { n.Description = "new" }))
	if changed.Description != "new" || changed.SecretID != old.SecretID || !changed.ExpirationTime.Equal(*old.ExpirationTime) ||
		changed.CreateIndex != old.CreateIndex || changed.ModifyIndex <= old.ModifyIndex || string(changed.Hash) == string(old.Hash) {
		t.Errorf("changed %+v to %+v", old, changed)
	}
}

func TestIdentitiesAreMerged(t *testing.T) {
	t.Parallel()
	e, _ := servertest.Bootstrapped(t)
	type services = []*wire.ACLServiceIdentity
	type nodes = []*wire.ACLNodeIdentity
	got := newToken(t, e, wire.ACLToken{ACLIdentities: wire.ACLIdentities{
		ServiceIdentities: services{
			{ServiceName: "web", Datacenters: []string{"dc2"}}, {ServiceName: "db"},
			{ServiceName: "web", Datacenters: []string{"dc2", "dc1"}}, {ServiceName: "db", Datacenters: []string{"dc1"}},
		},
		NodeIdentities: nodes{{NodeName: "n", Datacenter: "dc2"}, {NodeName: "n", Datacenter: "dc1"}, {NodeName: "n", Datacenter: "dc2"}},
	}}).ACLIdentities
	want := wire.ACLIdentities{
		ServiceIdentities: services{{ServiceName: "web", Datacenters: []string{"dc1", "dc2"}}, {ServiceName: "db"}},
		NodeIdentities:    nodes{{NodeName: "n", Datacenter: "dc2"}, {NodeName: "n", Datacenter: "dc1"}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// Upper and lower case make no difference in the name of a policy or a role, unless stored ones differ in nothing else.
func TestNamesInCapitals(t *testing.T) {
	t.Parallel()
	e, r := servertest.Bootstrapped(t)
	write(t, r, fsm.ACLPolicy, state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: "p1", Name: "Web"}, {ID: "p2", Name: "ops"}, {ID: "p3", Name: "Ops"}}})
	write(t, r, fsm.ACLRole, state.ACLRoleSetRequest{Roles: []*wire.ACLRole{{ID: "r1", Name: "web"}}})
	token := newToken(t, e, wire.ACLToken{Policies: []wire.ACLLink{{Name: "wEB"}, {Name: "ops"}, {Name: "Ops"}}, Roles: []wire.ACLLink{{Name: "Web"}}})
	if want := []wire.ACLLink{{ID: "p1", Name: "Web"}, {ID: "p2", Name: "ops"}, {ID: "p3", Name: "Ops"}}; !reflect.DeepEqual(token.Policies, want) || token.Roles[0].ID != "r1" {
		t.Errorf("policies %v, roles %v", token.Policies, token.Roles)
	}
	fails(t, e, "ACL.TokenSet", &wire.ACLSetRequest[wire.ACLToken]{Object: wire.ACLToken{Policies: []wire.ACLLink{{Name: "OPS"}}}, Create: true, WriteRequest: root()}, "No such ACL policy")
	fails(t, e, "ACL.PolicySet", &wire.ACLSetRequest[wire.ACLPolicy]{Object: wire.ACLPolicy{Name: "web"}, WriteRequest: root()}, "already exists")
	fails(t, e, "ACL.RoleSet", &wire.ACLSetRequest[wire.ACLRole]{Object: wire.ACLRole{Name: "WEB"}, WriteRequest: root()}, "already exists")
	for _, p := range []wire.ACLPolicy{{ID: "p1", Name: "web"}, {ID: "p3", Name: "Ops", Description: "changed"}} {
		servertest.AnswerTo[wire.ACLPolicy](t, e, "ACL.PolicySet", &wire.ACLSetRequest[wire.ACLPolicy]{Object: p, WriteRequest: root()})
	}
}

func TestTokenCloneAndDelete(t *testing.T) {
	t.Parallel()
	e, _ := servertest.Bootstrapped(t)
	p := newPolicy(t, e, "p", `key_prefix "" { policy = "read" }`)
	old := newToken(t, e, wire.ACLToken{Description: "old", Policies: []wire.ACLLink{{Name: "p"}, {ID: p.ID}}, Local: true})
	clone := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.TokenClone", &wire.ACLSetRequest[wire.ACLToken]{Object: wire.ACLToken{AccessorID: old.AccessorID}, WriteRequest: root()})
	if clone.AccessorID == old.AccessorID || clone.SecretID == old.SecretID || clone.Description != "old" || !clone.Local ||
		len(clone.Policies) != 1 || clone.Policies[0] != (wire.ACLLink{ID: p.ID, Name: "p"}) {
		t.Errorf("clone %+v of %+v", clone, old)
	}
	del := func(id, secret string) *wire.ACLDeleteRequest[wire.ACLToken] {
		return &wire.ACLDeleteRequest[wire.ACLToken]{ID: id, WriteRequest: wire.WriteRequest{Token: secret}}
	}
	servertest.AnswerTo[wire.ACLDeleteReply](t, e, "ACL.TokenDelete", del(old.AccessorID, servertest.RootSecret))
	servertest.Refused(t, e, "ACL.TokenDelete", del(old.AccessorID, servertest.RootSecret), "token does not exist: ACL not found")
	servertest.Refused(t, e, "ACL.TokenDelete", del(wire.ACLAnonymousAccessor, servertest.RootSecret), "Delete operation not permitted on the anonymous token")
	own := servertest.AnswerTo[wire.ACLTokenReadReply](t, e, "ACL.TokenRead", &wire.ACLTokenReadRequest{TokenID: servertest.RootSecret, TokenIDType: "secret", QueryOptions: wire.QueryOptions{Token: servertest.RootSecret}})
	servertest.Refused(t, e, "ACL.TokenDelete", del(own.Token.AccessorID, servertest.RootSecret), "Deletion of the request's authorization token is not permitted")
	if _, err := e.Access.Authorize(servertest.Context(t), old.SecretID); !errors.Is(err, wire.ErrACLNotFound) {
		t.Errorf("a deleted token: %v", err)
	}
}

func TestPoliciesAndRoles(t *testing.T) {
	t.Parallel()
	e, _ := servertest.Bootstrapped(t)
	setPolicy := func(p wire.ACLPolicy, create bool) *wire.ACLSetRequest[wire.ACLPolicy] {
		return &wire.ACLSetRequest[wire.ACLPolicy]{Object: p, Create: create, WriteRequest: root()}
	}
	p := newPolicy(t, e, "keys", `key_prefix "a/" { policy = "write" }`)
	for want, req := range map[string]*wire.ACLSetRequest[wire.ACLPolicy]{
		`Invalid Policy: A Policy with Name "keys" already exists`: setPolicy(wire.ACLPolicy{Name: "keys"}, true),
		"Invalid Policy: no Name is set":                           setPolicy(wire.ACLPolicy{}, true),
		"Failed to parse ACL rules":                                setPolicy(wire.ACLPolicy{Name: "x", Rules: "key {"}, true),
		"cannot find policy x":                                     setPolicy(wire.ACLPolicy{ID: "x", Name: "x"}, false),
		"Changing the Rules for the builtin global-management policy is not permitted": setPolicy(wire.ACLPolicy{
			ID: wire.ACLManagementPolicy, Name: "global-management", Rules: `acl = "read"`}, false),
		"names that begin with builtin/": setPolicy(wire.ACLPolicy{ID: p.ID, Name: "builtin/x"}, false),
	} {
		fails(t, e, "ACL.PolicySet", req, want)
	}
	renamed := servertest.AnswerTo[wire.ACLPolicy](t, e, "ACL.PolicySet", setPolicy(wire.ACLPolicy{ID: wire.ACLManagementPolicy, Name: "root"}, false))
	if renamed.Name != "root" || renamed.Rules != acl.ManagementRules {
		t.Errorf("the built-in policy has the name %q and other rules", renamed.Name)
	}
	fails(t, e, "ACL.PolicyDelete", &wire.ACLDeleteRequest[wire.ACLPolicy]{ID: wire.ACLManagementPolicy, WriteRequest: root()}, "Delete operation not permitted on the builtin root policy")

	role := servertest.AnswerTo[wire.ACLRole](t, e, "ACL.RoleSet", &wire.ACLSetRequest[wire.ACLRole]{
		Object: wire.ACLRole{Name: "ops", Policies: []wire.ACLLink{{Name: "keys"}}}, Create: true, WriteRequest: root(),
	})
	tok := newToken(t, e, wire.ACLToken{Roles: []wire.ACLLink{{Name: "ops"}}})
	may := func() bool {
		c, err := e.Access.Authorize(servertest.Context(t), tok.SecretID)
		if err != nil {
			t.Fatal(err)
		}
		return c.May(acl.Key, "a/b", acl.Write) && !c.May(acl.Key, "b", acl.Read)
	}
	if !may() {
		t.Error("the token has no right from the policy of its role")
	}
	q := wire.QueryOptions{Token: tok.SecretID}
	policies := servertest.AnswerTo[wire.ACLPolicyResolveReply](t, e, "ACL.PolicyResolve", &wire.ACLPolicyResolveRequest{PolicyIDs: []string{p.ID}, QueryOptions: q}).Policies
	roles := servertest.AnswerTo[wire.ACLRoleResolveReply](t, e, "ACL.RoleResolve", &wire.ACLRoleResolveRequest{RoleIDs: []string{role.ID}, QueryOptions: q}).Roles
	if len(policies) != 1 || policies[0].Rules != p.Rules || len(roles) != 1 {
		t.Errorf("resolved %+v and %+v", policies, roles)
	}
	servertest.Refused(t, e, "ACL.PolicyResolve", &wire.ACLPolicyResolveRequest{PolicyIDs: []string{p.ID, wire.ACLManagementPolicy}, QueryOptions: q}, "Permission denied")
	servertest.Refused(t, e, "ACL.PolicyResolve", &wire.ACLPolicyResolveRequest{PolicyIDs: []string{p.ID}, QueryOptions: wire.QueryOptions{Token: servertest.RootSecret}}, "Permission denied")
	servertest.Refused(t, e, "ACL.RoleResolve", &wire.ACLRoleResolveRequest{RoleIDs: []string{role.ID}}, "Permission denied")
	answers := servertest.AnswerTo[[]wire.ACLAuthorization](t, e, "ACL.Authorize", &wire.ACLAuthorizeRequest{QueryOptions: q, Requests: []wire.ACLAuthorization{
		{Resource: "key", Segment: "a/b", Access: "write"}, {Resource: "acl", Access: "read"},
	}})
	if len(answers) != 2 || !answers[0].Allow || answers[0].Policy != "keys" || answers[1].Allow {
		t.Errorf("answers %+v", answers)
	}
	expanded := servertest.AnswerTo[wire.ACLTokenReadReply](t, e, "ACL.TokenRead", &wire.ACLTokenReadRequest{TokenID: tok.AccessorID, Expanded: true, QueryOptions: wire.QueryOptions{Token: servertest.RootSecret}})
	if len(expanded.ExpandedPolicies) != 1 || len(expanded.ExpandedRoles) != 1 {
		t.Errorf("expanded %+v", expanded)
	}
	servertest.AnswerTo[wire.ACLDeleteReply](t, e, "ACL.PolicyDelete", &wire.ACLDeleteRequest[wire.ACLPolicy]{ID: p.ID, WriteRequest: root()})
	if may() {
		t.Error("the token has the rights of a deleted policy")
	}
}

func TestBootstrapOnce(t *testing.T) {
	t.Parallel()
	reset := filepath.Join(t.TempDir(), access.BootstrapResetFile)
	e, r := servertest.WithAccess(t, access.Settings{ResetFile: reset})
	first := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{Secret: servertest.RootSecret})
	if first.Description != "Bootstrap Token (Global Management)" || first.SecretID != servertest.RootSecret || len(first.Policies) != 1 || first.Policies[0].Name != "global-management" {
		t.Errorf("first token %+v", first)
	}
	again := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{Secret: servertest.RootSecret})
	if again.AccessorID != first.AccessorID {
		t.Error("the same call made another token")
	}
	index := r.FSM.State().ACLBootstrapIndex()
	const other, third = "21111111-2222-3333-4444-555555555555", "31111111-2222-3333-4444-555555555555"
	none := "-"
	for _, c := range []struct {
		name string
		file string
		req  wire.ACLBootstrapRequest
		want string // "" for a new token
	}{
		{"no file", none, wire.ACLBootstrapRequest{ByOperator: true}, fmt.Sprintf("Permission denied: ACL bootstrap no longer allowed (reset index: %d)", index)},
		{"no number", "x", wire.ACLBootstrapRequest{ByOperator: true}, "Permission denied: ACL bootstrap no longer allowed"},
		{"another number", "5000", wire.ACLBootstrapRequest{ByOperator: true}, fmt.Sprintf("Invalid bootstrap reset index (specified 5000, reset index: %d)", index)},
		{"an outsider", "INDEX", wire.ACLBootstrapRequest{}, "Permission denied: cannot verify that"},
		{"an outsider with a secret", "INDEX", wire.ACLBootstrapRequest{Secret: other}, "Permission denied: cannot verify that"},
		{"another secret than in the file", "INDEX " + third, wire.ACLBootstrapRequest{Secret: other, ByOperator: true}, "Permission denied: cannot verify that"},
		{"no secret, but one in the file", "INDEX " + third, wire.ACLBootstrapRequest{}, "Permission denied: cannot verify that"},
		{"a secret that is in use", "INDEX", wire.ACLBootstrapRequest{Secret: newToken(t, e, wire.ACLToken{}).SecretID, ByOperator: true}, "a token with that secret already exists"},
		{"an operator", "INDEX\n", wire.ACLBootstrapRequest{ByOperator: true}, ""},
		{"the secret in the file", "INDEX " + other + "\n", wire.ACLBootstrapRequest{Secret: other}, ""},
	} {
		if c.file != none {
			text := strings.ReplaceAll(c.file, "INDEX", fmt.Sprint(r.FSM.State().ACLBootstrapIndex()))
			if err := os.WriteFile(reset, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if c.want != "" {
			fails(t, e, "ACL.BootstrapTokens", &c.req, c.want)
			continue
		}
		made := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.BootstrapTokens", &c.req)
		if caller, err := e.Access.Authorize(servertest.Context(t), made.SecretID); err != nil || !caller.May(acl.ACL, "", acl.Write) {
			t.Errorf("%s: the new token has no rights: %v", c.name, err)
		}
		if _, err := os.Stat(reset); !os.IsNotExist(err) {
			t.Errorf("%s: the file is still there", c.name)
		}
		fails(t, e, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{ByOperator: true}, "no longer allowed")
	}
}

// With acl.msp_disable_bootstrap, not even an operator of the machine gets a management token.
func TestBootstrapTurnedOff(t *testing.T) {
	t.Parallel()
	e, r := servertest.WithAccess(t, access.Settings{NoBootstrap: true})
	fails(t, e, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{ByOperator: true}, "Permission denied: acl.msp_disable_bootstrap is true")
	if r.FSM.State().ACLBootstrapIndex() != 0 {
		t.Error("a token was made")
	}
}

// The leader is lost after the first management token was written, and before its answer. The caller
// still gets the token, from the next leader.
func TestBootstrapWhileLeaderIsLost(t *testing.T) {
	t.Parallel()
	c := &servertest.Cluster{}
	ac := access.Settings{Enabled: true}
	a, b := servertest.StartNode(t, c, "a", servertest.Options{ACL: ac}), servertest.StartNode(t, c, "b", servertest.Options{ACL: ac})
	a.Router.SetServers("dc1", []rpcclient.Target{b.Target})
	b.Router.SetServers("dc1", []rpcclient.Target{a.Target})
	c.Lead(a.Raft)
	if err := a.Methods.Access.Seed(servertest.Context(t)); err != nil {
		t.Fatal(err)
	}
	a.Raft.Locked(func() {
		a.Raft.AfterApply = func() {
			c.Lead(b.Raft)
			a.Listener.Cut()
		}
	})
	req := &wire.ACLBootstrapRequest{Secret: servertest.RootSecret}
	got := servertest.AnswerTo[wire.ACLToken](t, b.Methods, "ACL.BootstrapTokens", req)
	_, tokens := b.Raft.FSM.State().ACLTokens(nil, &wire.ACLListRequest{Policy: wire.ACLManagementPolicy})
	if got.SecretID != servertest.RootSecret || len(tokens) != 1 || !b.Raft.IsLeader() {
		t.Errorf("token %+v of %d, b leads: %v", got, len(tokens), b.Raft.IsLeader())
	}
	fails(t, b.Methods, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{}, "no longer allowed")
}

func TestInitialManagement(t *testing.T) {
	t.Parallel()
	e, r := servertest.WithAccess(t, access.Settings{InitialManagement: "any text"})
	applies := r.Applies
	if err := e.Access.Seed(servertest.Context(t)); err != nil || r.Applies != applies {
		t.Errorf("the next leader wrote %d entries, error %v", r.Applies-applies, err)
	}
	if c, err := e.Access.Authorize(servertest.Context(t), "any text"); err != nil || !c.May(acl.ACL, "", acl.Write) {
		t.Errorf("the initial management token has no rights: %v", err)
	}
	fails(t, e, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{}, "no longer allowed")
}

// A script can bootstrap as soon as there is a leader. The call gets the result that it would get after the leader's first writes.
func TestBootstrapBeforeSeed(t *testing.T) {
	t.Parallel()
	for initial, want := range map[string]string{"": "<nil>", servertest.RootSecret: "no longer allowed"} {
		synctest.Test(t, func(t *testing.T) {
			e, _ := servertest.AloneWith(t, servertest.Options{Datacenter: "dc1", ACL: access.Settings{Enabled: true, InitialManagement: initial}})
			fails(t, e, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{}, "try again")
			result := make(chan error, 1)
			go func() { result <- e.Call(t.Context(), "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{}, nil) }()
			synctest.Wait()
			if err := e.Access.Seed(t.Context()); err != nil {
				t.Fatal(err)
			}
			if err := <-result; !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("with initial_management %q: %v, want %s", initial, err, want)
			}
		})
	}
}

// An expired token stops working at once, and the leader deletes it.
func TestLeaderDeletesExpiredTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Bootstrapped(t)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); e.Access.Lead(ctx) }()
		tok := newToken(t, e, wire.ACLToken{ExpirationTTL: time.Hour})
		synctest.Wait()
		time.Sleep(time.Hour - time.Second)
		if _, err := e.Access.Authorize(ctx, tok.SecretID); err != nil {
			t.Errorf("before its time: %v", err)
		}
		time.Sleep(time.Second)
		if _, err := e.Access.Authorize(ctx, tok.SecretID); !errors.Is(err, wire.ErrACLNotFound) {
			t.Errorf("after its time: %v", err)
		}
		synctest.Wait()
		snap := r.FSM.State().Snapshot()
		for stored := range snap.ACLTokens() {
			if stored.AccessorID == tok.AccessorID {
				t.Error("the token is still in the state")
			}
		}
		cancel()
		<-done
	})
}

// Consul's servers share a secret that may do everything. It counts during a takeover only, also on servers that know its
// rights already, and the leader deletes it.
func TestSecretOfConsulsServersEndsWithTheTakeover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, r := servertest.Bootstrapped(t)
		secrets := func() (n int) {
			_, all := r.FSM.State().ConsulObjects(nil, state.KindMetadata)
			for _, k := range all {
				if k.Key == state.ManagementToken {
					n++
				}
			}
			return n
		}
		w := r.FSM.State().Begin()
		w.PutConsulObject(900, state.KindFederation, "dc1", map[string]any{})
		w.PutConsulObject(901, state.KindMetadata, state.ManagementToken, map[string]any{"Value": "of the servers"})
		w.Commit()
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); e.Access.Lead(ctx) }()
		synctest.Wait()
		if c, err := e.Access.Authorize(ctx, "of the servers"); err != nil || !c.May(acl.ACL, "", acl.Write) || secrets() != 1 {
			t.Errorf("during the takeover: %v, %d secrets", err, secrets())
		}
		if _, err := r.ApplyEntry(ctx, fsm.FinishTakeover()); err != nil {
			t.Fatal(err)
		}
		if _, err := e.Access.Authorize(ctx, "of the servers"); !errors.Is(err, wire.ErrACLNotFound) {
			t.Errorf("after the takeover: %v", err)
		}
		synctest.Wait()
		if n := secrets(); n > 0 {
			t.Error("the secret is still in the state")
		}
		cancel()
		<-done
	})
}

// A server remembers the rights of a token that was used. It must refuse the token after its time, even if no leader
// has deleted it.
func TestKnownTokenExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		e, _ := servertest.Bootstrapped(t)
		tok := newToken(t, e, wire.ACLToken{ExpirationTTL: time.Hour})
		if _, err := e.Access.Authorize(t.Context(), tok.SecretID); err != nil {
			t.Errorf("before its time: %v", err)
		}
		time.Sleep(time.Hour)
		if _, err := e.Access.Authorize(t.Context(), tok.SecretID); !errors.Is(err, wire.ErrACLNotFound) {
			t.Errorf("after its time: %v", err)
		}
	})
}

// A request that was checked before a logout does not bring the token back.
func TestTokenSetAfterLogout(t *testing.T) {
	t.Parallel()
	e, r := servertest.Bootstrapped(t)
	tok := newToken(t, e, wire.ACLToken{})
	r.Locked(func() {
		r.BeforeApply = func() {
			r.BeforeApply = nil
			if _, err := r.Apply(context.Background(), fsm.ACLTokenDelete, &state.ACLTokenDeleteRequest{TokenIDs: []string{tok.AccessorID}}); err != nil {
				t.Error(err)
			}
		}
	})
	fails(t, e, "ACL.TokenSet", &wire.ACLSetRequest[wire.ACLToken]{Object: wire.ACLToken{AccessorID: tok.AccessorID}, WriteRequest: root()}, "at the same time")
	if _, err := e.Access.Authorize(servertest.Context(t), tok.SecretID); !errors.Is(err, wire.ErrACLNotFound) {
		t.Errorf("the token is back: %v", err)
	}
}

// An operator on the leader's machine gets another management token without a file. Nobody else does.
func TestResetByOperator(t *testing.T) {
	e, _ := servertest.WithAccess(t, access.Settings{})
	first := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{})
	if err := e.Call(servertest.Context(t), "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{Reset: true}, nil); !errors.Is(err, wire.ErrPermissionDenied) {
		t.Errorf("everybody can make a management token: %v", err)
	}
	second := servertest.AnswerTo[wire.ACLToken](t, e, "ACL.BootstrapTokens", &wire.ACLBootstrapRequest{Reset: true, ByOperator: true})
	if second.SecretID == "" || second.SecretID == first.SecretID {
		t.Errorf("the second token is %+v", second)
	}
}

// Eviction deletes the tokens of the machine's agent, and no others.
func TestEvictionEndsTokensOfTheNode(t *testing.T) {
	e, r := servertest.Bootstrapped(t)
	for name, identity := range map[string]wire.ACLIdentities{
		"stolen":    {NodeIdentities: []*wire.ACLNodeIdentity{{NodeName: "n1", Datacenter: "dc1"}}},
		"other":     {NodeIdentities: []*wire.ACLNodeIdentity{{NodeName: "n2", Datacenter: "dc1"}}},
		"elsewhere": {NodeIdentities: []*wire.ACLNodeIdentity{{NodeName: "n1", Datacenter: "dc2"}}},
	} {
		newToken(t, e, wire.ACLToken{Description: name, ACLIdentities: identity})
	}
	if n, left, err := e.Access.DeleteNodeTokens(servertest.Context(t), "N1"); n != 1 || left != 0 || err != nil {
		t.Errorf("%d tokens deleted, %d left, %v", n, left, err)
	}
	_, left := r.FSM.State().ACLTokens(nil, &wire.ACLListRequest{})
	for _, token := range left {
		if token.Description == "stolen" {
			t.Error("the token of the machine still works")
		}
	}
}

// Tokens with the same policies share their rules. The rights of all tokens together take a limited
// amount of memory, and a token whose rights were dropped works as before.
func TestMemoryOfTokens(t *testing.T) {
	t.Parallel()
	const limit = 500_000
	e, r := servertest.WithAccess(t, access.Settings{})
	e.Access.LimitCache(limit)
	s := r.FSM.State()
	const policies, tokens, rules = 20, 60, 1000
	for i := range policies {
		var text strings.Builder
		for k := range rules {
			fmt.Fprintf(&text, "key \"%d/%d\" { policy = \"read\" }\n", i, k)
		}
		if err := s.ACLPolicySet(uint64(1000+i), &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: fmt.Sprint(i), Name: fmt.Sprint(i), Rules: text.String()}}}); err != nil {
			t.Fatal(err)
		}
	}
	give := func(secret string, links ...wire.ACLLink) {
		token := &wire.ACLToken{AccessorID: secret, SecretID: secret, Policies: links}
		if err := s.ACLTokenSet(uint64(5000), &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{token}}); err != nil {
			t.Fatal(err)
		}
		if !may(e, secret, links[0].ID+"/7") || may(e, secret, "other") {
			t.Errorf("token %s has other rights", secret)
		}
	}
	for i := range tokens {
		give(fmt.Sprint("same", i), wire.ACLLink{ID: "0"}, wire.ACLLink{ID: "1"})
	}
	n, alike := e.Access.Cached()
	if most := 2*rules*100 + tokens*2000; n != tokens || alike > most {
		t.Errorf("%d tokens with the same rules take %d bytes, want at most %d", n, alike, most)
	}

	for range 2 {
		for i := range tokens {
			give(fmt.Sprint("different", i), wire.ACLLink{ID: fmt.Sprint(i % policies)}, wire.ACLLink{ID: fmt.Sprint((i + i/policies + 1) % policies)})
			if n, bytes := e.Access.Cached(); bytes > limit || n == 0 {
				t.Fatalf("the rights of %d tokens take %d bytes, want at most %d", n, bytes, limit)
			}
		}
	}
}

// A legacy token keeps its rules until somebody gives it other rights. Nobody makes a new one.
func TestLegacyToken(t *testing.T) {
	t.Parallel()
	e, r := servertest.Bootstrapped(t)
	legacy := &wire.ACLToken{AccessorID: "a", SecretID: "s", Type: "client", Rules: `key "app/" { policy = "read" }`}
	write(t, r, fsm.ACLToken, &state.ACLTokenSetRequest{Tokens: []*wire.ACLToken{legacy}})
	set := &wire.ACLSetRequest[wire.ACLToken]{Object: wire.ACLToken{AccessorID: "a", Description: "renamed"}, WriteRequest: root()}
	fails(t, e, "ACL.TokenSet", set, "would lose its rules")
	fails(t, e, "ACL.TokenClone", set, "Cannot clone a legacy ACL")
	for _, object := range []wire.ACLToken{{Rules: legacy.Rules}, {Type: wire.ACLLegacyManagement}} {
		fails(t, e, "ACL.TokenSet", &wire.ACLSetRequest[wire.ACLToken]{Object: object, Create: true, WriteRequest: root()}, "Rules cannot be specified")
	}
	if !may(e, "s", "app/a") || may(e, "s", "b") {
		t.Error("the token does not have its rules")
	}
	set.Object.Policies = []wire.ACLLink{{ID: newPolicy(t, e, "b", fmt.Sprintf(readsKeys, "b")).ID}}
	servertest.AnswerTo[wire.ACLToken](t, e, "ACL.TokenSet", set)
	if may(e, "s", "app/a") || !may(e, "s", "b") {
		t.Error("the policy has not replaced the rules")
	}
}

// Consul 1.7 has no rules for mesh and peering in its built-in policy. The one for operator counts for them.
func TestRulesOfBuiltinPolicyStay(t *testing.T) {
	t.Parallel()
	e, r := servertest.Bootstrapped(t)
	older := strings.NewReplacer("\nmesh = \"write\"", "", "\npeering = \"write\"", "").Replace(acl.ManagementRules)
	if older == acl.ManagementRules {
		t.Fatal("the rules have another form")
	}
	for stored, want := range map[string]string{older: older, `acl = "write"`: acl.ManagementRules} {
		write(t, r, fsm.ACLPolicy, &state.ACLPolicySetRequest{Policies: []*wire.ACLPolicy{{ID: wire.ACLManagementPolicy, Name: "global-management", Rules: stored}}})
		if err := e.Access.Seed(servertest.Context(t)); err != nil {
			t.Fatal(err)
		}
		if _, p := r.FSM.State().ACLPolicy(nil, wire.ACLManagementPolicy); p.Rules != want {
			t.Errorf("%s\nbecame\n%s", stored, p.Rules)
		}
	}
}
