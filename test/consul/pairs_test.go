package consul

import (
	"testing"

	"lictor/test/harness"
)

// serverScripts have the requests for what servers store.
var serverScripts = []string{"keys", "sessions", "catalog", "transactions", "queries", "operator", "mesh"}

// A server and a client agent, each of either program, answer as if both were Consul's. Requests go to the client agent.
func TestPairs(t *testing.T) {
	release := Find(t)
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
			ComparePairs(t, release, access, steps, nil)
		})
	}
}

// Two datacenters, each of either program, answer as if both were Consul's. Requests go to the server of one of them, which
// counts as the client, and are for the other one. The primary datacenter is dc1.
func TestDatacenters(t *testing.T) {
	release := Find(t)
	for name, to := range map[string]string{"to the primary": "dc1", "to the secondary": "dc2"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			steps := readScripts(t, release, append(serverScripts, "datacenters", "keyring")...)
			compare(t, release, steps, nil, func(c *harness.Cluster, server, client string) (*caller, error) {
				from := map[string]string{"dc1": "dc2", "dc2": "dc1"}[to]
				s, a := c.AddServer("s1"), c.AddServer("c1")
				Configure(s, server, to, true)
				Configure(a, client, from, true)
				a.Set(keys{"retry_join_wan": []string{s.IP}, "retry_interval_wan": "200ms"})
				return newCaller(a, s, true), Start(c)
			})
		})
	}
}
