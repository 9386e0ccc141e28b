package command

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode"

	"github.com/hashicorp/consul/api"

	"lictor/rpc/wire"
)

// IDs and secrets of objects in the tests.
const (
	tokenID  = "6b85cc8f-0000-4000-8000-66f784dbb981"
	secretID = "e0a3bb5a-0000-4000-8000-87bcc0fa8dc9"
	policyID = "885765ba-0000-4000-8000-103d19c3771e"
	roleID   = "f38ca0fa-0000-4000-8000-466f71267f73"
	ruleID   = "0059b31b-0000-4000-8000-bf2abce5416c"
)

const fullToken = `{"AccessorID":"` + tokenID + `","SecretID":"` + secretID + `","Description":"web frontend",
	"Policies":[{"ID":"` + policyID + `","Name":"kv-read"}],"Roles":[{"ID":"` + roleID + `","Name":"ops"}],
	"ServiceIdentities":[{"ServiceName":"web","Datacenters":["dc1","dc2"]},{"ServiceName":"db"}],
	"NodeIdentities":[{"NodeName":"n1","Datacenter":"dc1"}],
	"TemplatedPolicies":[{"TemplateID":"x","TemplateName":"builtin/service","TemplateVariables":{"Name":"api"}}],
	"Local":false,"AuthMethod":"ci","ExpirationTime":"2026-01-02T04:04:05.678Z","CreateTime":"2026-01-02T03:04:05.678Z","Hash":"AQI=","CreateIndex":7,"ModifyIndex":8}`

const fullTokenText = `AccessorID:       ` + tokenID + `
SecretID:         ` + secretID + `
Description:      web frontend
Local:            false
Auth Method:      ci (Namespace: )
Create Time:      2026-01-02 03:04:05.678 +0000 UTC
Expiration Time:  2026-01-02 04:04:05.678 +0000 UTC
` + fullTokenRights + "\n"

const fullTokenRights = `Policies:
   ` + policyID + ` - kv-read
Roles:
   ` + roleID + ` - ops
Service Identities:
   web (Datacenters: dc1, dc2)
   db (Datacenters: all)
Node Identities:
   n1 (Datacenter: dc1)
Templated Policies:
   builtin/service
      Name: api
      Datacenters: all
`

const smallToken = `{"AccessorID":"` + tokenID + `","SecretID":"` + secretID + `","Description":"d","Local":false,"CreateTime":"2026-01-02T03:04:05Z","Policies":[{"ID":"` + policyID + `","Name":"kv-read"}]}`

const smallTokenText = "AccessorID:       " + tokenID + "\nSecretID:         " + secretID + "\nDescription:      d\nLocal:            false\n" +
	"Create Time:      2026-01-02 03:04:05 +0000 UTC\nPolicies:\n   " + policyID + " - kv-read\n\n"

// tokenBody returns the body of a request about a token, as the API module writes it.
func tokenBody(fields string) string {
	return `{"CreateIndex":0,"ModifyIndex":0,` + fields + `,"CreateTime":"0001-01-01T00:00:00Z"}`
}

// hiddenText is like smallTokenText, if the secret was written to a file.
var hiddenText = strings.Replace(smallTokenText, secretID, wire.HiddenToken, 1)

