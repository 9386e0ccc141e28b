package filter

import (
	"reflect"
	"strings"
	"sync"
)

// Limits of parsedCache. An expression that is longer than maxRecentLength is parsed for each answer.
const (
	maxRecent       = 256
	maxRecentLength = 1 << 10 // bytes; the parsed expression takes about 25 times as much memory
)

// parsedCache keeps recently parsed expressions. Parsing one takes longer than filtering most answers, and a blocking
// query applies its filter again after each change.
var parsedCache struct {
	mu    sync.Mutex // guards known
	known map[typedText]*compiled
}

// typedText is the text of an expression, with the type of the elements that it filters.
type typedText struct {
	text    string
	element reflect.Type
}

// compileCached is like compile, but uses and fills parsedCache. It does not cache an expression that is long, or that may have a
// regular expression, which can take much memory. When the cache is full, it is emptied.
func compileCached(u typedText) (*compiled, error) {
	if len(u.text) > maxRecentLength || strings.Contains(u.text, "matches") { // "matches" is the operator for regular expressions
		return compile(u)
	}
	parsedCache.mu.Lock()
	e := parsedCache.known[u]
	parsedCache.mu.Unlock()
	if e != nil {
		return e, nil
	}
	e, err := compile(u)
	if err != nil {
		return nil, err
	}
	parsedCache.mu.Lock()
	defer parsedCache.mu.Unlock()
	if len(parsedCache.known) >= maxRecent {
		clear(parsedCache.known)
	}
	if parsedCache.known == nil {
		parsedCache.known = map[typedText]*compiled{}
	}
	parsedCache.known[u] = e
	return e, nil
}
