package memory_test

import (
	"runtime"
	"runtime/debug"
	"testing"

	"lictor/internal/memory"
	"lictor/test/harness/expect"
)

// The heap and the stacks make memory short. The shortage ends without a further allocation.
func TestShortage(t *testing.T) {
	// The runtime starts goroutines with a stack of the average size, and keeps up to 64 such stacks per CPU for reuse. In an agent that
	// size is a few KiB. Here it could become 1 MiB, and the runtime would then keep all stacks of the test.
	const fixedStackStart = "GODEBUG=adaptivestackstart=0"
	expect.InOwnProcess(t, func(t *testing.T) {
		const total = 64 << 20
		t.Setenv("GOMEMLIMIT", "64MiB")
		debug.SetMemoryLimit(total)
		for what, take := range map[string]func(released <-chan struct{}){
			"the heap": func(released <-chan struct{}) {
				b := make([]byte, 1<<20)
				<-released
				runtime.KeepAlive(b)
			},
			"stacks": func(released <-chan struct{}) { waitBelow(10, released) },
		} {
			released := make(chan struct{})
			for range total * 4 / 5 >> 20 {
				go take(released)
			}
			expect.Eventually(t, what+" make memory short", func() bool { runtime.GC(); return memory.IsShort() })
			if memory.Fits(total/8) || !memory.Fits(total/64) {
				t.Errorf("beside %s, an eighth of the memory fits: %t, and a 64th: %t", what, memory.Fits(total/8), memory.Fits(total/64))
			}
			close(released)
			expect.Eventually(t, "the shortage of "+what+" ends", func() bool { return !memory.IsShort() })
		}
	}, fixedStackStart)
}

// waitBelow waits below a number of frames of 64 KiB each. Ten of them need a stack of 1 MiB.
func waitBelow(frames int, released <-chan struct{}) byte {
	var frame [64 << 10]byte
	if frames == 0 {
		<-released
		return 0
	}
	frame[frames] = waitBelow(frames-1, released)
	return frame[len(released)]
}
