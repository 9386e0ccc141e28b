package consensus_test

import (
	"runtime"
	"strings"
	"testing"

	"lictor/test/harness/expect"
)

// This test is not parallel, because no other node may run at the same time.
func TestAStoppedNodeLeavesNothingRunning(t *testing.T) {
	nw := newNetwork(t)
	all := nw.trio(t.TempDir(), t.TempDir(), t.TempDir())
	leader(t, all...).put(t, "x")
	for _, s := range all {
		nw.stop(s)
	}
	running := func() string {
		buf := make([]byte, 1<<20)
		var out []string
		for _, g := range strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n") {
			// Raft never completes the futures that were open when it stopped.
			forgotten := strings.Contains(g, "raft.(*deferError).Error")
			ours := strings.Contains(g, "hashicorp/raft") || strings.Contains(g, "server/consensus.")
			if ours && !forgotten && !strings.Contains(g, "testing.tRunner") {
				out = append(out, g)
			}
		}
		return strings.Join(out, "\n\n")
	}
	defer func() {
		if t.Failed() {
			t.Log(running())
		}
	}()
	expect.Eventually(t, "nothing is left running", func() bool { return running() == "" })
}
