package data

import (
	"time"

	"lictor/internal/refresh"
)

// encodedAnswers is a cache of encoded answers. An answer serves equal requests for as long as its index stays the same. The bodies are
// shared, so nobody may change them. Each distinct request adds an answer. An eviction costs only one encoding, so it is not reported.
type encodedAnswers struct {
	entries *refresh.Cache[string, encodedAnswer]
}

type encodedAnswer struct {
	store <-chan struct{} // identifies the store that the answer is from: its AbandonCh
	index uint64
	body  []byte
}

func newEncodedAnswers(bytes int) encodedAnswers {
	return encodedAnswers{refresh.New[string, encodedAnswer](refresh.Config{Bytes: bytes})}
}

func (e encodedAnswers) get(store <-chan struct{}, key []byte, index uint64) ([]byte, bool) {
	entry := e.entries.Get(string(key), time.Now())
	if entry == nil {
		return nil, false
	}
	return entry.Value.body, entry.Value.store == store && entry.Value.index == index
}

func (e encodedAnswers) put(store <-chan struct{}, key []byte, index uint64, body []byte) {
	size := refresh.Size{Bytes: len(key) + cap(body), Empty: len(body) <= len("[]")}
	e.entries.Add(string(key), encodedAnswer{store, index, body}, size)
}

// CachedAnswers returns the number of encoded answers that are cached, and their size in bytes.
func (e *API) CachedAnswers() (n, bytes int) { return e.encoded.entries.Size() }
