package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"strings"
	"sync"
	"time"
)

var aclScene = scene{name: "acl", sizes: []int{10, 5000}, load: loadTokens, rows: []row{
	serverMemory,
	{name: "token list", items: sizePlus(6), op: call(manage(request{path: "/v1/acl/tokens"}))},
	{name: "token list ?policy, 1 token", items: one, op: each(func(c *cluster, _ int) request {
		return manage(request{path: "/v1/acl/tokens?policy=" + c.recall("dns")})
	})},
	{name: "CLI acl token list", op: command(managementToken, "acl", "token", "list")},
	{name: "token read", op: each(func(c *cluster, i int) request {
		return manage(request{path: "/v1/acl/token/" + accessor(loaded+i%c.size)})
	})},
	{name: "token self", op: get("/v1/acl/token/self")},
	{name: "policy list", op: call(manage(request{path: "/v1/acl/policies"}))},
	{name: "KV get, tokens in turn", op: func(c *cluster, i int) error { return useToken(c, loaded+i%c.size) }},
	{name: "KV get, denied", op: call(request{path: "/v1/kv/secret", status: 403}), smallOnly: true},
	{name: "KV get, unknown token", op: each(func(_ *cluster, i int) request {
		return request{path: "/v1/kv/app/ready", token: secret(2*loaded + i), status: 403}
	})},
	{name: "token create, delete", op: tokenComesAndGoes},
	{name: "login, logout", start: createAuthMethod, op: loginAndOut},
	{name: "policy read, update", op: updatePolicy("team"), serial: true},
	{name: "policy create, delete", op: createAndDeletePolicy, serial: true},
	{name: "token create", op: each(createToken), most: 50},
	{name: "first use of a token", prepare: each(createToken), op: useToken, most: 50},
	{name: "first use of a token with own rights", prepare: each(createServiceToken), op: useToken, most: 50},
	{name: "first use of a token at the client", prepare: each(createServiceToken), most: 50, op: each(func(_ *cluster, i int) request {
		return request{path: "/v1/agent/services", token: secret(i)}
	})},
}}

const (
	managementToken = "11111111-0000-4000-8000-000000000001"
	agentToken      = "11111111-0000-4000-8000-000000000002"
	dnsToken        = "11111111-0000-4000-8000-000000000003" // the agents' default token
	appToken        = "11111111-0000-4000-8000-000000000004" // a role with two policies, and a third policy: about 130 rules
	hidingToken     = "11111111-0000-4000-8000-000000000005" // the same, and rules that deny some nodes
	noToken         = "-"

	loaders = 16
	loaded  = 1_000_000 // the number of the first token or session that a scene loads; operations use lower ones
)

func secret(i int) string   { return fmt.Sprintf("22222222-0000-4000-8000-%012d", i) }
func accessor(i int) string { return fmt.Sprintf("33333333-0000-4000-8000-%012d", i) }

func names(list ...string) (links []object) {
	for _, name := range list {
		links = append(links, object{"Name": name})
	}
	return links
}

func rule(kind, name, policy string) string {
	return fmt.Sprintf("%s %q { policy = %q }\n", kind, name, policy)
}

// rules returns n rules of a kind, for names that begin with prefix.
func rules(kind, prefix string, n int) string {
	var b strings.Builder
	for i := range n {
		b.WriteString(rule(kind, fmt.Sprint(prefix, i), []string{"read", "write", "deny"}[i%3]))
	}
	return b.String()
}

func (c *cluster) createTokens() error {
	discovery := rule("node_prefix", "", "read") + rule("service_prefix", "", "read") + rule("query_prefix", "", "read")
	for name, text := range map[string]string{
		"agent":    rule("node_prefix", "server-", "write") + rule("node", "client", "write") + rule("service_prefix", "", "write"),
		"dns":      discovery + rules("service", "secret-", 12),
		"services": discovery + rules("service", "team-", 40) + rule("service_prefix", "local-", "write") + rule("agent_prefix", "", "read"),
		"keys":     rules("key_prefix", "team/", 40) + rule("key_prefix", "app/", "write") + rule("session_prefix", "", "write"),
		"team":     rules("key", "flags/", 20) + rules("event", "deploy-", 20) + rule("event_prefix", "", "write"),
		"hiding":   rule("node_prefix", "vault-", "deny") + rule("node", "node-9", "deny"),
	} {
		if err := c.create(name, manage(put("/v1/acl/policy", object{"Name": name, "Rules": text}))); err != nil {
			return err
		}
	}
	return c.send(
		manage(put("/v1/acl/role", object{"Name": "app", "Policies": names("services", "keys")})),
		manage(put("/v1/acl/token", object{"SecretID": agentToken, "Policies": names("agent")})),
		manage(put("/v1/acl/token", object{"SecretID": dnsToken, "Policies": names("dns")})),
		manage(put("/v1/acl/token", object{"SecretID": hidingToken, "Roles": names("app"), "Policies": names("team", "hiding")})),
		manage(put("/v1/acl/token", object{"SecretID": appToken, "Roles": names("app"), "Policies": names("team")})))
}

