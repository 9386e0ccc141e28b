package httpapi

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"lictor/agent/acl/tokens"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/rpc/wire/redact"
)

// accessor is the ID of the only object of each kind that the servers have in these tests.
const accessor = "6b85cc8f-0000-4000-8000-66f784dbb981"

var created = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// aclServers answers as servers do that have one object of each kind. A write returns what it
// got.
func aclServers(method string, args, reply any) error {
	index := wire.RaftIndex{CreateIndex: 7, ModifyIndex: 8}
	policy := &wire.ACLPolicy{ID: accessor, Name: "kv/read", Rules: `operator = "read"`, Hash: []byte("h"), RaftIndex: index}
	token := &wire.ACLToken{AccessorID: accessor, SecretID: "s3cret", Description: "web", Policies: []wire.ACLLink{{ID: accessor, Name: "kv/read"}},
		CreateTime: created, Hash: []byte("h"), RaftIndex: index}
	use := wire.ACLTokenUse{LastUsed: created.Add(time.Hour), UsesKnownSince: created}
	method0 := &wire.ACLAuthMethod{Name: "ci", Type: "jwt", MaxTokenTTL: 5 * time.Minute, Config: map[string]any{"BoundIssuer": "https://ci"}, RaftIndex: index}
	rule := &wire.ACLBindingRule{ID: accessor, AuthMethod: "ci", BindType: "service", BindName: "web", RaftIndex: index}
	role := &wire.ACLRole{ID: accessor, Name: "ops", Hash: []byte("h"), RaftIndex: index}
	switch req := args.(type) {
	case *wire.ACLSetRequest[wire.ACLToken]:
		*reply.(*wire.ACLToken) = req.Object
	case *wire.ACLSetRequest[wire.ACLPolicy]:
		*reply.(*wire.ACLPolicy) = req.Object
	case *wire.ACLSetRequest[wire.ACLRole]:
		*reply.(*wire.ACLRole) = req.Object
	case *wire.ACLSetRequest[wire.ACLAuthMethod]:
		*reply.(*wire.ACLAuthMethod) = req.Object
	case *wire.ACLSetRequest[wire.ACLBindingRule]:
		*reply.(*wire.ACLBindingRule) = req.Object
	case *wire.ACLTokenReadRequest:
		if req.TokenID == accessor || req.TokenIDType == "secret" && req.TokenID != "" {
			r := reply.(*wire.ACLTokenReadReply)
			r.Token, r.Use = token, use
			if req.Expanded {
				r.ExpandedPolicies, r.AgentACLDefaultPolicy, r.ResolvedByAgent = []*wire.ACLPolicy{policy}, "deny", "server-1"
			}
		}
	case *wire.ACLReadRequest[wire.ACLPolicy]:
		if req.ID == accessor || req.Name == "kv/read" {
			reply.(*wire.ACLReadReply[wire.ACLPolicy]).Object = policy
		}
	case *wire.ACLReadRequest[wire.ACLRole]:
		if req.ID == accessor {
			reply.(*wire.ACLReadReply[wire.ACLRole]).Object = role
		}
	case *wire.ACLReadRequest[wire.ACLAuthMethod]:
		if req.ID == "ci" {
			reply.(*wire.ACLReadReply[wire.ACLAuthMethod]).Object = method0
		}
	case *wire.ACLReadRequest[wire.ACLBindingRule]:
		if req.ID == accessor {
			reply.(*wire.ACLReadReply[wire.ACLBindingRule]).Object = rule
		}
	case *wire.ACLListRequest:
		if req.Policy == "none" {
			return nil
		}
		switch r := reply.(type) {
		case *wire.ACLListReply[wire.ACLToken]:
			r.Objects, r.Uses = []*wire.ACLToken{token}, map[string]wire.ACLTokenUse{accessor: use}
		case *wire.ACLListReply[wire.ACLPolicy]:
			r.Objects = []*wire.ACLPolicy{policy}
		case *wire.ACLListReply[wire.ACLRole]:
			r.Objects = []*wire.ACLRole{role}
		case *wire.ACLListReply[wire.ACLAuthMethod]:
			r.Objects = []*wire.ACLAuthMethod{method0}
		case *wire.ACLListReply[wire.ACLBindingRule]:
			r.Objects = []*wire.ACLBindingRule{rule}
		}
	case *wire.ACLBootstrapRequest:
		*reply.(*wire.ACLToken) = *token
	case *wire.ACLLoginRequest:
		if req.BearerToken != "good" {
			return rpc.RemoteError("rpc error making call: Permission denied: the login is refused (reason: expired): the bearer token is not accepted")
		}
		*reply.(*wire.ACLToken) = *token
	case *wire.ACLReportRequest:
		r := reply.(*wire.ACLReportReply)
		r.Dropped, r.Missing = 3, []string{"s2"}
	case *wire.ACLRenewLoginRequest:
		*reply.(*wire.ACLToken) = *token
	case *wire.ACLOIDCAuthURLRequest:
		*reply.(*string) = "https://idp/authorize?to=" + req.RedirectURI + "&nonce=" + req.ClientNonce + "&pc=" + req.Meta["pc"]
	case *wire.ACLOIDCCallbackRequest:
		if *req != (wire.ACLOIDCCallbackRequest{AuthMethod: "ci", State: "s", Code: "c", ClientNonce: "n", Datacenter: req.Datacenter}) {
			return rpc.RemoteError("Permission denied")
		}
		*reply.(*wire.ACLToken) = *token
	case *wire.ACLAuthorizeRequest:
		answers := append([]wire.ACLAuthorization{}, req.Requests...)
		answers[0].Allow, answers[0].Rule, answers[0].Policy = true, `key "a" { policy = "read" }`, "kv/read"
		*reply.(*[]wire.ACLAuthorization) = answers
	}
	return nil
}

