package leader_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// largePool is a gossipNet with many clients. A commit takes 20 ms, so the leader needs 12 s if it writes them one by one.
type largePool struct {
	*gossipNet
	t       *testing.T
	view    *servertest.GossipPool // of the leader
	clients []serf.Member
}

const largePoolSize = leader.PingsAtOnce + 88

func newLargePool(t *testing.T) largePool {
	c := largePool{gossipNet: newGossipNet(t), t: t}
	c.view = c.views["node-a"]
	c.raftDelay.Store(int64(20 * time.Millisecond))
	t.Cleanup(func() { c.raftDelay.Store(0) })
	for i := range largePoolSize {
		c.clients = append(c.clients, servertest.Client(fmt.Sprint("client-", i), fmt.Sprintf("10.2.%d.%d", i/250, 1+i%250)))
	}
	return c
}

// become gives all clients a status. gap is the time between two of them.
func (c largePool) become(status serf.MemberStatus, event serf.EventType, gap time.Duration) {
	for _, m := range c.clients {
		m.Status = status
		c.view.Set(m, event)
		time.Sleep(gap)
	}
}

// have checks the health of all clients after a time. It is "" for a client that is not in the catalog.
func (c largePool) have(health string, after time.Duration, what string) {
	c.t.Helper()
	time.Sleep(after)
	n := 0
	for _, m := range c.clients {
		if got, _ := c.Health(c.nodes[0], m.Name); got == health {
			n++
		}
	}
	if n != len(c.clients) {
		c.t.Fatalf("%s after %s, %d of %d have the health %q", after, what, n, len(c.clients), health)
	}
}

// More members change at once than events can wait. All times are those of the fake clock, and far below Times.Reconcile.
func TestManyMembersChangeAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLargePool(t)
		c.become(serf.StatusAlive, serf.EventMemberJoin, 0)
		c.have(wire.HealthPassing, time.Second, "they joined")

		c.become(serf.StatusFailed, serf.EventMemberFailed, 0)
		c.have(wire.HealthPassing, 2*time.Second, "a rumour")
		c.become(serf.StatusAlive, serf.EventMemberJoin, 0)
		c.have(wire.HealthPassing, 2*time.Second, "they refuted it")

		c.change(func() { c.cut = func(a, _ string) bool { _, stays := c.all[a]; return !stays } })
		c.become(serf.StatusFailed, serf.EventMemberFailed, 0)
		c.have(wire.HealthCritical, 3*time.Second, "they failed")
		c.change(func() {
			if c.mostPings > leader.PingsAtOnce+len(c.nodes) {
				t.Errorf("%d pings at once", c.mostPings)
			}
		})

		for _, m := range c.clients {
			m.Status = serf.StatusFailed
			c.view.Reap(m)
		}
		c.have("", time.Second, "gossip forgot them")
	})
}

// Serf remembers the leave of a member that it has pruned. If that member returns, it is leaving at its join event, and becomes alive
// without another event.
func TestMembersThatReturnAfterAPrune(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLargePool(t)
		c.clients = c.clients[:3]
		c.become(serf.StatusLeaving, serf.EventMemberJoin, 0)
		c.have("", 200*time.Millisecond, "they joined as leaving")
		for _, m := range c.clients {
			c.view.Know(m)
		}
		c.have(wire.HealthPassing, 5*time.Second, "their join intent")
	})
}

func TestANewLeaderWritesManyMembersAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLargePool(t)
		for _, m := range c.clients {
			c.view.Know(m)
		}
		c.nodes[0].Duties.Restored()
		begun := time.Now()
		c.nodes[0].Put(t, "key", "value")
		if took := time.Since(begun); took > 200*time.Millisecond { // of the fake clock
			t.Errorf("a write waited for %s", took)
		}
		c.have(wire.HealthPassing, time.Second, "the duties began")
	})
}

// Queries are woken for each round, and not for each event.
func TestEventsThatFollowEachOtherShareARound(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newLargePool(t)
		c.raftDelay.Store(0)
		woken := make(chan int)
		go func() {
			moments := map[time.Time]bool{}
			state.Await(t.Context(), c.nodes[0].State, func(s *state.Store, ws state.WatchSet) bool {
				moments[time.Now()] = true
				_, nodes := s.Nodes(ws, nil)
				return len(nodes) == len(c.all)+largePoolSize
			})
			woken <- len(moments)
		}()
		c.become(serf.StatusAlive, serf.EventMemberJoin, time.Millisecond)
		if n := <-woken; n > largePoolSize/4 {
			t.Errorf("a query was woken at %d moments for %d events", n, largePoolSize)
		}
	})
}
