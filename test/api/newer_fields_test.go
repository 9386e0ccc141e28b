package api

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/go-jose/go-jose/v4"

	"lictor/agent/acl/introtoken/tokentest"
	"lictor/test/harness"
)

// The release of Consul that test/consul runs has no services with several ports, no localities and no templated policies. This test
// follows Consul's documentation and changelog instead, on each route that shows these fields or selects by them.
func TestFieldsOfNewerReleases(t *testing.T) {
	t.Parallel()
	c := harness.New(t, t.TempDir())
	server, client := c.AddServer("s1"), c.AddClient("c1")
	steady(server, client)
	server.Set(object{"bootstrap": true})
	for _, a := range c.Agents() {
		a.Set(object{"acl": object{"enabled": true, "tokens": object{"initial_management": "root", "default": "root"}}})
	}
	harness.Must(t, c.StartAll())
	harness.Await(t, "the first token", func() error { _, err := client.Get("/v1/acl/token/self"); return err })
	t.Run("ports and localities", func(t *testing.T) { portsAndLocalities(asker{t, client}) })
	t.Run("templated policies", func(t *testing.T) { templatedPolicies(asker{t, client}) })
}

// asker sends requests in the form "METHOD PATH BODY" to an agent. The path follows /v1/.
type asker struct {
	*testing.T
	agent *harness.Agent
}

func (a asker) send(request string) (string, error) {
	method, rest, _ := strings.Cut(request, " ")
	path, body, _ := strings.Cut(rest, " ")
	answer, err := a.agent.Do(method, "/v1/"+path, []byte(body))
	return string(answer), err
}

// shows checks that an answer has all the parts, and returns the ID of its object, if there is one.
func (a asker) shows(request string, parts ...string) (id string) {
	a.Helper()
	answer, err := a.send(request)
	harness.Must(a.T, err)
	for _, part := range parts {
		if !strings.Contains(answer, part) {
			a.Errorf("%s lacks %s: %s", request, part, answer)
		}
	}
	var ids struct{ ID, AccessorID string }
	json.Unmarshal([]byte(answer), &ids) // some answers are no objects
	return ids.ID + ids.AccessorID
}

func (a asker) refuses(request string) {
	a.Helper()
	if answer, err := a.send(request); err == nil {
		a.Errorf("%s is accepted: %s", request, answer)
	}
}

func portsAndLocalities(a asker) {
	const (
		ports     = `"Ports":[{"Name":"admin","Port":81,"Default":false},{"Name":"http","Port":80,"Default":true}]`
		ofService = `"Locality":{"Region":"r","Zone":"service"}`
		ofNode    = `"Locality":{"Region":"r","Zone":"node"}`
		fields    = ports + "," + ofService
	)
	service := []string{`"Port":80,` + ports, ofService}

	// Each way to register has a node and a service of its own, with the same name.
	a.shows(`PUT agent/service/register {"Name":"c1",` + fields + `}`)
	a.shows(`PUT catalog/register {"Node":"catalog","Address":"10.0.0.1",` + ofNode + `,"Service":{"Service":"catalog",` + fields + `}}`)
	a.shows(`PUT txn [{"Node":{"Verb":"set","Node":{"Node":"txn","Address":"10.0.0.2",`+ofNode+`}}}]`, ofNode)
	a.shows(`PUT txn [{"Service":{"Verb":"set","Node":"txn","Service":{"ID":"txn","Service":"txn",`+fields+`}}}]`, service...)
	a.shows(`POST query {"Template":{"Type":"name_prefix_match"},"Service":{"Service":"${name.full}"}}`)
	harness.Await(a.T, "the agent's service in the catalog", func() error {
		_, err := a.send(`PUT txn [{"Service":{"Verb":"get","Node":"c1","Service":{"ID":"c1"}}}]`)
		return err
	})

	for _, path := range []string{"services", "services?filter=Port==80", "service/c1", "health/service/id/c1", "health/service/name/c1"} {
		a.shows("GET agent/"+path, service...)
	}
	both := append([]string{ofNode}, service...)
	for name, parts := range map[string][]string{"c1": service, "catalog": both, "txn": both} {
		for _, request := range []string{
			"GET catalog/node/%s", "GET catalog/node-services/%s", "GET query/%s/execute", "GET query/%s/execute?cached",
			"GET health/service/%s", "GET health/service/%s?passing&near=_agent", "GET health/service/%s?cached", "GET health/service/%s?index=1",
			"GET catalog/node/%s?filter=Port==80", "GET catalog/node-services/%s?filter=Port==80",
			"GET health/service/%s?filter=Service.Port==80", "GET health/service/%s?cached&filter=Service.Port==80",
			`PUT txn [{"Node":{"Verb":"get","Node":{"Node":%q}}},{"Service":{"Verb":"get","Node":%[1]q,"Service":{"ID":%[1]q}}}]`,
		} {
			a.shows(fmt.Sprintf(request, name), parts...)
		}
		for _, query := range []string{"", "?cached", "?filter=ServicePort==80"} {
			a.shows("GET catalog/service/"+name+query, `"ServicePort":80,"Service`+ports[1:], `"Service`+ofService[1:])
		}
		a.shows("GET internal/ui/node/"+name, service...)
		a.shows("GET internal/ui/nodes?filter=Node=="+name, service...)
	}
	a.shows("GET catalog/nodes", ofNode)

	// A change of nothing but the ports is stored.
	a.shows(`PUT catalog/register {"Node":"catalog","SkipNodeUpdate":true,"Service":{"Service":"catalog",` + strings.Replace(fields, "81", "82", 1) + `}}`)
	a.shows("GET health/service/catalog", `"Port":82`)

	a.shows(`PUT agent/service/register {"Name":"sent-back","Port":80,` + ports + `}`)
	a.refuses(`PUT agent/service/register {"Name":"x","Port":81,` + ports + `}`)
	a.refuses(`PUT agent/service/register {"Name":"x","Ports":[{"Name":"http","Port":80}]}`)
}

