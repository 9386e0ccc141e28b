//go:build linux && mixes

package mixes

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"lictor/test/harness"
	"lictor/test/harness/isolated"
)

var (
	seed    = flag.Uint64("seed", 1, "picks the sizes of the loads")
	compare = flag.Bool("compare", false, "run all programs to the end, even if they cannot change the verdict")
)

func TestMain(m *testing.M) {
	if isolated.Inside() {
		os.Exit(harness.Main(m))
	}
	if err := isolated.Rerun(); err != nil {
		fmt.Fprintln(os.Stderr, "the tests in their namespaces:", err)
		os.Exit(1)
	}
}

func thisBuild(t *testing.T) program {
	dir, err := harness.Binary()
	harness.Must(t, err)
	return program{name: "this build", path: filepath.Join(dir, "lictor"), share: 1}
}

func previousRelease(t *testing.T) program {
	path := os.Getenv("LICTOR_TEST_OLD")
	if path == "" {
		t.Skip("make test-mixes runs it, with the previous release")
	}
	return program{name: "previous release", path: path, share: 1}
}

func consul(t *testing.T) program {
	return program{name: "Consul", path: harness.Consul(t), share: 0.5, isConsul: true}
}

func TestMixes(t *testing.T) {
	build, references := thisBuild(t), []program{previousRelease(t), consul(t)}
	ofReferences := untilOutgrown
	if *compare {
		ofReferences = toTheEnd
	}
	for _, m := range mixes {
		if testing.Short() && !slices.Contains(shortMixes, m.name) {
			continue
		}
		t.Run(m.name, func(t *testing.T) {
			begin := time.Now()
			results := []result{measure(t, m, build, toTheEnd)}
			if *compare || results[0].leavesUnserved() {
				for _, p := range references {
					results = append(results, measure(t, m, p, ofReferences))
				}
			}
			t.Logf("seed %d%s", *seed, table(results, m.machines))

			for _, err := range judgeMemory(results[0], m.machines) {
				t.Error(err)
			}
			err := errors.Join(judgeScores(results[0], results[1:], m.machines)...)
			switch {
			case err != nil && t.Failed():
				t.Error(err)
			case err != nil:
				harness.FailSince(t, begin, err)
			}
		})
	}
}

// TestMemoryPerWatch prints by how much each further watch raises the peak memory. All watches wait for different keys or services.
func TestMemoryPerWatch(t *testing.T) {
	const few, many = 500, 4500
	var report string
	for _, l := range []load{keyWatches, serviceWatches} {
		for _, p := range []program{thisBuild(t), consul(t)} {
			peak := func(n int) pair {
				r := measure(t, mix{machines: pair{large, large}, parts: []part{{l, n, n}}}, p, toTheEnd)
				harness.Must(t, r.scores[0].cause)
				return r.peak
			}
			low, high := peak(few), peak(many)
			perWatch := func(low, high resources) int { return (high.mib - low.mib) << 10 / (many - few) }
			report += fmt.Sprintf("\n%s, %s: %d KiB on the client, %d KiB on the server",
				l.name, p.name, perWatch(low.client, high.client), perWatch(low.server, high.server))
		}
	}
	t.Log(report)
}
