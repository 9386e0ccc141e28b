package harness

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
)

// A request that fails while the machine pauses proves nothing, for the product or against it: that run of the test is inconclusive. A test
// never passes because of that. Either it fails, or test/run.sh repeats it once, alone, and that run must pass without any failure.

// inconclusiveVariable names the file in which test/run.sh collects the tests that it must repeat. It is not set in the repetition.
const inconclusiveVariable = "LICTOR_TEST_INCONCLUSIVE"

// packageDir is the folder in which go test has started this program.
var packageDir, _ = os.Getwd()

// FailSince is t.Error for a failure that a pause of the machine could cause, such as a timeout or a member that is seen as failed.
// since is the beginning of the failed operation. If the machine has paused around that time, the run is inconclusive.
func FailSince(t testing.TB, since time.Time, err error) {
	t.Helper()
	if pausedSince(since) {
		failInconclusively(t, err)
	} else {
		t.Error(err)
	}
}

// failInconclusively asks test/run.sh to repeat the test. If nobody will repeat it, the test fails.
func failInconclusively(t testing.TB, err error) {
	t.Helper()
	report := t.Error
	if requestRepetition(t.Name(), err) == nil {
		report = t.Log
	}
	report("inconclusive, because the machine has paused:", err)
}

// requestRepetition appends a line with the package, a pattern for -run, and the reason, separated by tabs.
func requestRepetition(test string, reason error) error {
	list, err := os.OpenFile(os.Getenv(inconclusiveVariable), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer list.Close()
	_, err = fmt.Fprintf(list, "%s\t%s\t%.400s\n", packageDir, runPattern(clusterOwner(test)), strings.Join(strings.Fields(reason.Error()), " "))
	return err
}

// clusterOwner returns the outermost parent of a test that has a cluster, or else the test. Subtests that share a cluster may depend on
// each other, so they are repeated together.
func clusterOwner(test string) string {
	for _, other := range testsWithClusters() {
		if strings.HasPrefix(test, other+"/") {
			test = other
		}
	}
	return test
}

// runPattern returns the argument of -run that selects only this test.
func runPattern(test string) string {
	return "^" + strings.ReplaceAll(regexp.QuoteMeta(test), "/", "$/^") + "$"
}
