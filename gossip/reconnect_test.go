package gossip

import (
	"context"
	"fmt"
	"sync/atomic"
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

// After the first join, members ask for addresses only while they lack servers. Only a few do so, and none gives up.
func TestFewMembersLookForServersAgain(t *testing.T) {
	simulate(t, func(t *testing.T) {
		const clients, rounds, interval = 12, 40, 100 * time.Millisecond
		server := open(t, defaultTimers("server", true))
		var lookups atomic.Int32
		var lacksServers atomic.Bool
		o := RetryOptions{Interval: interval, Max: 1, Find: func(context.Context) ([]string, error) {
			lookups.Add(1)
			return []string{server.cfg.Bind.String()}, nil
		}}
		for i := range clients {
			p := open(t, defaultTimers(fmt.Sprint("client-", i), false))
			go func() {
				if err := p.StayJoined(t.Context(), o, lacksServers.Load); err != nil {
					t.Error(err)
				}
			}()
		}
		time.Sleep(rounds * interval)
		if n := lookups.Swap(0); n != clients {
			t.Errorf("%d lookups while the server runs", n)
		}
		server.Shutdown()
		lacksServers.Store(true)
		time.Sleep(rounds * interval)
		if n := lookups.Load(); n < rounds || n > 2*seekers*rounds {
			t.Errorf("%d lookups in %d rounds", n, rounds)
		}
	})
}
