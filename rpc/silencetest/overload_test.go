package silencetest

import (
	"context"
	"fmt"
	"strings"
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

// A server that is too busy for a connection in plaintext does not get a TLS handshake on top.
func TestTimeoutIsNoRefusalOfPlaintext(t *testing.T) {
	simulate(t, setup{ready: true}, func(t *testing.T, c *cluster) {
		c.servers[0].deaf.Store(true)
		pool := rpc.NewPool(rpc.PoolConfig{TLS: c.tls, Dialer: c}) // without a router, which would dial the other servers
		defer pool.Close()
		err := pool.Call(c.ctx, c.servers[0].Target, wire.MethodStatusPing, &wire.Empty{}, nil)
		if err == nil || !strings.Contains(err.Error(), "the first request has come too late") || c.dials() != 1 {
			t.Errorf("after %d dials: %v", c.dials(), err)
		}
	})
}
