package identity

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"lictor/test/harness"
)

var needlessAdvice = regexp.MustCompile(`Needs a restart|gossip [LW]AN: .*key`)

// Whatever the cluster or the API has changed: if no file has changed, a reload changes nothing, and says so.
func TestReloadAfterChangesAtRunTime(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const root = "6b85cc8f-0c2a-4bef-9571-c9ddbbc7a1c5"
	c := harness.NewChecked(t)
	s, client := c.AddServer("s1"), c.AddClient("c1")
	c.AddClient("stolen")
	s.Set(harness.Keys{"bootstrap_expect": 1})
	for _, a := range c.Agents() {
		tokens := harness.Keys{"agent": root}
		if a.Server {
			tokens["initial_management"] = root
		}
		a.Set(harness.Keys{"acl": harness.Keys{"enabled": true, "default_policy": "allow", "enable_token_persistence": true, "tokens": tokens}})
	}
	harness.Must(t, c.StartAll())
	harness.AwaitLeader(t, s)

	run := func(command string, args ...string) { harness.RunWithToken(t, c, s, root, command, args...) }
	reloadAfter := func(change string) {
		for _, a := range []*harness.Agent{s, client} {
			before, _ := gossipRing(a) // a plaintext cluster has no keyring
			out := harness.RunWithToken(t, c, a, root, "reload")
			if !strings.Contains(out, "Changed:\n    nothing\n") || needlessAdvice.MatchString(out) {
				t.Errorf("%s, after %s:\n%s", a.Name, change, out)
			}
			if after, _ := gossipRing(a); !slices.Equal(before, after) {
				t.Errorf("%s, after %s: the reload has changed the keyring", a.Name, change)
			}
		}
	}
	change := func(command string, args ...string) { run(command, args...); reloadAfter(command) }

	change("services register -name=web")
	change("maint -enable -service=web")
	change("operator autopilot set-config -max-trailing-logs=300")
	change("acl set-agent-token", "replication", root)
	change("secure -yes -to=ready")
	change("secure -yes")
	change("keyring -rotate")

	// The membership file has the key that is removed by hand for some seconds more.
	run("keyring -rotate")
	ring, err := gossipRing(s)
	harness.Must(t, err)
	run("keyring -install=" + harness.GossipKey)
	run("keyring -use=" + harness.GossipKey)
	run("keyring -remove=" + ring[0])
	reloadAfter("a rotation by hand")
	harness.Await(t, "the membership file to follow the keyring", func() error {
		text, err := os.ReadFile(filepath.Join(client.DataDir(), "authority", "member.json"))
		if err == nil && !strings.Contains(string(text), harness.GossipKey) {
			return errors.New("it has another key")
		}
		return err
	})
	change("secure -yes -to=sending -allow-lower-security")
	if now, err := gossipRing(s); err != nil || slices.Contains(now, ring[0]) {
		t.Errorf("a step of the cluster has brought back the removed key (%v)", err)
	}
	change("secure -yes")

	run("authority rotate")
	waitCAs(t, s)
	reloadAfter("authority rotate")
	change("evict -yes", "stolen")
	change("secure -yes -to=plain -allow-lower-security")
}
