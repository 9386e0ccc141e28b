package advice

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"lictor/test/harness"
)

// Autopilot removes a dead server from Raft, and then so many others die that the quorum is lost. The removed server cannot help, although
// its own Raft configuration still lists it as a voter.
func TestAdviceWithoutQuorum(t *testing.T) {
	harness.Long(t)
	for _, row := range []struct {
		servers, killedLater int
		count, start         string
	}{
		{3, 1, "1 of 2 servers is up, 2 are needed. s3 has no vote", "s2"},
		{5, 2, "2 of 4 servers are up, 3 are needed. s5 has no vote", "s2 and s3"},
	} {
		t.Run(fmt.Sprint(row.servers, " servers"), func(t *testing.T) {
			t.Parallel()
			c := harness.NewChecked(t)
			for i := range row.servers {
				s := c.AddServer(fmt.Sprint("s", i+1))
				s.Set(harness.SteadyLeader)
				s.Set(harness.Keys{"bootstrap_expect": row.servers,
					"autopilot": harness.Keys{"cleanup_dead_servers": true, "min_quorum": row.servers - 1, "server_stabilization_time": "1s"}})
			}
			servers := c.Agents()
			survivor, removed, client := servers[0], servers[row.servers-1], c.AddClient("client")
			for _, a := range c.Agents() {
				a.Set(harness.Keys{"ui_config": harness.Keys{"enabled": true}})
			}
			harness.Must(t, c.StartAll())
			harness.AwaitVoters(t, survivor, row.servers)
			harness.MakeLeader(t, survivor)

			removed.Kill()
			harness.AwaitVoters(t, survivor, row.servers-1)
			harness.AwaitOutput(t, client, 2, "lictor force-leave "+removed.Name, "health")
			for _, s := range servers[1 : 1+row.killedLater] {
				s.Kill()
			}
			advice := "Start " + row.start + "."
			awaitOnlyAdvice(t, row.count, advice, survivor, client)
			harness.Must(t, removed.Launch())
			awaitOnlyAdvice(t, row.count, advice, removed, survivor, client)

			message := harness.AwaitOutput(t, removed, 1, advice, "health")
			for name := range strings.SplitSeq(advised(t, message, `Start ([^.]*)\.`), " and ") {
				s, err := c.Agent(name)
				harness.Must(t, err)
				harness.Must(t, s.Launch())
			}
			harness.AwaitVoters(t, survivor, row.servers)
			harness.AwaitOutput(t, client, 0, "Everything is healthy", "health")
		})
	}
}

// awaitOnlyAdvice waits until the agents report the count of the voters and the advice. No command, route or page may then give other advice.
func awaitOnlyAdvice(t *testing.T, count, advice string, agents ...*harness.Agent) {
	t.Helper()
	otherAdvice := regexp.MustCompile(`.{0,80}(Start |force-leave|may fail|enough to elect).{0,80}`)
	for _, a := range agents {
		shown := map[string]string{"lictor health": harness.AwaitOutput(t, a, 1, advice, "health")}
		if !strings.Contains(shown["lictor health"], count) {
			t.Errorf("%s does not say %q:\n%s", a.Name, count, shown["lictor health"])
		}
		for _, path := range []string{"/v1/health/failing?explain", "/v1/health/failing?explain&stale", "/ui/"} {
			body, err := a.Get(path)
			if shown[path] = string(body); err != nil || !strings.Contains(shown[path], advice) {
				t.Errorf("%s on %s does not say %q: %v\n%s", path, a.Name, advice, err, body)
			}
		}
		for _, path := range []string{"/ui/nodes", "/ui/cluster"} { // these may only link to the advice, and have an error status
			body, err := a.Get(path)
			shown[path] = fmt.Sprint(string(body), err)
		}
		for way, text := range shown {
			if wrong := otherAdvice.FindString(strings.ReplaceAll(text, advice, "")); wrong != "" {
				t.Errorf("%s on %s says: %s", way, a.Name, wrong)
			}
		}
	}
}
