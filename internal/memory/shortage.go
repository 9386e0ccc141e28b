package memory

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"lictor/internal/limit"
)

// This file measures how much memory is in use. A measurement takes about a microsecond.

const (
	// Memory is short if the live heap and the stacks take more than shortPercent of it.
	shortPercent = 75
	// It is exhausted if more than exhaustedPercent cannot be collected. That includes the gaps between objects and the runtime's own
	// data, which come to a tenth or more. Closer to the limit of LimitHeap, the collector would fall behind a burst of requests.
	exhaustedPercent = 82
)

// alwaysFitsDivisor gives the part of the memory that requests may take under any pressure, so that an agent with a large state still works.
const alwaysFitsDivisor = 64

var totalAtStart = sync.OnceValue(total)

// Pressure returns the current pressure on the memory of this process.
func Pressure() limit.Pressure {
	switch now := readUsage(); {
	case !isWithin(now.uncollectable(), exhaustedPercent):
		return limit.Exhausted
	case !isWithin(now.live+now.stacks, shortPercent):
		return limit.Short
	}
	return limit.Relaxed
}

// IsShort reports whether there is any pressure.
func IsShort() bool { return Pressure() != limit.Relaxed }

// Fits reports whether requests may take n more bytes without exhausting the memory.
func Fits(n int64) bool {
	return uint64(n) <= totalAtStart()/alwaysFitsDivisor || isWithin(readUsage().uncollectable()+uint64(n), exhaustedPercent)
}

// uncollectable returns what the process would still use if all objects since the last collection were garbage.
func (u usage) uncollectable() uint64 { return u.inUse - u.recent }

// isWithin compares an amount with a percentage of the memory. If the amount is larger, it asks for a new measurement.
func isWithin(bytes, percent uint64) bool {
	if bytes <= totalAtStart()/100*percent {
		return true
	}
	if isRemeasuring.CompareAndSwap(false, true) {
		go remeasure()
	}
	return false
}

var isRemeasuring atomic.Bool

// remeasure collects garbage, because only a collection updates the size of the live heap. An agent that refuses work allocates little,
// so it would otherwise go on refusing for minutes after the memory was freed. These collections take at most a twentieth of the time.
func remeasure() {
	defer isRemeasuring.Store(false)
	begun := time.Now()
	runtime.GC()
	time.Sleep(max(time.Second, 20*time.Since(begun)))
}
