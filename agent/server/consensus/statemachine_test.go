package consensus_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"lictor/agent/server/consensus"
	"lictor/test/harness/expect"
)

// The index travels in the reader of the snapshot, so this fails if Raft stops passing that reader on.
func TestTheIndexOfEachLoadedSnapshotIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		nw := newNetwork(t)
		loaded := make([]atomic.Uint64, 3)
		var all []*server
		for i, id := range []string{"a", "b", "c"} {
			all = append(all, nw.start(id, t.TempDir(), func(c *consensus.Config) {
				nw.expect(3)(c)
				c.SnapshotLoaded = loaded[i].Store
			}))
		}
		lead := leader(t, all...)
		_, before := lead.ReadyTerm()
		if err := lead.restore(t, "[]"); err != nil {
			t.Fatal(err)
		}
		lead.put(t, "after")
		_, after := lead.ReadyTerm()
		for i, s := range all { // the leader has restored it, and the followers were sent it
			expect.Eventually(t, "the entry after the snapshot", func() bool { return len(s.fsm.all()) > 0 && loaded[i].Load() > 0 })
			if got := loaded[i].Load(); got <= before || got >= after {
				t.Errorf("server %d has loaded index %d, want one between %d and %d", i, got, before, after)
			}
		}
		want := loaded[0].Swap(0)
		nw.stop(all[0])
		nw.restart(all[0])
		if got := loaded[0].Load(); got < want {
			t.Errorf("a start has loaded index %d, want %d", got, want)
		}
	})
}
