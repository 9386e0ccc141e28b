package consensus

import (
	"time"

	"github.com/hashicorp/raft"

	"lictor/internal/sleep"
)

// This file makes an idle leader send fewer messages. They are most of what idle servers cost.
//
// Raft has one timer, CommitTimeout, after which it sends its commit index, whether the follower knows that index or not. A longer timer
// would delay the last write on all followers. So the timer is short, and a pause precedes it while there is nothing to tell.

const (
	// idleInterval is the mean time between two such messages. It is aligned, so that the pauses of all followers end in one wake-up.
	idleInterval = 125 * time.Millisecond
	// maxIdlePause and Raft's timer together last at most 150 ms. Autopilot, and the usual alert on raft.leader.lastContact, permit 200 ms.
	maxIdlePause = 100 * time.Millisecond
)

// AppendEntriesPipeline implements raft.Transport. It refuses: with two messages in flight, Raft may never again send entries to a
// follower that has refused a message, and the leader cannot even be shut down. See github.com/hashicorp/raft/issues/612.
//
// Raft asks again each time that a follower has accepted all it was sent, and before it starts its timer. That is the place for the
// pause: no message is held back, and none of Raft's metrics counts the time.
func (t *transport) AppendEntriesPipeline(id raft.ServerID, _ raft.ServerAddress) (raft.AppendPipeline, error) {
	if usesFastFailover := t.n.ownElectionTimeout() > 0; usesFastFailover && t.n.startedRaft.Load() != nil {
		t.n.pauseWhileIdle(id)
	}
	return nil, raft.ErrPipelineReplicationNotSupported
}

// pauseWhileIdle pauses if a follower knows that the whole log is committed. Node.idleEnded ends the pause.
func (n *Node) pauseWhileIdle(id raft.ServerID) {
	idleEnded := n.idleEnded.Next()
	f := n.followers.get(id, n.raft.CurrentTerm())
	if f.committed < n.lastStored.Load() {
		return
	}
	longest := maxIdlePause
	if n.cfg.LastContactThreshold != nil {
		longest = min(longest, n.cfg.LastContactThreshold()/2)
	}
	select {
	case <-time.After(min(sleep.Aligned(idleInterval), longest-time.Since(f.accepted.at))):
	case <-idleEnded:
	case <-n.runCtx.Done():
	}
}
