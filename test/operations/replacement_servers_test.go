package operations

import (
	"testing"

	"lictor/test/harness"
)

// The first server has bootstrap_expect and no retry_join, and the others have only retry_join. Three such servers without data
// may be replacements, so they create no cluster while an address of retry_join, which may have the data, does not answer.
func TestReplacementServersCreateNoSecondCluster(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	first, second, third, missing := c.AddServer("first"), c.AddServer("second"), c.AddServer("third"), c.AddServer("missing")
	for _, a := range c.Agents() {
		a.Alone = true // the harness adds no retry_join
	}
	harness.Configure(t, first, harness.Keys{"bootstrap_expect": 3})
	harness.Must(t, first.Launch())
	for _, a := range []*harness.Agent{second, third} {
		harness.Configure(t, a, harness.Keys{"retry_join": []string{first.IP, missing.IP}})
		harness.Must(t, a.Launch())
	}
	harness.WantLog(t, first, 0, "an address in the retry_join of second, third has not responded")
	if peers, err := first.Get("/v1/status/peers"); err != nil || len(peers) > len("[]\n") {
		t.Fatalf("peers: %s, %v", peers, err)
	}

	// The missing server has no data either, so there is no cluster to wait for.
	harness.Configure(t, missing, harness.Keys{"retry_join": []string{first.IP}})
	harness.Must(t, missing.Launch())
	harness.AwaitLeader(t, first)
}

// New servers start one after the other, so the second one finds no agent at the address of the third. They create their cluster as soon
// as the third has joined, and not after retry_interval.
func TestServersThatStartInTurnDoNotWaitForTheNextRetry(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		order      []int
		secondLogs string // after its first round of retry_join
	}{
		"founder first":  {[]int{0, 1, 2}, "joined"},
		"founder second": {[]int{1, 0, 2}, "found no other agent yet"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := harness.NewChecked(t)
			servers := []*harness.Agent{c.AddServer("founder"), c.AddServer("second"), c.AddServer("third")}
			all := []string{servers[0].IP, servers[1].IP, servers[2].IP}
			for _, i := range row.order {
				a := servers[i]
				a.Alone = true // the harness adds no retry_join
				if i == 0 {
					harness.Configure(t, a, harness.Keys{"bootstrap_expect": 3})
					harness.Must(t, a.Launch())
					harness.WantLog(t, a, 0, "not bootstrapping the cluster yet")
					continue
				}
				harness.Configure(t, a, harness.Keys{"retry_join": all})
				a.Set(harness.Keys{"retry_interval": "1h", "retry_max": 5}) // with retry_max, the first pauses are not shorter
				harness.Must(t, a.Launch())
				if i == 1 {
					harness.WantLog(t, a, 0, row.secondLogs)
				}
			}
			harness.AwaitLeader(t, servers[0])
		})
	}
}
