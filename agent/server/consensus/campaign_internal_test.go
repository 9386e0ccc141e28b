package consensus

import (
	"testing"
	"testing/synctest"
	"time"
)

// A server gives the candidate that it has backed half an election timeout, and longer while its own disk is writing.
func TestAnElectionIsAwaitedWhileTheDiskWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const timeout = time.Second
		var n Node
		n.candidacy.recordBacking()
		if !n.isElectionPending(timeout) {
			t.Error("the candidate gets no time")
		}
		time.Sleep(timeout) // of the fake clock
		if n.isElectionPending(timeout) {
			t.Error("the server still waits after the timeout")
		}
		noError(t, n.diskWatch.timed(hangsAfter, func() error {
			if !n.isElectionPending(timeout) {
				t.Error("the server does not wait for its write")
			}
			return nil
		}))
		if n.isElectionPending(timeout) {
			t.Error("the server still waits after its write")
		}
	})
}
