package consul

import (
	"strings"
	"testing"

	"lictor/test/harness"
)

// A server without access control joins a server of the other program that has it. Only Lictor checks that, in either role.
func TestServerWithoutAccessControlStaysOut(t *testing.T) {
	t.Parallel()
	release := Find(t)
	for name, tc := range map[string]struct {
		leader, newcomer string // "" is Lictor
		refusal          string
	}{
		"Lictor joins Consul": {leader: release.Program, refusal: `gets no data and no vote.*acl.enabled = true`},
		"Consul joins Lictor": {newcomer: release.Program, refusal: `not adding a server.*less access control.*member=s2`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := harness.New(t, t.TempDir())
			leader := c.AddServer("s1")
			Configure(leader, tc.leader, "dc1", true)
			harness.Must(t, Start(c))

			newcomer := c.AddServer("s2")
			Configure(newcomer, tc.newcomer, "dc1", false)
			newcomer.Set(keys{"bootstrap": false})
			harness.Must(t, newcomer.Launch())
			lictor := leader
			if tc.newcomer == "" {
				lictor = newcomer
			}
			_, err := lictor.Log().Wait(0, tc.refusal)
			harness.Must(t, err)

			if nodes, _ := newcomer.Get("/v1/catalog/nodes?stale"); strings.Contains(string(nodes), leader.IP) {
				t.Errorf("the new server has the catalog: %s", nodes)
			}
			_, err = leader.Do("PUT", "/v1/kv/after", nil) // with a second voter that is gone, there would be no quorum
			harness.Must(t, err)
		})
	}
}
