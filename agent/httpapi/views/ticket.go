package views

import (
	"cmp"

	"lictor/rpc/wire"
)

// Ticket lets a caller wait for a change of a service without a goroutine in Get. A nil Ticket has
// nothing to wait for.
type Ticket struct {
	set     *Set
	v       *view
	changed <-chan struct{} // the channel of view.changed when the ticket was made
	resets  int             // the value of view.resets when the ticket was made
	wake    func()
}

// Queue returns a ticket if GetWithRights would have to wait now, and then sets rights in the same way. Otherwise it returns nil. The
// caller must call Leave on the ticket.
func (s *Set) Queue(service Service, minIndex uint64, rights *uint64) *Ticket {
	v := s.enter(service)
	if v == nil {
		return nil
	}
	v.mu.Lock()
	t := &Ticket{set: s, v: v, changed: v.changed.Next(), resets: v.resets}
	waits := v.latest != nil && !v.unavailable && !v.hasNewsLocked(minIndex) && !wire.RightsDiffer(*rights, v.latest.Rights)
	if waits {
		*rights = cmp.Or(*rights, v.latest.Rights)
	}
	v.awaited = max(v.awaited, minIndex)
	v.mu.Unlock()
	if !waits {
		s.leave(v)
		return nil
	}
	return t
}

// Notify calls wake at the first change since Queue, possibly before Notify returns. wake
// must return quickly.
func (t *Ticket) Notify(wake func()) {
	if t == nil {
		wake()
		return
	}
	t.v.mu.Lock()
	defer t.v.mu.Unlock()
	if t.v.changed.Next() != t.changed {
		wake()
		return
	}
	t.wake = wake
	t.v.queue[t] = struct{}{}
}

// Leave ends the wait: wake is not called any more. It reports whether the state of the
// servers was replaced since Queue. Then the instances are new, even if their index is
// not higher.
func (t *Ticket) Leave() (replaced bool) {
	if t == nil {
		return false
	}
	t.v.mu.Lock()
	delete(t.v.queue, t)
	replaced = t.v.resets != t.resets
	t.v.mu.Unlock()
	t.set.leave(t.v)
	return replaced
}
