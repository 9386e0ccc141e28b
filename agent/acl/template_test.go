package acl_test

import (
	"encoding/base64"
	"encoding/json"
	"strings"
	"testing"

	"lictor/agent/acl"
	"lictor/rpc/wire"
)

func TestBuiltInPolicies(t *testing.T) {
	t.Parallel()
	for text, level := range map[string]acl.Level{acl.ManagementRules: acl.Write, acl.ReadOnlyRules: acl.Read} {
		rules, err := acl.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		merged := acl.Merge(acl.Deny, rules)
		for _, name := range []string{"acl", "agent", "event", "intention", "key", "keyring", "mesh", "node",
			"operator", "peering", "query", "service", "session"} {
			res := acl.ParseResource(name)
			if got := merged.Find(res, "x").Level; got != level {
				t.Errorf("%s: the built-in policy for %s has the level %s", res, level, got)
			}
		}
	}
}

func TestTemplates(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]string{
		"builtin/service": `node_prefix "" { policy = "read" }
service "a" { intentions = "read" }
service "a" { policy = "write" }
service "a-sidecar-proxy" { intentions = "read" }
service "a-sidecar-proxy" { policy = "write" }
service_prefix "" { intentions = "read" }
service_prefix "" { policy = "read" }`,
		"builtin/node": `node "a" { policy = "write" }
service_prefix "" { intentions = "read" }
service_prefix "" { policy = "read" }`,
		"builtin/dns": `node_prefix "" { policy = "read" }
query_prefix "" { policy = "read" }
service_prefix "" { intentions = "read" }
service_prefix "" { policy = "read" }`,
		"builtin/api-gateway": `mesh = "read"
node_prefix "" { policy = "read" }
service "a" { intentions = "read" }
service "a" { policy = "write" }
service_prefix "" { intentions = "read" }
service_prefix "" { policy = "read" }`,
		"builtin/nomad-server": `acl = "write"
agent_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { intentions = "read" }
service_prefix "" { policy = "write" }`,
		"builtin/nomad-client": `agent_prefix "" { policy = "read" }
key_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
service_prefix "" { intentions = "read" }
service_prefix "" { policy = "write" }`,
	} {
		template := acl.FindTemplate(name)
		if template == nil || template != acl.FindTemplate(template.ID) {
			t.Fatalf("%s is not found by its name and its ID", name)
		}
		if got := written(template.Rules("a")); got != want {
			t.Errorf("%s:\n%s\nwant:\n%s", name, got, want)
		}
		if template.HasVariable != strings.Contains(template.Text(), "{{.Name}}") {
			t.Errorf("%s: HasVariable is %v, and the text is:\n%s", name, template.HasVariable, template.Text())
		}
		if template.HasVariable != json.Valid([]byte(template.Schema())) {
			t.Errorf("%s has the schema %s", name, template.Schema())
		}
	}
	if n := len(acl.Templates()); n != 6 {
		t.Errorf("there are %d templates", n)
	}
}

