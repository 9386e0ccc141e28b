package upgrade

import (
	"fmt"
	"slices"
	"syscall"
	"testing"

	"lictor/test/consul/access"
	"lictor/test/harness"
	"lictor/test/harness/load"
)

// An upgrade restarts one server after the other, the leader last, as docs/guides/upgrade.md says. Programs that use a client agent
// do not notice, with default timers.
func TestUpgradeFailsNoRequest(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	servers := []*harness.Agent{c.AddServer("s1"), c.AddServer("s2"), c.AddServer("s3")}
	client := c.AddClient("c1")
	harness.UseDefaultTimers(c.Agents()...)
	for _, s := range servers {
		harness.Configure(t, s, harness.Keys{"bootstrap_expect": 3})
	}
	harness.Must(t, c.StartAll())
	healthy := func() error {
		var h struct {
			Healthy          bool
			FailureTolerance int
		}
		if err := client.GetJSON("/v1/operator/autopilot/health", &h); err != nil || !h.Healthy || h.FailureTolerance < 1 {
			return fmt.Errorf("autopilot reports %+v and the error %w, want healthy servers that tolerate a failure", h, err)
		}
		return nil
	}
	harness.Await(t, "a healthy cluster", healthy)

	programs := load.Start(t, client)
	lead := harness.LeaderOf(t, c)
	followers := slices.DeleteFunc(servers, func(s *harness.Agent) bool { return s == lead })
	for _, s := range append(followers, lead) {
		_, err := s.Stop(syscall.SIGTERM)
		harness.Must(t, err)
		harness.Must(t, s.Return())
		harness.Await(t, "a healthy cluster after the restart of "+s.Name, healthy)
		programs.Progress()
	}
	programs.Stop()
}

// A cluster with access control works while its agents are upgraded from the last release, one by one.
//
// The leader of dc1 and its follower differ for a time, and so do the two datacenters. In one order the old program forwards
// to the new one, and in the other the new one to the old.
func TestUpgradeWithAccessControl(t *testing.T) {
	old := lastRelease(t)
	t.Parallel()
	for name, order := range map[string][][]string{
		"servers first": {{"follower"}, {"leader"}, {"far"}, {"client", "far-client"}},
		"clients first": {{"client", "far-client"}, {"far"}, {"leader"}, {"follower"}},
	} {
		for _, copyTokens := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s,tokens=%t", name, copyTokens), func(t *testing.T) {
				t.Parallel()
				upgradeInOrder(t, old, order, copyTokens)
			})
		}
	}
}

func upgradeInOrder(t *testing.T, old string, order [][]string, copyTokens bool) {
	c := access.New(t, copyTokens)
	c.DeletesTwice = true
	leader, _, _ := c.Server("leader", "dc1", 2), c.Server("follower", "dc1", 2), c.Server("far", "dc2", 1)
	client, _ := c.Client("client", "dc1"), c.Client("far-client", "dc2")
	for _, a := range c.Agents() {
		harness.RunOlder(a, old)
	}
	c.Start(c.Agents()...)
	made := map[string]any{} // secrets, by the stage that made them
	for i, names := range order {
		stage := fmt.Sprint("stage", i)
		made[stage] = c.Grant(client, stage)["SecretID"]
		for _, name := range names {
			a, err := c.Agent(name)
			harness.Must(t, err)
			_, err = a.Stop(syscall.SIGTERM)
			harness.Must(t, err)
			a.Wrap()
			c.Start(a)
		}
		c.Token(access.Root)
		harness.MakeLeader(t, leader)
		c.Settle()
		c.Tour(stage, c.Agents()...)
		for name, secret := range made {
			access.Works(t, c.Agents(), secret, name)
		}
	}
}