func TestACLTokens(t *testing.T) {
	sink := filepath.Join(t.TempDir(), "sink")
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(secretID+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	read := map[string]string{"GET /v1/acl/token/" + tokenID: fullToken}
	meta := strings.Replace(fullTokenText, "Policies:\n", "Hash:             0102\nCreate Index:     7\nModify Index:     8\nPolicies:\n", 1)
	put := "PUT /v1/acl/token/" + tokenID
	// stored is the token of an update command; the test of each command replaces a part.
	stored := `{"CreateIndex":0,"ModifyIndex":0,"AccessorID":"` + tokenID + `","SecretID":"` + secretID + `","Description":"d","Policies":[{"ID":"` + policyID + `","Name":"kv-read"}],"Local":false,"CreateTime":"2026-01-02T03:04:05Z"}`
	update := map[string]string{"GET /v1/acl/token/" + tokenID: smallToken, put: smallToken}
	updated := func(with string) []string {
		return []string{"GET /v1/acl/token/" + tokenID, put + " " + strings.Replace(stored, `"Policies":[{"ID":"`+policyID+`","Name":"kv-read"}]`, with, 1)}
	}
	create := map[string]string{"PUT /v1/acl/token": smallToken}
	runAPICases(t, []apiCase{
		{name: "read", args: words("acl token read -accessor-id " + tokenID), answers: read, out: fullTokenText},
		{name: "read with meta", args: words("acl token read -meta -accessor-id " + tokenID), answers: read, out: meta},
		{name: "read, old flag", args: words("acl token read -id " + tokenID), answers: read, out: fullTokenText, errOut: "-id is outdated: use -accessor-id.\n"},
		{name: "read by prefix", args: words("acl token read -accessor-id 6b"), out: smallTokenText, answers: map[string]string{
			"GET /v1/acl/tokens": "[" + smallToken + `,{"AccessorID":"00000000-0000-0000-0000-000000000002"}]`, "GET /v1/acl/token/" + tokenID: smallToken}},
		{name: "read, no such prefix", args: words("acl token read -accessor-id zz"), answers: map[string]string{"GET /v1/acl/tokens": "[" + smallToken + "]"},
			status: 1, errOut: "No such token ID with prefix: zz\n"},
		{name: "read, prefix of two", args: words("acl token read -accessor-id 6"), answers: map[string]string{"GET /v1/acl/tokens": `[{"AccessorID":"61"},{"AccessorID":"62"}]`},
			status: 1, errOut: "2 token IDs begin with 6: 61 and 62. Give more characters.\n"},
		{name: "read the anonymous token", args: words("acl token read -accessor-id anonymous"), answers: map[string]string{"GET /v1/acl/token/00000000-0000-0000-0000-000000000002": smallToken}, out: smallTokenText},
		{name: "read self", args: words("acl token read -self"), answers: map[string]string{"GET /v1/acl/token/self": smallToken}, out: smallTokenText},
		{name: "read self and another", args: words("acl token read -self -accessor-id 6"), status: 1, errOut: "~-self cannot be given together with"},
		{name: "read nothing", args: words("acl token read"), status: 1, errOut: "~Missing required '-accessor-id' flag\nUsage: lictor acl token read"},
		{name: "read, an error", args: words("acl token read -accessor-id " + tokenID), status: 1, errOut: "Error reading token \"" + tokenID + "\": Unexpected response code: 500 (boom)\n"},
		{name: "read the secret by mistake", args: words("acl token read -token " + secretID + " -accessor-id " + secretID), status: 1,
			errOut: "This is the secret of a token, not its ID. To see the ID: lictor acl whoami\n", asked: []string{}},
		{name: "read expanded", args: words("acl token read -expanded -accessor-id " + tokenID), answers: map[string]string{"GET /v1/acl/token/" + tokenID + "?expanded=true": strings.TrimSuffix(smallToken, "}") +
			`,"ExpandedPolicies":[{"Name":"kv-read","Rules":"key_prefix \"\" {\n\tpolicy = \"read\"\n}\n"}],"AgentACLDefaultPolicy":"deny","AgentACLDownPolicy":"extend-cache","ResolvedByAgent":"s1"}`},
			out: smallTokenText + "Policy kv-read:\n   key_prefix \"\" {\n   \tpolicy = \"read\"\n   }\n\nResolved By Agent: s1\nDefault Policy:    deny\nDown Policy:       extend-cache\n"},

		{name: "create", args: []string{"acl", "token", "create", "-description=web frontend", "-policy-name=kv-read", "-policy-id=" + policyID, "-role-name=ops", "-service-identity=web:dc1,dc2", "-node-identity=n1:dc1",
			"-templated-policy=builtin/service", "-var=name:api", "-expires-ttl=1h", "-local", "-accessor=" + tokenID, "-secret=@" + secret}, answers: create, out: smallTokenText,
			asked: []string{"PUT /v1/acl/token " + strings.Replace(tokenBody(`"AccessorID":"`+tokenID+`","SecretID":"`+secretID+`","Description":"web frontend","Policies":[{"ID":"`+policyID+`","Name":""},{"ID":"","Name":"kv-read"}],`+
				`"Roles":[{"ID":"","Name":"ops"}],"ServiceIdentities":[{"ServiceName":"web","Datacenters":["dc1","dc2"]}],"NodeIdentities":[{"NodeName":"n1","Datacenter":"dc1"}],`+
				`"TemplatedPolicies":[{"TemplateName":"builtin/service","TemplateVariables":{"Name":"api"}}],"Local":true`), `,"CreateTime"`, `,"ExpirationTTL":3600000000000,"CreateTime"`, 1)}},
		{name: "create in another datacenter", args: words("acl token create -datacenter=dc2 -policy-name=p"), answers: map[string]string{"PUT /v1/acl/token?dc=dc2": smallToken}, out: smallTokenText},
		{name: "create without rights", args: words("acl token create -description=x"), status: 1, errOut: "Give at least one policy, role or identity, for example with -policy-name\n", asked: []string{}},
		{name: "create, bad node", args: words("acl token create -node-identity=n1"), status: 1, errOut: "-node-identity must be NODE:DATACENTER, not \"n1\"\n", asked: []string{}},
		{name: "create, bad service", args: words("acl token create -service-identity=web:"), status: 1, errOut: "~-service-identity must be NAME or NAME:DC1,DC2", asked: []string{}},
		{name: "create, a variable of nothing", args: words("acl token create -policy-name=p -var=name:x"), status: 1, errOut: "-var is for the variables of a template: give its name, too\n", asked: []string{}},
		{name: "create, unknown variable", args: words("acl token create -templated-policy=builtin/service -var=nam:x"), status: 1, errOut: "~\"nam:x\" is not a variable of a template", asked: []string{}},
		{name: "create, an error", args: words("acl token create -policy-name=p -secret=" + secretID), status: 1, errOut: "Failed to create new token: Unexpected response code: 500 (boom)\n"},
		{name: "create as JSON", args: words("acl token create -policy-name=p -format=json"), answers: create, out: "{\n    \"CreateIndex\": 0,\n    \"ModifyIndex\": 0,\n    \"AccessorID\": \"" + tokenID + "\",\n    \"SecretID\": \"" + secretID +
			"\",\n    \"Description\": \"d\",\n    \"Policies\": [\n        {\n            \"ID\": \"" + policyID + "\",\n            \"Name\": \"kv-read\"\n        }\n    ],\n    \"Local\": false,\n    \"CreateTime\": \"2026-01-02T03:04:05Z\"\n}\n"},
		{name: "create, unknown format", args: words("acl token create -policy-name=p -format=xml"), answers: create, status: 1, errOut: "~-format: Unknown format: xml. Give pretty or json\nUsage", asked: []string{}},

		{name: "update description", args: words("acl token update -accessor-id=" + tokenID + " -description=d"), answers: update, out: hiddenText,
			asked: []string{"GET /v1/acl/token/" + tokenID, put + " " + stored}},
		{name: "update replaces", args: words("acl token update -policy-name=a -accessor-id=" + tokenID), answers: update, out: hiddenText, asked: updated(`"Policies":[{"ID":"","Name":"a"}]`)},
		{name: "update adds", args: words("acl token update -append-policy-name=a -append-policy-name=kv-read -accessor-id=" + tokenID), answers: update, out: hiddenText,
			asked: updated(`"Policies":[{"ID":"` + policyID + `","Name":"kv-read"},{"ID":"","Name":"a"}]`)},
		{name: "update adds, old flag", args: words("acl token update -merge-policies -policy-name=a -accessor-id=" + tokenID), answers: update, out: hiddenText,
			errOut: "-merge-policies is outdated: use the flags that begin with -append.\n", asked: updated(`"Policies":[{"ID":"` + policyID + `","Name":"kv-read"},{"ID":"","Name":"a"}]`)},
		{name: "update leaves other lists", args: words("acl token update -service-identity=web -accessor-id=" + tokenID), answers: update, out: hiddenText,
			asked: updated(`"Policies":[{"ID":"` + policyID + `","Name":"kv-read"}],"ServiceIdentities":[{"ServiceName":"web"}]`)},
		{name: "update nothing", args: words("acl token update -description=x"), status: 1, errOut: "~Missing required '-accessor-id' flag"},

		{name: "clone", args: words("acl token clone -description=d -accessor-id=" + tokenID), answers: map[string]string{put + "/clone": smallToken}, out: smallTokenText, asked: []string{put + `/clone {"Description":"d"}`}},
		{name: "clone, secret to a file", args: words("acl token clone -accessor-id=" + tokenID + " -token-sink-file=" + sink), answers: map[string]string{put + "/clone": smallToken}, out: hiddenText},
		{name: "create, secret to a file", args: words("acl token create -policy-name=p -token-sink-file=" + sink), answers: create, out: hiddenText},
		{name: "create, secret to no file", args: words("acl token create -policy-name=p -token-sink-file=" + sink + "/none"), answers: create, status: 1, out: smallTokenText, errOut: "~Error writing the secret: "},
		{name: "delete", args: words("acl token delete -accessor-id=" + tokenID), answers: map[string]string{"DELETE /v1/acl/token/" + tokenID: "true"}, out: "Token \"" + tokenID + "\" deleted successfully\n"},
		{name: "delete, an error", args: words("acl token delete -accessor-id=" + tokenID), status: 1, errOut: "Error deleting token \"" + tokenID + "\": Unexpected response code: 500 (boom)\n"},
		{name: "list", args: words("acl token list"), answers: map[string]string{"GET /v1/acl/tokens": "[" + smallToken + "]"}, out: hiddenText},
		{name: "list with secrets", args: words("acl token list -show-secrets"), answers: map[string]string{"GET /v1/acl/tokens": "[" + smallToken + "," + fullToken + "]"}, out: smallTokenText + fullTokenText},
		{name: "list none as JSON", args: words("acl token list -format=json"), answers: map[string]string{"GET /v1/acl/tokens": "[]"}, out: "[]\n"},
		{name: "group", args: words("acl token"), status: 1, errOut: "~Usage: lictor acl token <subcommand>"},
	})
}

const policy = `{"ID":"` + policyID + `","Name":"kv-read","Description":"read the app keys","Rules":"key_prefix \"app/\" {\n\tpolicy\t= \"read\"\n}\n","Datacenters":["dc1","dc2"],"Hash":"AQI=","CreateIndex":7,"ModifyIndex":8}`

const policyText = "ID:           " + policyID + "\nName:         kv-read\nDescription:  read the app keys\nDatacenters:  dc1, dc2\n"

const policyRules = "Rules:\nkey_prefix \"app/\" {\n\tpolicy\t= \"read\"\n}\n"

func TestACLPolicies(t *testing.T) {
	rules := filepath.Join(t.TempDir(), "rules")
	if err := os.WriteFile(rules, []byte(`operator = "read"`), 0o600); err != nil {
		t.Fatal(err)
	}
	read := map[string]string{"GET /v1/acl/policy/" + policyID: policy, "GET /v1/acl/policy/name/kv-read": policy, "PUT /v1/acl/policy/" + policyID: policy}
	body := func(name, description, rules, dcs string) string {
		return `{"ID":"` + policyID + `","Name":"` + name + `","Description":"` + description + `","Rules":"` + rules + `","Datacenters":` + dcs
	}
	const oldRules = `key_prefix \"app/\" {\n\tpolicy\t= \"read\"\n}\n`
	end := `,"Hash":"AQI=","CreateIndex":7,"ModifyIndex":8}`
	put := "PUT /v1/acl/policy/" + policyID + " "
	runAPICases(t, []apiCase{
		{name: "read", args: words("acl policy read -id=" + policyID), answers: read, out: policyText + policyRules},
		{name: "read by name", args: words("acl policy read -meta -name=kv-read"), answers: read, out: policyText + "Hash:         0102\nCreate Index: 7\nModify Index: 8\n" + policyRules},
		{name: "read, no such name", args: words("acl policy read -name=x"), answers: map[string]string{"GET /v1/acl/policy/name/x": "404"}, status: 1, errOut: "Policy not found: \"x\"\n"},
		{name: "read nothing", args: words("acl policy read"), status: 1, errOut: "~Must specify either the -id or -name parameters"},
		{name: "read, no such prefix", args: words("acl policy read -id=zz"), answers: map[string]string{"GET /v1/acl/policies": "[]"}, status: 1, errOut: "No such policy ID with prefix: zz\n"},
		{name: "create", args: []string{"acl", "policy", "create", "-name=p", "-description=d", "-rules=@" + rules, "-valid-datacenter=dc1"}, answers: map[string]string{"PUT /v1/acl/policy": policy},
			out: policyText + policyRules, asked: []string{`PUT /v1/acl/policy {"ID":"","Name":"p","Description":"d","Rules":"operator = \"read\"","Datacenters":["dc1"],"Hash":null,"CreateIndex":0,"ModifyIndex":0}`}},
		{name: "create, rules from stdin", args: words("acl policy create -name=p -rules=-"), stdin: "x", answers: map[string]string{"PUT /v1/acl/policy": policy},
			out: policyText + policyRules, asked: []string{`PUT /v1/acl/policy {"ID":"","Name":"p","Description":"","Rules":"x","Datacenters":null,"Hash":null,"CreateIndex":0,"ModifyIndex":0}`}},
		{name: "create, rules with comments", args: words("acl policy create -name=p -rules=-"), stdin: "\ufeff{\"operator\": \"read\", // all\n}", answers: map[string]string{"PUT /v1/acl/policy": policy},
			out: policyText + policyRules, asked: []string{`PUT /v1/acl/policy {"ID":"","Name":"p","Description":"","Rules":"{\"operator\": \"read\"        \n}","Datacenters":null,"Hash":null,"CreateIndex":0,"ModifyIndex":0}`}},
		{name: "create, typographic quotes", args: words("acl policy create -name=p -rules=-"), stdin: "operator = “read”", status: 1, errOut: "~standard input:1: column 12 has the character '“' (U+201C): type \"", asked: []string{}},
		{name: "create without rules", args: words("acl policy create -name=p -rules=-"), answers: map[string]string{"PUT /v1/acl/policy": policy}, out: policyText + policyRules},
		{name: "create without a name", args: words("acl policy create"), status: 1, errOut: "~Missing required '-name' flag"},
		{name: "update", args: words("acl policy update -name=kv-read -description=new"), answers: read, out: policyText + policyRules,
			asked: []string{"GET /v1/acl/policy/name/kv-read", put + body("kv-read", "new", oldRules, `["dc1","dc2"]`) + end}},
		{name: "rename", args: words("acl policy update -name=other -id=" + policyID), answers: read, out: policyText + policyRules,
			asked: []string{"GET /v1/acl/policy/" + policyID, put + body("other", "read the app keys", oldRules, `["dc1","dc2"]`) + end}},
		{name: "update, no merge", args: words("acl policy update -no-merge -name=kv-read -rules=x"), answers: read, out: policyText + policyRules,
			asked: []string{"GET /v1/acl/policy/name/kv-read", put + body("kv-read", "", "x", "null") + `,"Hash":null,"CreateIndex":0,"ModifyIndex":0}`}},
		{name: "delete by name", args: words("acl policy delete -name=kv-read"), answers: map[string]string{"GET /v1/acl/policy/name/kv-read": policy, "DELETE /v1/acl/policy/" + policyID: "true"}, out: "Policy \"" + policyID + "\" deleted successfully\n"},
		{name: "list", args: words("acl policy list"), answers: map[string]string{"GET /v1/acl/policies": "[" + policy + `,{"ID":"i","Name":"p"}]`},
			out: "kv-read:\n   ID:           " + policyID + "\n   Description:  read the app keys\n   Datacenters:  dc1, dc2\np:\n   ID:           i\n   Description:  \n   Datacenters:  \n"},
		{name: "list as JSON", args: words("acl policy list -format=json"), answers: map[string]string{"GET /v1/acl/policies": `[{"ID":"i","Name":"p"}]`},
			out: "[\n    {\n        \"ID\": \"i\",\n        \"Name\": \"p\",\n        \"Description\": \"\",\n        \"Datacenters\": null,\n        \"Hash\": null,\n        \"CreateIndex\": 0,\n        \"ModifyIndex\": 0\n    }\n]\n"},
		{name: "list, an error", args: words("acl policy list"), answers: nil, status: 1, errOut: "Failed to retrieve the policy list: Unexpected response code: 500 (boom)\n"},
	})
}

func TestACLPolicyValidate(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, text := range map[string]string{"good": `key_prefix "" { policy = "read" } operator = "read"`, "bad": "# a comment\noperatr = \"read\""} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	runAPICases(t, []apiCase{
		{name: "good", args: words("acl policy validate good"), out: "good: valid, 2 rules\n", asked: []string{}},
		{name: "stdin", args: words("acl policy validate -"), stdin: `operator = "read"`, out: "-: valid, 1 rule\n"},
		{name: "bad", args: words("acl policy validate bad good"), status: 1, out: "good: valid, 2 rules\n", errOut: "~bad: Failed to parse ACL rules: At 2:1: unknown resource \"operatr\""},
		{name: "saved by PowerShell", args: words("acl policy validate -"), stdin: inUTF16(`operator = "read"`), out: "-: valid, 1 rule\n"},
		{name: "from a web page", args: words("acl policy validate -"), stdin: "operator =\u00a0\"read\"", status: 1, errOut: "-:1: column 11 has the character '\\u00a0' (U+00A0): type a space\n"},
		{name: "no rules", args: words("acl policy validate -"), out: "-: valid, 0 rules\n"},
		{name: "missing", args: words("acl policy validate none"), status: 1, errOut: "none: open none: no such file or directory\n"},
		{name: "nothing", args: words("acl policy validate"), status: 1, errOut: "~Give at least one file"},
	})
}

func TestACLRoles(t *testing.T) {
	role := `{"ID":"` + roleID + `","Name":"ops","Description":"d","Policies":[{"ID":"` + policyID + `","Name":"kv-read"}],"Hash":"AQI=","CreateIndex":7,"ModifyIndex":8}`
	text := "ID:           " + roleID + "\nName:         ops\nDescription:  d\nPolicies:\n   " + policyID + " - kv-read\n"
	runAPICases(t, []apiCase{
		{name: "read", args: words("acl role read -name=ops"), answers: map[string]string{"GET /v1/acl/role/name/ops": role}, out: text},
		{name: "create", args: words("acl role create -name=ops -policy-id=8857"), answers: map[string]string{"GET /v1/acl/policies": "[" + policy + "]", "PUT /v1/acl/role": role}, out: text,
			asked: []string{"GET /v1/acl/policies", `PUT /v1/acl/role {"ID":"","Name":"ops","Description":"","Policies":[{"ID":"` + policyID + `","Name":""}],"Hash":null,"CreateIndex":0,"ModifyIndex":0}`}},
		{name: "create without rights", args: words("acl role create -name=ops"), status: 1, errOut: "~Give at least one policy", asked: []string{}},
		{name: "update adds", args: words("acl role update -id=" + roleID + " -policy-name=p"), answers: map[string]string{"GET /v1/acl/role/" + roleID: role, "PUT /v1/acl/role/" + roleID: role}, out: text,
			asked: []string{"GET /v1/acl/role/" + roleID, "PUT /v1/acl/role/" + roleID + " " + strings.Replace(role, `"kv-read"}`, `"kv-read"},{"ID":"","Name":"p"}`, 1)}},
		{name: "delete", args: words("acl role delete -id=" + roleID), answers: map[string]string{"DELETE /v1/acl/role/" + roleID: "true"}, out: "Role \"" + roleID + "\" deleted successfully\n"},
		{name: "list", args: words("acl role list -meta"), answers: map[string]string{"GET /v1/acl/roles": "[" + role + "]"},
			out: "ops:\n   ID:           " + roleID + "\n   Description:  d\n   Hash:         0102\n   Create Index: 7\n   Modify Index: 8\n   Policies:\n      " + policyID + " - kv-read\n"},
	})
}

func TestACLAuthMethodsAndBindingRules(t *testing.T) {
	method := `{"MaxTokenTTL":"10m0s","Name":"ci","Type":"jwt","Description":"build jobs","Config":{"BoundIssuer":"https://ci.example"},"CreateIndex":7,"ModifyIndex":8}`
	methodText := "Name:          ci\nType:          jwt\nDescription:   build jobs\nMaxTokenTTL:   10m0s\nConfig:\n{\n  \"BoundIssuer\": \"https://ci.example\"\n}\n"
	rule := `{"ID":"` + ruleID + `","Description":"one service per project","AuthMethod":"ci","Selector":"value.ref==main","BindType":"service","BindName":"ci-${value.project}","CreateIndex":7,"ModifyIndex":8}`
	ruleRest := "AuthMethod:   ci\nDescription:  one service per project\nBindType:     service\nBindName:     ci-${value.project}\nSelector:     value.ref==main\n"
	ruleText := "ID:           " + ruleID + "\n" + ruleRest
	runAPICases(t, []apiCase{
		{name: "read method", args: words("acl auth-method read -name=ci"), answers: map[string]string{"GET /v1/acl/auth-method/ci": method}, out: methodText},
		{name: "read no method", args: words("acl auth-method read -name=x"), answers: map[string]string{"GET /v1/acl/auth-method/x": "404"}, status: 1, errOut: "Auth method not found: \"x\"\n"},
		{name: "create method", args: words("acl auth-method create -name=ci -type=jwt -max-token-ttl=10m -config=-"), stdin: `{"BoundIssuer":"i"}`, answers: map[string]string{"PUT /v1/acl/auth-method": method}, out: methodText,
			asked: []string{`PUT /v1/acl/auth-method {"MaxTokenTTL":"10m0s","Name":"ci","Type":"jwt","Config":{"BoundIssuer":"i"},"CreateIndex":0,"ModifyIndex":0}`}},
		{name: "create method, secrets in bad settings", args: []string{"acl", "auth-method", "create", "-name=ci", "-type=oidc", `-config={"OIDCClientSecret":"hush"`}, status: 1, errOut: "-config is not a JSON object: the argument:1: not valid JSON: this { has no closing brace } (column 1)\n", asked: []string{}},
		{name: "create method without a type", args: words("acl auth-method create -name=ci"), status: 1, errOut: "~Missing required '-type' flag"},
		{name: "create method for Kubernetes", args: words("acl auth-method create -name=k -type=kubernetes -kubernetes-host=h -kubernetes-service-account-jwt=-"), stdin: "j\n", answers: map[string]string{"PUT /v1/acl/auth-method": method}, out: methodText,
			asked: []string{`PUT /v1/acl/auth-method {"Name":"k","Type":"kubernetes","Config":{"Host":"h","ServiceAccountJWT":"j"},"CreateIndex":0,"ModifyIndex":0}`}},
		{name: "create method, flags of another type", args: words("acl auth-method create -name=k -type=jwt -kubernetes-host=h"), status: 1, errOut: "~only for auth methods of the type kubernetes"},
		{name: "update method", args: words("acl auth-method update -name=ci -description=d"), answers: map[string]string{"GET /v1/acl/auth-method/ci": method, "PUT /v1/acl/auth-method/ci": method}, out: methodText,
			asked: []string{"GET /v1/acl/auth-method/ci", `PUT /v1/acl/auth-method/ci {"MaxTokenTTL":"10m0s","Name":"ci","Type":"jwt","Description":"d","Config":{"BoundIssuer":"https://ci.example"},"CreateIndex":7,"ModifyIndex":8}`}},
		{name: "delete method", args: words("acl auth-method delete -name=ci"), answers: map[string]string{"DELETE /v1/acl/auth-method/ci": "true"}, out: "Auth method \"ci\" deleted successfully\n"},
		{name: "list methods", args: words("acl auth-method list"), answers: map[string]string{"GET /v1/acl/auth-methods": "[" + method + "]"}, out: "ci:\n   Type:         jwt\n   Description:  build jobs\n   MaxTokenTTL:  10m0s\n"},

		{name: "read rule", args: words("acl binding-rule read -id=" + ruleID), answers: map[string]string{"GET /v1/acl/binding-rule/" + ruleID: rule}, out: ruleText},
		{name: "create rule", args: words("acl binding-rule create -method=ci -bind-type=templated-policy -bind-name=builtin/service -bind-vars=name:${value.p}"), answers: map[string]string{"PUT /v1/acl/binding-rule": rule}, out: ruleText,
			asked: []string{`PUT /v1/acl/binding-rule {"ID":"","Description":"","AuthMethod":"ci","Selector":"","BindType":"templated-policy","BindName":"builtin/service","BindVars":{"Name":"${value.p}"},"CreateIndex":0,"ModifyIndex":0}`}},
		{name: "update rule", args: words("acl binding-rule update -selector= -id=0059"), answers: map[string]string{"GET /v1/acl/binding-rules": "[" + rule + "]", "GET /v1/acl/binding-rule/" + ruleID: rule, "PUT /v1/acl/binding-rule/" + ruleID: rule}, out: ruleText,
			asked: []string{"GET /v1/acl/binding-rules", "GET /v1/acl/binding-rule/" + ruleID, "PUT /v1/acl/binding-rule/" + ruleID + " " + strings.Replace(rule, "value.ref==main", "", 1)}},
		{name: "delete rule", args: words("acl binding-rule delete -id=" + ruleID), answers: map[string]string{"DELETE /v1/acl/binding-rule/" + ruleID: "true"}, out: "Binding rule \"" + ruleID + "\" deleted successfully\n"},
		{name: "list rules", args: words("acl binding-rule list"), answers: map[string]string{"GET /v1/acl/binding-rules": "[" + rule + "]"}, out: ruleID + ":\n" + indent(ruleRest, "   ")},
	})
}

func TestTemplatedPolicies(t *testing.T) {
	file := filepath.Join(t.TempDir(), "t.hcl")
	if err := os.WriteFile(file, []byte(`TemplatedPolicy "builtin/service" { Name = "web" }`), 0o600); err != nil {
		t.Fatal(err)
	}
	schema, err := json.Marshal(`{"type":"object","properties":{"name":{"type":"string"}},"required":["name"]}`)
	if err != nil {
		t.Fatal(err)
	}
	service := `{"TemplateName":"builtin/service","Schema":` + string(schema) + `,"Template":"","Description":""}`
	dns := `{"TemplateName":"builtin/dns","Schema":"","Template":"","Description":"for DNS"}`
	preview := func(body string) apiCase {
		return apiCase{answers: map[string]string{"POST /v1/acl/templated-policy/preview/builtin/service": policy}, out: policyText + policyRules,
			asked: []string{"POST /v1/acl/templated-policy/preview/builtin/service " + body}}
	}
	byFile, byName := preview(`{"Name":"web"}`), preview(`{"Name":"api"}`)
	byFile.name, byFile.args = "preview a file", []string{"acl", "templated-policy", "preview", "-file", file}
	byName.name, byName.args = "preview", words("acl templated-policy preview -name=builtin/service -var=name:api")
	runAPICases(t, []apiCase{
		byFile, byName,
		{name: "preview nothing", args: words("acl templated-policy preview"), status: 1, errOut: "~Give the template with -name or -file"},
		{name: "list", args: words("acl templated-policy list"), answers: map[string]string{"GET /v1/acl/templated-policies": `{"builtin/service":` + service + `,"builtin/dns":` + dns + `}`}, out: "builtin/dns\nbuiltin/service\n"},
		{name: "read", args: words("acl templated-policy read -name=builtin/service"), answers: map[string]string{"GET /v1/acl/templated-policy/name/builtin/service": service},
			out: "Name:            builtin/service\nInput variables:\n\tName: String - Required\nExample usage:\n\tlictor acl token create -templated-policy builtin/service -var name:web\n"},
		{name: "read without variables", args: words("acl templated-policy read -name=builtin/dns"), answers: map[string]string{"GET /v1/acl/templated-policy/name/builtin/dns": dns},
			out: "Name:            builtin/dns\nDescription:     for DNS\nInput variables: None\nExample usage:\n\tlictor acl token create -templated-policy builtin/dns\n"},
		{name: "give a file", args: []string{"acl", "token", "create", "-templated-policy-file", file}, answers: map[string]string{"PUT /v1/acl/token": smallToken}, out: smallTokenText,
			asked: []string{"PUT /v1/acl/token " + tokenBody(`"AccessorID":"","SecretID":"","Description":"","TemplatedPolicies":[{"TemplateName":"builtin/service","TemplateVariables":{"Name":"web"}}],"Local":false`)}},
		{name: "give a file that is none", args: []string{"acl", "token", "create", "-templated-policy-file", os.DevNull}, status: 1, errOut: "~has no templates. It should look like this"},
	})
}

func TestBootstrapAndAgentTokens(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(secretID+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	sink := filepath.Join(t.TempDir(), "sink")
	answers := map[string]string{"PUT /v1/acl/bootstrap": smallToken}
	runAPICases(t, []apiCase{
		{name: "bootstrap", args: words("acl bootstrap"), answers: answers, out: smallTokenText, errOut: afterBootstrap("") + "\n"},
		{name: "bootstrap, secret to a file", args: words("acl bootstrap -token-sink-file=" + sink), answers: answers, out: hiddenText, errOut: afterBootstrap(sink) + "\n"},
		{name: "bootstrap as JSON", args: words("acl bootstrap -format=json"), answers: map[string]string{"PUT /v1/acl/bootstrap": `{"SecretID":"s"}`},
			out: "{\n    \"CreateIndex\": 0,\n    \"ModifyIndex\": 0,\n    \"AccessorID\": \"\",\n    \"SecretID\": \"s\",\n    \"Description\": \"\",\n    \"Local\": false,\n    \"CreateTime\": \"0001-01-01T00:00:00Z\"\n}\n"},
		{name: "bootstrap with a secret", args: []string{"acl", "bootstrap", secret}, answers: answers, out: smallTokenText, errOut: "~Next:", asked: []string{`PUT /v1/acl/bootstrap {"BootstrapSecret":"` + secretID + `"}`}},
		{name: "bootstrap with stdin", args: words("acl bootstrap -"), stdin: secretID, answers: answers, out: smallTokenText, errOut: "~Next:", asked: []string{`PUT /v1/acl/bootstrap {"BootstrapSecret":"` + secretID + `"}`}},
		{name: "bootstrap again", args: words("acl bootstrap"), answers: map[string]string{"PUT /v1/acl/bootstrap": "403 Permission denied: ACL bootstrap no longer allowed (reset index: 9)"}, status: 1,
			errOut: "~Failed ACL bootstrapping: Unexpected response code: 403 (Permission denied: ACL bootstrap no longer allowed (reset index: 9))\nIf every"},
		{name: "bootstrap once more", args: words("acl bootstrap -reset"), answers: map[string]string{
			"PUT /v1/acl/bootstrap": smallToken, "GET /v1/acl/tokens?policy=" + wire.ACLManagementPolicy: "[" + strings.Replace(smallToken, tokenID, roleID, 1) + "," + smallToken + "]",
		}, out: smallTokenText, errOut: "~" + roleID + "  2026-01-02  d"},
		{name: "bootstrap once more, secret to a file", args: words("acl bootstrap -reset -token-sink-file=" + sink), answers: map[string]string{"PUT /v1/acl/bootstrap": smallToken, "GET /v1/acl/tokens?policy=" + wire.ACLManagementPolicy: "[]"}, out: hiddenText},
		{name: "bootstrap, unknown format", args: words("acl bootstrap -format=x"), answers: answers, status: 1, errOut: "~Unknown format: x.", asked: []string{}},

		{name: "agent token", args: []string{"acl", "set-agent-token", "agent", "@" + secret}, answers: map[string]string{"PUT /v1/agent/token/agent": ""}, out: "ACL token \"agent\" set successfully\n",
			asked: []string{`PUT /v1/agent/token/agent {"Token":"` + secretID + `"}`}},
		{name: "recovery token", args: words("acl set-agent-token recovery " + secretID), answers: map[string]string{"PUT /v1/agent/token/agent_recovery": ""}, out: "ACL token \"recovery\" set successfully\n"},
		{name: "no such type", args: words("acl set-agent-token " + secretID + " agent"), status: 1, errOut: "~Unknown token type"},
		{name: "no token", args: words("acl set-agent-token agent"), status: 1, errOut: "~Give a type and a token"},
		{name: "agent token, an error", args: words("acl set-agent-token agent " + secretID), status: 1, errOut: "Failed to set ACL token \"agent\": Unexpected response code: 500 (boom)\n"},
	})
	// Scripts search for the labels in the output and the errors together.
	for _, label := range []string{"SecretID", "AccessorID"} {
		if strings.Contains(afterBootstrap("file"), label) {
			t.Errorf("what follows a bootstrap contains the label %s", label)
		}
	}
}

func TestWhoami(t *testing.T) {
	const ask = "POST /v1/internal/acl/authorize"
	var allowed []string
	for _, r := range resourceNames() {
		for _, access := range []string{"write", "read"} {
			may := r == "key" || r == "node" && access == "read"
			allowed = append(allowed, `{"Resource":"`+r+`","Access":"`+access+`","Allow":`+map[bool]string{true: "true", false: "false"}[may]+`}`)
		}
	}
	answers := map[string]string{"GET /v1/acl/token/self": fullToken, ask: "[" + strings.Join(allowed, ",") + "]"}
	text := func(from string) string {
		return "AccessorID:       " + tokenID + "\nDescription:      web frontend\nComes from:       " + from + "\nAuth Method:      ci\nExpiration Time:  2026-01-02 04:04:05.678 +0000 UTC\n" +
			fullTokenRights + "May write:        key\nMay read:         node\n"
	}
	runAPICases(t, []apiCase{
		{name: "flag", args: words("acl whoami -token=x"), answers: answers, out: text("-token")},
		{name: "the agent's", args: words("acl whoami"), answers: answers, out: text("the agent: it is its default token, because you gave none")},
		{name: "nobody", args: words("acl whoami"), answers: map[string]string{"GET /v1/acl/token/self": `{"AccessorID":"00000000-0000-0000-0000-000000000002"}`},
			out: "AccessorID:       00000000-0000-0000-0000-000000000002\nDescription:      \nComes from:       nowhere: you gave no token, and the agent has no default token\n"},
		{name: "no rights", args: words("acl whoami -token=x"), answers: map[string]string{"GET /v1/acl/token/self": `{"AccessorID":"i"}`, ask: strings.ReplaceAll(answers[ask], "true", "false")},
			out: "AccessorID:       i\nDescription:      \nComes from:       -token\nMay use:          only the objects that its rules name\n"},
		{name: "unknown token", args: words("acl whoami -token=x"), status: 1, errOut: "Error reading the token from -token: Unexpected response code: 500 (boom)\n"},
	})
}

func TestACLCheck(t *testing.T) {
	const ask = "POST /v1/internal/acl/authorize"
	runAPICases(t, []apiCase{
		{name: "allowed", args: words("acl check key:write app/db"), answers: map[string]string{ask: `[{"Resource":"key","Segment":"app/db","Access":"write","Allow":true,"Rule":"key_prefix \"app/\" { policy = \"write\" }","Policy":"kv"}]`},
			out: "Allowed: key:write on \"app/db\", by the rule key_prefix \"app/\" { policy = \"write\" } of the policy kv\n", asked: []string{ask + ` [{"Resource":"key","Segment":"app/db","Access":"write"}]`}},
		{name: "denied", args: words("acl check operator:read"), answers: map[string]string{ask: `[{"Resource":"operator","Access":"read","Allow":false,"Rule":"operator = \"deny\""}]`}, status: 2,
			out: "Denied: operator:read, by the default policy, because no rule of the token matches\n"},
		{name: "an agent of Consul", args: words("acl check key:list app/"), answers: map[string]string{ask: `[{"Resource":"key","Segment":"app/","Access":"list","Allow":true}]`}, out: "Allowed: key:list on \"app/\"\n"},
		{name: "no answer", args: words("acl check operator:read"), answers: map[string]string{ask: "[]"}, status: 1, errOut: "Error checking the token: got 0 answers to 1 question\n"},
		{name: "nothing", args: words("acl check"), status: 1, errOut: "~Give a permission and a name"},
		{name: "unknown resource", args: words("acl check keys:read x"), status: 1, errOut: "~Unknown resource \"keys\": give one of acl, agent"},
		{name: "unknown access", args: words("acl check service:list x"), status: 1, errOut: "~Unknown access \"list\": give service:read or service:write"},
		{name: "deny is no question", args: words("acl check key:deny x"), status: 1, errOut: "~Unknown access"},
		{name: "no name", args: words("acl check key:read"), status: 1, errOut: "~Give the name of the key, too"},
		{name: "a name too many", args: words("acl check operator:read x"), status: 1, errOut: "~is not for a certain object"},
	})
}

func TestLogin(t *testing.T) {
	dir := t.TempDir()
	jwt, sink := filepath.Join(dir, "jwt"), filepath.Join(dir, "token")
	if err := os.WriteFile(jwt, []byte("a.b.c\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	args := func(sink string) []string {
		return []string{"login", "-method=ci", "-bearer-token-file=" + jwt, "-token-sink-file=" + sink, "-meta=job=1"}
	}
	login := map[string]string{"POST /v1/acl/login": smallToken, "POST /v1/acl/logout": "true"}
	asked := `POST /v1/acl/login {"AuthMethod":"ci","BearerToken":"a.b.c","Meta":{"job":"1"}}`
	runAPICases(t, []apiCase{
		{name: "login", args: args(sink), answers: login, asked: []string{asked}},
		{name: "login, bad sink", args: args(dir + "/none/token"), answers: login, status: 1, errOut: "~Error writing the token: open " + dir + "/none/", asked: []string{asked, "POST /v1/acl/logout"}},
		{name: "login without a method", args: words("login"), status: 1, errOut: "~Missing required '-method' flag"},
		{name: "login without a credential", args: words("login -method=ci -token-sink-file=x"), status: 1, errOut: "~Missing required '-bearer-token-file' flag"},
		{name: "login without a sink", args: words("login -method=ci -bearer-token-file=x"), status: 1, errOut: "~Missing required '-token-sink-file' flag"},
		{name: "login refused", args: args(sink + "2"), status: 1, errOut: "Error logging in: Unexpected response code: 500 (boom)\n"},
		{name: "logout", args: words("logout -token=x"), answers: login, asked: []string{"POST /v1/acl/logout"}},
		{name: "logout refused", args: words("logout -token=x"), status: 1, errOut: "Error destroying token: Unexpected response code: 500 (boom)\n"},
	})
	b, err := os.ReadFile(sink)
	if err != nil || string(b) != secretID {
		t.Errorf("the sink has %q, %v", b, err)
	}
	if info, err := os.Stat(sink); err != nil || info.Mode() != fs.FileMode(0o600) {
		t.Errorf("the sink has the mode %v, %v", info.Mode(), err)
	}
}

// The HTTP API shortens lists without an error. The user has to learn of it.
func TestHintAtFilteredResults(t *testing.T) {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Consul-Results-Filtered-By-ACLs", "true")
		fmt.Fprint(w, "[]")
	}))
	t.Cleanup(srv.Close)
	for _, args := range []string{"kv get -keys", "members"} {
		got := lictor(t, nil, map[string]string{"LICTOR_HTTP_ADDR": srv.URL}, strings.Fields(args)...)
		if !strings.Contains(got.errOut, "some results are missing") {
			t.Errorf("%s: %+v", args, got)
		}
	}
}

