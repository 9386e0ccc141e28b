package acl

import "context"

// MaxLookups is how many tokens that may not exist an agent looks up at once. It is above the default of
// limits.http_max_conns_per_client, so that one program with a dead token does not make others wait.
const MaxLookups = 256

// LookupSlots bounds the concurrent lookups of tokens that may not exist, so that a flood of such tokens does not reach the servers
// all at once. Callers get a slot in the order of their arrival. None is refused, because nobody can tell a valid token from an invalid
// one before the lookup.
//
// The wait for a slot says nothing about the servers, so it must not count towards any timeout that leads to acl.down_policy.
type LookupSlots chan struct{}

// NewLookupSlots returns MaxLookups free slots.
func NewLookupSlots() LookupSlots { return make(LookupSlots, MaxLookups) }

// Acquire waits for a slot. It fails only if ctx ends first.
func (s LookupSlots) Acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// TryAcquire takes a slot if one is free, and reports whether it did.
func (s LookupSlots) TryAcquire() bool {
	select {
	case s <- struct{}{}:
		return true
	default:
		return false
	}
}

// Release frees a slot that the caller has acquired.
func (s LookupSlots) Release() { <-s }
