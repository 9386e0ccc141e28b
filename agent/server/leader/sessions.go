package leader

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/go-metrics"

	"lictor/agent/server/fsm"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// sessionTimers ends sessions that were not renewed for twice their TTL. Only the leader has timers. A new leader
// restarts the timers of all sessions.
type sessionTimers struct {
	l          *Leader
	writeSlots chan struct{} // limits the concurrent writes; has one value for each running write

	mu     sync.Mutex             // guards the fields below
	ctx    context.Context        // ends with the leadership; nil while this server does not lead
	timers map[string]*time.Timer // by the id of the session
	ending map[string]bool        // the sessions for which the write that ends them has begun
	tasks  *sync.WaitGroup        // goroutines that end sessions
}

// sessionWriters is how many sessions are ended at the same time. That many entries fill one batch of Raft.
const sessionWriters = 64

// sessionRetryMax is the longest pause between two attempts to end a session. The pauses double until then.
const sessionRetryMax = 5 * time.Minute

// run starts the timers of all sessions, and stops them when ctx ends.
func (s *sessionTimers) run(ctx context.Context) {
	var tasks sync.WaitGroup
	s.mu.Lock()
	s.ctx, s.timers, s.tasks = ctx, map[string]*time.Timer{}, &tasks
	// Session.Apply starts the timers of sessions that are created from now on.
	_, sessions := s.l.state().SessionList(nil)
	for _, sess := range sessions {
		if ttl, err := time.ParseDuration(sess.TTL); err == nil {
			s.resetLocked(sess.ID, ttl)
		}
	}
	s.mu.Unlock()
	<-ctx.Done()
	s.mu.Lock()
	for _, t := range s.timers {
		t.Stop()
	}
	s.ctx, s.timers = nil, nil
	s.mu.Unlock()
	tasks.Wait()
}

// ResetSession starts the TTL of a session that was created. If ttl is 0, the session does not expire.
func (l *Leader) ResetSession(id string, ttl time.Duration) {
	s := l.sessions
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resetLocked(id, ttl)
}

// RenewSession restarts the TTL of a session. It returns false if it is too late, because the session has
// ended, or the write that ends it has begun. Even a write that has failed may still take effect.
func (l *Leader) RenewSession(id string, ttl time.Duration) bool {
	s := l.sessions
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, sess := l.state().SessionGet(nil, id); sess == nil || s.ending[id] {
		return false
	}
	s.resetLocked(id, ttl) // does nothing while this server does not lead; the next leader restarts all timers
	return true
}

// ClearSession stops the timer of a session that has ended.
func (l *Leader) ClearSession(id string) { l.ResetSession(id, 0) }

func (s *sessionTimers) resetLocked(id string, ttl time.Duration) {
	if s.ctx == nil {
		return
	}
	if t := s.timers[id]; t != nil {
		t.Stop()
		delete(s.timers, id)
	}
	if ttl <= 0 {
		return
	}
	var t *time.Timer
	t = time.AfterFunc(2*ttl, func() { s.expire(id, &t) })
	s.timers[id] = t
}

// expire ends a session, unless the session is renewed while expire waits for its turn to write (see sessionWriters). If the
// write fails, expire retries until the leadership ends. t points to the timer that has fired. resetLocked sets *t while it
// holds the lock, so expire must hold it to read *t.
func (s *sessionTimers) expire(id string, t **time.Timer) {
	s.mu.Lock()
	ctx, tasks := s.ctx, s.tasks
	if ctx == nil {
		s.mu.Unlock()
		return
	}
	fired := *t
	tasks.Add(1)
	s.mu.Unlock()
	defer tasks.Done()

	select {
	case s.writeSlots <- struct{}{}:
	case <-ctx.Done():
		return
	}
	if !s.markEnding(id, fired) {
		<-s.writeSlots
		return
	}
	defer s.unmarkEnding(id)
	err := s.destroy(ctx, id)
	<-s.writeSlots
	backoff := sleep.Backoff{First: s.l.cfg.Times.SessionRetry, Limit: sessionRetryMax}
	// If ctx ends, the next leader ends the session.
	for wait := backoff.First; err != nil && ctx.Err() == nil; wait = backoff.After(wait) {
		s.l.log.Warn("could not invalidate an expired session", "session", id, "error", err)
		if sleep.For(ctx, wait) {
			err = s.destroy(ctx, id)
		}
	}
}

// markEnding makes RenewSession refuse a session from now on. It returns false if t is not the session's current timer,
// because the session was renewed or has ended.
func (s *sessionTimers) markEnding(id string, t *time.Timer) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.timers[id] != t {
		return false
	}
	delete(s.timers, id)
	s.ending[id] = true
	return true
}

// unmarkEnding undoes markEnding when the session or the leadership has ended.
func (s *sessionTimers) unmarkEnding(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.ending, id)
}

// count returns how many sessions have a timer.
func (s *sessionTimers) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.timers)
}

func (s *sessionTimers) destroy(ctx context.Context, id string) error {
	defer metrics.MeasureSince([]string{"session_ttl", "invalidate"}, time.Now())
	_, sess := s.l.state().SessionGet(nil, id)
	if sess == nil {
		return nil // the session has ended in another way, for example with its node
	}
	s.l.log.Debug("the time of a session is over", "session", id, "node", sess.Node)
	return s.l.apply(ctx, fsm.Session, &wire.SessionRequest{
		Datacenter: s.l.cfg.Datacenter, Op: wire.SessionDestroy, Session: wire.Session{ID: id},
	})
}