// Whatever an agent answers, the commands end and print no control characters.
func TestACLCommandsWithStrangeAnswers(t *testing.T) {
	t.Parallel()
	var body string
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, body) }))
	t.Cleanup(srv.Close)
	var lines [][]string
	for _, kind := range []string{"token", "policy", "role", "auth-method", "binding-rule"} {
		flag := map[string]string{"token": "-accessor-id=", "auth-method": "-name="}[kind]
		if flag == "" {
			flag = "-id="
		}
		for _, verb := range []string{"read", "update", "delete"} {
			lines = append(lines, []string{"acl", kind, verb, flag + policyID}, []string{"acl", kind, verb, flag + "8"})
		}
		lines = append(lines, []string{"acl", kind, "list", "-meta"}, []string{"acl", kind, "list", "-format=json"})
	}
	lines = append(lines, words("acl token read -self"), words("acl token read -expanded -accessor-id="+tokenID), words("acl whoami"), words("acl check acl:read"),
		words("acl templated-policy list"), words("acl templated-policy read -name=x"), words("acl templated-policy preview -name=x"))
	rights := `"Policies":[null,{"ID":"\u001b[2J","Name":"\n"}],"Roles":[null],"ServiceIdentities":[null,{}],"NodeIdentities":[null],"TemplatedPolicies":[null,{}]`
	for _, body = range []string{"", "null", "[]", "{}", "[null]", `"x"`, `{"Name":"\u001b[2J","Rules":"\u001b[2J\r",` + rights + `}`,
		`[{"ID":"8\u001b[2J","Name":"\u001b[2J","AccessorID":"8\u001b",` + rights + `}]`, `{"\u001b":{}}`, `{"Schema":"{\"properties\":{\"\\u001b\":{}}}"}`} {
		for _, args := range lines {
			if body == "null" && args[1] == "auth-method" {
				continue // the API module itself crashes
			}
			got := lictor(t, nil, map[string]string{"LICTOR_HTTP_ADDR": srv.URL}, args...)
			if strings.ContainsFunc(got.out+got.errOut, func(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\t' }) {
				t.Errorf("%s with the answer %s: %q, %q", args, body, got.out, got.errOut)
			}
		}
	}
}

