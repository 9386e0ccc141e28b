//go:build linux && network

package network

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"lictor/test/harness"
	"lictor/test/harness/load"
)

// A leader that cannot gossip would see all other agents as failed. It hands over, and only its own node is critical.
var leaderWithoutGossip = fault{
	name:  "leader-without-gossip",
	begin: func(c *cluster) { c.blockPort(c.leader, harness.LANPort) },
	lasting: func(c *cluster) {
		c.awaitLeader(c.followers...)
		c.await("only "+c.leader.Name+" to be critical", func() error {
			var critical []struct{ Node string }
			if err := c.clients[0].GetJSON("/v1/health/state/critical", &critical); err != nil {
				return err
			}
			if len(critical) != 1 || critical[0].Node != c.leader.Name {
				return fmt.Errorf("the critical checks are on %v", critical)
			}
			return nil
		})
		c.await("lictor health to name the server and the port", func() error {
			out, _ := c.lictor(c.clients[0], "health")
			if !strings.Contains(out, c.leader.Name) || !strings.Contains(out, harness.LANPort) {
				return fmt.Errorf("it says:\n%s", out)
			}
			return nil
		})
	},
	heal: (*cluster).reconnect,
}

// The first server has no retry_join. It restarts while it is cut off, after its gossip has given up all other members.
var founderRestarts = fault{
	name:  "founder-restarts",
	begin: func(c *cluster) { c.isolate(c.servers[0]) },
	lasting: func(c *cluster) {
		founder := c.servers[0]
		c.awaitOblivion(founder)
		c.await("s1 to see all other members as failed", func() error {
			members, err := founder.Members(false)
			for name, status := range members {
				if name != founder.Name && status == "alive" {
					return fmt.Errorf("it sees %v", members)
				}
			}
			return err
		})
		_, err := founder.Stop(syscall.SIGTERM)
		harness.Must(c.t, err)
		c.launch(founder)
	},
	heal: (*cluster).reconnect,
}

// In a tunnel, TCP usually knows the MTU and UDP does not. A burst of events fills the packets of gossip, and all of
// them must fit.
func TestGossipFitsThroughTunnels(t *testing.T) {
	needNamespaces(t)
	t.Parallel()
	for _, mtu := range []int{1280, 1400} {
		t.Run(fmt.Sprint(mtu), func(t *testing.T) {
			each(t, func(c *cluster) {
				c.clampTCP(mtu)
				c.start()
				l := c.startLoad(load.WritesMayFail)
				c.drop(fmt.Sprintf("ip length > %d", mtu))
				c.fireEvents()
				if n := c.dropped(); n > 0 {
					c.t.Errorf("%d packets were larger than %d bytes", n, mtu)
				}
				c.awaitWhole()
				l.finish()
			})
		})
	}
}

// fireEvents fires more events at once than fit into a packet, and waits until most of them have arrived. Gossip does
// not promise that all of them do.
func (c *cluster) fireEvents() {
	const events = 40
	errs := make(chan error, events)
	for i := range events {
		go func() {
			payload := strings.Repeat(rand.Text(), 4)
			_, err := c.clients[0].Do(http.MethodPut, fmt.Sprintf("/v1/event/fire/burst-%d", i), []byte(payload))
			errs <- err
		}()
	}
	for range events {
		harness.Must(c.t, <-errs)
	}
	c.await("the events to arrive", func() error {
		var list []struct{ Name string }
		err := c.clients[1].GetJSON("/v1/event/list", &list)
		if err == nil && len(list) < events/2 {
			err = fmt.Errorf("c2 has %d of %d events", len(list), events)
		}
		return err
	})
}

// If TCP does not know the MTU either, no TLS handshake gets through. The log of the agent names that cause.
func TestHandshakeDiesOfTheMTU(t *testing.T) {
	each(t, func(c *cluster) {
		c.start()
		client := c.clients[1]
		client.Kill()
		c.drop("ip length > 1280")
		mark := client.Log().Mark()
		c.launch(client)
		_, err := client.Log().Wait(mark, "MTU|set cert_file")
		harness.Must(c.t, err)
		if log := client.Log().Since(mark); strings.Contains(log, "set cert_file") {
			c.t.Errorf("the log advises to set cert_file:\n%s", log)
		}
		c.reconnect()
		c.awaitWhole()
	})
}
