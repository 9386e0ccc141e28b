//go:build linux && mixes

package mixes

import (
	"context"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"lictor/test/harness"
)

const (
	// holdTime is how long all loads are in place before the data changes.
	holdTime = 8 * time.Second
	// patience is how long a caller waits for an answer, or for a change to show. A run that serves everyone never waits that long.
	patience = time.Minute
	// The server freezes for freezeTime, when the last change is changeAge old.
	freezeTime, changeAge = 4 * time.Second, 10 * time.Second
)

// callers are the users of one load in one run. Each function is a step of the run, and may be nil.
type callers struct {
	*tally
	// store writes a version of the load's data. The first version is 1.
	store func(version int)
	// start returns when the callers are in place.
	start func()
	// catchUp returns when the callers have seen the current version, or have given up.
	catchUp func()
	// whileFrozen begins when the server has stopped.
	whileFrozen func()
	// finish returns when the last caller has its result.
	finish func()
	// release is finish for callers that get in the way of others. It comes last, so that it cannot rescue a request that hangs.
	release func()
}

// run is one mix with one program.
type run struct {
	t              *testing.T
	ctx            context.Context // ends with the run
	program        program
	cluster        *harness.Cluster
	server, client *harness.Agent
	ca             *harness.CA
	operator       *api // changes the data at the server
	loads          []callers
	writes         *tally // includes the changes of all loads
	background     sync.WaitGroup

	version   atomic.Int64 // of the data that is stored, or being stored
	changedAt time.Time    // when that version was complete
	faulted   atomic.Bool  // the fault has begun
	lastHost  atomic.Int64
}

// extent says how far a run goes.
type extent int

const (
	toTheEnd      extent = iota
	untilOutgrown        // it stops once the program has outgrown its share of the machines
)

// measure runs a mix in a subtest.
func measure(t *testing.T, m mix, p program, e extent) result {
	res := result{program: p}
	completed := false
	t.Run(p.name, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		r := &run{t: t, ctx: ctx, program: p, writes: newTally(0)}
		defer r.background.Wait()
		defer cancel()

		r.startCluster(m.machines)
		r.every(50*time.Millisecond, func() {
			res.peak = pair{raisePeak(res.peak.server, r.server), raisePeak(res.peak.client, r.client)}
			if e == untilOutgrown && !res.peak.fits(m.machines, p.share) {
				cancel()
			}
		})
		if scores := r.steps(m); ctx.Err() == nil {
			res.scores = scores
		}
		completed = true
	})
	if !completed {
		t.Fatalf("the run with %s has no result", p.name)
	}
	return res
}

func (r *run) steps(m mix) (scores []score) {
	finishEssentials := r.startEssentials()
	for i, size := range m.sizes() {
		r.loads = append(r.loads, m.parts[i].plan(r, size))
	}
	r.change()
	for _, l := range r.loads {
		call(l.start)
	}
	r.sleep(holdTime)
	r.change()
	r.inAllLoads(func(l callers) { call(l.catchUp) })
	if m.fault != nil {
		m.fault(r)
		r.change()
		r.inAllLoads(func(l callers) { call(l.catchUp) })
	}
	r.inAllLoads(func(l callers) { call(l.finish) })
	essential := finishEssentials()
	r.inAllLoads(func(l callers) { call(l.release) })

	for i, l := range r.loads {
		scores = append(scores, l.score(m.parts[i].name))
	}
	return append(scores, essential...)
}

// change stores the next version of all data.
func (r *run) change() {
	version := int(r.version.Add(1))
	for _, l := range r.loads {
		if l.store != nil {
			l.store(version)
		}
	}
	r.changedAt = time.Now()
}

func freezeServer(r *run) {
	r.sleep(time.Until(r.changedAt.Add(changeAge)))
	r.faulted.Store(true)
	harness.Must(r.t, r.server.Signal(syscall.SIGSTOP))
	var asking sync.WaitGroup
	defer asking.Wait()
	asking.Go(func() { r.inAllLoads(func(l callers) { call(l.whileFrozen) }) })
	r.sleep(freezeTime)
	harness.Must(r.t, r.server.Signal(syscall.SIGCONT))
}

// restartUnderLimits restarts the server with a read rate whose burst is too small for all the watches and cache entries that come back.
func restartUnderLimits(r *run) {
	if !r.program.isConsul {
		r.server.Set(harness.Keys{"limits": harness.Keys{
			"request_limits": harness.Keys{"mode": "enforcing", "read_rate": 60, "write_rate": 60},
		}})
	}
	r.faulted.Store(true)
	_, err := r.server.Stop(syscall.SIGTERM)
	harness.Must(r.t, err)
	harness.Must(r.t, r.server.Start())
}

func (r *run) inAllLoads(step func(callers)) {
	var steps sync.WaitGroup
	for _, l := range r.loads {
		steps.Go(func() { step(l) })
	}
	steps.Wait()
}

func call(step func()) {
	if step != nil {
		step()
	}
}

// every calls f in the background, with a pause after each call, until the run ends.
func (r *run) every(pause time.Duration, f func()) {
	r.background.Go(func() {
		for f(); r.sleep(pause); {
			f()
		}
	})
}

// sleep is for durations that are inputs of the test. It returns false if the run has ended.
func (r *run) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-r.ctx.Done():
		return false
	}
}
