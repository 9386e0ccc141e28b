package upshift

import (
	"testing"

	"lictor/test/harness"
)

// Gossip and TLS take their steps in the same rounds: three in all, and not five. No call fails, and nobody
// is seen failed.
func TestThreeRounds(t *testing.T) {
	t.Parallel()
	f := newFleet(t)
	s1 := f.add("s1", "dc1", true, keys{"bootstrap": true})
	agents := []*harness.Agent{s1, f.add("c1", "dc1", false, nil), f.add("c2", "dc1", false, nil)}
	harness.Must(t, f.StartAll())
	f.settled()
	ca, err := harness.NewCA("CA")
	harness.Must(t, err)
	f.issue(ca, agents...)
	w := f.watch()
	for i, r := range []struct {
		rungs
		gossip, tls keys
	}{
		{rungs{"ready", "ready"}, ready, tlsOff},
		{rungs{"sending", "strict"}, sending, tlsOn},
		{rungs{"strict", "strict"}, strict, tlsOn},
	} {
		f.together(agents, r.rungs, false, r.gossip, r.tls)
		safe(t, f.told(agents[i]))
	}
	w.stop(t)
}
