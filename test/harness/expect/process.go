package expect

import (
	"os"
	"os/exec"
	"runtime"
	"testing"
)

// InOwnProcess runs the body of a top-level test in a new process. A test that measures the heap needs that, because the timers and
// goroutines of earlier tests free their memory at any time.
// env is added to the environment of that process.
func InOwnProcess(t *testing.T, body func(*testing.T), env ...string) {
	t.Helper()
	const variable = "LICTOR_TEST_OWN_PROCESS"
	if os.Getenv(variable) == t.Name() {
		body(t)
		return
	}
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(append(os.Environ(), env...), variable+"="+t.Name())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v:\n%s", err, out)
	}
}

// Allocated returns the bytes that the process allocates while f runs. Neither t nor its parents may be parallel.
func Allocated(t testing.TB, f func()) int {
	requireSerial(t)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

// LiveHeap returns the bytes on the heap after one collection, which does not empty a sync.Pool. Neither t nor its parents may be parallel.
func LiveHeap(t testing.TB) int {
	requireSerial(t)
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

// Goroutines returns the number of goroutines of the process. Neither t nor its parents may be parallel.
func Goroutines(t testing.TB) int {
	requireSerial(t)
	return runtime.NumGoroutine()
}

// requireSerial panics if t or a parent is parallel. Such a test would measure its neighbors too, and so fail only now and then.
func requireSerial(t testing.TB) { t.Setenv("LICTOR_TEST_MEASURES_PROCESS", "1") }
