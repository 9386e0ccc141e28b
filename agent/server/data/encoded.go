package data

import "sync"

// Limits of the cache of encoded answers. Each distinct request adds an answer, so a client could add any number of
// them. When the cache is full, a new answer evicts old ones.
const (
	maxCachedAnswers     = 256
	maxCachedBytes       = 32 << 20
	maxCachedAnswerBytes = maxCachedBytes / 8 // larger answers are not cached
)

// encodedAnswers is a cache of encoded answers. An answer serves equal requests for as long
// as its index stays the same. The zero value is ready to use, and is safe for concurrent
// use. The bodies are shared, so nobody may change them.
type encodedAnswers struct {
	mu      sync.Mutex      // guards the fields below
	store   <-chan struct{} // identifies the store that the answers are from: its AbandonCh
	entries map[string]encodedAnswer
	bytes   int
}

type encodedAnswer struct {
	index uint64
	body  []byte
}

func (e *encodedAnswers) get(store <-chan struct{}, key []byte, index uint64) ([]byte, bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	a, ok := e.entries[string(key)]
	return a.body, ok && e.store == store && a.index == index
}

func (e *encodedAnswers) put(store <-chan struct{}, key []byte, index uint64, body []byte) {
	if len(key)+len(body) > maxCachedAnswerBytes {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.store != store {
		e.store, e.entries, e.bytes = store, map[string]encodedAnswer{}, 0
	}
	e.dropLocked(string(key))
	e.entries[string(key)] = encodedAnswer{index, body}
	e.bytes += len(key) + len(body)
	// Evict arbitrary answers: a miss costs only one encoding.
	for other := range e.entries {
		if len(e.entries) <= maxCachedAnswers && e.bytes <= maxCachedBytes {
			return
		}
		if other != string(key) {
			e.dropLocked(other)
		}
	}
}

func (e *encodedAnswers) dropLocked(key string) {
	if a, ok := e.entries[key]; ok {
		e.bytes -= len(key) + len(a.body)
		delete(e.entries, key)
	}
}

// CachedAnswers returns the number of encoded answers that are cached, and their size in bytes.
func (e *API) CachedAnswers() (n, bytes int) {
	e.encoded.mu.Lock()
	defer e.encoded.mu.Unlock()
	return len(e.encoded.entries), e.encoded.bytes
}
