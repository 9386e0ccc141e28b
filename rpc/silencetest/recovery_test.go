package silencetest

import (
	"slices"
	"testing"
	"time"
)

// All servers freeze for half a minute, and some come back. The agent is back after one pause, which is short if gossip has seen the
// servers return.
func TestBackoffEndsWithItsReason(t *testing.T) {
	const holdTimeout = 7 * time.Second // a call waits less than this between two attempts
	for name, row := range map[string]struct {
		comeBack func(*cluster)
		pause    time.Duration
	}{
		"gossip drops the one that stays frozen": {func(c *cluster) {
			c.servers[1].heal()
			c.servers[2].heal()
			c.gossip(c.servers[1:]...)
		}, 2 * time.Minute},
		"gossip sees them return": {func(c *cluster) {
			c.gossip()
			time.Sleep(11 * time.Second) // the dials in progress end
			for _, s := range c.servers {
				s.heal()
			}
			c.gossip(c.servers...)
		}, 4 * time.Second},
	} {
		var times []time.Duration
		for range 20 {
			simulate(t, setup{tls: true, nodes: 5000}, func(t *testing.T, c *cluster) {
				for _, s := range c.servers {
					s.freeze()
				}
				for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(time.Second) {
					c.read()
				}
				row.comeBack(c)
				back := time.Now()
				for c.read() != nil && time.Since(back) < 10*time.Minute {
					time.Sleep(100 * time.Millisecond)
				}
				times = append(times, time.Since(back).Round(time.Second))
			})
		}
		if slices.Sort(times); slices.Max(times) > row.pause+holdTimeout {
			t.Errorf("%s: reads have failed for %v", name, times)
		}
	}
}

// An agent that has moved from a near server to a distant one does not take that one for lagging for ever.
func TestDistantServerAfterANearOne(t *testing.T) {
	simulate(t, setup{nodes: 5000}, func(t *testing.T, c *cluster) {
		c.read()
		c.router.ServerLags(c.ctx)
		c.gossip(c.servers[1])
		c.setRoundTrip(120 * time.Millisecond)
		for range 2 {
			time.Sleep(time.Minute)
			c.read()
			if !c.router.ServerLags(c.ctx) {
				return
			}
		}
		t.Error("an idle server has lagged twice")
	})
}
