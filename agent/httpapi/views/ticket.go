package views

// Ticket lets a caller wait for a change of a service without a goroutine in Get. A nil Ticket has
// nothing to wait for.
type Ticket struct {
	set     *Set
	e       *entry
	changed <-chan struct{} // the channel of view.changed when the ticket was made
	resets  int             // the value of view.resets when the ticket was made
	wake    func()
}

// Queue returns a ticket if Get would have to wait now, and nil otherwise. The caller
// must call Leave on the ticket.
func (s *Set) Queue(service Service, minIndex uint64) *Ticket {
	e := s.enter(service)
	if e == nil {
		return nil
	}
	e.mu.Lock()
	t := &Ticket{set: s, e: e, changed: e.changed.Next(), resets: e.resets}
	waits := e.latest != nil && !e.unavailable && !e.hasNewsLocked(minIndex)
	e.awaited = max(e.awaited, minIndex)
	e.mu.Unlock()
	if !waits {
		s.leave(e)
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
	t.e.mu.Lock()
	defer t.e.mu.Unlock()
	if t.e.changed.Next() != t.changed {
		wake()
		return
	}
	t.wake = wake
	t.e.queue[t] = struct{}{}
}

// Leave ends the wait: wake is not called any more. It reports whether the state of the
// servers was replaced since Queue. Then the instances are new, even if their index is
// not higher.
func (t *Ticket) Leave() (replaced bool) {
	if t == nil {
		return false
	}
	t.e.mu.Lock()
	delete(t.e.queue, t)
	replaced = t.e.resets != t.resets
	t.e.mu.Unlock()
	t.set.leave(t.e)
	return replaced
}
