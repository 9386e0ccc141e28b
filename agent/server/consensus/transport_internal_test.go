package consensus

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// Raft's goroutines can use the transport before NewRaft has returned. The transport must then neither block nor use Node.raft.
func TestNoWaitForAFollowerBeforeRaftHasStarted(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const term = 1
		n := &Node{runCtx: t.Context()}
		n.awaitReachable("b", term)

		req := &raft.InstallSnapshotRequest{Term: term, LastLogIndex: 10}
		n.followers.recordInstallResult("b", n.followers.recordSendSnapshot("b", term), req, &raft.InstallSnapshotResponse{Term: term, Success: true}, nil)
		if f := n.followers.get("b", term); f.pauseBeforeSnapshot(req.LastLogIndex) == 0 {
			t.Fatal("the snapshot does not count as repeated")
		}
		n.delayRepeatedSnapshot("b", req)
	})
}