// A person logs in with a browser. Other pages cannot end or take over the login.
func TestLoginWithBrowser(t *testing.T) {
	for _, tt := range []struct {
		name, result, errOut string
		status               int
	}{
		{"accepted", "code=c0de", "", 0},
		{"refused", "error=access_denied&error_description=not+you", "Error logging in: the login was refused: not you\n", 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			browser := func(redirect string) {
				for query, want := range map[string]int{"?code=evil": 400, "?state=other&code=evil": 400} {
					resp, err := http.Get(redirect + query)
					if err != nil {
						t.Error(err)
						return
					}
					resp.Body.Close()
					if resp.StatusCode != want {
						t.Errorf("%s: status %d, want %d", query, resp.StatusCode, want)
					}
				}
				resp, err := http.Get(redirect + "?state=st4te&" + tt.result)
				if err != nil {
					t.Error(err)
					return
				}
				resp.Body.Close()
			}
			var nonce string
			mux := http.NewServeMux()
			mux.HandleFunc("POST /v1/acl/oidc/auth-url", func(w http.ResponseWriter, r *http.Request) {
				var p api.ACLOIDCAuthURLParams
				if err := json.NewDecoder(r.Body).Decode(&p); err != nil || p.AuthMethod != "people" || p.ClientNonce == "" || p.Meta["a"] != "b" {
					t.Errorf("begins with %+v, %v", p, err)
				}
				nonce = p.ClientNonce
				fmt.Fprint(w, `{"AuthURL":"https://idp.example/auth?state=st4te"}`)
				go browser(p.RedirectURI)
			})
			mux.HandleFunc("POST /v1/acl/oidc/callback", func(w http.ResponseWriter, r *http.Request) {
				var p api.ACLOIDCCallbackParams
				if err := json.NewDecoder(r.Body).Decode(&p); err != nil || p != (api.ACLOIDCCallbackParams{AuthMethod: "people", State: "st4te", Code: "c0de", ClientNonce: nonce}) {
					t.Errorf("ends with %+v, %v", p, err)
				}
				fmt.Fprint(w, smallToken)
			})
			srv := httptest.NewServer(mux)
			t.Cleanup(srv.Close)
			sink := filepath.Join(t.TempDir(), "token")
			got := lictor(t, nil, map[string]string{"LICTOR_HTTP_ADDR": srv.URL}, "login", "-type=oidc", "-method=people", "-token-sink-file="+sink, "-oidc-callback-listen-addr=127.0.0.1:0", "-meta=a=b")
			if got.status != tt.status || got.out != "" || !strings.Contains(got.errOut, "\nhttps://idp.example/auth?state=st4te\n") || !strings.HasSuffix(got.errOut, tt.errOut) {
				t.Errorf("%+v", got)
			}
			if b, err := os.ReadFile(sink); tt.status == 0 && string(b) != secretID {
				t.Errorf("the sink has %q, %v", b, err)
			}
		})
	}
}

