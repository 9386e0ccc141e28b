package gossip

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/test/harness/expect"
)

// All servers are lost, and one comes back from a backup: it knows no member, so a client has to find it.
func TestClientFindsAServerThatKnowsNobody(t *testing.T) {
	simulate(t, func(t *testing.T) {
		cc, _ := config("client", keyA)
		client := open(t, cc)
		var configs []Config
		var servers []*Pool
		for i := range 5 {
			c, _ := config(fmt.Sprint("server-", i), keyA)
			c.Server, c.Tags["role"], c.Tags["port"] = true, "consul", "8300"
			configs, servers = append(configs, c), append(servers, open(t, c))
			join(t, servers[i], client)
		}
		for _, c := range configs {
			for _, s := range servers {
				s.Shutdown()
			}
			expect.Eventually(t, "the client to be alone", func() bool { return client.NumAlive() == 1 })
			servers = []*Pool{open(t, c)}
			time.Sleep(seekInterval + time.Second) // of the fake clock
			if got := status(client, c.Node); got != serf.StatusAlive {
				t.Fatalf("the client sees %s as %v", c.Node, got)
			}
		}
	})
}
