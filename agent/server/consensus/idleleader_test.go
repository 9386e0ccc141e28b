package consensus_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"lictor/agent/server/consensus"
)

func idleTrio(t *testing.T, threshold time.Duration) (lead, follower *server) {
	nw := newNetwork(t)
	var all []*server
	for i := range 3 {
		all = append(all, nw.start(fmt.Sprint("server-", i), "", func(c *consensus.Config) {
			nw.expect(3)(c)
			c.LastContactThreshold = func() time.Duration { return threshold }
		}))
	}
	lead = leader(t, all...)
	time.Sleep(5 * time.Second)
	return lead, all[(slices.Index(all, lead)+1)%len(all)]
}

// The figures include Raft's heartbeats, of which there are up to two a second.
//
// What we rely on in Raft: it asks for a pipeline after each accepted message, before it starts CommitTimeout.
// Why: an idle leader pauses there. Raft has one timer for a new commit index and for a known one.
func TestIdleLeaderSendsFewMessages(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		threshold, longestSilence time.Duration
		mostPerSecond             int
	}{
		{100 * time.Millisecond, 100 * time.Millisecond, 15},
		{200 * time.Millisecond, 150 * time.Millisecond, 10},
		{time.Minute, 150 * time.Millisecond, 10},
	} {
		synctest.Test(t, func(t *testing.T) {
			const seconds = 5
			_, follower := idleTrio(t, row.threshold)
			arrivals := map[time.Time]bool{}
			for range seconds * 1000 {
				time.Sleep(time.Millisecond)
				arrivals[follower.Raft().LastContact()] = true
				if silence := max(follower.LastContact(), follower.Age()); silence > row.longestSilence {
					t.Fatalf("threshold %s: the leader is silent for %s", row.threshold, silence)
				}
			}
			if len(arrivals) > seconds*row.mostPerSecond {
				t.Errorf("threshold %s: %d messages in %d s", row.threshold, len(arrivals), seconds)
			}
		})
	}
}

func TestIdlePauseDelaysNoWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, follower := idleTrio(t, time.Minute)
		random := rand.New(rand.NewPCG(1, 2))
		for i := range 200 {
			time.Sleep(time.Duration(random.IntN(300)) * time.Millisecond)
			begun := time.Now()
			lead.put(t, "entry")
			if took := time.Since(begun); took > 0 {
				t.Fatalf("write %d has waited for %s", i, took)
			}
			time.Sleep(50 * time.Millisecond)
			synctest.Wait()
			if got := len(follower.fsm.all()); got != i+1 {
				t.Fatalf("the follower has applied %d of %d writes", got, i+1)
			}
		}
	})
}

func TestIdlePauseDelaysNoTransfer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		lead, follower := idleTrio(t, time.Minute)
		for follower.Age() > time.Millisecond { // until a pause has just begun
			time.Sleep(time.Millisecond)
		}
		begun := time.Now()
		if err := lead.TransferLeadership(t.Context(), follower.cfg.NodeID); err != nil || time.Since(begun) > 50*time.Millisecond {
			t.Errorf("the transfer has taken %s: %v", time.Since(begun), err)
		}
	})
}
