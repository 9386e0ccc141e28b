package health

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"lictor/rpc/wire"
)

// History remembers the last version of a list, and so when each of its problems was first seen. The zero value is ready to use, from
// any goroutine.
type History struct {
	mu   sync.Mutex
	last wire.Problems
}

// Date records the next version of the list. It sets Since in the problems that lack it, and returns them.
func (h *History) Date(problems wire.Problems, now time.Time) wire.Problems {
	h.mu.Lock()
	defer h.mu.Unlock()
	for i, p := range problems {
		problems[i].Since = cmp.Or(p.Since, sinceIn(h.last, p), timestamp(now))
	}
	h.last = slices.Clone(problems)
	return problems
}

// Last returns the last result of Date.
func (h *History) Last() wire.Problems {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.last)
}

// sinceIn returns the beginning of p according to a list, or "" if the list lacks p.
func sinceIn(list wire.Problems, p wire.Problem) string {
	if i := slices.IndexFunc(list, func(other wire.Problem) bool { return other.ID() == p.ID() }); i >= 0 {
		return list[i].Since
	}
	return ""
}
