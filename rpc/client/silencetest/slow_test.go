package silencetest

import (
	"context"
	"testing"
	"time"

	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// hangs is the time of a handler that never answers within a test.
const hangs = time.Hour

// A slow server stays the preferred one, unless a server that was asked later answers first.
func TestHeadStart(t *testing.T) {
	const headStart = 500 * time.Millisecond
	const slow = headStart * 3 / 2
	for name, tc := range map[string]struct {
		readTimes []time.Duration
		asked     int64
		winner    int // also the preferred server afterwards
	}{
		"all answer":            {[]time.Duration{0, 0}, 1, 0},
		"all are slow":          {[]time.Duration{slow, slow}, 2, 0},
		"one is slow and alone": {[]time.Duration{slow}, 1, 0},
		"one hangs":             {[]time.Duration{hangs, 0}, 2, 1},
		"two hang":              {[]time.Duration{hangs, hangs, 0}, 3, 2},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{}, func(t *testing.T, c *cluster) {
				c.router.SetLeader("")
				c.gossip(c.servers[:len(tc.readTimes)]...)
				for i, d := range tc.readTimes {
					c.servers[i].readTime.Store(int64(d))
				}
				args := &wire.KeyRequest{QueryOptions: wire.QueryOptions{HeadStart: headStart}}
				if err := c.router.Call(c.ctx, wire.MethodKVSGet, args, new(any), rpcroute.CallOptions{}); err != nil {
					t.Fatal(err)
				}
				var asked int64
				for _, s := range c.servers {
					asked += s.reads.Load()
				}
				if first := c.router.Servers(c.dc)[0]; asked != tc.asked || first != c.servers[tc.winner].Target {
					t.Errorf("%d servers were asked, and %s is the preferred one", asked, first.Name)
				}
			})
		})
	}
}

// After a call has run into its deadline, the next one prefers another server. A server has not failed if it was given no time, was
// asked to wait for a change, or had to forward the call.
func TestAServerThatHangs(t *testing.T) {
	const patience = 200 * time.Millisecond
	for name, tc := range map[string]struct {
		timeout, cancelAfter time.Duration
		args                 wire.KeyRequest
		moves                bool
	}{
		"a deadline":             {timeout: patience, cancelAfter: hangs, moves: true},
		"a caller that has gone": {timeout: hangs, cancelAfter: patience},
		"no time":                {timeout: time.Millisecond, cancelAfter: hangs},
		"another datacenter":     {timeout: patience, cancelAfter: hangs, args: wire.KeyRequest{Datacenter: "dc2"}},
		"a blocking query": {
			timeout: patience, cancelAfter: hangs,
			args: wire.KeyRequest{QueryOptions: wire.QueryOptions{MinQueryIndex: 1, MaxQueryTime: hangs}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{}, func(t *testing.T, c *cluster) {
				c.router.SetLeader("")
				for _, s := range c.servers {
					s.readTime.Store(int64(hangs))
				}
				ctx, cancel := context.WithTimeout(c.ctx, tc.timeout)
				defer cancel()
				defer time.AfterFunc(tc.cancelAfter, cancel).Stop()
				err := c.router.Call(ctx, wire.MethodKVSGet, &tc.args, nil, rpcroute.CallOptions{})
				hasMoved := c.router.Servers(c.dc)[0] != c.servers[0].Target
				if err == nil || hasMoved != tc.moves {
					t.Errorf("error %v; another server is the preferred one: %t", err, hasMoved)
				}
			})
		})
	}
}
