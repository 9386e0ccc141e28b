package simulation

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	raftchunking "github.com/hashicorp/go-raftchunking"

	"lictor/agent/server/consensus"
)

// A run has several rounds. In each, faults come at random and overlap. Then they end, and the cluster must recover by itself.
const (
	rounds         = 5
	faultsPerRound = 20
	faultsPerRun   = rounds * faultsPerRound
)

// narrator is the name under which the simulation writes to the story.
const narrator = "SIMULATION"

const timeFormat = "15:04:05.000000"

// cluster is the world of one run.
type cluster struct {
	settings
	folder     string
	log        hclog.Logger // writes the story
	dice       dice
	tally      *tally
	network    *network
	appliedLog *appliedLog
	history    *history
	invariants *invariants
	status     chan<- int // ends the process

	// changing is set while the operator adds or removes a server, and while a server has a flipped bit. Raft survives the loss of
	// the data of a minority only, and of two voters there is none.
	changing atomic.Bool

	recovered     atomic.Bool            // the faults of the round have ended, and the cluster has recovered
	sessionsIndex uint64                 // from this index on, the state has the sessions; set before the first fault
	backup        atomic.Pointer[backup] // the last snapshot that the operator has saved

	mu      sync.Mutex // guards the fields below
	servers []*server  // without those that are gone for good
	built   int        // how many servers there have been
}

// settings are what a seed chooses for a whole run.
type settings struct {
	voters      int
	raft        consensus.Settings
	segmentSize int
	noLogCache  bool
	noPreVote   bool
}

// chooseSettings makes files and logs small, so that rotations, snapshots and truncations are frequent.
func chooseSettings(d dice) settings {
	if *badDayName != "" { // the comparison is about the defaults
		return settings{voters: pick(d, 3, 3, 5)}
	}
	return settings{
		voters: pick(d, 3, 3, 5),
		raft: consensus.Settings{
			Multiplier:        pick(d, 0, 0, 1, 5),
			SnapshotThreshold: pick[uint64](d, 16, 64, 256),
			SnapshotInterval:  pick(d, 2*time.Second, 10*time.Second),
			TrailingLogs:      pick[uint64](d, 4, 32, 128),
		},
		segmentSize: pick(d, 4<<10, 8<<10, 32<<10),
		noLogCache:  d.chance(0.5),
		noPreVote:   d.chance(0.2),
	}
}

// runHere does a run, and ends the process. It cannot return, because Raft leaves goroutines behind that wait for ever.
func runHere(t *testing.T, seed uint64, folder string) {
	story, err := os.Create(filepath.Join(folder, storyFile))
	if err != nil {
		t.Fatal(err)
	}
	raftchunking.ChunkSize = largeValue / 2 // so that some writes have several entries
	status := make(chan int)                // from outside the bubble, so that a profile can be finished
	go func() {
		code := <-status
		pprof.StopCPUProfile()
		os.Exit(code)
	}()
	synctest.Test(t, func(*testing.T) {
		plan := newDice(seed)
		c := &cluster{settings: chooseSettings(plan), dice: plan.split(), tally: newTally(), history: &history{}}
		c.folder, c.status = folder, status
		c.log = hclog.New(&hclog.LoggerOptions{Output: story, TimeFormat: timeFormat})
		c.network = &network{dice: plan.split()}
		c.appliedLog = newAppliedLog(c.history, c.violation)
		c.invariants = newInvariants(c.violation)
		c.say("seed %d: %+v", seed, c.settings)
		c.run(plan)
		c.exit(0)
	})
}

func (c *cluster) run(plan dice) {
	for range c.voters {
		c.addServer()
	}
	c.createSessions()
	if *badDayName != "" {
		c.runBadDay(plan, *badDayName)
		return
	}
	for range rounds {
		c.storm(plan)
		c.checkRecovery()
		if plan.chance(0.3) && allowed(onlyLeaderHangs) {
			c.checkLeaderIsReplaced()
			c.checkRecovery()
		}
	}
	c.checkHistory()
}

// faultsEndWithin limits the wait for the last faults of a round. A command waits for ever on a server that is stuck.
const faultsEndWithin = 30 * time.Minute

// storm injects the faults of a round while clients work. It returns when all faults have ended.
func (c *cluster) storm(plan dice) {
	load, stopLoad := context.WithCancel(context.Background())
	defer stopLoad()
	go c.steadyLoad(load)

	// A round has only some kinds of faults. Many of one kind reach states that an even mix does not.
	var some []kind
	for len(some) < 2 {
		some = slices.DeleteFunc(slices.Clone(kinds), func(k kind) bool { return plan.chance(0.7) || !allowed(k.name) })
	}
	longestPause := pick[time.Duration](plan, 1, 3, 8) * c.heartbeatTimeout()
	var faults sync.WaitGroup
	for range faultsPerRound {
		k := pick(plan, some...)
		f := &fault{cluster: c, dice: plan.split(), name: k.name, length: plan.between(c.heartbeatTimeout()/10, 6*c.heartbeatTimeout())}
		if plan.chance(0.7) { // most faults are of interest only if there is a leader
			eventually(3*c.heartbeatTimeout(), func() bool { return c.leader() != nil })
		}
		go c.burst(6)
		time.Sleep(plan.between(10*time.Microsecond, 20*time.Millisecond))
		faults.Go(func() { k.inject(f) })
		time.Sleep(plan.between(5*time.Millisecond, longestPause))
	}
	stuck := time.AfterFunc(faultsEndWithin, func() { c.violation("a fault or a command of the operator has not ended in %s", faultsEndWithin) })
	defer stuck.Stop()
	faults.Wait()
}

func allowed(kind string) bool { return !slices.Contains(strings.Split(*without, ","), kind) }

// heartbeatTimeout is the time after which a follower misses its leader. The lengths of faults are multiples of it.
func (c *cluster) heartbeatTimeout() time.Duration {
	return c.raft.ElectionTimeout()
}

func (c *cluster) say(format string, args ...any) {
	c.log.Named(narrator).Info(fmt.Sprintf(format, args...))
}

// violation ends the run at once, so that the end of the story shows the cause.
func (c *cluster) violation(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	fmt.Println(text)
	c.say("VIOLATION: %s", text)
	if f, err := os.Create(filepath.Join(c.folder, "goroutines.txt")); err == nil {
		pprof.Lookup("goroutine").WriteTo(f, 1)
	}
	c.exit(1)
}

func (c *cluster) exit(status int) {
	must(c.tally.save(filepath.Join(c.folder, resultFile)))
	for { // this send is not durable, so the simulated clock stands still
		c.status <- status
	}
}

// must is for errors of the real machine, which say nothing about the product.
func must(err error) {
	if err != nil {
		panic(fmt.Errorf("the simulation itself has failed: %w", err))
	}
}

// eventually reports whether done becomes true within a limit.
func eventually(limit time.Duration, done func() bool) bool {
	for end := time.Now().Add(limit); !done(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}
