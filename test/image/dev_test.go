//go:build image && linux

package image

import (
	"fmt"
	"testing"

	"lictor/test/harness"
)

func TestDevAgentsFormOneCluster(t *testing.T) {
	t.Parallel()
	const all = "-retry-join=server1 -retry-join=server2 -retry-join=server3"
	const key = " -encrypt=" + harness.GossipKey
	for _, r := range []struct {
		name     string
		flags    [3]string
		oneByOne bool // each agent has a leader before the next one starts
	}{
		{"join", [3]string{"", "-join=server1", "-join=server1"}, true},
		{"retry-join", [3]string{"", "-retry-join=server1", "-retry-join=server1"}, false},
		{"target starts last", [3]string{"-retry-join=server3", "-retry-join=server3", ""}, true},
		{"chain", [3]string{"-retry-join=server2", "-retry-join=server3", ""}, true},
		{"all join all", [3]string{all, all, all}, false},
		{"gossip key", [3]string{key, all + key, all + key}, false},
	} {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			compose := "services:\n"
			for i, flags := range r.flags {
				compose += fmt.Sprintf("  server%d: {environment: [CONSUL_BIND_INTERFACE=eth0], command: agent -dev -node=server%[1]d %s}\n", i+1, flags)
			}
			c := &cluster{project: newProject(t, dropInImage(t), compose)}
			c.step("up", func() {
				for i := range r.flags {
					if agent := c.container(fmt.Sprint("server", i+1)); r.oneByOne {
						agent.awaitExec("consul operator raft list-peers", "leader")
					}
				}
			})
			for _, agent := range c.containers {
				agent.awaitLog("(?i)warn.*plaintext")
			}
			c.step("restart of one", func() {
				stop(c.containers[1])
				c.containers[1].start()
			})
		})
	}
}
