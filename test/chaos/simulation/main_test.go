// Package simulation runs the real consensus, Raft, raft-wal, fsm and state of three or five servers on a simulated clock, network
// and disk. It injects faults while clients use keys and locks, and checks what docs/reference/data.md promises.
//
//	go test ./test/chaos/simulation                some hundred faults, part of make test-agents
//	make simulate FAULTS=100000 SEED=1             a long run on all processors
//
// A run has one seed, one cluster and one process, so that a panic or a deadlock in the product is a result like any other. The seed
// chooses the settings, and the kinds, times and lengths of the faults. It does not choose the order in which Go runs goroutines,
// so a failure may need several runs of its seed to come back.
//
// Start with run_test.go. The table of faults is in faults_test.go, and the checks are in checks_test.go, appliedlog_test.go,
// history_test.go, linearize_test.go and invariants_test.go. waiting_test.go compares with a cluster that only waits.
// Gossip, RPC, TLS and autopilot are not simulated: test/chaos has whole agents.
//
// # A run
//
// A run has five rounds of twenty faults that overlap. After each round the cluster must recover by itself. Beside the promises, the run
// checks that no term falls, and that an index and a term name one entry. 100,000 faults take about ten minutes on two processors.
//
// The files are real ones in memory, behind storage.Wrappers, which delay and fail writes, and take back what was not synced when the
// power fails. A transaction of bbolt and the completion of a snapshot count as atomic, and raft.db is not simulated.
//
// A run that fails prints its seed, its faults, the end of the servers' logs, and the command that repeats it. It keeps a folder with the
// whole logs, the servers' files and the goroutines. To go on after a failure, and leave out some kinds of faults:
//
//	go test ./test/chaos/simulation -v -faults 5000 -keep-going -without=restore,flipped-bit
//
// # No worse than waiting
//
// The same pauses, stalls and deaths hit a cluster with default settings and a passive one, which has Consul's timers and never resigns.
// Over SEEDS seeds of each fault on each speed of disks, the first must have no more time without a leader and no more failed requests. The
// margin for chance is 50 ms and one request for each fault. A single fault can still end just after an election has begun. The timers of
// a paused server go on here.
//
// # Changing package consensus
//
// Its code must not hold a mutex while it waits for the network or for a write of Wrappers.Log: the simulated clock would stand still, and
// the run would fail after five minutes.
//
// To check that the simulation finds faults, take a correction out. Each of these should fail within some hundred faults:
//
//   - If the log does not finish a rotation after a crash, a voter does not follow.
//   - If resign does nothing, no write succeeds within 5 s after the leader's disk hangs.
//   - If SetHeartbeatHandler installs Raft's handler, a term falls.
//   - If TransferLeadership calls Raft's transfer, no write succeeds within a minute.
package simulation

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

var (
	wantedFaults = flag.Int("faults", 200, "start runs until they have had this many faults")
	firstSeed    = flag.Uint64("seed", 1, "the seed of the first run; the next runs count up from it")
	sameSeed     = flag.Bool("again", false, "give all runs the same seed")
	keepGoing    = flag.Bool("keep-going", false, "go on after a run has failed")
	without      = flag.String("without", "", "kinds of faults to leave out, with commas between them")
	runFolder    = flag.String("folder", "", "do one run in this process, with its files in this folder")
)

// Files in the folder of a run.
const (
	storyFile  = "story.log"   // the faults and the logs of all servers, in the order of simulated time
	resultFile = "result.json" // a tally
)

// runTimeout is the real time after which a run prints its goroutines and fails. The simulated clock stands still for ever if a
// goroutine waits for a mutex whose holder waits for the clock.
const runTimeout = 5 * time.Minute

func TestSimulation(t *testing.T) {
	if *runFolder != "" {
		runHere(t, *firstSeed, *runFolder)
		return
	}
	c := &campaign{t: t, total: newTally(), nextSeed: *firstSeed, begun: time.Now()}
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(c.work)
	}
	workers.Wait()
	t.Logf("%d runs, %d failed, %d faults, in %s\n%s", c.runs, c.failed, c.total.faults(), time.Since(c.begun).Round(time.Second), c.total)
}

// campaign is a series of runs.
type campaign struct {
	t     *testing.T
	begun time.Time

	mu                    sync.Mutex // guards the fields below
	nextSeed              uint64
	running, runs, failed int
	total                 *tally
}

// work does one run after the other, until there have been enough faults.
func (c *campaign) work() {
	for {
		seed, ok := c.take()
		if !ok {
			return
		}
		result, err := runInChild(seed)
		c.finish(seed, result, err)
	}
}

