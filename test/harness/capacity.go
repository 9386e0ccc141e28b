package harness

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// go test runs several test programs at once, and each runs several clusters. Once the processors are busy, a further cluster makes
// nothing faster: all agents live longer, their timers take more of the processors, and their timeouts expire. So a test waits with its
// cluster while the machine is overloaded. Each test program can always run one.

const (
	// runnablePerCPU is the number of threads that run or wait for each processor, above which the machine counts as overloaded.
	runnablePerCPU = 3
	// The load is the average of loadSamples samples, which are loadSampleEvery apart.
	loadSamples     = 10
	loadSampleEvery = 20 * time.Millisecond
	// maxCapacityWait limits the wait, because the other clusters may belong to tests that wait for this one.
	maxCapacityWait = time.Minute
)

var admitted struct {
	entrance sync.Mutex // held by the test that is next

	mu    sync.Mutex // guards tests
	tests []string   // the name of the test of each cluster
}

// awaitCapacity waits until the machine has capacity for a cluster of t, and counts that cluster until t is done. A test that has a cluster
// already, or whose parent has one, does not wait.
func awaitCapacity(t testing.TB) {
	name := t.Name()
	isOwn := func(test string) bool { return strings.HasPrefix(name+"/", test+"/") }
	if !slices.ContainsFunc(testsWithClusters(), isOwn) {
		end := time.Now().Add(maxCapacityWait)
		admitted.entrance.Lock()
		defer admitted.entrance.Unlock()
		for len(testsWithClusters()) > 0 && time.Now().Before(end) && isOverloaded() {
		}
	}
	admitted.mu.Lock()
	defer admitted.mu.Unlock()
	admitted.tests = append(admitted.tests, name)
	t.Cleanup(func() {
		admitted.mu.Lock()
		defer admitted.mu.Unlock()
		i := slices.Index(admitted.tests, name)
		admitted.tests = slices.Delete(admitted.tests, i, i+1)
	})
}

func testsWithClusters() []string {
	admitted.mu.Lock()
	defer admitted.mu.Unlock()
	return slices.Clone(admitted.tests)
}

// isOverloaded measures the load of the machine, which takes a moment. It returns false on systems other than Linux.
func isOverloaded() bool {
	sum := 0
	for range loadSamples {
		text, _ := os.ReadFile("/proc/loadavg")
		var average float64
		var runnable int
		if _, err := fmt.Sscanf(string(text), "%f %f %f %d/", &average, &average, &average, &runnable); err != nil {
			return false
		}
		sum += runnable
		time.Sleep(loadSampleEvery) // real time: the interval between samples
	}
	return sum > loadSamples*runnablePerCPU*runtime.NumCPU()
}
