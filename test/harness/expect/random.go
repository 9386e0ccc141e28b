package expect

import (
	"math/rand/v2"
	"sync"
)

// Random returns a generator that gives the same numbers in each run. Several goroutines may use it at once.
func Random(seed uint64) *rand.Rand { return rand.New(&lockedSource{source: rand.NewPCG(seed, 0)}) }

type lockedSource struct {
	mu     sync.Mutex // guards source
	source rand.Source
}

func (s *lockedSource) Uint64() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.source.Uint64()
}
