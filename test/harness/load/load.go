// Package load uses a cluster as programs do, for all tests that say that no request fails. Through each agent it runs every kind of
// caller: writes, reads, a watch, DNS, the holder of a lock, and blocking queries with a long wait, also from the cache and from a stream.
//
// A blocking query can be broken long before its caller learns that, so the load does not only look for errors. Stop changes what
// the long queries wait for, and each must answer with that change. Short queries show whether a query keeps its deadline: see
// deadline.go.
//
// A failure does not count if the caller's own agent was stopped meanwhile.
package load

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"lictor/test/harness"
)

// pace is the pause between two rounds of a caller. A round has a few requests.
const pace = 4 * harness.Pace

// Options change a load. The zero value is right for most tests.
type Options struct {
	// Datacenter is the one that all requests are for. The default is that of each agent.
	Datacenter string
	// NoDNS is for clusters whose DNS has no token.
	NoDNS bool
	// WithConsul is for clusters that a server of Consul may lead. When it has just been elected, it answers a read that is not
	// consistent before it has applied the last writes.
	WithConsul bool
	// Timed adds the callers of timed.go, which Stalled and Gap need.
	Timed bool
	// LockTTL is the TTL of the lock's session. The default is a minute.
	LockTTL time.Duration
	// Excused reports whether a request that began at a time may have failed. It may be nil. The method of a DNS query is "DNS".
	Excused func(method string, begun time.Time, err error) bool
}

// WritesMayFail is an Options.Excused for tests that take the leader away. Nobody knows the outcome of a write that it had received,
// and the error must say so.
func WritesMayFail(method string, _ time.Time, err error) bool {
	return method == http.MethodPut && strings.Contains(err.Error(), "outcome is unknown")
}

// Load is a running load. Its methods are for the goroutine of the test.
type Load struct {
	t       testing.TB
	o       Options
	ctx     context.Context // ends all callers
	cancel  context.CancelFunc
	callers sync.WaitGroup
	writing sync.RWMutex // each write holds it for reading: see Pause
	users   []*user
}

// Start starts a load through each of the agents, and returns when all callers run. It waits for a leader. The test calls Stop.
func Start(t testing.TB, agents ...*harness.Agent) *Load {
	t.Helper()
	return StartWith(t, Options{}, agents...)
}

// StartWith is Start with options.
func StartWith(t testing.TB, o Options, agents ...*harness.Agent) *Load {
	t.Helper()
	l := &Load{t: t, o: o}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	t.Cleanup(l.end)
	for _, a := range agents {
		l.users = append(l.users, &user{Load: l, agent: a, name: "load-" + a.Name})
	}
	l.forAll((*user).prepare)
	for _, u := range l.users {
		u.start()
	}
	l.Progress()
	return l
}

// Progress returns when another write and read have succeeded through each agent that is up.
func (l *Load) Progress() {
	l.t.Helper()
	l.forAll(func(u *user) error {
		want := u.rounds.Load() + 1
		return u.await("a write and a read", func() bool { return u.rounds.Load() >= want })
	})
}

// Pause calls use while the load does not write.
func (l *Load) Pause(use func()) {
	l.writing.Lock()
	defer l.writing.Unlock()
	use()
}

// Stop checks that all waiting callers still hear of changes, ends the load, and removes its data. It may be called again.
func (l *Load) Stop() {
	l.t.Helper()
	if l.ctx.Err() != nil {
		return
	}
	l.Progress()
	l.forAll((*user).finish)
	l.end()
	l.forAll((*user).remove)
}

func (l *Load) end() {
	l.cancel()
	l.callers.Wait()
}

// forAll calls do for all users whose agents are up, at the same time. An error ends the test.
func (l *Load) forAll(do func(*user) error) {
	l.t.Helper()
	errs := make([]error, len(l.users))
	var all sync.WaitGroup
	for i, u := range l.users {
		if u.agent.Up() {
			all.Go(func() { errs[i] = do(u) })
		}
	}
	all.Wait()
	for i, err := range errs {
		if err != nil {
			l.t.Fatalf("the load through %s: %v", l.users[i].agent.Name, err)
		}
	}
}

// sleep returns false if the load ends first.
func (l *Load) sleep(d time.Duration) bool {
	select {
	case <-l.ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// fail reports a fault that began at a time. The load goes on.
func (l *Load) fail(since time.Time, format string, args ...any) {
	harness.FailSince(l.t, since, fmt.Errorf("%s %s", time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...)))
}
