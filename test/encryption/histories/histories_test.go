// Package histories takes clusters of whole agents through random events, and checks three promises after each event:
//
//  1. When evict has exited with 0, no file of the evicted machine gives access, at once and later.
//  2. No member goes back to an earlier trust statement, or accepts a revoked certificate again, without a join token.
//  3. Each honest member is back: by itself, or with the join token that it was told to get.
//
// A thief is an unmodified agent that runs on the files of an evicted machine. It must read no new data, and have no current gossip key.
// An honest agent must read new data and be alive in gossip, also if an evicted server is first in its retry_join. The seed and the exit
// statuses of evict decide the events. Timing, and which server leads, can differ between two runs. A failure prints the seed, the events
// and the logs.
//
// TestHistories has admissions, stops, kills, starts, new leaders, new gossip keys and CAs, evictions, restores, renames, new addresses,
// copied data directories and jumps of the clock. The servers keep a quorum except during restarts, and no member gets a second token.
//
// TestDisasters has partitions, revocations, forced evictions, two thefts at once, evictions in two datacenters that are apart, peers.json,
// a stolen majority, older disks and restores into a new cluster. One cluster in four denies by default, and has clients with auto_encrypt
// and auto_config. After a recovery, the operator repeats the evictions that the servers have forgotten.
//
//	make test-histories                        300 histories of 12 events; make test has two short ones
//	make test-disasters                        60 with disasters
//	make test-histories SEED=17 HISTORIES=1    repeats one
//	make test-disasters SEED=17 DISASTERS=1    repeats one with disasters
//
// One history in four has a second datacenter. No history evicts a majority of the servers that a stopped agent knows. Thieves forge
// nothing. A clock jumps only at the start of an agent, and only on linux/amd64.
package histories

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
)

var (
	firstSeed    = flag.Uint64("seed", 1, "the seed of the first history")
	historyCount = flag.Uint64("histories", 4, "the number of histories")
	eventCount   = flag.Int("events", 12, "the number of random events in each history")
	logFolder    = flag.String("logs", "", "a folder for the complete logs of the histories that fail")
	within       = flag.Duration("within", harness.Patience-10*time.Second, "a shorter limit for each wait, for an idle machine")
)

// With -short, the test runs the first shortEvents events of shortSeeds. In one history, a client misses the eviction of a server.
// In the other, the leader restarts while it evicts a client. Choose the seeds again if the kinds or weights of events change.
var shortSeeds = []uint64{9, 20}

const shortEvents = 2

func TestMain(m *testing.M) {
	harness.ShareMachine()
	os.Exit(harness.Main(m))
}

func TestHistories(t *testing.T) {
	seeds, length := shortSeeds, shortEvents
	var clocks *harness.Clocks
	if !testing.Short() {
		seeds, length = nil, *eventCount
		for n := range *historyCount {
			seeds = append(seeds, *firstSeed+n)
		}
		if runtime.GOOS == "linux" && runtime.GOARCH == "amd64" {
			clocks = harness.WrongClocks(t)
		}
	}
	for _, seed := range seeds {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			t.Parallel()
			t.Logf("to repeat: make test-histories SEED=%d HISTORIES=1 EVENTS=%d", seed, length)
			h := newHistory(t, seed, clocks)
			h.createCluster()
			for range length {
				h.oneOf(h.events())
				h.checkPromises()
			}
			h.finish()
		})
	}
}

// The checks of the first promise must notice a thief who has access.
func TestThiefHasAccessWithoutEviction(t *testing.T) {
	h := newHistory(t, 1, nil)
	h.createWithAuthority(1)
	victim := h.admit(asClient)
	h.awaitHonestMembers()
	h.stop(victim, syscall.SIGKILL)
	thief := h.steal(victim)
	h.launch(thief, addresses(h.servers()))
	h.await("the thief to have access", func() error {
		reads, file := h.thiefReads(thief), h.fileWithGossipKey(thief)
		if !reads || file == "" {
			return fmt.Errorf("reads: %v, file with the gossip key: %q", reads, file)
		}
		return nil
	})
}