// Errors about tokens say which token was used, and keep the text that scripts search for.
func TestErrorsNameTheToken(t *testing.T) {
	const denied = "Permission denied: token with AccessorID 'x' lacks permission 'key:read' on \"a\""
	get := func(answer string) map[string]string { return map[string]string{"GET /v1/kv/a": answer} }
	runAPICases(t, []apiCase{
		{name: "denied", args: words("kv get -token=x a"), answers: get("403 " + denied), status: 1, errOut: "Error querying agent: Unexpected response code: 403 (" + denied + ")\nThe command used the token from -token.\n"},
		{name: "denied without a token", args: words("kv get a"), answers: get("403 " + denied), status: 1, errOut: "~)\nGive a token with -token-file or LICTOR_HTTP_TOKEN_FILE.\n"},
		{name: "unknown token", args: words("kv get -token=x a"), answers: get("403 rpc error making call: ACL not found"), status: 1, errOut: "~ACL not found)\nThe token from -token does not exist, or has expired.\n"},
		{name: "unknown token of the agent", args: words("kv get a"), answers: get("403 ACL not found"), status: 1, errOut: "~\nThe agent's default token, which counts because you gave none, does not exist, or has expired.\n"},
		{name: "another token that is unknown", args: words("acl token read -token=x -accessor-id=" + tokenID), answers: map[string]string{"GET /v1/acl/token/" + tokenID: "403 token does not exist: ACL not found"}, status: 1,
			errOut: "Error reading token \"" + tokenID + "\": Unexpected response code: 403 (token does not exist: ACL not found)\n"},
		{name: "off", args: words("acl policy list"), answers: map[string]string{"GET /v1/acl/policies": "401 ACL support disabled"}, status: 1, errOut: "~401 (ACL support disabled)\nTo turn on access control"},
	})
}

