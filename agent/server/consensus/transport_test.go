package consensus_test

import (
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/consensus"
)

// The follower accepts each snapshot, because it has that state already, and refuses the entries after the snapshot.
//
// What we rely on in Raft: it sends a follower nothing but heartbeats while InstallSnapshot blocks.
// Why: an accepted snapshot resets its backoff, so a follower that refuses entries would get the snapshot every 10 ms.
func TestASnapshotThatDoesNotHelpIsRepeatedSlowly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const size = 16 << 10
		lead, others := frailCluster(t, 3, 0, 5)
		sick := others[0]
		lead.put(t, strings.Repeat("x", size))
		lead.put(t, "in the snapshot")
		allHave(t, "in the snapshot", sick)
		if err := lead.Reload(consensus.Settings{TrailingLogs: 1}); err != nil {
			t.Fatal(err)
		}
		if err := lead.Raft().Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		sick.disk.fail()
		sick.received.Store(0)
		lead.put(t, "refused")
		time.Sleep(30 * time.Second)
		if n := sick.received.Load() / size; n < 5 || n > 20 {
			t.Errorf("in 30 s, the follower got as many bytes as %d snapshots have", n)
		}
		sick.heal()
		healed := time.Now()
		allHave(t, "refused", sick)
		if took := time.Since(healed); took > 11*time.Second {
			t.Errorf("the follower got the entry %s after its disk worked again", took)
		}
	})
}

// Gossip does not know a server that has failed, or that it has not met yet. The Raft configuration has its address.
func TestAVoterThatGossipLacksIsReachedWithoutComplaint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw, log := newNetwork(t), &lines{}
		var servers []*server
		for _, id := range []string{"a", "b", "c"} {
			servers = append(servers, nw.start(id, "", func(c *consensus.Config) {
				nw.expect(3)(c)
				c.Resolve = func(string, string) (string, bool) { return "", false }
				c.Log = hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: log})
			}))
		}
		leader(t, servers...).put(t, "first")
		time.Sleep(time.Second)
		if n := strings.Count(log.tail(math.MaxInt), consensus.ErrUnknownServer.Error()); n > 0 {
			t.Errorf("%d lines say %q", n, consensus.ErrUnknownServer)
		}
	})
}
