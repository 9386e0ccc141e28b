package random_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/test/consul"
)

// A history is a sequence of the calls that programs make to their agent, with what Consul shows after each call. An author makes it up
// while it runs on a new cluster of Consul. Then a new cluster of Lictor gets the same calls, and must show the same: through the agent that
// was called, through its server, and in DNS. After a call to the API, it must do so at once.
//
// Histories leave out the loss of a server, and calls at the same time.
type history struct {
	Name   string
	Timers []time.Duration // ttlTimers or reaperTimers
	Steps  []step
}

const historyCount, historyLength = 12, 100

// TestHistories compares new histories. It takes the flags of this package: a round is a history.
func TestHistories(t *testing.T) {
	t.Parallel()
	h := newHistories(t, consul.Find(t))
	h.each(t, historyCount**times, func(t *testing.T, round int) {
		h.replay(t, h.write(t, round, ttlTimers[1:], func(a *author) { a.improvise(historyLength) }))
	})
	h.needVariety(t)
}

// histories writes histories with Consul, and replays them with Lictor. Its methods may be called from several goroutines.
type histories struct {
	release  consul.Release
	judge    *consul.Judge
	programs *programs

	mu            sync.Mutex // guards the fields below
	passed, calls int
	counts        map[string]int // the steps of each kind, and their effects
}

func newHistories(t *testing.T, release consul.Release) *histories {
	return &histories{release: release, judge: consul.NewJudge(t, release, historyReasons), programs: startPrograms(t), counts: map[string]int{}}
}

// each runs n subtests, a few at a time. They mostly wait for checks and timers.
func (h *histories) each(t *testing.T, n int, test func(t *testing.T, round int)) {
	slots := make(chan struct{}, 6)
	var running sync.WaitGroup
	for round := 1; round <= n; round++ {
		if *only != 0 && *only != round {
			continue
		}
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			t.Run(fmt.Sprint(round), func(t *testing.T) { test(t, round) })
		})
	}
	running.Wait()
}

// write returns the history that plot produces with Consul.
func (h *histories) write(t *testing.T, round int, timers []time.Duration, plot func(*author)) history {
	written := history{Name: fmt.Sprintf("-seed=%d -round=%d", *seed, round), Timers: timers}
	h.perform(t, h.release.Program, written, func(p *player) error {
		a := newAuthor(dice{rand.New(rand.NewPCG(*seed, uint64(round)))}, p)
		plot(a)
		written.Steps = p.played
		return a.err
	})
	return written
}

// replay fails the test unless Lictor shows what Consul has shown.
func (h *histories) replay(t *testing.T, written history) {
	var tooSlow int
	h.perform(t, "", written, func(p *player) error {
		for _, s := range written.Steps {
			if err := p.replay(s); err != nil {
				return err
			}
		}
		tooSlow = p.tooSlow
		return nil
	})
	h.count(written, tooSlow)
}

// perform calls play with a new cluster of a program, and does so again with a longer timer if play misses a deadline.
func (h *histories) perform(t *testing.T, program string, written history, play func(*player) error) {
	for i, timer := range written.Timers {
		p := newPlayer(t, h, program, timer)
		err := play(p)
		p.cluster.Close()
		switch {
		case err == nil:
			return
		case errors.Is(err, errLate) && i+1 < len(written.Timers):
			t.Logf("with a timer of %s: %v", timer, err)
		default:
			t.Fatalf("%v\nin the history %s, after these steps:\n%s", err, written.Name, listSteps(p.played))
		}
	}
}

func listSteps(steps []step) string {
	var list strings.Builder
	for i, s := range steps {
		fmt.Fprintf(&list, "%3d %s\n", i+1, s)
	}
	return list.String()
}

// count adds the steps of a history to the counts, with their effects.
func (h *histories) count(passed history, tooSlow int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.passed, h.calls = h.passed+1, h.calls+len(passed.Steps)
	h.counts["a call is too slow for a read at once"] += tooSlow
	var before view
	for _, s := range passed.Steps {
		after := before.with(s.Changes)
		h.counts[s.Kind]++
		for _, effect := range effects(s, before, after) {
			h.counts[effect]++
		}
		before = after
	}
}

const reaped = "the reaper removes a service"

// effects names the events of a step that needVariety looks for.
func effects(s step, before, after view) (names []string) {
	for key := range s.Changes {
		kind, _, _ := strings.Cut(key, ": ")
		old, now := before[key], after[key]
		switch {
		case kind == inCatalog+checks && old != nil && now != nil && old["Status"] != now["Status"]:
			names = append(names, "a check changes its status")
			if s.Kind == waiting {
				names = append(names, "a TTL runs out")
			}
		case kind == sessions && now == nil && s.Kind != destroying:
			names = append(names, "a session is invalidated")
		case kind == lockedKeys && old["Session"] != now["Session"]:
			names = append(names, "a lock is acquired or lost")
		case kind == inDNS:
			names = append(names, "a DNS answer changes")
		case kind == inAgent+services && now == nil && s.Kind == waiting:
			names = append(names, reaped)
		}
	}
	return names
}

func (h *histories) logCounts(t *testing.T) {
	var table strings.Builder
	for _, name := range slices.Sorted(maps.Keys(h.counts)) {
		fmt.Fprintf(&table, "\n%6d %s", h.counts[name], name)
	}
	t.Logf("Lictor has passed %d histories with %d calls:%s", h.passed, h.calls, &table)
}

// needVariety fails the test if the histories were so dull that any program would pass.
func (h *histories) needVariety(t *testing.T) {
	h.logCounts(t)
	if t.Failed() || *only != 0 {
		return
	}
	perHundredCalls := map[string]int{
		"a check changes its status": 6, "a DNS answer changes": 6, "a session is invalidated": 2, "a lock is acquired or lost": 1,
	}
	for name, share := range perHundredCalls {
		if least := share * h.calls / 100; h.counts[name] < least {
			t.Errorf("%s only %d times, want at least %d", name, h.counts[name], least)
		}
	}
	for _, name := range []string{"a TTL runs out", rotating, reloading, restarting} {
		if h.counts[name] == 0 {
			t.Errorf("no history has this: %s", name)
		}
	}
}

var historyReasons = []consul.Reason{
	{
		Request: `PUT /v1/agent/.*`, Where: `answer`, Consul: `"(200|500)"`, Lictor: `"404"`, Before: described,
		Why: "later releases of Consul answer 404 for what does not exist",
	},
}
