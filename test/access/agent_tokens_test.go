package access

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
)

// startWithACLs starts a server and a client agent with access control. Their default token permits
// everything, because the harness asks without one; tests send "anonymous" to be nobody.
func startWithACLs(t *testing.T) (server, client *harness.Agent) {
	t.Helper()
	c := harness.NewChecked(t)
	acl := func(more harness.Keys) harness.Keys {
		out := harness.Keys{"enabled": true, "token_ttl": "1s", "policy_ttl": "1s", "tokens": harness.Keys{"default": harness.RootToken}}
		for k, v := range more {
			out[k] = v
		}
		return harness.Keys{"acl": out}
	}
	server, client = c.AddServer("server"), c.AddClient("client")
	harness.Configure(t, server, acl(harness.Keys{"default_policy": "deny",
		"tokens": harness.Keys{"default": harness.RootToken, "initial_management": harness.RootToken}}), harness.Keys{"bootstrap_expect": 1})
	harness.Configure(t, client, acl(nil))
	harness.Must(t, c.StartAll())
	return server, client
}

// lookup returns the result code of a DNS query to an agent.
func lookup(a *harness.Agent, name string) (string, error) {
	q := new(dns.Msg)
	q.SetQuestion(name, dns.TypeSRV)
	m, _, err := new(dns.Client).Exchange(q, a.Addr("8600"))
	if err != nil {
		return "", err
	}
	return dns.RcodeToString[m.Rcode], nil
}

func wantLookup(t *testing.T, a *harness.Agent, name, want string) {
	t.Helper()
	harness.Await(t, fmt.Sprintf("the answer %s for %s from %s", want, name, a.Name), func() error {
		if got, err := lookup(a, name); err != nil || got != want {
			return fmt.Errorf("%s, %v", got, err)
		}
		return nil
	})
}

func TestAgentsUseTokens(t *testing.T) {
	t.Parallel()
	server, client := startWithACLs(t)
	harness.Await(t, "the client to know the management token", func() error { _, err := client.Get("/v1/agent/self"); return err })
	for _, a := range []*harness.Agent{server, client} {
		if _, err := a.Get("/v1/agent/self?token=anonymous"); err == nil || !strings.Contains(err.Error(), "lacks permission 'agent:read' on \""+a.Name+"\"") {
			t.Errorf("%s shows its configuration to everybody: %v", a.Name, err)
		}
	}
	do := func(a *harness.Agent, method, path, body string) []byte {
		t.Helper()
		out, err := a.Do(method, path, []byte(body))
		harness.Must(t, err)
		return out
	}

	do(client, "PUT", "/v1/acl/policy", `{"Name":"web","Rules":"service \"web\" { policy = \"write\" }"}`)
	var web struct{ AccessorID, SecretID string }
	harness.Must(t, json.Unmarshal(do(client, "PUT", "/v1/acl/token", `{"Policies":[{"Name":"web"}]}`), &web))
	harness.Await(t, "the new token to work", func() error {
		_, err := client.Do("PUT", "/v1/agent/service/register?token="+web.SecretID, []byte(`{"Name":"web","Port":80}`))
		return err
	})
	if _, err := client.Do("PUT", "/v1/agent/service/register?token="+web.SecretID, []byte(`{"Name":"db"}`)); err == nil {
		t.Error("the token for web registers db")
	}
	for _, a := range []*harness.Agent{server, client} {
		wantLookup(t, a, "web.service.consul.", "NOERROR")
		do(a, "PUT", "/v1/agent/token/dns", `{"Token":"anonymous"}`)
		wantLookup(t, a, "web.service.consul.", "NXDOMAIN")
		mark := a.Log().Mark()
		do(a, "PUT", "/v1/agent/token/dns", `{"Token":"11111111-2222-3333-4444-555555555555"}`)
		wantLookup(t, a, "web.service.consul.", "SERVFAIL")
		harness.WantLog(t, a, mark, `the servers do not know a token that this agent uses.*slot=dns`)
	}
	harness.Must(t, client.Restart())
	wantLookup(t, client, "web.service.consul.", "SERVFAIL") // the token was kept

	do(client, "DELETE", "/v1/acl/token/"+web.AccessorID, "")
	harness.Await(t, "the deleted token to end", func() error {
		if out, err := client.Get("/v1/agent/services?token=" + web.SecretID); err == nil {
			return fmt.Errorf("it still gets %s", out)
		} else if !strings.Contains(err.Error(), "ACL not found") {
			return err
		}
		return nil
	})
	do(client, "PUT", "/v1/agent/service/deregister/web", "")
	harness.Await(t, "the service to leave the catalog", func() error {
		var list []any
		if err := server.GetJSON("/v1/catalog/service/web", &list); err != nil || len(list) > 0 {
			return fmt.Errorf("%v, %v", list, err)
		}
		return nil
	})
}
