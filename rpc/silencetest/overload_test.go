package silencetest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"lictor/rpc"
	"lictor/rpc/wire"
)

// The servers close each connection before its first request arrives. The agent backs off, whether or not a call is still waiting for
// the connection at that moment.
func TestEachStalledConnectionCounts(t *testing.T) {
	for posture, s := range map[string]setup{"plain": {}, "ready": {ready: true}, "strict": {tls: true}} {
		for _, roundTrip := range []time.Duration{4 * time.Second, 7 * time.Second, 11 * time.Second} {
			for _, callTimeout := range []time.Duration{3 * time.Second, time.Minute} {
				t.Run(fmt.Sprintf("%s/%s/%s", posture, roundTrip, callTimeout), func(t *testing.T) {
					s.nodes = 5000
					simulate(t, s, func(t *testing.T, c *cluster) {
						c.setRoundTrip(roundTrip)
						for begun := time.Now(); time.Since(begun) < 30*time.Minute; time.Sleep(time.Second) {
							ctx, cancel := context.WithTimeout(c.ctx, callTimeout)
							c.router.Call(ctx, wire.MethodKVSApply, &wire.KVSRequest{}, nil, rpc.CallOptions{})
							cancel()
						}
						if c.dials() > 110 { // about one attempt a minute, which may take two connections
							t.Errorf("%d dials in half an hour", c.dials())
						}
					})
				})
			}
		}
	}
}

// A server closes a connection in plaintext after seconds. That may be a slow refusal, so an agent tries TLS. In a large cluster it is more
// likely overload, and the agent does not.
func TestFallbackAfterALateClose(t *testing.T) {
	for nodes, want := range map[int]int64{500: 2, 20_000: 1} {
		simulate(t, setup{ready: true, nodes: nodes}, func(t *testing.T, c *cluster) {
			c.read() // the pool learns the size of the cluster
			server := c.servers[1]
			server.deaf.Store(true)
			c.pool.Call(c.ctx, server.Target, wire.MethodStatusPing, &wire.Empty{}, nil)
			time.Sleep(time.Minute)
			if got := server.dials.Load(); got != want {
				t.Errorf("one of %d agents has dialled %d times, want %d", nodes, got, want)
			}
		})
	}
}

// Healthy servers close connections that have never got a request, because another server has answered first.
func TestUnusedConnectionsAreNoOverload(t *testing.T) {
	simulate(t, setup{tls: true, nodes: 20_000}, func(t *testing.T, c *cluster) {
		for _, server := range c.servers[1:] {
			ctx, cancel := context.WithTimeout(c.ctx, time.Microsecond)
			c.pool.Call(ctx, server.Target, wire.MethodStatusPing, &wire.Empty{}, nil)
			cancel()
		}
		c.read()
		time.Sleep(6 * time.Second)
		if err := c.pool.Call(c.ctx, c.servers[1].Target, wire.MethodStatusPing, &wire.Empty{}, nil); err != nil {
			t.Error(err)
		}
	})
}