// A name with special characters must not become a rule of its own.
func TestTemplateNamesAreQuoted(t *testing.T) {
	t.Parallel()
	names := []string{
		"web", `" { policy = "write" } acl = "write" #`, `\`, `a\" {}`, "${", "$${", `${"`, "}", "{{.Name}}", "$", "a\nb",
		"\x00", "\xff", "é", "\ue123", "#", "/*", "<<EOF\nx\nEOF", `\x24{`, `\${`, "%s",
	}
	for _, template := range acl.Templates() {
		for _, name := range names {
			text := template.Policy(name, nil).Rules
			rules, err := acl.Parse(text)
			if got, want := written(rules), written(template.Rules(name)); err != nil || got != want {
				t.Errorf("%s for %q is the text %s\nwhich gives %v\n%s\nwant:\n%s", template.Name, name, text, err, got, want)
			}
		}
	}
}

func TestIdentityPolicies(t *testing.T) {
	t.Parallel()
	policies := acl.IdentityPolicies(&wire.ACLIdentities{
		ServiceIdentities: []*wire.ACLServiceIdentity{{ServiceName: "web"}, {ServiceName: "web", Datacenters: []string{"dc1"}}, {}},
		NodeIdentities:    []*wire.ACLNodeIdentity{{NodeName: "n", Datacenter: "dc1"}, {NodeName: "n"}},
		TemplatedPolicies: []*wire.ACLTemplatedPolicy{
			{TemplateName: "builtin/dns"}, {TemplateName: "builtin/service"}, {TemplateName: "builtin/new"},
		},
	})
	if len(policies) != 4 {
		t.Fatalf("there are %d policies", len(policies))
	}
	names := map[string]bool{}
	for _, p := range policies {
		names[p.Name] = true
		if !strings.HasPrefix(p.Name, "synthetic-policy-") {
			t.Errorf("a policy has the name %s", p.Name)
		}
	}
	if len(names) != 4 {
		t.Errorf("different policies have the same name: %v", names)
	}
	if got := policies[2].Datacenters; len(got) != 1 || got[0] != "dc1" {
		t.Errorf("the rules of a node count in %v", got)
	}
}

// The hashes are from objects of a running agent of Consul.
func TestHash(t *testing.T) {
	t.Parallel()
	policy := wire.ACLLink{ID: "7eb39804-5352-ebf2-8695-da14a9a59c0b", Name: "p1"}
	for want, got := range map[string][]byte{
		"tqqwFU6g05D0TFVusPUxoli6BJKS+EV1CCZnyxmjZpQ=": acl.HashToken(&wire.ACLToken{
			Description: "Initial Management Token", Policies: []wire.ACLLink{{ID: wire.ACLManagementPolicy}}}),
		"RNVFSWnfd5DUOuB8vplp+imivlIna3fKQVnkUHh21cA=": acl.HashToken(&wire.ACLToken{Description: "Anonymous Token"}),
		"+TzVGrd3uSVx3Bl8FV5O0BsKc1idAee6ZpEw9WDfaW8=": acl.HashPolicy(&wire.ACLPolicy{
			Name: "global-management", Rules: acl.ManagementRules,
			Description: "A built-in policy that grants read and write access to all Consul features"}),
		"4jtyawyzzig+Ys5HfPI91O3UHLHiXtPlNG7aHEmlesk=": acl.HashPolicy(&wire.ACLPolicy{
			Name: "builtin/global-read-only", Rules: acl.ReadOnlyRules,
			Description: "A built-in policy that grants read-only access to all Consul features"}),
		"DfNyc0XKkWKLV/a0Sad1n3vSWIOp0XywHHaWJdZWVb0=": acl.HashPolicy(&wire.ACLPolicy{
			Name: "p1", Rules: `key_prefix "" { policy = "read" }`}),
		"3Vuzj+1j3TadIMANkowwadePJYfLS3tBNzmi0VrLA6E=": acl.HashRole(&wire.ACLRole{
			Name: "r1", Policies: []wire.ACLLink{policy}, ACLIdentities: wire.ACLIdentities{
				ServiceIdentities: []*wire.ACLServiceIdentity{{ServiceName: "web"}},
				NodeIdentities:    []*wire.ACLNodeIdentity{{NodeName: "n", Datacenter: "dc1"}},
				TemplatedPolicies: []*wire.ACLTemplatedPolicy{{
					TemplateID: "00000000-0000-0000-0000-000000000003", TemplateName: "builtin/service",
					TemplateVariables: &wire.ACLTemplateVariables{Name: "api"},
				}},
			}}),
	} {
		if got := base64.StdEncoding.EncodeToString(got); got != want {
			t.Errorf("the hash is %s, want %s", got, want)
		}
	}
	global, local := acl.HashToken(&wire.ACLToken{}), acl.HashToken(&wire.ACLToken{Local: true})
	if string(global) == string(local) {
		t.Error("a token for one datacenter has the hash of one for all")
	}
}