// Codes, texts and the order of fields are those that existing clients know.
func TestAccessControlAPI(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.servers.acl = aclServers
	f.holder("root", everythingBut(0)...)
	_, addr := serve(t, Config{Backend: f}, false)
	const (
		hash       = `"Hash":"aA==","CreateIndex":7,"ModifyIndex":8}`
		token      = `{"AccessorID":"` + accessor + `","SecretID":"s3cret","Description":"web","Policies":[{"ID":"` + accessor + `","Name":"kv/read"}],"Local":false,"CreateTime":"2026-01-02T03:04:05Z",` + hash
		used       = `"LastUsed":"2026-01-02T04:04:05Z","UsesKnownSince":"2026-01-02T03:04:05Z"}`
		policy     = `{"ID":"` + accessor + `","Name":"kv/read","Description":"","Rules":"operator = \"read\"",` + hash
		role       = `{"ID":"` + accessor + `","Name":"ops","Description":"",` + hash
		authMethod = `{"MaxTokenTTL":"5m0s","Name":"ci","Type":"jwt","Config":{"BoundIssuer":"https://ci"},"CreateIndex":7,"ModifyIndex":8}`
		rule       = `{"ID":"` + accessor + `","Description":"","AuthMethod":"ci","Selector":"","BindType":"service","BindName":"web","CreateIndex":7,"ModifyIndex":8}`
		unsaved    = `,"Hash":null,"CreateIndex":0,"ModifyIndex":0}`
		other      = "00000000-0000-4000-8000-000000000009"
	)
	for _, row := range []struct {
		request, body string
		code          int
		want          string
	}{
		{"GET /v1/acl/tokens", "", 200, "[" + token[:len(token)-1] + "," + used + "]"},
		{"GET /v1/acl/tokens?policy=none", "", 200, "[]"},
		{"GET /v1/acl/tokens?policy=none&authmethod=a", "", 400, "can only filter by one of policy, role, authmethod and servicename"},
		{"GET /v1/acl/token/" + accessor, "", 200, token[:len(token)-1] + "," + used},
		{"GET /v1/acl/token/self", "", 200, token[:len(token)-1] + "," + used},
		{"GET /v1/acl/token/self?expanded=true", "", 200, token[:len(token)-1] + "," + used},
		{"GET /v1/acl/token/" + other, "", 403, "token does not exist: ACL not found"},
		{"GET /v1/acl/token/" + accessor + "?expanded=true", "", 200, `{"ExpandedPolicies":[` + policy + `],"ExpandedRoles":null,"NamespaceDefaultPolicyIDs":null,"NamespaceDefaultRoleIDs":null,"AgentACLDefaultPolicy":"deny","AgentACLDownPolicy":"","ResolvedByAgent":"server-1",` + token[1:len(token)-1] + "," + used},
		{"PUT /v1/acl/token/" + accessor, `{"Description":"x",` + used, 200, `{"AccessorID":"` + accessor + `","SecretID":"","Description":"x","Local":false,"CreateTime":"0001-01-01T00:00:00Z"` + unsaved},
		{"PUT /v1/acl/token", `{"Description":"x","Local":true,"TemplatedPolicies":[{"TemplateName":"builtin/service","TemplateVariables":{"name":"api"}}],"ExpirationTTL":"1h"}`, 200,
			`{"AccessorID":"","SecretID":"","Description":"x","TemplatedPolicies":[{"TemplateName":"builtin/service","TemplateVariables":{"name":"api"}}],"Local":true,"ExpirationTTL":3600000000000,"CreateTime":"0001-01-01T00:00:00Z"` + unsaved},
		{"PUT /v1/acl/token", `{"Rules":"x"}`, 400, `Token decoding failed: json: unknown field "Rules"`},
		{"PUT /v1/acl/token", ``, 400, `Token decoding failed: EOF`},
		{"PUT /v1/acl/token", `{}{}`, 400, `Token decoding failed: more than one JSON value`},
		{"PUT /v1/acl/token", `{"Namespace":"team"}`, 400, `Token decoding failed: key "Namespace" can only be "default": namespaces and partitions are a Consul Enterprise feature`},
		{"PUT /v1/acl/token/" + accessor, `{"AccessorID":"` + other + `"}`, 400, "Token Accessor ID in URL and payload do not match"},
		{"PUT /v1/acl/token/" + accessor + "/clone", `{"Description":"copy"}`, 200, `{"AccessorID":"` + accessor + `","SecretID":"","Description":"copy","Local":false,"CreateTime":"0001-01-01T00:00:00Z"` + unsaved},
		{"DELETE /v1/acl/token/" + accessor, "", 200, "true"},

		{"GET /v1/acl/policies", "", 200, `[{"ID":"` + accessor + `","Name":"kv/read","Description":"","Datacenters":null,` + hash + "]"},
		{"GET /v1/acl/policy/" + accessor, "", 200, policy},
		{"GET /v1/acl/policy/name/kv/read", "", 200, policy},
		{"GET /v1/acl/policy/name/kv%2Fread", "", 200, policy},
		{"GET /v1/acl/policy/" + other, "", 404, "Requested policy does not exist: ACL not found"},
		{"PUT /v1/acl/policy", `{"ID":"` + accessor + `","Name":"x"}`, 400, "Cannot specify the ID when creating a new policy"},
		{"PUT /v1/acl/policy", `{"Name":"x","Rulez":""}`, 400, `Policy decoding failed: json: unknown field "Rulez"`},
		{"PUT /v1/acl/policy/" + accessor, `{"Name":"x","ID":"` + other + `"}`, 400, "Policy ID in URL and payload do not match"},
		{"PUT /v1/acl/policy/" + accessor, `{"Name":"x","Datacenters":["dc1"]}`, 200, `{"ID":"` + accessor + `","Name":"x","Description":"","Rules":"","Datacenters":["dc1"]` + unsaved},
		{"PUT /v1/acl/policy/" + accessor, policy, 200, policy},
		{"DELETE /v1/acl/policy/" + accessor, "", 200, "true"},

		{"GET /v1/acl/roles", "", 200, "[" + role + "]"},
		{"PUT /v1/acl/role", `{"ID":"` + accessor + `","Name":"x"}`, 400, "Role ID in URL and payload do not match"},
		{"GET /v1/acl/role/" + accessor, "", 200, role},
		{"PUT /v1/acl/role/" + accessor, role, 200, role},
		{"GET /v1/acl/role/name/none", "", 404, "Requested role does not exist: ACL not found"},

		{"GET /v1/acl/auth-methods", "", 200, `[{"MaxTokenTTL":"5m0s","Name":"ci","Type":"jwt","CreateIndex":7,"ModifyIndex":8}]`},
		{"GET /v1/acl/auth-method/ci", "", 200, authMethod},
		{"GET /v1/acl/auth-method/x", "", 404, "Requested auth method does not exist: ACL not found"},
		{"PUT /v1/acl/auth-method", `{"Name":"ci","Type":"jwt","MaxTokenTTL":"5m0s","Config":{"BoundIssuer":"https://ci"},"CreateIndex":7,"ModifyIndex":8}`, 200, authMethod},
		{"PUT /v1/acl/auth-method/ci", authMethod, 200, authMethod},
		{"PUT /v1/acl/auth-method/ci", `{"Name":"ci","X":1}`, 400, `AuthMethod decoding failed: json: unknown field "X"`},

		{"GET /v1/acl/binding-rules?authmethod=ci", "", 200, "[" + rule + "]"},
		{"GET /v1/acl/binding-rule/" + accessor, "", 200, rule},
		{"GET /v1/acl/binding-rule/" + other, "", 404, "Requested binding rule does not exist: ACL not found"},
		{"PUT /v1/acl/binding-rule/" + accessor, rule, 200, rule},
		{"PUT /v1/acl/binding-rule", "", 400, "BindingRule decoding failed: EOF"},

		{"PUT /v1/acl/binding-rule/", "", 400, "BindingRule decoding failed: EOF"},
		{"PUT /v1/acl/token", `{"ExpirationTTL":""}`, 400, "Token decoding failed: ExpirationTTL and ExpirationTime must not be empty: leave them out for a token that never expires"},

		{"PUT /v1/acl/bootstrap", "", 200, `{"ID":"s3cret",` + token[1:]},
		{"PUT /v1/acl/bootstrap", `{"BootstrapSecret":"` + other + `"}`, 200, `{"ID":"s3cret",` + token[1:]},
		{"POST /v1/acl/login", `{"AuthMethod":"ci","BearerToken":"good","Meta":{"a":"b"}}`, 200, token},
		{"POST /v1/acl/login", `{"AuthMethod":"ci","BearerToken":"bad"}`, 403, "rpc error making call: Permission denied: the login is refused (reason: expired): the bearer token is not accepted"},
		{"POST /v1/acl/login", "", 400, "Failed to decode request body: EOF"},
		{"POST /v1/acl/login/renew", `{"BearerToken":"good"}`, 200, token},
		{"POST /v1/acl/oidc/auth-url", `{"AuthMethod":"ci","RedirectURI":"http://localhost","ClientNonce":"n","Meta":{"pc":"1"}}`, 200, `{"AuthURL":"https://idp/authorize?to=http://localhost\u0026nonce=n\u0026pc=1"}`},
		{"POST /v1/acl/oidc/callback", `{"AuthMethod":"ci","State":"s","Code":"c","ClientNonce":"n"}`, 200, token},
		{"POST /v1/acl/oidc/callback", `{"AuthMethod":"ci","State":"s","Code":"x","ClientNonce":"n"}`, 403, "Permission denied"},
		{"POST /v1/acl/logout", "", 200, "true"},
		{"GET /v1/acl/report", "", 200, `{"Uses":[],"Dropped":3,"Missing":["s2"],"MissingAgents":[],"UnknownSessions":0}`},
		{"GET /v1/acl/replication", "", 200, `{"Enabled":false,"Running":false,"SourceDatacenter":"","ReplicationType":"","ReplicatedIndex":0,"ReplicatedRoleIndex":0,"ReplicatedTokenIndex":0,"LastSuccess":"0001-01-01T00:00:00Z","LastError":"0001-01-01T00:00:00Z","LastErrorMessage":""}`},
		{"POST /v1/internal/acl/authorize", `[{"Resource":"key","Access":"read","Segment":"a","Allow":false},{"Resource":"operator","Access":"write"}]`, 200,
			`[{"Resource":"key","Segment":"a","Access":"read","Allow":true,"Rule":"key \"a\" { policy = \"read\" }","Policy":"kv/read"},{"Resource":"operator","Access":"write","Allow":false}]`},
		{"POST /v1/internal/acl/authorize", `[{"Resource":"x","Access":"read"}]`, 400, `Invalid ACL resource requested: "x"`},
		{"POST /v1/internal/acl/authorize", `[{"Resource":"key","Access":"x"}]`, 400, `Invalid access level for key resource: x`},
		{"GET /v1/acl/templated-policy/name/x", "", 400, "Invalid templated policy Name: x"},
		{"POST /v1/acl/templated-policy/preview/x", "{}", 400, `templated policy "x" does not exist`},
		{"POST /v1/acl/templated-policy/preview/builtin/service", "", 400, "Failed to decode request body: EOF"},
		{"PUT /v1/agent/token/x", `{"Token":"a"}`, 404, `Token "x" is unknown`},
		{"PUT /v1/agent/token/acl_agent_token", `{"Token":"a"}`, 200, ""},
	} {
		method, path, _ := strings.Cut(row.request, " ")
		resp := do(t, method, "http://"+addr+path, row.body, "X-Consul-Token", "root")
		got, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != row.code || string(got) != row.want {
			t.Errorf("%s %s: %d\n%s\nwant %d\n%s", row.request, row.body, resp.StatusCode, got, row.code, row.want)
		}
	}
	golden{"PUT", "/v1/acl/token/" + accessor + "?token=root", `{"ExpirationTTL":3600000000000,` + token[1:], 200, ""}.check(t, addr)
	if got := lastCall[*wire.ACLSetRequest[wire.ACLToken]](t, f.servers, "ACL.TokenSet"); got.Object.ExpirationTTL != time.Hour || got.Token != "root" || got.Create {
		t.Errorf("the servers got %+v", got)
	}
	if f.slots["agent"] != "a" {
		t.Errorf("the agent's tokens are %v", f.slots)
	}
	f.holder("root")
	f.control.Enabled = false
	for _, row := range (&API{cfg: Config{Backend: f}}).aclTable() {
		resp := do(t, row.methods[0], "http://"+addr+row.path, "")
		if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusUnauthorized || string(body) != "ACL support disabled" {
			t.Errorf("%s without access control: %d %s", row.path, resp.StatusCode, body)
		}
	}
}

