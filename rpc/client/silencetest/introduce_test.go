package silencetest

import (
	"context"
	"testing"
	"time"

	rpcclient "lictor/rpc/client"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// Introduce implements rpcclient.Introducer.
func (c *cluster) Introduce(_ context.Context, t rpcclient.Target) bool {
	for _, s := range c.servers {
		if s.Target == t {
			s.unaware.Store(false)
		}
	}
	return true
}

// Each server may see another address of the client. So a call gets an introduction at each server that it turns to.
func TestEachServerGetsAnIntroduction(t *testing.T) {
	const later = 20 * time.Second
	kill := func(s *server) { s.kill() }
	for name, row := range map[string]struct {
		options wire.QueryOptions
		fault   func(*server) // of the first server, which never answers
	}{
		"a query leaves a silent server": {wire.QueryOptions{MinQueryIndex: 1}, (*server).vanish},
		"a query leaves a dead server":   {wire.QueryOptions{MinQueryIndex: 1}, kill},
		"a read leaves a dead server":    {wire.QueryOptions{}, kill},
		"a read is hedged":               {wire.QueryOptions{HeadStart: time.Second}, func(*server) {}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{}, func(t *testing.T, c *cluster) {
				for _, s := range c.servers {
					s.unaware.Store(true)
				}
				c.servers[0].readTime.Store(int64(hangs))
				close(c.changed)
				time.AfterFunc(later, func() { row.fault(c.servers[0]) })
				ctx, cancel := context.WithTimeout(c.ctx, 2*later)
				defer cancel()
				if err := c.router.Call(ctx, wire.MethodKVSGet, &wire.KeyRequest{QueryOptions: row.options}, new(any), rpcroute.CallOptions{}); err != nil {
					t.Error(err)
				}
			})
		})
	}
}
