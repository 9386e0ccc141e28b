package access

import "lictor/agent/acl"

// Cached returns the number of tokens whose rights are in the cache, and the bytes that they take.
func (e *ACLSystem) Cached() (tokens, bytes int) {
	e.callers.mu.RLock()
	defer e.callers.mu.RUnlock()
	return len(e.callers.known), e.callers.memory.Bytes
}

// LimitCache sets how many bytes the rights of tokens may take.
func (e *ACLSystem) LimitCache(bytes int) {
	e.callers.mu.Lock()
	defer e.callers.mu.Unlock()
	e.callers.limit = bytes
}

// LookupSlots returns the slots for the lookups of unknown tokens.
func (e *ACLSystem) LookupSlots() acl.LookupSlots { return e.lookupSlots }