// A Consul server skips unknown fields without a word. The client hears of that, and a new object is deleted again.
func TestFieldsThatServersDrop(t *testing.T) {
	f := controlled(t, 1)
	f.servers.acl = aclServers
	f.replies["ACL.TokenSet"] = wire.ACLToken{AccessorID: accessor}
	_, addr := serve(t, Config{Backend: f}, false)
	const body = `{"Name":"n","NodeIdentities":[{"NodeName":"n","Datacenter":"dc1"}]}`
	const text = "The servers run a release of Consul that does not support these fields: Name, NodeIdentities; %s. Leave them out, or upgrade the servers"
	golden{"PUT", "/v1/acl/token/" + accessor, body, 400, fmt.Sprintf(text, redact.Text(accessor)+" was stored without them")}.check(t, addr)
	golden{"PUT", "/v1/acl/token", body, 400, fmt.Sprintf(text, "nothing was stored")}.check(t, addr)
	if n := f.count("ACL.TokenDelete"); n != 1 {
		t.Errorf("%d tokens were deleted, want only the new one", n)
	}
}

// The agent uses its own token for requests without one, and keeps the secret.
func TestAgentKeepsItsToken(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.servers.acl = aclServers
	f.holder("s3cret")
	f.slots = map[tokens.Slot]string{tokens.Default: "s3cret"}
	_, addr := serve(t, Config{Backend: f}, false)
	for _, path := range []string{"/v1/acl/token/self", "/v1/acl/token/self?expanded=true"} {
		for token, told := range map[string]bool{"": false, "s3cret": true} {
			resp := do(t, http.MethodGet, "http://"+addr+path, "", "X-Consul-Token", token)
			text, _ := io.ReadAll(resp.Body)
			if resp.StatusCode != http.StatusOK || strings.Contains(string(text), `"SecretID":"s3cret"`) != told || !strings.Contains(string(text), accessor) {
				t.Errorf("%s with the token %q: %d %s", path, token, resp.StatusCode, text)
			}
		}
	}
}

