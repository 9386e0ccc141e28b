package access

// Cached returns the number of tokens whose rights are in the cache, and the bytes that they take.
func (e *Control) Cached() (tokens, bytes int) {
	e.callers.mu.RLock()
	defer e.callers.mu.RUnlock()
	return len(e.callers.known), e.callers.memory.Bytes
}
