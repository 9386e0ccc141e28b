package api

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

// A lock-delay holds across each change of leader, and ends in time, although the clocks of the servers differ by minutes.
func TestLockDelayWithWrongClocks(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	clocks, c := harness.WrongClocks(t), harness.New(t, t.TempDir())
	for i, off := range []time.Duration{-4 * time.Minute, 0, 4 * time.Minute} {
		s := c.AddServer(fmt.Sprint("s", i+1))
		steady(s)
		clocks.Set(s, off)
	}
	start(t, c, map[string]any{"bootstrap_expect": 3})
	servers := serversOf(c)
	e := &env{Client: connect(t, servers[0]), agent: servers[0], node: "s1"}
	e.ready(t, 3)

	const delay = 10 * time.Second
	session := func() string {
		id, _, err := e.Session().CreateNoChecks(&api.SessionEntry{Node: "s1", LockDelay: delay}, nil)
		harness.Must(t, err)
		return id
	}
	acquire := func(id string) bool {
		ok, _, err := e.KV().Acquire(&api.KVPair{Key: "delayed", Session: id}, nil)
		harness.Must(t, err)
		return ok
	}
	moveLeaderTo := func(s *harness.Agent) {
		harness.Must(t, harness.Poll(s.Name+" to lead", func() error {
			if leader(t, servers, nil) == s {
				return nil
			}
			node, _, err := e.Catalog().Node(s.Name, nil)
			if err == nil && node != nil {
				_, err = e.Operator().RaftLeaderTransfer(node.Node.ID, nil)
			}
			return errors.Join(errors.New("it does not lead"), err)
		}))
	}
	holder := session()
	if !acquire(holder) {
		t.Fatal("a free key could not be locked")
	}
	moveLeaderTo(servers[0])
	for _, successor := range []*harness.Agent{servers[2], servers[0]} { // to a clock that is ahead, and to one that is behind
		next, begun := session(), time.Now()
		_, err := e.Session().Destroy(holder, nil)
		harness.Must(t, err)
		moveLeaderTo(successor)
		harness.Must(t, harness.Poll("the lock-delay to pass", func() error {
			if !acquire(next) {
				return errors.New("refused")
			}
			return nil
		}))
		if took := time.Since(begun); took < delay {
			t.Errorf("%s has locked the key %s after its session had been invalidated", successor.Name, took)
		}
		holder = next
	}
}
