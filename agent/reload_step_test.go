package agent

import (
	"testing"

	"lictor/agent/acl/tokens"
	"lictor/agent/trust"
)

// A reload brings back what the files have and the API has removed. A step of the cluster's encryption must not, because nobody on this
// machine has asked for that.
func TestStepKeepsWhatTheAPIHasRemoved(t *testing.T) {
	t.Parallel()
	files := keys{
		"service": keys{"name": "web"},
		"check":   keys{"name": "disk", "ttl": "1h"},
		"acl":     keys{"enabled": true, "tokens": keys{"default": "secret"}},
	}
	n := startNode(t, false, files)
	for name, c := range map[string]struct {
		remove func() error
		exists func() bool
	}{
		"service": {
			func() error { return n.registry.DeregisterService("web") },
			func() bool { return n.registry.HasService("web") },
		},
		"check": {
			func() error { return n.registry.DeregisterCheck("disk") },
			func() bool { return n.registry.Checks()["disk"] != nil },
		},
		"token": {
			func() error { return n.access.Slots.Set(tokens.Default, "") },
			func() bool { secret, _ := n.access.Slots.For(tokens.Default); return secret != "" },
		},
	} {
		if err := c.remove(); err != nil || c.exists() {
			t.Fatalf("the %s was not removed: %v", name, err)
		}
		if err := n.followCluster(trust.RefuseLowering); err != nil {
			t.Fatal(err)
		}
		if c.exists() {
			t.Errorf("a step brings back the %s", name)
		}
		if n.reloads(files); !c.exists() {
			t.Errorf("a reload does not bring back the %s", name)
		}
	}
}
