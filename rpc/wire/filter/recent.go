package filter

import (
	"reflect"
	"strings"
	"sync"

	"github.com/hashicorp/go-bexpr"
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
	known map[typedText]*expression
}

// typedText is the text of an expression, with the type of the elements that it filters.
type typedText struct {
	text    string
	element reflect.Type
}

// expression is a valid expression. It is safe for concurrent use, unless it has a regular expression:
// go-bexpr compiles that when it is first used.
type expression struct {
	eval *bexpr.Evaluator
	// withMissingAsEmpty is for elements that lack a map entry in the middle of a path, such as "wan" in
	// TaggedAddresses.wan.Port. It treats the missing value as empty.
	withMissingAsEmpty func() (*bexpr.Evaluator, error)
}

// parseCached is like parse, but uses and fills parsedCache. It does not cache an expression that is long, or that may have a
// regular expression and so cannot be shared. When the cache is full, it is emptied.
func parseCached(u typedText) (*expression, error) {
	if len(u.text) > maxRecentLength || strings.Contains(u.text, "matches") { // "matches" is the operator for regular expressions
		return parse(u)
	}
	parsedCache.mu.Lock()
	e := parsedCache.known[u]
	parsedCache.mu.Unlock()
	if e != nil {
		return e, nil
	}
	e, err := parse(u)
	if err != nil {
		return nil, err
	}
	parsedCache.mu.Lock()
	defer parsedCache.mu.Unlock()
	if len(parsedCache.known) >= maxRecent {
		clear(parsedCache.known)
	}
	if parsedCache.known == nil {
		parsedCache.known = map[typedText]*expression{}
	}
	parsedCache.known[u] = e
	return e, nil
}
