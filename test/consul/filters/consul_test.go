package filters_test

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

var reasons = []consul.Reason{
	{
		Consul: `"500 Invalid match operator ."Is (Not )?Empty.*`, Lictor: `"200 .*`,
		Why: "a text can be tested with is empty",
	},
	{
		Consul: invalidSelector(`Definition|(Service)?Locality|(Service)?Ports|Since`),
		Why:    "a filter can name more of the fields that an answer shows",
	},
	{
		Consul: invalidSelector(`ExposedPort|Interval|Timeout|PeerName|(Service)?SocketPath|(Service)?Proxy\.(Mode|TransparentProxy)`),
		Before: "1.15", Why: "old releases lack these fields",
	},
	{
		Request: `.* agent/services: .*(Proxy|Connect)\..*`, Consul: `"no answer.*`, Lictor: `"200 .*`,
		Why: "Consul closes the connection if one of the agent's services lacks the block",
	},
	{
		Request: `.* token=false .* agent/checks: Nothing.*`, Consul: `"200 \[\]"`,
		Why: "Consul notices an invalid selector here only if there is a check to filter",
	},
	{
		Request: `.* agent/services: .*wan_ipv4.*`, Consul: `"200 .*`, Lictor: `"200 .*`,
		Why: "the tag wan is the better source for wan_ipv4 than the address in the LAN",
	},
}

// invalidSelector returns the pattern for the refusal of selectors with one of the endings.
func invalidSelector(endings string) string {
	return `"500 Selector ."(\w+\.)*(` + endings + `)." is not valid"`
}

// question is a request, with the outcome that a server of Consul has given.
type question struct {
	route         route
	filter, token string
	want          string
}

// Filters keep the same elements as in Consul, and are refused with the same words. A server of Consul answers first, and Lictor
// then takes its place, so both have the same intentions and config entries.
func TestBesideConsul(t *testing.T) {
	release := consul.Find(t)
	c := harness.New(t, t.TempDir())
	c.Token(management)
	server := configure(c.AddServer(agentPrefix+"s1"), release.Program)
	theirs, ours := configure(c.AddClient(agentPrefix+"c1"), release.Program), configure(c.AddClient(agentPrefix+"c2"), "")
	harness.Must(t, c.StartAll())
	awaitServer(t, server, theirs, ours)
	newer := !release.Before("1.22")
	fill(t, server, newer)
	fillMesh(t, server)

	var questions []question
	for _, r := range routes {
		if r.since == "" || !release.Before(r.since) {
			questions = append(questions, questionsFor(t, r, server, ours)...)
		}
	}
	for _, path := range withoutFilters {
		r := route{path: path, within: "nothing"} // only the status counts
		filter := invalidEverywhere[0]
		questions = append(questions, question{r, filter, management, outcome(caller{agent: server, token: management}.list(r, filter))})
	}
	judge, compared := consul.NewJudge(t, release, reasons), 0
	compare := func(programs string, a *harness.Agent, queries ...string) {
		for _, query := range append(queries, "") {
			for _, q := range questions {
				if q.route.isLocal() && a != server || query != "" && !q.route.cached {
					continue
				}
				got := outcome(caller{a, query, q.token}.list(q.route, q.filter))
				if compared++; got != q.want {
					judge.Check(fmt.Sprintf("%s token=%t %s %s: %s", programs, q.token != "", query, q.route.path, q.route.guard+q.filter), q.want, got)
				}
			}
		}
	}
	const blocking = "index=1&wait=1ms"
	compare("server=Consul client=Lictor", ours, blocking)

	removeMeshServices(t, server)
	_, err := server.Get("/v1/snapshot") // as the guide says
	harness.Must(t, err)
	_, err = server.Stop(syscall.SIGINT)
	harness.Must(t, err)
	server.Run("")
	harness.Must(t, server.Start())
	awaitServer(t, server, theirs, ours)
	fill(t, server, newer)
	compare("server=Lictor", server, blocking, "cached")
	compare("server=Lictor client=Consul", theirs, blocking)
	compare("server=Lictor client=Lictor", ours, blocking, "cached", "stale")

	accepted := slices.DeleteFunc(slices.Clone(questions), func(q question) bool { return !strings.HasPrefix(q.want, "200") })
	t.Logf("%d comparisons of %d filters, of which Consul accepts %d", compared, len(questions), len(accepted))
	if len(accepted) < len(questions)/4 {
		t.Error("Consul accepts too few filters")
	}
}

// questionsFor makes the filters for a route from what both programs show there, and asks the server of Consul.
func questionsFor(t *testing.T, r route, server, lictor *harness.Agent) []question {
	var questions []question
	ask := func(token string, filters ...string) {
		for _, filter := range filters {
			questions = append(questions, question{r, filter, token, outcome(caller{agent: server, token: token}.list(r, filter))})
		}
	}
	ask(management, invalidEverywhere...)
	ask("", invalidEverywhere...)
	if r.path == "health/service/web" {
		ask(management, syntax...)
	}
	theirs, err := caller{agent: server, token: management}.list(r.source(), "")
	harness.Must(t, err)
	ours, err := caller{agent: lictor, token: management}.list(r.source(), "")
	harness.Must(t, err)
	if r.empty != (len(theirs) == 0) {
		t.Fatalf("%s has %d elements", r.path, len(theirs))
	}
	found := samplesOf(r, theirs, ours)
	for _, selector := range found.selectors() {
		for _, c := range comparisons(selector, found[selector]) {
			ask(management, c.String())
		}
	}
	return questions
}