func templatedPolicies(a asker) {
	const (
		template = `"TemplateName":"builtin/service","TemplateVariables":{"name":"web"}`
		limited  = template + `,"Datacenters":["dc1"]`
		rule     = `service \"web-sidecar-proxy\"`
	)
	a.shows("GET acl/templated-policies", `"builtin/service"`, `"builtin/node"`, `"builtin/dns"`, `"builtin/nomad-server"`)
	a.shows("GET acl/templated-policy/name/builtin/service", `"Schema":"{`, `service \"{{.Name}}\"`)
	a.shows(`POST acl/templated-policy/preview/builtin/service {"Name":"web"}`, rule, `"Name":"synthetic-policy-`)

	role := a.shows(`PUT acl/role {"Name":"r","TemplatedPolicies":[{`+limited+`}]}`, limited)
	token := a.shows(`PUT acl/token {"SecretID":"00000000-1111-0000-0000-000000000001","TemplatedPolicies":[{`+limited+`}]}`, limited)
	clone := a.shows("PUT acl/token/"+token+"/clone {}", limited)
	updated := a.shows("PUT acl/token/"+a.shows("PUT acl/token {}")+` {"TemplatedPolicies":[{`+limited+`}]}`, limited)
	for _, path := range []string{"roles", "role/" + role, "role/name/r", "tokens", "token/" + token, "token/self?token=00000000-1111-0000-0000-000000000001"} {
		a.shows("GET acl/"+path, limited)
	}
	for _, id := range []string{token, a.shows(`PUT acl/token {"Roles":[{"Name":"r"}]}`)} {
		a.shows("GET acl/token/"+id+"?expanded=true", limited, rule)
	}

	key := tokentest.NewKey(a)
	a.shows(fmt.Sprintf(`PUT acl/auth-method {"Name":"m","Type":"jwt","Config":{"JWTSupportedAlgs":["ES256"],"BoundAudiences":["dc1"],"JWTValidationPubKeys":[%q]}}`,
		tokentest.PublicPEM(a, key)))
	const binding = `"BindType":"templated-policy","BindName":"builtin/service","BindVars":{"name":"web"}`
	a.shows("GET acl/binding-rule/"+a.shows(`PUT acl/binding-rule {"AuthMethod":"m",`+binding+`}`, binding), binding)
	a.shows("GET acl/binding-rules?authmethod=m", binding)
	login := a.shows(`POST acl/login {"AuthMethod":"m","BearerToken":"`+tokentest.Sign(a, jose.ES256, key, tokentest.Valid("web", nil))+`"}`, template)

	identity := a.shows(`PUT acl/token {"ServiceIdentities":[{"ServiceName":"web"}]}`)
	a.shows("GET acl/tokens?servicename=web", token, clone, updated, login, identity)
	a.shows(`PUT acl/token {"TemplatedPolicies":[{"TemplateName":"builtin/dns"},{"TemplateName":"builtin/node","TemplateVariables":{"name":"db"}}]}`)
	if list, err := a.send("GET acl/tokens?servicename=db"); list != "[]" {
		a.Errorf("the token of a node is listed for a service with its name: %s, %v", list, err)
	}
	a.refuses(`PUT acl/token {"TemplatedPolicies":[{"TemplateName":"builtin/service"}]}`)
	a.refuses(`PUT acl/role {"Name":"x","TemplatedPolicies":[{"TemplateName":"none"}]}`)
}
