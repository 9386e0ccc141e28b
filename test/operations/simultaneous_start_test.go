package operations

import (
	"flag"
	"fmt"
	"regexp"
	"testing"
	"time"

	"lictor/test/harness"
)

// together is how many agents TestAgentsStartTogether starts. make soak has 80.
var together = flag.Int("together", 8, "how many agents start at the same time")

var memberJoined = regexp.MustCompile(`(?m)^(\S+) .*EventMemberJoin: (\S+) `)

// Agents that are started at the same time all see each other soon. What gossip leaves
// out by chance would come with the next full exchange: with 80 agents, after a minute
// and a half.
func TestAgentsStartTogether(t *testing.T) {
	c := harness.NewChecked(t)
	c.AddServer("server")
	for i := range *together - 1 {
		c.AddClient(fmt.Sprintf("client-%d", i+1))
	}
	agents := c.Agents()
	for _, a := range agents {
		conf := harness.Keys{"encrypt": harness.GossipKey}
		if a.Server {
			conf["bootstrap"] = true
		}
		harness.Configure(t, a, conf)
	}
	begin := time.Now()
	for _, a := range agents {
		harness.Must(t, a.Launch())
	}
	var last time.Time
	for _, a := range agents {
		harness.Must(t, harness.Poll(a.Name+" to see all others", func() error {
			seen := map[string]bool{}
			for _, line := range memberJoined.FindAllStringSubmatch(a.Log().String(), -1) {
				at, err := time.Parse(time.RFC3339, line[1])
				if err != nil {
					return err
				}
				if !seen[line[2]] && at.After(last) {
					last = at
				}
				seen[line[2]] = true
			}
			if len(seen) < len(agents) {
				return fmt.Errorf("it sees %d of %d", len(seen), len(agents))
			}
			return nil
		}))
	}
	t.Logf("%d agents saw each other %s after the first was started", len(agents), last.Sub(begin).Round(time.Millisecond))
}
