package simulation

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"lictor/internal/flight"
	"lictor/internal/sleep"
)

// This file has the second verdict: acting must be no worse than waiting. Two clusters with default settings get the same faults. One is
// passive: it has Consul's timers, no failure detector of its own, and no leader resigns.

var (
	comparedSeeds = flag.Uint64("seeds", 0, "compare with a passive cluster, with this many seeds for each kind of fault")
	badDayName    = flag.String("bad-day", "", "with -folder: the only kind of fault of this run")
	passive       = flag.Bool("passive", false, "with -bad-day: the cluster is passive")
)

// Counts in groupEvents.
const (
	leaderlessTicks = "ticks without a leader"
	failedRequests  = "failed requests"
	termsBegun      = "terms"
)

const (
	faultsPerBadDay = 4
	tick            = 50 * time.Millisecond
	requestEvery    = 500 * time.Millisecond
	holdTimeout     = 7 * time.Second // the default of rpc_hold_timeout
	slowestWrite    = 10              // in syncs: a write waits for those before it, so slow disks alone must not make it fail
	// aftermath is how long a cluster is watched after a fault. Its disks stay as slow as they were.
	aftermath = 30 * time.Second
)

func TestNoWorseThanWaiting(t *testing.T) {
	if *comparedSeeds == 0 {
		t.Skip("make simulate runs it")
	}
	for _, day := range badDays() {
		t.Run(day.name(), func(t *testing.T) {
			t.Parallel()
			acting, waiting := sumOverSeeds(t, day, false), sumOverSeeds(t, day, true)
			t.Logf("%-36s without a leader %6.1f s / %6.1f s, failed requests %4d / %4d, terms %3d / %3d", day.name(),
				float64(acting[leaderlessTicks])*tick.Seconds(), float64(waiting[leaderlessTicks])*tick.Seconds(),
				acting[failedRequests], waiting[failedRequests], acting[termsBegun], waiting[termsBegun])
			// A seed does not fix the time of each sync and packet, so a fault may end one tick or one request later.
			margin := int(*comparedSeeds) * faultsPerBadDay
			for _, harm := range []string{leaderlessTicks, failedRequests} {
				if acting[harm] > waiting[harm]+margin {
					t.Errorf("%d %s, and %d in the passive cluster", acting[harm], harm, waiting[harm])
				}
			}
		})
	}
}

// sumOverSeeds does one run for each seed, and returns the sums of groupEvents.
func sumOverSeeds(t *testing.T, day badDay, passive bool) map[string]int {
	sums := map[string]int{}
	for i := range *comparedSeeds {
		seed := *firstSeed + i
		result, err := runInChild(seed, "-bad-day="+day.name(), fmt.Sprint("-passive=", passive))
		if err != nil {
			t.Fatalf("seed %d, passive %t: %v", seed, passive, err)
		}
		for event, count := range result.Counts[groupEvents] {
			sums[event] += count
		}
	}
	return sums
}

// badDay is one kind of fault on one kind of disks.
type badDay struct {
	upset
	disks diskSpeed
}

func (d badDay) name() string { return d.kind + "@" + d.disks.name }

// diskSpeed says how long a sync takes on all servers.
type diskSpeed struct {
	name        string
	least, most time.Duration
}

var diskSpeeds = []diskSpeed{
	{"fast", 0, 0},
	{"busy", 20 * time.Millisecond, 80 * time.Millisecond},
	{"sluggish", 100 * time.Millisecond, 300 * time.Millisecond},
	{"throttled", 300 * time.Millisecond, time.Second},
	{"crawling", 1500 * time.Millisecond, 1700 * time.Millisecond},
}

// upset is a fault with a length between shortest and longest.
type upset struct {
	kind              string
	shortest, longest time.Duration
	inject            func(f *fault, leader *server, followers group)
}

var upsets = []upset{
	{"nothing", time.Second, time.Second, func(*fault, *server, group) {}},
	{"leader-pauses", time.Second / 2, 3 * time.Second, func(f *fault, l *server, _ group) { f.pause(group{l}) }},
	{"leader-freezes", 3 * time.Second, 30 * time.Second, func(f *fault, l *server, _ group) { f.pause(group{l}) }},
	{"follower-pauses", time.Second, 15 * time.Second, func(f *fault, _ *server, g group) { f.pause(g[:1]) }},
	{"followers-pause", time.Second / 2, 5 * time.Second, func(f *fault, _ *server, g group) { f.pause(g) }},
	{"servers-apart", time.Second / 2, 15 * time.Second, func(f *fault, _ *server, _ group) { f.separateAll() }},
	{"leader-killed", time.Second, time.Second, func(_ *fault, l *server, _ group) { l.current.Load().mount.crash(kill) }},
	{"all-disks-stall", 2 * time.Second, 40 * time.Second, func(f *fault, _ *server, _ group) { f.stallAllDisks() }},
	{"pause-in-a-stall", 5 * time.Second, 40 * time.Second, func(f *fault, l *server, _ group) {
		short := *f
		short.length = f.dice.between(time.Second, 2*time.Second)
		together(f.stallAllDisks, func() { short.pause(group{l}) })
	}},
	{"followers-disks-stall", 2 * time.Second, 40 * time.Second, func(f *fault, _ *server, g group) {
		g.suffer(f.length, diskFault{stall: forever})
	}},
	{"leaders-disk-stalls", 2 * time.Second, 2 * time.Minute, func(f *fault, l *server, _ group) {
		l.unfit.Store(true)
		defer l.unfit.Store(false)
		l.disk.suffer(f.length, diskFault{stall: forever})
	}},
}

