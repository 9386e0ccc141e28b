// Package random_test sends the same random requests to one server of the real Consul and one of Lictor, and compares what
// they answer and what they store. The requests follow from a seed. make test-consul takes a new one in each run, and flags choose others:
//
//	LICTOR_TEST_CONSUL=/path/to/consul go test ./test/consul/random -v -seed=7 -times=10
//
// A test has rounds. Each begins with empty servers and ends at the first difference, so a failure is shown with all the
// requests that led to it. The flag -round runs one of them alone.
//
// The files histor*_test.go compare what programs see after each call to a client agent. A few recorded histories run without Consul.
package random_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"lictor/test/consul"
	"lictor/test/harness"
)

var (
	seed  = flag.Uint64("seed", consul.DefaultSeed(), "the seed of the random requests")
	times = flag.Int("times", 1, "send this many times as many requests")
	only  = flag.Int("round", 0, "run only the round with this number")
)

func TestMain(m *testing.M) {
	harness.Parallel(6)
	os.Exit(harness.Main(m))
}

// described is for Reason.Before if the release with the change is not known: 1.8 differs from Lictor, and this one does not.
const described = "1.21"

type object = map[string]any

// dice are the random choices of one round.
type dice struct{ *rand.Rand }

func (d dice) oneIn(n int) bool { return d.IntN(n) == 0 }

// pick returns one of the choices. One that is listed twice is twice as likely.
func pick[T any](d dice, choices ...T) T { return choices[d.IntN(len(choices))] }

// some returns each of the choices with a chance of one half.
func some[T any](d dice, choices ...T) []T {
	return slices.DeleteFunc(append([]T{}, choices...), func(T) bool { return d.oneIn(2) })
}

// pickName returns one of the keys of m, or "" if it has none.
func pickName[T any](d dice, m map[string]T) string {
	if len(m) == 0 {
		return ""
	}
	return pick(d, slices.Sorted(maps.Keys(m))...)
}

// tally counts how the requests of each kind have ended.
type tally map[string]map[string]int

func (t tally) add(kind, outcome string) {
	if t[kind] == nil {
		t[kind] = map[string]int{}
	}
	t[kind][outcome]++
}

// count returns how many requests have had an outcome, and how many there were.
func (t tally) count(outcome string) (n, all int) {
	for _, outcomes := range t {
		n += outcomes[outcome]
		for _, m := range outcomes {
			all += m
		}
	}
	return n, all
}

// need fails the test unless a share of the requests has had an outcome. Requests that all fail, or all find nothing, would be
// alike in any two programs.
func (t tally) need(tb testing.TB, outcome string, share float64) {
	tb.Helper()
	n, all := t.count(outcome)
	tb.Logf("compared %d with seed %d: %d %s", all, *seed, n, outcome)
	if float64(n) < share*float64(all) && *only == 0 && !tb.Failed() {
		tb.Errorf("too few requests have ended as %q", outcome)
	}
}

func (t tally) String() string {
	var table strings.Builder
	for _, kind := range slices.Sorted(maps.Keys(t)) {
		fmt.Fprintf(&table, "\n%-28s %v", kind, t[kind])
	}
	return table.String()
}
