// Package chaos shows that what a cluster acknowledges is kept, and that reads
// are as consistent as they say, while its servers are killed, paused, cut off
// and killed all together. The history that its clients record is checked for
// linearizability.
//
//	go test ./test/chaos                       each fault once, part of make test-agents
//	go test ./test/chaos -faults 300 -v        a long run (make chaos)
package chaos

import (
	"flag"
	"os"
	"testing"

	"lictor/test/harness"
)

// faults is how many faults a run has. The first five are one of each kind.
var faults = flag.Int("faults", 5, "how many faults a run has")

var seed = flag.Uint64("seed", 1, "the seed that chooses the faults and the requests")

func TestMain(m *testing.M) {
	flag.Parse()
	os.Exit(harness.Main(m))
}
