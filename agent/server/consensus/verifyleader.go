package consensus

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"

	"lictor/rpc/wire"
)

// Before a consistent read, a leader must prove that it still leads. The proof is that a quorum has answered messages that
// were sent after the read began. All messages to followers are numbered for this purpose (see followers.go).
//
// The result of Raft's own VerifyLeader is not safe to use: it accepts responses from non-voters, and responses to messages
// that were sent before the call.

// VerifyLeader asks a majority of the voters whether this server still leads. It returns nil if this server was the
// leader at some moment after the call began. The state that this server has applied by then is up to date.
func (n *Node) VerifyLeader(ctx context.Context) error {
	if !n.IsLeader() {
		return wire.ErrNoLeader
	}
	// Concurrent callers share one check, but only a check that began after their own call.
	const sharedKey = ""
	_, err := n.leaderChecks.DoFresh(ctx, sharedKey, func() (struct{}, error) { return struct{}{}, n.verifyLeader(ctx) })
	return err
}

// verifyLeader is one check of VerifyLeader.
func (n *Node) verifyLeader(ctx context.Context) error {
	// readyTerm is the last term in which this server, as the leader, has applied the entries of earlier leaders. On a new
	// leader that has not done so yet, it is an older term, and confirmTerm fails.
	term := n.readyTerm.Load()
	if err := n.confirmTerm(ctx, term); err != nil {
		return err
	}
	if !n.store.IsRestoring() {
		return nil
	}
	// The restore of a snapshot is not committed yet. The state may come from that snapshot, which the other servers may never
	// get. Wait for the end of the restore, and then check that this server still leads.
	restoreOrTermEnded := func() bool { return !n.store.IsRestoring() || !n.leadsIn(term) }
	if err := n.pollUntil(ctx, catchUpEvery, restoreOrTermEnded); err != nil {
		return err
	}
	if !n.leadsIn(term) {
		return wire.ErrNoLeader
	}
	return nil
}

// askAllAfter is how long confirmTerm waits for the fastest voters before it asks all servers.
const askAllAfter = 10 * time.Millisecond

// confirmTerm waits until a quorum has answered messages of term that were sent after the call began. These may be heartbeats
// or messages with entries.
//
// Heartbeats are most of what a consistent read costs beyond an ordinary read. So confirmTerm sends them only to as many voters
// as a quorum needs. If these heartbeats do not confirm the term soon, confirmTerm calls Raft's
// VerifyLeader for its side effects: Raft sends heartbeats to all servers, and steps down if it finds a later term.
func (n *Node) confirmTerm(ctx context.Context, term uint64) error {
	if !n.leadsIn(term) {
		return wire.ErrNoLeader
	}
	lastBeforeCall := n.followers.lastSentNumber() // a message with a higher number is sent after this call began
	heartbeat := n.heartbeat(term)
	voters, needed := n.otherVoters()
	for _, s := range n.followers.assignHeartbeat(heartbeat, voters, needed) {
		// AppendEntries records its result in n.followers.
		n.goUnlessStopped(func() { _ = n.outgoing.AppendEntries(s.ID, s.Address, heartbeat, &raft.AppendEntriesResponse{}) })
	}
	askAll := time.AfterFunc(askAllAfter, func() { n.raft.VerifyLeader() })
	err := n.awaitFollowers(ctx, term, func() bool { return n.quorumConfirmed(term).number > lastBeforeCall })
	// Raft's VerifyLeader increments this metric itself. Each check must increment it only once.
	raftWasNotAsked := askAll.Stop()
	if raftWasNotAsked {
		metrics.IncrCounter([]string{"raft", "verify_leader"}, 1)
	}
	return err
}

// assignHeartbeat chooses at most maxVoters voters, and records that heartbeat is in flight to them. The caller must send it.
// assignHeartbeat prefers the voters that have answered their last heartbeat fastest, and skips voters that are unreachable or have
// another such heartbeat in flight. It modifies the slice voters in place.
func (fs *followers) assignHeartbeat(heartbeat *raft.AppendEntriesRequest, voters []raft.Server, maxVoters int) []raft.Server {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if heartbeat.Term != fs.term {
		return nil
	}
	voters = slices.DeleteFunc(voters, func(s raft.Server) bool {
		f := fs.byID[s.ID]
		return f == nil || f.unreachable || f.readHeartbeat != nil
	})
	slices.SortFunc(voters, func(a, b raft.Server) int { return cmp.Compare(fs.byID[a.ID].roundTrip, fs.byID[b.ID].roundTrip) })
	voters = voters[:min(maxVoters, len(voters))]
	for _, s := range voters {
		fs.byID[s.ID].readHeartbeat = heartbeat
	}
	return voters
}
