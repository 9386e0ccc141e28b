package access

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/miekg/dns"

	"lictor/test/harness"
	"lictor/test/harness/manual"
)

// stepForDNS returns the arguments of the manual's commands that allow DNS.
func stepForDNS(t *testing.T) (commands [][]string) {
	_, step, _ := strings.Cut(manual.Read(t, "guides/access-control.md"), "**3.** DNS")
	step, _, _ = strings.Cut(step, "**4.**")
	for line := range strings.Lines(step) {
		if args, isCommand := strings.CutPrefix(line, "lictor "); isCommand {
			commands = append(commands, strings.Fields(args))
		}
	}
	if len(commands) != 2 {
		t.Fatalf("want a command that creates a token, and one for each agent, in:%s", step)
	}
	return commands
}

// After the manual's step, DNS answers. A caller without a token still sees nothing over HTTP, not even what DNS has just cached.
func TestStepForDNSOpensOnlyDNS(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	server := c.AddServer("server")
	harness.Configure(t, server, harness.Keys{"bootstrap_expect": 1, "acl": harness.Keys{
		"enabled": true, "default_policy": "deny", "tokens": harness.Keys{"initial_management": harness.RootToken, "agent": harness.RootToken},
	}})
	for name, useCache := range map[string]bool{"plain": false, "cached": true} {
		harness.Configure(t, c.AddClient(name), harness.Keys{"dns_config": harness.Keys{"use_cache": useCache}, "acl": harness.Keys{
			"enabled": true, "default_policy": "deny", "tokens": harness.Keys{"agent": harness.RootToken},
		}})
	}
	c.Token(harness.RootToken)
	harness.Must(t, c.StartAll())
	putWhenAccepted(t, server, "/v1/catalog/register", `{"Node": "hidden-node", "Address": "192.0.2.7", "Service": {"Service": "hidden-db"}}`)
	_, err := server.Do(http.MethodPost, "/v1/query", []byte(`{"Name": "hidden-query", "Service": {"Service": "hidden-db"}}`))
	harness.Must(t, err)
	wantLookup(t, server, "hidden-db.service.consul.", "NXDOMAIN")

	run := func(a *harness.Agent, args []string) {
		words := len(args) - 2 // flags must precede the two arguments of set-agent-token
		if args[1] == "token" {
			words = len(args)
		}
		harness.RunWithToken(t, c, a, harness.RootToken, strings.Join(args[:words], " "), args[words:]...)
	}
	commands := stepForDNS(t)
	run(server, commands[0])
	for _, a := range c.Agents() {
		run(a, commands[1])
		for _, name := range []string{"hidden-db.service.consul.", "hidden-node.node.consul.", "hidden-query.query.consul."} {
			for range 2 { // the second answer can come from the cache
				awaitAddress(t, a, name, "192.0.2.7")
			}
		}
	}

	c.Token("")
	for _, a := range c.Agents() {
		for _, path := range []string{
			"catalog/nodes?", "catalog/services?", "catalog/service/hidden-db?", "catalog/node/hidden-node?", "health/service/hidden-db?",
			"health/service/hidden-db?passing&", "query?", "agent/members?",
		} {
			for _, how := range []string{"stale", "cached", "index=1&wait=1ms"} {
				body, err := a.Get("/v1/" + path + how)
				if err != nil || strings.Contains(string(body), "hidden-") || strings.Contains(string(body), server.IP) {
					t.Errorf("%s shows %s to a caller without a token: %s, %v", a.Name, path+how, body, err)
				}
			}
		}
		for _, how := range []string{"stale", "cached"} {
			if body, err := a.Get("/v1/query/hidden-query/execute?" + how); !strings.Contains(fmt.Sprint(err), "Query not found") {
				t.Errorf("%s runs the query for a caller without a token: %s, %v", a.Name, body, err)
			}
		}
	}
	c.Token(harness.RootToken) // for the checks at the end
}

func awaitAddress(t *testing.T, a *harness.Agent, name, want string) {
	t.Helper()
	harness.Await(t, a.Name+" to resolve "+name, func() error {
		m, err := dns.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), a.Addr("8600"))
		if err == nil && !strings.Contains(fmt.Sprint(m.Answer), want) {
			err = fmt.Errorf("the answer is %v", m)
		}
		return err
	})
}
