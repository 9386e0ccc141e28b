package consul

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"

	"lictor/test/harness"
)

type keys = map[string]any

// Management is the token that may do everything, if there is access control.
const Management = "00000000-1111-1111-1111-111111111111"

const gossipKey = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="

// ComparePairs sends the steps to the client agent c1 of the server s1, with each program in each of the two places. The test fails for
// each difference from Consul's answers that has no reason, in this package or in more.
func ComparePairs(t *testing.T, release Release, access bool, steps []Step, more []Reason) {
	compare(t, release, steps, more, func(c *harness.Cluster, server, client string) (*caller, error) {
		s, a := c.AddServer("s1"), c.AddClient("c1")
		Configure(s, server, "dc1", access)
		Configure(a, client, "dc1", access)
		return newCaller(a, s, access), Start(c)
	})
}

// compare plays the steps in four clusters: with each program in each of two places. It compares the answers with those of the
// cluster that has only Consul.
func compare(t *testing.T, release Release, steps []Step, more []Reason,
	build func(c *harness.Cluster, server, client string) (*caller, error)) {
	const label = "server=%s client=%s"
	programs := map[string]string{"Consul": release.Program, "Lictor": ""}
	pairs := [][2]string{{"Consul", "Consul"}, {"Lictor", "Consul"}, {"Consul", "Lictor"}, {"Lictor", "Lictor"}}
	answers := make([][]Answer, len(pairs))
	var all errgroup.Group
	for i, pair := range pairs {
		c := harness.New(t, t.TempDir())
		c.CheckAtEnd()
		all.Go(func() error {
			caller, err := build(c, programs[pair[0]], programs[pair[1]])
			if err == nil {
				answers[i], err = caller.play(steps)
			}
			if err != nil {
				return fmt.Errorf(label+": %w", pair[0], pair[1], err)
			}
			return nil
		})
	}
	harness.Must(t, all.Wait())
	judge := NewJudge(t, release, slices.Concat(reasons, more))
	compared := 0
	for i := 1; i < len(pairs); i++ {
		compared += report(t, judge, fmt.Sprintf(label, pairs[i][0], pairs[i][1]), steps, answers[0], answers[i])
	}
	t.Logf("%d requests to each of %d clusters: %d comparisons", len(steps), len(pairs), compared)
}

// report makes the test fail for each difference between the answers of two clusters that has no reason. It returns the
// number of answers that it has compared.
func report(t *testing.T, judge *Judge, pair string, steps []Step, want, got []Answer) (compared int) {
	t.Helper()
	brief := func(a Answer) any { return keys{"status": fmt.Sprint(a.Status, " ", a.Body)} }
	for n, s := range steps {
		if s.unjudged || s.isEffect && want[n-1].Status != got[n-1].Status {
			continue
		}
		compared++
		request := s.String()
		if s.isEffect {
			request += " after " + steps[n-1].String()
		}
		var a, b any = want[n], got[n]
		if want[n].Status != got[n].Status { // then all the rest differs, too
			a, b = brief(want[n]), brief(got[n])
		}
		for _, d := range judge.Faults(pair+" "+request, a, b) {
			t.Errorf("%s: %s", s.place, d)
		}
	}
	return compared
}

// Configure gives an agent its program, and a configuration that all releases of Consul understand.
func Configure(a *harness.Agent, program, dc string, access bool) {
	a.Run(program)
	all := keys{
		"datacenter": dc, "primary_datacenter": "dc1", "node_id": "00000000-0000-0000-0000-00000000" + fmt.Sprintf("%x", a.Name),
		"encrypt": gossipKey, "node_meta": keys{"rack": a.Name},
		"performance": keys{"raft_multiplier": 1, "leave_drain_time": "100ms"},
		"connect":     keys{"enabled": true},
		"gossip_wan":  keys{"gossip_interval": "100ms"},
	}
	if a.Server {
		all["bootstrap"] = true
	}
	if access {
		maps.Copy(all, keys{"acl": keys{
			"enabled": true, "default_policy": "deny", "enable_token_replication": true,
			"tokens": keys{"master": Management, "agent": Management, "replication": Management},
		}})
	}
	a.Set(all)
}

// Start starts the agents of a cluster that do not run, and waits until each agent finds all of them in the catalog.
func Start(c *harness.Cluster) error {
	c.Token(Management)
	stopped := slices.DeleteFunc(c.Agents(), (*harness.Agent).Up)
	for _, a := range stopped {
		if err := a.Launch(); err != nil {
			return err
		}
	}
	for _, a := range stopped {
		if err := a.Ready(); err != nil {
			return err
		}
	}
	for _, from := range c.Agents() {
		for _, a := range c.Agents() {
			err := harness.Poll(from.Name+" to find "+a.Name+" in the catalog", func() error {
				var found struct{ Node struct{ Meta keys } }
				var checks []struct{ CheckID string }
				err := errors.Join(from.GetJSON("/v1/catalog/node/"+a.Name+"?dc="+a.Datacenter, &found), from.GetJSON("/v1/health/node/"+a.Name+"?dc="+a.Datacenter, &checks))
				// The agent can sync its own checks before gossip has told the leader that it has joined.
				hasJoined := slices.Contains(checks, struct{ CheckID string }{"serfHealth"})
				if err == nil && (found.Node.Meta["rack"] == nil || !hasJoined) {
					return fmt.Errorf("it has %v and the checks %v, want its metadata and serfHealth", found, checks)
				}
				return err
			})
			if err != nil {
				return err
			}
		}
		if err := harness.Poll(from.Name+" to see no agent with legacy ACLs", func() error { return noLegacyACLs(from) }); err != nil {
			return err
		}
	}
	return nil
}

// noLegacyACLs returns an error while an agent sees a member in the legacy mode of access control. Agents of old releases of Consul
// begin in that mode, and leave it in the background. Their tags and their answers differ until then.
func noLegacyACLs(a *harness.Agent) error {
	const legacy = "2"
	for _, wan := range []bool{false, true} {
		members, err := a.MemberList(wan)
		if err != nil {
			return err
		}
		if i := slices.IndexFunc(members, func(m harness.Member) bool { return m.Tags["acls"] == legacy }); i >= 0 {
			return fmt.Errorf("%s has them", members[i].Name)
		}
	}
	return nil
}

// newCaller returns a caller that asks an agent for the data of a server.
func newCaller(a, server *harness.Agent, access bool) *caller {
	c := &caller{agent: a, values: map[string]string{"here": a.Datacenter, "dc": server.Datacenter, "server": server.IP}}
	if a.Datacenter != server.Datacenter {
		c.dc = server.Datacenter
	}
	if access {
		c.token = Management
	}
	return c
}
