package expect

import (
	"os"
	"runtime"
	"testing"
	"testing/synctest"
)

// yamuxBubble is the environment variable that tells that a test has called BubbleWithYamux.
const yamuxBubble = "LICTOR_TEST_YAMUX_BUBBLE"

// BubbleWithYamux is synctest.Test for a test that opens yamux sessions. All sessions of a process share one pool of timers, and a
// timer must not enter or leave a bubble. So no other session may be open meanwhile: neither t nor its parents may be parallel.
func BubbleWithYamux(t *testing.T, test func(*testing.T)) {
	t.Helper()
	t.Setenv(yamuxBubble, "1") // panics if t or a parent is parallel
	emptyPools()
	defer emptyPools()
	synctest.Test(t, test)
}

// InBubbleWithYamux ends a test that has not called BubbleWithYamux. A session in a plain bubble crashes the whole test program,
// but only sometimes, and in another test.
func InBubbleWithYamux(t testing.TB) {
	t.Helper()
	if os.Getenv(yamuxBubble) == "" {
		t.Fatal("this test may open yamux sessions on a simulated clock: use expect.BubbleWithYamux in place of synctest.Test")
	}
}

// emptyPools empties each sync.Pool, which takes two collections.
func emptyPools() {
	runtime.GC()
	runtime.GC()
}
