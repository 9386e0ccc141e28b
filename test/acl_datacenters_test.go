package test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"lictor/rpc/wire"
	"lictor/test/harness"
)

// A secondary datacenter copies tokens from the primary one. It goes on with its copies if another
// server leads, and while the primary datacenter is away. Its local tokens stay there.
func TestAccessControlInTwoDatacenters(t *testing.T) {
	t.Parallel()
	c := cluster(t)
	east, west, west2 := c.AddServer("east"), c.AddServer("west"), c.AddServer("west2")
	for _, a := range c.Agents() {
		tokens, expect := keys{"default": rootToken, "initial_management": rootToken}, 1
		if a != east {
			a.Set(keys{"performance": keys{"rpc_hold_timeout": "2s"}}) // for calls to the dead server
			tokens, expect = keys{"default": rootToken, "replication": rootToken}, 2
			a.Set(keys{"datacenter": "dc2", "retry_join_wan": []string{east.IP}, "retry_interval_wan": "500ms"})
		}
		config(t, a, keys{"primary_datacenter": "dc1", "bootstrap_expect": expect, "acl": keys{
			"enabled": true, "default_policy": "deny", "enable_token_replication": true, "tokens": tokens,
		}})
		must(t, a.Launch())
	}
	for _, a := range c.Agents() {
		must(t, a.Ready())
	}
	replicates := func(want bool) {
		t.Helper()
		poll(t, fmt.Sprintf("/v1/acl/replication to say that it runs: %v", want), func() error {
			var s wire.ACLReplicationStatus
			err := west.GetJSON("/v1/acl/replication", &s)
			if err == nil && (s.Running != want || !want && s.LastErrorMessage == "") {
				err = fmt.Errorf("%+v", s)
			}
			return err
		})
	}
	replicates(true)

	newToken := func(a *harness.Agent, body string) string {
		t.Helper()
		var made wire.ACLToken
		out, err := a.Do("PUT", "/v1/acl/token", []byte(body))
		must(t, err)
		must(t, json.Unmarshal(out, &made))
		return made.SecretID
	}
	works := func(a *harness.Agent, token string) {
		t.Helper()
		poll(t, "a token to work on "+a.Name, func() error {
			_, err := a.Get("/v1/kv/?keys&token=" + token)
			return err
		})
	}
	refused := func(a *harness.Agent, method, path, want string) {
		t.Helper()
		if _, err := a.Do(method, path, []byte(`{"Name":"x"}`)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s %s on %s: %v, want %q", method, strings.Split(path, "token=")[0], a.Name, err, want)
		}
	}
	_, err := west.Do("PUT", "/v1/acl/policy", []byte(`{"Name":"keys","Rules":"key_prefix \"\" { policy = \"write\" }"}`))
	must(t, err)
	global := newToken(west, `{"Policies":[{"Name":"keys"}]}`)
	for _, a := range c.Agents() {
		works(a, global)
	}
	local := newToken(west, `{"Policies":[{"Name":"global-management"}],"Local":true}`)
	works(west2, local)
	for _, path := range []string{"/v1/kv/a?dc=dc1", "/v1/snapshot?dc=dc1", "/v1/acl/token/self?dc=dc1"} {
		refused(west2, "GET", path+"&token="+local, "only valid in datacenter dc2")
	}
	refused(west, "PUT", "/v1/acl/policy?token="+local, "only valid in datacenter dc2")
	refused(east, "GET", "/v1/kv/a?token="+local, "ACL not found")
	refused(east, "PUT", "/v1/acl/policy?dc=dc2", "only datacenter dc1 can do this")

	// The web pages send a change to the primary datacenter, and show it at once. They judge by the tokens of their own.
	page := func(want string, resp *http.Response, err error) {
		t.Helper()
		must(t, err)
		defer resp.Body.Close()
		if b, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK || !strings.Contains(string(b), want) {
			t.Errorf("%s lacks %q:\n%s", resp.Request.URL, want, b)
		}
	}
	for _, a := range []*harness.Agent{east, west} {
		pages := "http://" + a.Addr(harness.HTTPPort) + "/ui/access/"
		resp, err := http.PostForm(pages+"policies?dc=dc2", url.Values{"Name": {a.Name}})
		page("The policy "+a.Name, resp, err)
		resp, err = http.Get(pages + "who?dc=dc2&q=a")
		page("<strong>3 tokens</strong> may write", resp, err) // rootToken, global and local
	}

	mustLead(t, west2)
	replicates(true)
	works(west, newToken(east, `{"Policies":[{"Name":"keys"}]}`))
	mustLead(t, west)

	east.Kill()
	replicates(false)
	works(west2, global)
	works(west2, newToken(west, `{"Policies":[{"Name":"keys"}],"Local":true}`))
	refused(west, "PUT", "/v1/acl/policy", "status 500")
	must(t, east.Return())
	replicates(true)
	works(west2, newToken(east, `{"Policies":[{"Name":"keys"}]}`))
	works(west2, local)
}
