package harness

import "testing"

func TestDefaultTimers(t *testing.T) {
	a := &Agent{Server: true, DefaultTimers: true, overlay: Keys{}}
	a.Set(SteadyLeader)
	a.Set(QuickProbes)
	config := a.localConfig()
	for _, key := range []string{"performance", "gossip_lan", "gossip_wan", "retry_interval", "autopilot"} {
		if value, isSet := config[key]; isSet {
			t.Errorf("the agent gets %s = %v, want the default", key, value)
		}
	}
}