func (c *campaign) take() (seed uint64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	enough := c.total.faults()+c.running*faultsPerRun >= *wantedFaults
	giveUp := c.failed > 0 && !*keepGoing
	if enough || giveUp {
		return 0, false
	}
	seed = c.nextSeed
	if !*sameSeed {
		c.nextSeed++
	}
	c.running++
	return seed, true
}

func (c *campaign) finish(seed uint64, result *tally, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running--
	c.runs++
	c.total.merge(result)
	if err != nil {
		c.failed++
		again := fmt.Sprintf("go test ./test/chaos/simulation -seed %d -again -faults %d -without=%s", seed, 20*faultsPerRun, *without)
		c.t.Errorf("seed %d failed, after %d faults of all runs: %v\nTo repeat this seed until it fails: %s", seed, c.total.faults(), err, again)
	}
	if c.runs%100 == 0 {
		c.t.Logf("%d faults after %s", c.total.faults(), time.Since(c.begun).Round(time.Second))
	}
}

// runInChild does a run in a process of its own. If the run fails, the error has its story, and its folder stays.
func runInChild(seed uint64, flags ...string) (*tally, error) {
	result := newTally()
	folder, err := os.MkdirTemp(fastFolder(), fmt.Sprintf("lictor-simulation-%d-", seed))
	if err != nil {
		return result, err
	}
	child := exec.Command(os.Args[0], "-test.run=^TestSimulation$", "-test.timeout="+runTimeout.String(),
		fmt.Sprint("-seed=", seed), "-without="+*without, "-folder="+folder)
	child.Args = append(child.Args, flags...)
	// On one processor the goroutines take turns without waking threads, which is several times faster.
	child.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=400")
	output, failure := child.CombinedOutput()
	b, err := os.ReadFile(filepath.Join(folder, resultFile))
	if err == nil {
		err = json.Unmarshal(b, result)
	}
	if failure == nil && err == nil {
		return result, os.RemoveAll(folder)
	}
	story := summary(filepath.Join(folder, storyFile))
	return result, fmt.Errorf("%s\n%s\nThe whole story and the servers' files are in %s", output, story, folder)
}

// fastFolder returns a folder in memory, or "" for the usual temporary folder. The libraries sync their real files.
func fastFolder() string {
	const shared = "/dev/shm"
	trialDir, err := os.MkdirTemp(shared, "lictor-")
	if err != nil {
		return ""
	}
	os.Remove(trialDir)
	return shared
}

// summary returns the faults of a story, and its end.
func summary(file string) string {
	const lastLines = 60
	b, err := os.ReadFile(file)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(string(b), "\n")
	end := strings.Join(lines[max(0, len(lines)-lastLines):], "\n")
	faults := slices.DeleteFunc(lines, func(line string) bool { return !strings.Contains(line, " "+narrator+": ") })
	return fmt.Sprintf("The faults:\n%s\n\nThe end of the servers' logs:\n%s", strings.Join(faults, "\n"), end)
}

// tally has the figures of one run, or of many. Its methods may be called from any goroutine.
type tally struct {
	mu      sync.Mutex                // guards the fields below
	Counts  map[string]map[string]int // by group and name
	Longest map[string]time.Duration  // in simulated time
}

// Groups of counts.
const (
	groupFaults     = "faults"
	groupOperations = "operations of clients"
	groupEvents     = "events"
)

func newTally() *tally {
	counts := map[string]map[string]int{groupFaults: {}, groupOperations: {}, groupEvents: {}}
	return &tally{Counts: counts, Longest: map[string]time.Duration{}}
}

func (t *tally) count(group, name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.Counts[group][name]++
}

func (t *tally) measure(name string, d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.Longest[name] = max(t.Longest[name], d)
}

// merge adds the figures of a run that has ended.
func (t *tally) merge(run *tally) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for group, counts := range run.Counts {
		for name, n := range counts {
			t.Counts[group][name] += n
		}
	}
	for name, d := range run.Longest {
		t.Longest[name] = max(t.Longest[name], d)
	}
}

func (t *tally) faults() (sum int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, n := range t.Counts[groupFaults] {
		sum += n
	}
	return sum
}

func (t *tally) save(file string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	b, err := json.Marshal(t)
	if err != nil {
		return err
	}
	return os.WriteFile(file, b, 0o600)
}

func (t *tally) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	var b strings.Builder
	for _, group := range []string{groupFaults, groupOperations, groupEvents} {
		fmt.Fprintf(&b, "%s:\n", group)
		for _, name := range slices.Sorted(maps.Keys(t.Counts[group])) {
			fmt.Fprintf(&b, "%10d  %s\n", t.Counts[group][name], name)
		}
	}
	b.WriteString("longest times, simulated:\n")
	for _, name := range slices.Sorted(maps.Keys(t.Longest)) {
		fmt.Fprintf(&b, "%9.1fs  %s\n", t.Longest[name].Seconds(), name)
	}
	return b.String()
}
