package load

import (
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// A query that begins its wait anew on another server outlasts the deadline of its agent, and fails then. With the usual waits that is
// minutes later. This file finds the fault with short waits: such a query is still waiting at a server when its wait is over.
//
// A query may also be late because it has no server. So the load counts successful rounds instead of time, and then changes the key.
// Only a query that still waits at a server answers at once. Two queries must agree, because one may find its server just then.

const (
	deadlineEvery = time.Second
	shortWait     = 3 * time.Second
	overdueRounds = 5 // after the end of the wait
	wakeRounds    = 2 // after the change of the key
)

// deadlines returns a caller that starts a check of a deadline in each round.
func (u *user) deadlines() func() {
	n, seen := 0, int64(-1)
	return func() {
		rounds := u.rounds.Load()
		if rounds == seen { // the cluster stalls, and requests must not pile up
			return
		}
		n, seen = n+1, rounds
		key := u.key(fmt.Sprint("deadline/", n))
		consistency := []string{"", "", "stale"}[n%3]
		u.callers.Go(func() { u.checkDeadline(key, consistency) })
	}
}

func (u *user) checkDeadline(key, consistency string) {
	if _, err := u.do(http.MethodPut, key, "first"); err != nil {
		return
	}
	first, err := u.do(http.MethodGet, key, "")
	if err != nil {
		return
	}
	const twins = 2
	var ended, woken atomic.Int32
	var queries sync.WaitGroup
	defer queries.Wait()
	begun := time.Now()
	for range twins {
		queries.Go(func() {
			got, _ := u.do(http.MethodGet, fmt.Sprintf("%s%s&raw&wait=%s&index=%d", key, consistency, shortWait, first.index), "")
			if got.body == "changed" {
				woken.Add(1)
			}
			ended.Add(1)
		})
	}
	if !u.sleep(shortWait+shortWait/16) || u.within(overdueRounds, func() bool { return ended.Load() > 0 }) {
		return
	}
	waited := time.Since(begun)
	if _, err := u.do(http.MethodPut, key, "changed"); err != nil {
		return
	}
	u.within(wakeRounds, func() bool { return ended.Load() == twins })
	if woken.Load() == twins {
		u.fail(begun, "%s: a query for %s%s with a wait of %s was still waiting after %s. With a long wait it would have failed",
			u.agent.Name, key, consistency, shortWait, waited.Round(time.Millisecond))
	}
}

// within reports whether done becomes true, or the load ends, before the counter has made some more rounds.
func (u *user) within(rounds int64, done func() bool) bool {
	for end := u.rounds.Load() + rounds; u.rounds.Load() < end; {
		if done() || !u.sleep(pace/2) {
			return true
		}
	}
	return done()
}