var (
	useToken          = each(func(_ *cluster, i int) request { return request{path: "/v1/kv/app/ready", token: secret(i)} })
	tokenComesAndGoes = inTurn(each(createToken), each(deleteToken))
)

// createToken creates a token like the application's.
func createToken(_ *cluster, i int) request {
	return manage(put("/v1/acl/token", object{
		"AccessorID": accessor(i), "SecretID": secret(i), "Description": "job", "Roles": names("app"), "Policies": names("team"),
	}))
}

// createServiceToken creates a token with permissions that no other token has.
func createServiceToken(_ *cluster, i int) request {
	return manage(put("/v1/acl/token", object{
		"SecretID": secret(i), "Roles": names("app"), "ServiceIdentities": []object{{"ServiceName": fmt.Sprint("job-", i)}},
	}))
}

func deleteToken(_ *cluster, i int) request {
	return manage(request{method: "DELETE", path: "/v1/acl/token/" + accessor(i)})
}

// updatePolicy changes one rule of a policy, for a key that nobody reads. All tokens of applications have the policy team, and none has dns.
func updatePolicy(name string) op {
	return func(c *cluster, i int) error {
		var policy struct{ Rules string }
		if err := c.decode(manage(request{path: "/v1/acl/policy/" + c.recall(name)}), &policy); err != nil {
			return err
		}
		text, _, _ := strings.Cut(policy.Rules, "# changing\n")
		text += "# changing\n" + rule("key", fmt.Sprint("changing/", 1e6+i), "read")
		return c.send(manage(put("/v1/acl/policy/"+c.recall(name), object{"Name": name, "Rules": text})))
	}
}

func createAndDeletePolicy(c *cluster, i int) error {
	policy := object{"Name": fmt.Sprint("p", i), "Rules": rules("key", fmt.Sprint(i, "/"), 30)}
	if err := c.create(i, manage(put("/v1/acl/policy", policy))); err != nil {
		return err
	}
	return c.send(manage(request{method: "DELETE", path: "/v1/acl/policy/" + c.recall(i)}))
}

func loadTokens(c *cluster) error {
	c.hasTokens = true
	return inParallel(c.size, loaders, func(i int) error {
		r := createToken(c, loaded+i)
		r.agent = c.server()
		return c.send(r)
	})
}

// issuerKey signs the JWTs for logins.
var issuerKey = sync.OnceValue(func() *ecdsa.PrivateKey {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		panic(err) // the system has no randomness
	}
	return key
})

// createAuthMethod fails for Consul 1.7, which has no logins with JWTs.
func createAuthMethod(c *cluster) error {
	der, err := x509.MarshalPKIXPublicKey(issuerKey().Public())
	if err != nil {
		return err
	}
	public := pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
	return c.send(
		manage(put("/v1/acl/auth-method", object{"Name": "jobs", "Type": "jwt", "Config": object{
			"BoundIssuer": "bench", "BoundAudiences": []string{"consul"}, "ClaimMappings": object{"sub": "job"},
			"JWTSupportedAlgs": []string{"ES256"}, "JWTValidationPubKeys": []string{string(public)},
		}})),
		manage(put("/v1/acl/binding-rule", object{"AuthMethod": "jobs", "BindType": "role", "BindName": "app", "Selector": `value.job != ""`})),
		manage(put("/v1/acl/binding-rule", object{"AuthMethod": "jobs", "BindType": "service", "BindName": "${value.job}"})))
}

func loginAndOut(c *cluster, i int) error {
	encode, now := base64.RawURLEncoding.EncodeToString, time.Now().Unix()
	claims := object{"iss": "bench", "aud": "consul", "sub": fmt.Sprint("job-", i), "iat": now - 5, "nbf": now - 5, "exp": now + 600}
	signed := encode([]byte(`{"alg":"ES256","typ":"JWT"}`)) + "." + encode(toJSON(claims))
	sum := sha256.Sum256([]byte(signed))
	r, s, err := ecdsa.Sign(rand.Reader, issuerKey(), sum[:])
	if err != nil {
		return err
	}
	jwt := signed + "." + encode(append(r.FillBytes(make([]byte, 32)), s.FillBytes(make([]byte, 32))...))
	var token struct{ SecretID string }
	login := request{method: "POST", path: "/v1/acl/login", token: noToken, body: object{"AuthMethod": "jobs", "BearerToken": jwt}}
	if err := c.decode(login, &token); err != nil {
		return err
	}
	return c.send(request{method: "POST", path: "/v1/acl/logout", token: token.SecretID})
}
