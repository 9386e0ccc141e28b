package acl_test

import (
	"errors"
	"strings"
	"testing"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

func TestGrant(t *testing.T) {
	t.Parallel()
	grant := &acl.Grant{
		Token: &wire.ACLToken{ACLIdentities: wire.ACLIdentities{
			ServiceIdentities: []*wire.ACLServiceIdentity{{ServiceName: "web"}, {ServiceName: "far", Datacenters: []string{"dc2"}}},
			NodeIdentities:    []*wire.ACLNodeIdentity{{NodeName: "n1", Datacenter: "dc1"}, {NodeName: "n2", Datacenter: "dc2"}},
		}},
		Roles: []*wire.ACLRole{{ACLIdentities: wire.ACLIdentities{TemplatedPolicies: []*wire.ACLTemplatedPolicy{
			{TemplateName: "builtin/service", TemplateVariables: &wire.ACLTemplateVariables{Name: "api"}, Datacenters: []string{"dc1", "dc3"}},
			{TemplateName: "builtin/dns", Datacenters: []string{"dc2"}},
		}}}},
		Policies: []*wire.ACLPolicy{
			{ID: "1", Name: "keys", Rules: `key_prefix "" { policy = "read" }`},
			{ID: "1", Name: "keys", Rules: `key_prefix "" { policy = "read" }`},
			{ID: "2", Name: "raft", Rules: `operator = "write"`, Datacenters: []string{"dc2"}},
			{ID: "3", Name: "broken", Rules: `operator`, Datacenters: []string{"dc3"}},
		},
	}
	for _, test := range []struct {
		res      acl.Resource
		name     string
		dc1, dc2 acl.Level
		policy   string // that decides in dc1
	}{
		{acl.Key, "a", acl.Read, acl.Read, "keys"},
		{acl.Operator, "", acl.Deny, acl.Write, ""},
		{acl.Service, "web", acl.Write, acl.Write, `builtin/service for "web"`},
		{acl.Service, "web-sidecar-proxy", acl.Write, acl.Write, `builtin/service for "web"`},
		{acl.Service, "far", acl.Read, acl.Write, `builtin/service for "web"`},
		{acl.Service, "api", acl.Write, acl.Read, `builtin/service for "api"`},
		{acl.Node, "n1", acl.Write, acl.Read, `builtin/node for "n1"`},
		{acl.Node, "n2", acl.Read, acl.Write, `builtin/service for "web"`},
		{acl.Query, "q", acl.Deny, acl.Read, ""},
	} {
		for dc, want := range map[string]acl.Level{"dc1": test.dc1, "dc2": test.dc2} {
			rules, err := grant.Merge(dc, acl.Deny)
			if err != nil {
				t.Fatal(err)
			}
			r := rules.Find(test.res, test.name)
			if r.Level != want || dc == "dc1" && r.Policy != test.policy {
				t.Errorf("%s %q in %s is decided by %s of %q, want %s of %q", test.res, test.name, dc, r, r.Policy, want, test.policy)
			}
		}
	}
	if _, err := grant.Merge("dc3", acl.Write); err == nil || !strings.Contains(err.Error(), `"broken"`) {
		t.Errorf("a policy that cannot be read gives the error %v", err)
	}
}

func TestCaller(t *testing.T) {
	t.Parallel()
	rules, err := acl.Parse(`key_prefix "a/" { policy = "read" } key "a/b" { policy = "deny" } node_prefix "" { policy = "read" }`)
	if err != nil {
		t.Fatal(err)
	}
	caller := acl.NewCaller("1234", acl.Merge(acl.Deny, rules))
	if !caller.May(acl.Key, "a/c", acl.Read) || caller.May(acl.Key, "a/c", acl.Write) || caller.MayAll(acl.Key, "a/", acl.Read) {
		t.Error("the caller has other rights than its rules")
	}
	if !caller.SeesAll(acl.Node) || caller.SeesAll(acl.Node, acl.Key) {
		t.Error("SeesAll does not say what the rules say")
	}
	err = caller.Require(acl.Key, "a/b", acl.Read)
	if want := `Permission denied: token with AccessorID '1234' lacks permission 'key:read' on "a/b"`; err == nil || err.Error() != want {
		t.Errorf("the error is %v, want %s", err, want)
	}
	if !errors.Is(err, wire.ErrPermissionDenied) {
		t.Error("the error is not ErrPermissionDenied")
	}
	caller.Anonymous = true
	err = caller.RequireAll(acl.Operator, "", acl.Write)
	if want := `Permission denied: anonymous token lacks permission 'operator:write'. The anonymous token is used implicitly when a request does not specify a token.`; err == nil || err.Error() != want {
		t.Errorf("the error is %v, want %s", err, want)
	}
}

// A token may have a permission for a prefix, and a rule for one name below it that takes the permission
// away. The error must not say that it lacks what it has.
func TestDenialBelowAPrefix(t *testing.T) {
	t.Parallel()
	rules, err := acl.Parse(`key_prefix "app/" { policy = "write" } key "app/license" { policy = "read" }`)
	if err != nil {
		t.Fatal(err)
	}
	err = acl.NewCaller("a", acl.Merge(acl.Deny, rules)).RequireAll(acl.Key, "app/", acl.Write)
	if want := `Permission denied: token with AccessorID 'a' lacks permission 'key:write' on "app/" and everything that begins with it`; err == nil || err.Error() != want {
		t.Errorf("the error is %v, want %s", err, want)
	}
}

func TestCallerWithoutRights(t *testing.T) {
	t.Parallel()
	for name, caller := range map[string]*acl.Caller{"nil": nil, "zero": {}, "no rules": acl.NewCaller("a", nil)} {
		if caller.May(acl.Key, "a", acl.Read) || caller.MayAll(acl.Key, "", acl.Read) || caller.SeesAll(acl.Key) ||
			caller.MayAll(acl.Operator, "", acl.Read) || caller.Require(acl.Node, "a", acl.Read) == nil {
			t.Errorf("a caller that is %s may do something", name)
		}
	}
	everything := acl.Unrestricted()
	if !everything.May(acl.ACL, "", acl.Write) || !everything.MayAll(acl.Key, "", acl.Write) || !everything.SeesAll(acl.Node, acl.Service) {
		t.Error("an unrestricted caller may not do everything")
	}
	if everything.May(acl.Resource(0), "", acl.Read) || everything.May(acl.Key, "a", acl.Unset) || everything.May(acl.Key, "a", acl.Level(9)) {
		t.Error("an unrestricted caller may do something unknown")
	}
}

func TestReportMode(t *testing.T) {
	t.Parallel()
	var seen []string
	caller := acl.NewCaller("a", acl.Merge(acl.Deny))
	caller.Observe = func(_ *acl.Caller, p acl.Permission, allowed bool) {
		if allowed {
			t.Errorf("%s is allowed", p)
		}
		seen = append(seen, p.String())
	}
	if !caller.May(acl.Key, "a", acl.Write) || !caller.MayAll(acl.Key, "", acl.Write) || caller.Require(acl.Operator, "", acl.Write) != nil {
		t.Error("report mode refuses something")
	}
	if caller.May(acl.ACL, "", acl.Read) || caller.May(acl.Resource(0), "", acl.Read) {
		t.Error("report mode permits to read tokens, or something unknown")
	}
	if caller.SeesAll(acl.Node) {
		t.Error("a list would not be observed")
	}
	if got := strings.Join(seen, ", "); got != `'key:write' on "a", 'key:write' on "", 'operator:write', 'acl:read', 'resource 0:read'` {
		t.Errorf("observed: %s", got)
	}
}

func TestNames(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("a", 129)
	for _, test := range []struct {
		what    string
		check   func(string) error
		valid   []string
		invalid []string
	}{
		{"policy", acl.CheckPolicyName, []string{"a", "A-1_z", "team/app", long[1:]},
			[]string{"", "/a", "a/b/c", "builtin/x", "a b", "a\n", "é", long}},
		{"role", acl.CheckRoleName, []string{"a", "A-1_z", long}, []string{"", "a/b", "a\n", "a.b", long + long}},
		{"auth method", acl.CheckAuthMethodName, []string{"ci", "A-1_z"}, []string{"", "a/b", "a b"}},
		{"identity", acl.CheckIdentityName, []string{"a", "web-1_b", long}, []string{"", "Web", "web.1", "-a", "a-", "_a", "a\n", long + long}},
		{"ID", acl.CheckID, []string{"7eb39804-5352-ebf2-8695-da14a9a59c0b", "00000000-0000-0000-0000-000000000100"},
			[]string{"", "x", "7eb3980453525ebf2-8695-da14a9a59c0b", "7eb39804-5352-ebf2-8695-da14a9a59c0b\n", wire.ACLManagementPolicy, "anonymous"}},
	} {
		for _, name := range test.valid {
			if err := test.check(name); err != nil {
				t.Errorf("%s %q: %v", test.what, name, err)
			}
		}
		for _, name := range test.invalid {
			err := test.check(name)
			if err == nil {
				t.Errorf("%s %q is accepted", test.what, name)
			} else if test.what == "ID" && name != "" && strings.Contains(err.Error(), name) {
				t.Errorf("the error contains a secret: %v", err)
			}
		}
	}
}

func TestLegacyTokens(t *testing.T) {
	t.Parallel()
	merge := func(token wire.ACLToken, fallback acl.Level) *acl.Rules {
		rules, err := (&acl.Grant{Token: &token}).Merge("dc1", fallback)
		if err != nil {
			t.Fatal(err)
		}
		return rules
	}
	client := wire.ACLToken{Type: "client", Rules: `key "a" { policy = "write" } key "a/secret" { policy = "deny" } key_prefix "b" { policy = "write" }
		service "w" { policy = "write" } operator = "read"`}
	r := merge(client, acl.Deny)
	for what, right := range map[string]bool{
		"a name is a prefix":                 r.Allow(acl.Key, "a/b", acl.Write),
		"key_prefix has no effect":           !r.Allow(acl.Key, "b", acl.Read),
		"a service implies its intentions":   r.Allow(acl.Intention, "web", acl.Read),
		"resources without names":            r.Allow(acl.Operator, "", acl.Read) && !r.Allow(acl.ACL, "", acl.Read),
		"a denial counts against a default":  !merge(client, acl.Write).Allow(acl.Key, "a/secret/b", acl.Read),
		"a management token needs no policy": merge(wire.ACLToken{Type: wire.ACLLegacyManagement}, acl.Deny).Allow(acl.ACL, "", acl.Write),
	} {
		if !right {
			t.Error("not so:", what)
		}
	}
}
