package operations

import (
	"strings"
	"testing"

	"lictor/test/harness"
)

// An agent that is started on the data_dir of a running one ends before the
// others hear of it. Commands work beside a running agent, and after SIGKILL the
// folder is free at once.
func TestSecondAgentOnOneDataDir(t *testing.T) {
	t.Parallel()
	c := harness.NewChecked(t)
	first := []*harness.Agent{c.AddServer("s1"), c.AddClient("c1")}
	harness.Configure(t, first[0], harness.Keys{"bootstrap": true})
	harness.Must(t, c.StartAll())
	second := []*harness.Agent{c.AddServer("s2"), c.AddClient("c2")}
	for i, a := range second {
		harness.Configure(t, a, nil)
		a.Set(harness.Keys{"node_name": first[i].Name, "data_dir": first[i].DataDir()})
		harness.Must(t, a.Launch())
		code, err := a.Wait()
		harness.Must(t, err)
		want := "another agent is running in " + first[i].DataDir()
		if log := a.Log().String(); code != 1 || !strings.Contains(log, want) {
			t.Errorf("%s: exit status %d, and not %q:\n%s", a.Name, code, want, log)
		}
		for _, other := range first {
			if strings.Contains(other.Log().String(), a.IP) {
				t.Errorf("%s has heard of %s", other.Name, a.Name)
			}
		}
	}

	for _, args := range [][]string{{"validate", "consul.d", "local.json"}, {"keygen"}} {
		_, err := c.OK(first[0].Dir, args...)
		harness.Must(t, err)
	}
	for _, a := range first {
		a.Kill()
		harness.Must(t, a.Start())
	}
}
