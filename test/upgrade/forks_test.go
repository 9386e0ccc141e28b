package upgrade

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
)

// The last commit whose members store forks: the places at which they have followed a statement that no majority has signed.
const commitWithForks = "a1d8a85a"

// Members with forks are upgraded one by one. An old leader and a new leader each evict a machine meanwhile. No member goes back to an
// earlier statement, and one that was down all the time comes back, although the server of its fork runs again.
func TestUpgradeWithForks(t *testing.T) {
	if !strings.HasPrefix(os.Getenv("LICTOR_TEST_OLD_COMMIT"), commitWithForks) {
		t.Skip("make test-upgrade-older runs it, for the release that stores forks")
	}
	old := olderProgram(t)
	t.Parallel()
	c := harness.NewChecked(t)
	c.Logs.Before = true
	first, stolenEarly, stolenLate, last := c.AddServer("first"), c.AddServer("early"), c.AddServer("late"), c.AddServer("last")
	newClient, oldClient, down, stolenClient := c.AddClient("new"), c.AddClient("old"), c.AddClient("down"), c.AddClient("stolen")
	for _, a := range c.Agents() {
		harness.RunOlder(a, old)
		harness.Configure(t, a, harness.LongLease, harness.QuickProbes)
		a.Set(harness.Keys{"autopilot": harness.Keys{"server_stabilization_time": "100ms"}})
	}
	admit := func(agents ...*harness.Agent) {
		for _, a := range agents {
			harness.Must(t, a.Start("-join-token="+harness.JoinToken(t, c, first, fmt.Sprint("-server=", a.Server))))
		}
		harness.Must(t, c.WaitMembers())
	}
	evict := func(leader, victim *harness.Agent) {
		harness.MakeLeader(t, leader)
		harness.AwaitOutput(t, leader, 0, "only the new gossip key", "evict", "-yes", victim.Name)
		victim.Kill()
	}
	numbers := map[*harness.Agent]uint64{}
	awaitProgress := func() {
		awaitSameEncryption(t, c, fingerprints{})
		for _, a := range c.Running() {
			trust, err := storedTrustOf(a)
			harness.Must(t, err)
			if trust.number < numbers[a] {
				t.Fatalf("%s has gone back from statement %d to %d", a.Name, numbers[a], trust.number)
			}
			numbers[a] = trust.number
		}
	}
	upgrade := func(agents ...*harness.Agent) {
		for _, a := range agents {
			_, err := a.Stop(syscall.SIGTERM)
			harness.Must(t, err)
			a.Wrap()
			harness.Must(t, a.Return())
			harness.AwaitVoters(t, first, len(runningServers(c)))
			awaitProgress()
		}
	}

	first.Alone = true
	harness.Must(t, first.Start("-authority"))
	admit(stolenEarly, newClient, oldClient, down, stolenClient)
	harness.AwaitVoters(t, first, 2)
	awaitTrust(t, c, "both servers", func(s storedTrust) bool { return s.servers == 2 })
	evict(first, stolenEarly) // one of two servers is no majority
	awaitTrust(t, c, "a fork", func(s storedTrust) bool { return s.forks > 0 })
	admit(stolenLate, last)
	harness.AwaitVoters(t, first, 3)
	awaitTrust(t, c, "three servers", func(s storedTrust) bool { return s.servers == 3 })
	awaitProgress()
	down.Kill()

	upgrade(newClient, first)
	evict(last, stolenClient)
	awaitProgress()
	evict(first, stolenLate)
	awaitProgress()
	upgrade(oldClient, last)

	harness.Must(t, stolenEarly.Launch())
	down.Wrap()
	harness.Must(t, down.Start())
	awaitProgress()
	if _, err := first.Do(http.MethodPut, "/v1/kv/secret", nil); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "a read through the member that was down", func() error {
		_, err := down.Get("/v1/kv/secret")
		return err
	})
}

func runningServers(c *harness.Cluster) (servers []*harness.Agent) {
	for _, a := range c.Running() {
		if a.Server {
			servers = append(servers, a)
		}
	}
	return servers
}
