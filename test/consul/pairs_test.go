package consul_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"

	"lictor/test/consul"
	"lictor/test/harness"
)

type keys = map[string]any

const (
	management = "00000000-1111-1111-1111-111111111111"
	gossipKey  = "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s="
)

// serverScripts have the requests for what servers store.
var serverScripts = []string{"keys", "sessions", "catalog", "transactions", "queries", "operator", "mesh"}

// A server and a client agent, each of either program, answer as if both were Consul's. Requests go to the client agent.
func TestPairs(t *testing.T) {
	release := consul.Find(t)
	for name, access := range map[string]bool{"open": false, "access control": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			steps := readScripts(t, release, append(serverScripts, "agent")...)
			if !release.Before("1.9") { // older client agents do not manage keys: see TestKeysThroughAClientOfConsul
				steps = append(steps, readScripts(t, release, "keyring")...)
			}
			if access {
				steps = append(steps, readScripts(t, release, "acl", "rights")...)
			} else {
				steps = append(steps, readScripts(t, release, "acl-off")...)
			}
			steps = append(steps, readScripts(t, release, "end")...)
			compare(t, release, steps, func(c *harness.Cluster, server, client string) (*caller, error) {
				s, a := c.AddServer("s1"), c.AddClient("c1")
				configure(s, server, "dc1", access)
				configure(a, client, "dc1", access)
				return newCaller(a, s, access), start(c)
			})
		})
	}
}

// Two datacenters, each of either program, answer as if both were Consul's. Requests go to the server of one of them, which
// counts as the client, and are for the other one. The primary datacenter is dc1.
func TestDatacenters(t *testing.T) {
	release := consul.Find(t)
	for name, to := range map[string]string{"to the primary": "dc1", "to the secondary": "dc2"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			steps := readScripts(t, release, append(serverScripts, "datacenters", "keyring")...)
			compare(t, release, steps, func(c *harness.Cluster, server, client string) (*caller, error) {
				from := map[string]string{"dc1": "dc2", "dc2": "dc1"}[to]
				s, a := c.AddServer("s1"), c.AddServer("c1")
				configure(s, server, to, true)
				configure(a, client, from, true)
				a.Set(keys{"retry_join_wan": []string{s.IP}, "retry_interval_wan": "200ms"})
				return newCaller(a, s, true), start(c)
			})
		})
	}
}

// compare plays the steps in four clusters: with each program in each of two places. It compares the answers with those of the
// cluster that has only Consul.
func compare(t *testing.T, release consul.Release, steps []step, build func(c *harness.Cluster, server, client string) (*caller, error)) {
	const label = "server=%s client=%s"
	programs := map[string]string{"Consul": release.Program, "Lictor": ""}
	pairs := [][2]string{{"Consul", "Consul"}, {"Lictor", "Consul"}, {"Consul", "Lictor"}, {"Lictor", "Lictor"}}
	answers := make([][]consul.Answer, len(pairs))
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
	judge := consul.NewJudge(t, release, reasons)
	for i := 1; i < len(pairs); i++ {
		report(t, judge, fmt.Sprintf(label, pairs[i][0], pairs[i][1]), steps, answers[0], answers[i])
	}
	t.Logf("%d requests to each of %d clusters", len(steps), len(pairs))
}

// report makes the test fail for each difference between the answers of two clusters that has no reason.
func report(t *testing.T, judge *consul.Judge, pair string, steps []step, want, got []consul.Answer) {
	t.Helper()
	brief := func(a consul.Answer) any { return keys{"status": fmt.Sprint(a.Status, " ", a.Body)} }
	for n, s := range steps {
		var a, b any = want[n], got[n]
		if want[n].Status != got[n].Status { // then all the rest differs, too
			a, b = brief(want[n]), brief(got[n])
		}
		for _, d := range judge.Faults(pair+" "+s.String(), a, b) {
			t.Errorf("%s: %s", s.place, d)
		}
	}
}

// configure gives an agent its program, and a configuration that all releases of Consul understand.
func configure(a *harness.Agent, program, dc string, access bool) {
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
			"tokens": keys{"master": management, "agent": management, "replication": management},
		}})
	}
	a.Set(all)
}

// start starts the agents of a cluster that do not run, and waits until each agent finds all of them in the catalog.
func start(c *harness.Cluster) error {
	c.Token(management)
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
				var checks []struct{ Status string }
				err := errors.Join(from.GetJSON("/v1/catalog/node/"+a.Name+"?dc="+a.Datacenter, &found), from.GetJSON("/v1/health/node/"+a.Name+"?dc="+a.Datacenter, &checks))
				if err == nil && (found.Node.Meta["rack"] == nil || len(checks) == 0) {
					return fmt.Errorf("it has %v and the checks %v", found, checks)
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
		c.token = management
	}
	return c
}
