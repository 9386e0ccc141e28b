package agent

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"lictor/agent/acl/introtoken/tokentest"
	rpcclient "lictor/rpc/client"
	"lictor/test/harness/expect"
)

// If the primary datacenter hangs, a server of another one goes on answering, by the default policy here.
// DNS queries that need no token do not wait for the question about one.
func TestPrimaryHangs(t *testing.T) {
	t.Parallel()
	n := startNode(t, true, keys{
		"datacenter": "dc2", "primary_datacenter": "dc1", "acl": keys{"enabled": true, "default_policy": "allow"},
	})
	hanging := accepting(t, func(c net.Conn) { io.Copy(io.Discard, c) })
	n.router.SetServers("dc1", []rpcclient.Target{{Addr: hanging, Datacenter: "dc1", Name: "p"}})
	ask := func(name string, timeout time.Duration) int {
		m, _, err := (&dns.Client{Timeout: timeout}).Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), n.ip+":8600")
		if err != nil {
			t.Errorf("DNS query for %s: %v", name, err)
			return -1
		}
		return m.Rcode
	}
	var queries sync.WaitGroup
	for range 8 { // more than the goroutines that read queries
		queries.Go(func() { ask("n.node.consul.", 4*time.Second) })
		queries.Go(func() { ask("example.com.", time.Second) })
	}
	queries.Wait()
	expect.Eventually(t, "DNS answers", func() bool { return ask("n.node.consul.", 4*time.Second) == dns.RcodeSuccess })
	req, err := http.NewRequest(http.MethodPut, "http://"+n.ip+":8500/v1/kv/a", strings.NewReader("b"))
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("a write without a token gets the status %s", resp.Status)
	}
}

// Programs such as OpenTofu compare each object with what they have written. So it comes back with the
// same fields, and can be written again as it was read.
func TestObjectsComeBackAsWritten(t *testing.T) {
	t.Parallel()
	const root = "11111111-2222-3333-4444-555555555555"
	n := startNode(t, true, keys{"acl": keys{"enabled": true, "tokens": keys{"initial_management": root}}})
	send := func(method, path, body string) (status int, answer map[string]any) {
		t.Helper()
		req, err := http.NewRequest(method, "http://"+n.ip+":8500/v1/acl/"+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("X-Consul-Token", root)
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		if resp.StatusCode == http.StatusOK && json.Unmarshal(text, &answer) != nil {
			t.Fatalf("%s %s: %s", method, path, text)
		}
		return resp.StatusCode, answer
	}
	expect.Eventually(t, "the management token works", func() bool {
		status, _ := send(http.MethodGet, "token/self", "")
		return status == http.StatusOK
	})
	key, err := json.Marshal(tokentest.PublicPEM(t, tokentest.NewKey(t)))
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct{ path, id, body string }{
		{"policy", "ID", `{"Name":"p","Description":"","Rules":"key \"a\" { policy = \"read\" }\n"}`},
		{"policy", "ID", `{"Name":"q","Description":"d","Rules":"","Datacenters":["dc2","dc1"]}`},
		{"role", "ID", `{"Name":"r","Description":""}`},
		{"role", "ID", `{"Name":"s","Description":"d","Policies":[{"Name":"q"},{"Name":"p"}],"NodeIdentities":[{"NodeName":"n","Datacenter":"dc1"}],
			"TemplatedPolicies":[{"TemplateName":"builtin/dns"},{"TemplateName":"builtin/service","TemplateVariables":{"name":"web"},"Datacenters":["dc1"]}]}`},
		{"token", "AccessorID", `{"Description":"","Local":true}`},
		{"token", "AccessorID", `{"Description":"d","Local":false,"Policies":[{"Name":"q"}],"Roles":[{"Name":"s"},{"Name":"r"}],
			"ServiceIdentities":[{"ServiceName":"web"},{"ServiceName":"db","Datacenters":["dc1"]}],
			"TemplatedPolicies":[{"TemplateName":"builtin/nomad-client"},{"TemplateName":"builtin/node","TemplateVariables":{"name":"n"}}],
			"ExpirationTime":"2050-01-02T03:04:05Z"}`},
		{"auth-method", "Name", `{"Name":"m","Type":"jwt","Config":{"JWTValidationPubKeys":[` + string(key) + `]}}`},
		{"auth-method", "Name", `{"Name":"n","Type":"jwt","DisplayName":"N","Description":"d","MaxTokenTTL":"1h0m0s","TokenLocality":"local",
			"Config":{"JWTValidationPubKeys":[` + string(key) + `],"ClockSkewLeeway":"10s","ExpirationLeeway":60000000000,"BoundAudiences":null,"ClaimMappings":{"sub":"user"}}}`},
		{"binding-rule", "ID", `{"Description":"","AuthMethod":"m","Selector":"","BindType":"service","BindName":"web"}`},
		{"binding-rule", "ID", `{"Description":"d","AuthMethod":"n","Selector":"value.user==a","BindType":"templated-policy","BindName":"builtin/service","BindVars":{"name":"x-${value.user}"}}`},
	} {
		want := map[string]any{}
		if err := json.Unmarshal([]byte(row.body), &want); err != nil {
			t.Fatal(err)
		}
		_, answer := send(http.MethodPut, row.path, row.body)
		id, _ := answer[row.id].(string)
		for step := range 3 {
			withoutMade(answer)
			if got := fmt.Sprint(answer); got != fmt.Sprint(want) {
				t.Errorf("%s: answer %d is\n%s, want\n%v", row.path, step, got, want)
				break
			}
			_, answer = send(http.MethodGet, row.path+"/"+id, "")
			if step == 1 {
				again, err := json.Marshal(answer)
				if err != nil {
					t.Fatal(err)
				}
				_, answer = send(http.MethodPut, row.path+"/"+id, string(again))
			}
		}
	}
}

// withoutMade removes from an object what the servers have added to it.
func withoutMade(v any) {
	switch v := v.(type) {
	case []any:
		for _, item := range v {
			withoutMade(item)
		}
	case map[string]any:
		for _, key := range []string{"ID", "AccessorID", "SecretID", "TemplateID", "Hash", "CreateTime", "UsesKnownSince", "LastUsed", "CreateIndex", "ModifyIndex"} {
			delete(v, key)
		}
		for _, item := range v {
			withoutMade(item)
		}
	}
}