func badDays() (all []badDay) {
	for _, u := range upsets {
		for _, speed := range diskSpeeds {
			all = append(all, badDay{u, speed})
		}
	}
	return all
}

// runBadDay injects one kind of fault several times, each time into a healthy cluster.
func (c *cluster) runBadDay(plan dice, name string) {
	days := badDays()
	day := days[slices.IndexFunc(days, func(d badDay) bool { return d.name() == name })]
	for range faultsPerBadDay {
		time.Sleep(quietTime)
		c.checkRecovery()
		leader, all := c.leader(), group(c.allServers())
		followers := slices.DeleteFunc(c.allServers(), func(s *server) bool { return s == leader.server })
		f := &fault{cluster: c, dice: plan.split(), name: name, length: plan.between(day.shortest, day.longest)}
		warning := plan.between(5*time.Second, 15*time.Second) // for so long before the fault, the disks are slow already
		if day.kind == "leader-killed" && plan.chance(0.5) {
			warning = 0
		}
		watched := warning + f.length + aftermath
		together(
			func() { all.suffer(watched, diskFault{least: day.disks.least, stall: day.disks.most}) },
			func() { c.countHarm(watched, day.disks) },
			func() {
				time.Sleep(warning)
				f.say("%s leads, and the fault begins; its length is %s", leader.server.id, f.length)
				day.inject(f, leader.server, followers)
			},
		)
	}
}

// countHarm sends reads and writes for a time, and counts their failures, the time without a leader, and the terms.
func (c *cluster) countHarm(length time.Duration, disks diskSpeed) {
	read := func(ctx context.Context, p *process) bool { return p.VerifyLeader(ctx) == nil }
	// The writes that arrive while one is under way share the next one. If Raft always had new entries, it would choose at random between
	// them and a commit. On slow disks, that chance would decide about more requests than the fault does.
	var batches flight.Group[*process, bool]
	write := func(_ context.Context, p *process) bool {
		ok, _ := batches.DoFresh(p.life, p, func() (bool, error) { return c.write(p.life, p, input{kind: opPut, key: keys[0]}), nil })
		return ok
	}
	var requests sync.WaitGroup
	defer requests.Wait()
	term := c.highestTerm()
	for elapsed := time.Duration(0); elapsed < length; elapsed += tick {
		if p := c.latestLeader(); p == nil || p.server.unfit.Load() {
			c.tally.count(groupEvents, leaderlessTicks)
		}
		for ; term < c.highestTerm(); term++ {
			c.tally.count(groupEvents, termsBegun)
		}
		if elapsed%requestEvery == 0 {
			requests.Go(func() { c.request(holdTimeout, read) })
			requests.Go(func() { c.request(holdTimeout+slowestWrite*disks.most, write) })
		}
		time.Sleep(tick)
	}
}

// request repeats attempt as an agent would: after a failure, and when the leader has changed.
func (c *cluster) request(timeout time.Duration, attempt func(context.Context, *process) bool) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var asked *process
	var succeeded chan bool
	for sleep.For(ctx, tick) {
		select {
		case ok := <-succeeded:
			if ok {
				return
			}
			asked = nil
		default:
		}
		if p := c.latestLeader(); p != nil && p != asked {
			result := make(chan bool, 1)
			asked, succeeded = p, result
			go func() { result <- attempt(ctx, p) }()
		}
	}
	c.tally.count(groupEvents, failedRequests)
}

// latestLeader returns the leader with the highest term among those that are ready, or nil.
func (c *cluster) latestLeader() (latest *process) {
	for _, p := range c.processes() {
		if p.ReadyForConsistentReads() && (latest == nil || p.Raft().CurrentTerm() > latest.Raft().CurrentTerm()) {
			latest = p
		}
	}
	return latest
}

func (c *cluster) highestTerm() (term uint64) {
	for _, p := range c.processes() {
		term = max(term, p.Raft().CurrentTerm())
	}
	return term
}
