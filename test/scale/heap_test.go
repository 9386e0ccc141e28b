//go:build linux && scale

package scale

import (
	"runtime"
	"runtime/debug"

	"golang.org/x/sys/unix"
)

// The memory that this process may take.
const (
	baseMemory     = 256 << 20
	memoryPerAgent = 3 << 20
)

// prepareHeap reduces two costs that only the sharing of one heap causes, and that real agents do not have. Each garbage collection
// holds up all agents for seconds, so it runs only when the memory is used up. And gigabytes of small pages do not fit into the
// processor's cache of addresses, so the kernel is asked for huge pages.
func prepareHeap(agents int) {
	size := baseMemory + agents*memoryPerAgent
	// The advice stays with these addresses, which Go uses again after the collection. A kernel without huge pages refuses it.
	_ = unix.Madvise(make([]byte, size), unix.MADV_HUGEPAGE)
	runtime.GC()
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(int64(size))
}
