package memory

import (
	"runtime"
	"runtime/metrics"
	"sync"
	"sync/atomic"
	"time"
)

// shortPercent is how much of its memory an agent may fill before it is short of memory. The rest is for garbage, for the gaps between
// objects, and for the work that has to go on.
const shortPercent = 75

var shortAbove = sync.OnceValue(func() uint64 { return total() / 100 * shortPercent })

// IsShort reports whether the live heap and the stacks of this process exceed shortPercent of its memory. It takes about a microsecond.
func IsShort() bool {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/memory/classes/heap/stacks:bytes"}}
	metrics.Read(samples)
	isShort := samples[0].Value.Uint64()+samples[1].Value.Uint64() > shortAbove()
	if isShort && isRemeasuring.CompareAndSwap(false, true) {
		go remeasure()
	}
	return isShort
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
