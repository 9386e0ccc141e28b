package consensus

import (
	"context"
	"errors"

	"github.com/hashicorp/raft"

	"lictor/rpc/wire"
)

// VerifyLeader asks a majority of the voters whether this server still leads. It returns nil if this server was the
// leader at some moment after the call began. The state that this server has applied by then is up to date.
func (n *Node) VerifyLeader(ctx context.Context) error {
	if !n.IsLeader() {
		return wire.ErrNoLeader
	}
	// Concurrent callers share one check. The argument true restricts each caller to a check that began after its own call.
	_, err := n.leaderChecks.Do(ctx, "", true, func() (struct{}, error) {
		err := n.verifyLeader(ctx)
		if errors.Is(err, ErrLeadershipLost) || errors.Is(err, raft.ErrNotLeader) {
			err = wire.ErrNoLeader // the caller can send the read to the next leader
		}
		return struct{}{}, err
	})
	return err
}

// verifyLeader calls Raft's VerifyLeader, which sends heartbeats at once, and then counts the responses itself. Raft's
// count is not safe: it includes responses from non-voters, and responses to messages that were sent before the call.
func (n *Node) verifyLeader(ctx context.Context) error {
	term, asked := n.readyTerm.Load(), n.followers.lastSent()
	if err := n.asLeader(ctx, func() error { return n.raft.VerifyLeader().Error() }); err != nil {
		return err
	}
	if err := n.awaitFollowers(ctx, term, func() bool { return n.quorumConfirmed(term).number > asked }); err != nil {
		return err
	}
	if !n.store.restoring.Load() {
		return nil
	}
	// A restore is not committed yet. The state may come from a snapshot that the other servers do not have, and may never
	// get. Wait for the end of the restore, and then check that this server still leads.
	restoreOrTermEnded := func() bool { return !n.store.restoring.Load() || !n.leadsIn(term) }
	if err := n.await(ctx, catchUpEvery, restoreOrTermEnded); err != nil {
		return err
	}
	return n.awaitFollowers(ctx, term, func() bool { return true }) // does not wait, but fails unless this server leads in term
}
