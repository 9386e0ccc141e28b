package health

import (
	"cmp"
	"sync"
	"time"

	"lictor/rpc/wire"
)

// History remembers when each problem of a list was first seen. The zero value is ready to use, from any goroutine.
type History struct {
	mu    sync.Mutex
	since map[wire.ProblemID]string
}

// Date sets Since in the problems that lack it, and returns them. It forgets all problems that the list does not have.
func (h *History) Date(problems wire.Problems, now time.Time) wire.Problems {
	h.mu.Lock()
	defer h.mu.Unlock()
	since := make(map[wire.ProblemID]string, len(problems))
	for i := range problems {
		p := &problems[i]
		p.Since = cmp.Or(p.Since, h.since[p.ID()], timestamp(now))
		since[p.ID()] = p.Since
	}
	h.since = since
	return problems
}
