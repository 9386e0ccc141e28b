package pages

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"lictor/test/harness"
)

// This file has what an operator needs from the pages during an incident.

func TestNodeNamesAreNotCut(t *testing.T) {
	t.Parallel()
	harness.Long(t)
	c := cluster(t)
	a := c.AddServer("server")
	config(t, a, keys{"bootstrap_expect": 1})
	must(t, c.StartAll())
	const node = "ip-10-120-33-17.eu-central-1.compute.internal"
	for service, status := range map[string]string{"web": "passing", "db": "critical"} {
		put(t, a, "/v1/catalog/register", keys{"Node": node, "Address": "10.120.33.17", "Service": keys{"Service": service, "Port": 8080},
			"Check": keys{"CheckID": service, "Name": "answers", "ServiceID": service, "Status": status, "Output": strings.Repeat("refused ", 30)}})
	}
	b := open(t, a)
	for _, width := range []int64{390, 800, 1280} {
		b.do(chromedp.EmulateViewport(width, 800))
		for _, page := range []string{"", "services/web", "services/db", "nodes", "nodes/" + node} {
			b.visit(page)
			b.reads(node)
			name := fmt.Sprintf(`[...document.querySelectorAll("main :is(a, h1)")].find((e) => e.innerText === %q)`, node)
			if eval[bool](b, `[`+name+`.parentNode, `+name+`.closest(".card")].some((e) => e.scrollWidth > e.clientWidth)`) {
				t.Errorf("at %d pixels, /ui/%s cuts the name of the node", width, page)
			}
			if lines := eval[int](b, name+`.getClientRects().length`); width == 1280 && lines != 1 {
				t.Errorf("at %d pixels, the name of the node takes %d lines on /ui/%s", width, lines, page)
			}
		}
	}
}

func TestNodePageNamesLockedKeys(t *testing.T) {
	t.Parallel()
	a := guarded(t)
	var session struct{ ID string }
	poll(t, "a session", func() error {
		answer, err := a.Do("PUT", "/v1/session/create", nil)
		if err != nil {
			return err
		}
		return json.Unmarshal(answer, &session)
	})
	put(t, a, "/v1/kv/app/leader?acquire="+session.ID, nil)
	put(t, a, "/v1/kv/bank/leader?acquire="+session.ID, nil)
	const secret = "33333333-cccc-4ccc-8ccc-333333333333"
	put(t, a, "/v1/acl/policy", keys{"Name": "app", "Rules": `node "server" { policy = "read" } session "server" { policy = "read" }
		key_prefix "app/" { policy = "read" }`})
	put(t, a, "/v1/acl/token", keys{"SecretID": secret, "Policies": []keys{{"Name": "app"}}})
	logIn(t, a, rootToken).reads("nodes/server", nil, "app/leader", "bank/leader")
	page := logIn(t, a, secret).reads("nodes/server", nil, "app/leader", "no services that you have permission to view")
	if strings.Contains(page, "bank") {
		t.Errorf("the page names a key that the token may not read:\n%s", page)
	}
}

// threeServers starts three servers, and a client with what furnish creates. With acls, rootToken is the management token.
func threeServers(t *testing.T, acls bool) (servers []*harness.Agent, client *harness.Agent) {
	t.Helper()
	harness.Long(t)
	c := cluster(t)
	servers, client = []*harness.Agent{c.AddServer("server-1"), c.AddServer("server-2"), c.AddServer("server-3")}, c.AddClient("web-1")
	for _, a := range c.Agents() {
		settings := keys{"bootstrap_expect": map[bool]int{true: 3}[a.Server]}
		if acls {
			settings["acl"] = keys{"enabled": true, "default_policy": "deny", "tokens": keys{"initial_management": rootToken, "agent": rootToken}}
			c.Token(rootToken)
		}
		config(t, a, settings)
	}
	for _, a := range c.Agents() { // with ACLs, no agent is ready before there is a leader
		must(t, a.Launch())
	}
	for _, a := range c.Agents() {
		must(t, a.Ready())
	}
	must(t, c.WaitMembers())
	harness.AwaitVoters(t, servers[0], 3)
	furnish(t, client)
	poll(t, "the first server to apply the last write", func() error { _, err := servers[0].Get("/v1/kv/prod/leader?stale"); return err })
	return servers, client
}

func TestPagesWithoutALeader(t *testing.T) {
	t.Parallel()
	for name, acls := range map[string]bool{"without ACLs": false, "with ACLs": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			servers, client := threeServers(t, acls)
			atServer, atClient := open(t, servers[0]), open(t, client)
			for _, b := range []*browser{atServer, atClient} {
				if acls {
					b.visit("access")
					b.fill(`input[name=token]`, rootToken)
					b.press(`main button`)
				}
				b.visit("nodes/web-1")
				b.reads("prod/leader", "passing")
			}

			servers[1].Kill()
			servers[2].Kill()
			for _, b := range []*browser{atServer, atClient} {
				b.visit("")
				b.reads("Writes are failing", "may be out of date")
				for page, want := range map[string]string{"services": "web", "services/web": "was healthy", "nodes": "the agent is not responding",
					"nodes/web-1": "prod/leader", "cluster": "failed"} {
					b.visit(page)
					b.reads("This page may be out of date", "as of", want)
				}
			}
			atClient.click("See the diagnosis, and what to do")
			atClient.click("Read the guide")
			atClient.reads("There is no leader: recover the quorum")

			servers[0].Kill()
			for page, want := range map[string]string{"": "The state of nodes and services is unknown", "nodes": "only what gossip knows",
				"nodes/web-1": "only what gossip knows", "cluster": "server-1", "services": "is unknown", "services/web": "is unknown"} {
				atClient.visit(page)
				atClient.reads(want)
			}
		})
	}
}
