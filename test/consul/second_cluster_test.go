package consul

import (
	"fmt"
	"testing"

	"lictor/test/harness"
)

// A server of Consul creates its own cluster, and adds all servers in gossip to it. They must not take its log.
func TestFollowerRefusesTheLeaderOfAnotherCluster(t *testing.T) {
	t.Parallel()
	release := Find(t)
	c := harness.New(t, t.TempDir())
	first, second := c.AddServer("s1"), c.AddServer("s2")
	harness.Must(t, first.Start("-bootstrap-expect=2"))
	harness.Must(t, second.Start("-bootstrap-expect=2"))
	follower := first
	if harness.LeaderOf(t, c) == first {
		follower = second
	}
	harness.AwaitIdentity(t, follower)

	other := c.AddServer("s3")
	Configure(other, release.Program, "dc1", false)
	other.Set(keys{"encrypt": ""})
	harness.Must(t, other.Launch())
	harness.WantLog(t, other, 0, follower.IP+":.*belongs to another cluster")
	for i := range 30 { // its log becomes the longer one
		_, err := other.Do("PUT", fmt.Sprint("/v1/kv/other", i), nil)
		harness.Must(t, err)
	}
	harness.AwaitOutput(t, follower, 2, "There are two clusters", "health")
	if list, err := follower.Get("/v1/kv/other?keys&stale"); err == nil {
		t.Errorf("the follower has keys of the other cluster: %s", list)
	}
}
