package api

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/test/harness"
)

// holders take a lock of the client library again and again, and count how many have it.
type holders struct {
	t               *testing.T
	what            string
	most            int32 // how many may have it at once
	inside, entered atomic.Int32
}

// locker is a lock or a semaphore of the client library.
type locker struct {
	take    func(<-chan struct{}) (<-chan struct{}, error)
	release func() error
}

// hold takes the lock, works under it unless it is lost, and gives it back, until stop is closed. Each
// time has a session of its own, which ends for certain: without a leader, the library leaves a lock
// locked until the TTL of its session is over.
func (h *holders) hold(client *api.Client, stop chan struct{}, newLock func(session string) (locker, error)) {
	for {
		select {
		case <-stop:
			return
		default:
		}
		session, _, err := client.Session().CreateNoChecks(&api.SessionEntry{LockDelay: time.Millisecond}, nil)
		if err != nil { // there is no leader just now
			time.Sleep(harness.Pace) // real time: the pace of the load
			continue
		}
		l, err := newLock(session)
		if err != nil {
			h.t.Error(err)
			return
		}
		if lost, err := l.take(stop); err == nil && lost != nil {
			if n := h.inside.Add(1); n > h.most {
				h.t.Errorf("%d hold the %s", n, h.what)
			}
			h.entered.Add(1)
			select {
			case <-lost:
			case <-time.After(harness.Pace):
			}
			h.inside.Add(-1)
			l.release() // fails if the lock was lost
		}
		err = harness.Poll("the session to end", func() error { _, err := client.Session().Destroy(session, nil); return err })
		if err != nil {
			h.t.Error(err)
			return
		}
	}
}

// awaitHandovers waits until the lock has gone round.
func (h *holders) awaitHandovers() {
	h.t.Helper()
	from := h.entered.Load()
	harness.Must(h.t, harness.Poll("the "+h.what+" to go round", func() error {
		if n := h.entered.Load() - from; n < 5 {
			return fmt.Errorf("%d times", n)
		}
		return nil
	}))
}

// While leaders are killed, the lock of the client library is held by one at a time, and its semaphore
// lets no more in than it may.
func TestLocksThroughLeaderChanges(t *testing.T) {
	t.Parallel()
	e, c := throughClient(t, nil)
	servers := serversOf(c)
	lock, semaphore := &holders{t: t, what: "lock", most: 1}, &holders{t: t, what: "semaphore", most: 2}
	var programs sync.WaitGroup
	stop := make(chan struct{})
	end := sync.OnceFunc(func() { close(stop); programs.Wait() })
	defer end()
	for range 3 {
		client := connect(t, e.agent)
		programs.Go(func() {
			lock.hold(client, stop, func(session string) (locker, error) {
				l, err := client.LockOpts(&api.LockOptions{Key: "mutex", Session: session, MonitorRetries: 20})
				return locker{l.Lock, l.Unlock}, err
			})
		})
		programs.Go(func() {
			semaphore.hold(client, stop, func(session string) (locker, error) {
				s, err := client.SemaphoreOpts(&api.SemaphoreOptions{Prefix: "sem", Limit: 2, Session: session, MonitorRetries: 20})
				return locker{s.Acquire, s.Release}, err
			})
		})
	}
	for range 2 {
		lock.awaitHandovers()
		semaphore.awaitHandovers()
		lead := leader(t, servers, nil)
		lead.Kill()
		leader(t, servers, lead)
		harness.Must(t, lead.Start())
	}
	lock.awaitHandovers()
	semaphore.awaitHandovers()
	end()
}
