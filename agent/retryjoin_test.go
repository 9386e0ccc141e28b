package agent

import (
	"sync"
	"testing"

	"lictor/test/harness/expect"
)

// The server that an agent has joined is gone. Another one, which knows no member, starts at the second address of retry_join.
func TestRetryJoinIsUsedAgain(t *testing.T) {
	t.Parallel()
	timers := keys{"probe_interval": "100ms", "probe_timeout": "50ms", "suspicion_mult": 1}
	quick := keys{"gossip_lan": timers, "gossip_wan": timers, "retry_interval": "50ms", "retry_interval_wan": "50ms", "bootstrap": false}
	for name, tc := range map[string]struct {
		server      bool
		setting, dc string // how the agent joins, and the datacenter of the two servers
		thirdDC     bool   // a server of a third datacenter stays alive
	}{
		"client":                     {false, "retry_join", "dc1", false},
		"server":                     {true, "retry_join", "dc1", false},
		"WAN":                        {true, "retry_join_wan", "dc2", false},
		"WAN with three datacenters": {true, "retry_join_wan", "dc2", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			first := newNode(t, true, quick, keys{"node_name": "first", "datacenter": tc.dc})
			second := newNode(t, true, quick, keys{"node_name": "second", "datacenter": tc.dc})
			if err := first.Start(t.Context()); err != nil {
				t.Fatal(err)
			}
			stopFirst := sync.OnceFunc(first.Shutdown)
			defer stopFirst()
			addrs := []string{second.ip, first.ip}
			if tc.thirdDC {
				addrs = append(addrs, startNode(t, true, quick, keys{"datacenter": "dc3"}).ip)
			}
			n := startNode(t, tc.server, quick, keys{tc.setting: addrs})
			uses := func(s *node) {
				t.Helper()
				expect.Eventually(t, "the agent to use the server at "+s.ip, func() bool {
					list := n.router.Servers(tc.dc)
					return len(list) == 1 && list[0].Addr == s.ip+":8300"
				})
			}
			uses(first)
			stopFirst()
			second.start()
			uses(second)
		})
	}
}