func TestSecretsOnlyOnRequest(t *testing.T) {
	t.Parallel()
	const method = `{"Name":"m","Type":"oidc","Config":{"OIDCClientID":"id","OIDCClientSecret":"` + secretID + `"}}`
	agent := serveAPI(t, map[string]string{
		"GET /v1/acl/tokens": "[" + smallToken + "]", "GET /v1/acl/token/" + tokenID: smallToken, "PUT /v1/acl/token/" + tokenID: smallToken,
		"GET /v1/acl/auth-method/m": method, "PUT /v1/acl/auth-method/m": method, "PUT /v1/acl/auth-method": method,
	})
	for _, line := range []string{"token list", "token update -accessor-id=" + tokenID, "auth-method read -name=m", "auth-method update -name=m", "auth-method create -name=m -type=oidc"} {
		for _, flags := range []string{"", "-format=json", "-show-secrets", "-format=json -show-secrets"} {
			got := lictor(t, nil, map[string]string{"LICTOR_HTTP_ADDR": agent.addr}, words("acl "+line+" "+flags)...)
			shown := strings.Contains(flags, "-show-secrets") || flags == "-format=json" && strings.Contains(line, "read")
			if got.status != 0 || strings.Contains(got.out, secretID) != shown || strings.Contains(got.errOut, "-show-secrets") != (!shown && flags != "") {
				t.Errorf("%s %s: %+v", line, flags, got)
			}
		}
	}
	if sent := strings.Join(agent.requests(), "\n"); strings.Contains(sent, "hidden") {
		t.Errorf("an update has replaced a secret:\n%s", sent)
	}
}
