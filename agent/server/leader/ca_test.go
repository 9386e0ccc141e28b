package leader_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"lictor/agent/server/consensus"
	"lictor/agent/server/leader"
	"lictor/agent/server/servertest"
	"lictor/agent/trust/authority"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

// The first attempt to make the CA fails, because the disk is full, say. The leader tries again.
func TestCAIsMadeLater(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		var tries atomic.Int32
		n := c.First(func(_ *consensus.Config, lc *leader.Config) {
			lc.CARoot = func() (*wire.CARoot, error) {
				if tries.Add(1) < 3 {
					return nil, errors.New("the disk is full")
				}
				return authority.New("", "").LoadOrCreate()
			}
		})
		expect.Eventually(t, "the cluster has a CA", func() bool {
			_, list := n.State().CARoots(nil)
			return len(list) == 1
		})
	})
}

// The first leader creates the cluster's CA. The next leader keeps it, although it could
// create another one.
func TestLeadersKeepTheCA(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewRaftCluster(t)
		var made atomic.Int32
		n := c.First(func(_ *consensus.Config, lc *leader.Config) {
			lc.CARoot = func() (*wire.CARoot, error) {
				made.Add(1)
				return authority.New("", "").LoadOrCreate()
			}
		})
		roots := func() []*wire.CARoot {
			_, list := n.State().CARoots(nil)
			return list
		}
		expect.Eventually(t, "the cluster has a CA", func() bool { return len(roots()) == 1 })
		first := roots()[0]
		n.Duties.Restored()
		expect.Eventually(t, "the duties begin anew", func() bool { return strings.Count(n.Log.String(), "this server is now the leader") == 2 })
		n.Duties.Restored() // the duties restart only after the first round has ended
		expect.Eventually(t, "the duties begin anew", func() bool { return strings.Count(n.Log.String(), "this server is now the leader") == 3 })
		if now := roots(); len(now) != 1 || now[0].ID != first.ID || made.Load() != 1 {
			t.Errorf("%d CAs were made; the cluster has %+v, want %s", made.Load(), now, first.ID)
		}
	})
}
