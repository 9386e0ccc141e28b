package silencetest

import (
	"context"
	"errors"
	"testing"
	"time"

	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
)

// loseLeader leaves all servers without a leader. They name the voters with these numbers.
func (c *cluster) loseLeader(voters ...int) {
	var addrs []string
	for _, i := range voters {
		addrs = append(addrs, serverAddr(i))
	}
	c.leader.Store(&server{})
	c.cutOff.Store(new(rpcroute.CutOffError(wire.ErrCutOff, addrs)))
}

// answerCutOff ends a blocking query as a server without a leader does. It returns nil if there is a leader.
func (c *cluster) answerCutOff(ctx context.Context, o *wire.QueryOptions) error {
	err := c.cutOff.Load()
	if err == nil {
		return nil
	}
	select {
	case <-time.After(o.LeaveAfter):
	case <-ctx.Done():
	}
	return *err
}

// A blocking query outlasts a time without a leader only while the agent knows that no leader can exist.
func TestQueriesWaitForAnElection(t *testing.T) {
	const hold, outage, later = 7 * time.Second, time.Minute, 20 * time.Second
	three := []int{0, 1, 2}
	for name, row := range map[string]struct {
		voters, unreachable []int
		unreachableAfter    time.Duration
		wait                time.Duration
		failsAfter          time.Duration // 0 if the query succeeds
	}{
		"all voters":                     {voters: three},
		"two of three":                   {voters: three, unreachable: []int{2}},
		"three of five":                  {voters: []int{0, 1, 2, 3, 4}, wait: time.Hour},
		"the only voter":                 {voters: []int{0}, unreachable: []int{1, 2}},
		"one of three":                   {voters: three, unreachable: []int{1, 2}, failsAfter: hold},
		"two of four":                    {voters: []int{0, 1, 2, 3}, unreachable: []int{2}, failsAfter: hold},
		"one voter and two others":       {voters: []int{1, 3, 4}, failsAfter: hold},
		"the server names no voters":     {failsAfter: hold},
		"the majority goes out of reach": {voters: three, unreachable: []int{1, 2}, unreachableAfter: later, failsAfter: later + hold},
		"the wait ends":                  {voters: three, wait: later, failsAfter: later + hold},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, setup{}, func(t *testing.T, c *cluster) {
				c.loseLeader(row.voters...)
				for _, i := range row.unreachable {
					time.AfterFunc(row.unreachableAfter, c.servers[i].vanish)
				}
				time.AfterFunc(outage, func() { c.cutOff.Store(nil); close(c.changed) })
				begun := time.Now()
				err := c.call(wire.MethodKVSGet, wire.QueryOptions{MinQueryIndex: 1, MaxQueryTime: row.wait})
				took := time.Since(begun)
				failedInTime := errors.Is(err, wire.ErrNoLeader) && took > row.failsAfter-hold/2 && took < row.failsAfter+2*time.Second
				if row.failsAfter == 0 && err != nil || row.failsAfter > 0 && !failedInTime {
					t.Errorf("after %s: %v", took, err)
				}
				if attempts := c.servers[0].reads.Load(); attempts > 25 {
					t.Errorf("the query was sent %d times", attempts)
				}
			})
		})
	}
}
