package filters_test

import (
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
)

// A filter that exceeds a limit is the caller's mistake, wherever it is noticed: in the agent, in its cache or stream, or on a server.
func TestFiltersPastALimit(t *testing.T) {
	harness.Long(t)
	c := harness.NewChecked(t)
	c.Token(management)
	server, client := configure(c.AddServer(agentPrefix+"s1"), ""), configure(c.AddClient(agentPrefix+"c1"), "")
	harness.Must(t, c.StartAll())
	awaitServer(t, server)
	harness.AwaitLeader(t, client)

	const comparison = "ID == a"
	nested := func(levels int) string {
		return strings.Repeat("("+comparison+" or ", levels) + comparison + strings.Repeat(")", levels)
	}
	pastLimits := map[string]string{ // by the words that name the limit
		"at most 32768 bytes":       strings.Repeat(comparison+" or ", 4000) + comparison,
		"more than 32 levels":       nested(33),
		"six levels of parentheses": nested(8),
		"8192 characters":           "ID matches `" + strings.Repeat("a{1000}", 17) + "`",
	}
	moreRoutes := []route{{path: "health/failing"}, {path: "health/connect/web", cached: true}, {path: "catalog/connect/web", cached: true}}
	for _, r := range slices.Concat(routes, moreRoutes) {
		if r.guard != "" || r.empty {
			continue
		}
		callers := []caller{{agent: server}, {agent: client}}
		if r.cached {
			callers = append(callers, caller{agent: client, query: "cached"}, caller{agent: client, query: "index=1&wait=1ms"})
		}
		for _, who := range callers {
			who.token = management
			for limit, filter := range pastLimits {
				if got := outcome(who.list(r, filter)); !strings.HasPrefix(got, "400 ") || !strings.Contains(got, limit) {
					t.Errorf("%s?%s at %s: %.200s; want 400 and %q", r.path, who.query, who.agent.Name, got, limit)
				}
			}
		}
	}
}