// Proxies admit a visitor if this route answers 200. For the agent's default token, see TestAgentKeepsItsToken.
func TestSelfNeedsAToken(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.servers.acl = aclServers
	_, addr := serve(t, Config{Backend: f}, false)
	for query, want := range map[string]int{"": 403, "?token=": 403, "?stale": 403, "?expanded": 403, "?token=anonymous": 200} {
		for header, empty := range map[string]string{"X-Consul-Token": "", "Authorization": "Bearer "} {
			if resp := do(t, http.MethodGet, "http://"+addr+"/v1/acl/token/self"+query, "", header, empty); resp.StatusCode != want {
				t.Errorf("%q with an empty %s: status %d, want %d", query, header, resp.StatusCode, want)
			}
		}
	}
}

// A logout without a token does not end the agent's own token, which others use, too.
func TestLogoutNeedsATokenOfItsOwn(t *testing.T) {
	t.Parallel()
	f := controlled(t, 1)
	f.servers.acl = aclServers
	f.holder("s3cret")
	f.slots = map[tokens.Slot]string{tokens.Default: "s3cret"}
	_, addr := serve(t, Config{Backend: f}, false)
	for path, body := range map[string]string{"/v1/acl/logout": "", "/v1/acl/login/renew": "{}"} {
		resp := do(t, http.MethodPost, "http://"+addr+path, body)
		if text, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusUnauthorized || string(text) != "Supplied token does not exist" {
			t.Errorf("%s: %d %s", path, resp.StatusCode, text)
		}
	}
}
