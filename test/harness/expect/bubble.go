package expect

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// BubbleWithYamux is synctest.Test for a test that opens yamux sessions. All sessions of a process share one pool of timers, and a
// timer must not enter or leave a bubble. So no other session may be open meanwhile: neither t nor its parents may be parallel.
func BubbleWithYamux(t *testing.T, test func(*testing.T)) {
	t.Helper()
	emptyPools()
	defer emptyPools()
	synctest.Test(t, test)
}

// emptyPools empties each sync.Pool, which takes two collections.
func emptyPools() {
	runtime.GC()
	runtime.GC()
}
