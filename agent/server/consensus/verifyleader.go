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

// VerifyLeader asks a majority of the voters whether this server still leads. It returns nil if this server was the
// leader at some moment after the call began. The state that this server has applied by then is up to date.
func (n *Node) VerifyLeader(ctx context.Context) error {
	if !n.IsLeader() {
		return wire.ErrNoLeader
	}
	// Concurrent callers share one check. The argument true restricts each caller to a check that began after its own call.
	_, err := n.leaderChecks.Do(ctx, "", true, func() (struct{}, error) { return struct{}{}, n.verifyLeader(ctx) })
	return err
}

// verifyLeader is one check of VerifyLeader.
func (n *Node) verifyLeader(ctx context.Context) error {
	term := n.readyTerm.Load()
	if err := n.confirmTerm(ctx, term); err != nil {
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

// askAllAfter is how long confirmTerm waits for the fastest voters before it asks all servers.
const askAllAfter = 10 * time.Millisecond

// confirmTerm waits until a quorum has answered messages of term that were sent after the call began. Any message counts.
//
// Heartbeats are most of what a consistent read costs beyond an ordinary one. So confirmTerm sends them only to as many voters as
// a quorum needs. Such a heartbeat is called a probe. If the probes do not confirm the term soon, Raft's VerifyLeader sends
// heartbeats to all servers, and steps down if it finds a later term. Its result is not safe to use: it counts responses from
// non-voters, and responses to messages that were sent before the call.
func (n *Node) confirmTerm(ctx context.Context, term uint64) error {
	if !n.leadsIn(term) {
		return wire.ErrNoLeader
	}
	asked, probe := n.followers.lastSent(), n.heartbeat(term)
	voters, needed := n.otherVoters()
	for _, s := range n.followers.chooseForProbe(probe, voters, needed) {
		go n.outgoing.AppendEntries(s.ID, s.Address, probe, &raft.AppendEntriesResponse{}) // records its result in n.followers
	}
	askAll := time.AfterFunc(askAllAfter, func() { n.raft.VerifyLeader() })
	err := n.awaitFollowers(ctx, term, func() bool { return n.quorumConfirmed(term).number > asked })
	if askAll.Stop() { // otherwise Raft has counted the check
		metrics.IncrCounter([]string{"raft", "verify_leader"}, 1)
	}
	return err
}

// chooseForProbe returns up to needed voters, to which the caller must send probe. It chooses those that have answered their last
// heartbeat fastest, and skips those with a probe in flight. It modifies voters in place.
func (fs *followers) chooseForProbe(probe *raft.AppendEntriesRequest, voters []raft.Server, needed int) []raft.Server {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if probe.Term != fs.term {
		return nil
	}
	voters = slices.DeleteFunc(voters, func(s raft.Server) bool {
		f := fs.byID[s.ID]
		return f == nil || f.unreachable || f.probe != nil
	})
	slices.SortFunc(voters, func(a, b raft.Server) int { return cmp.Compare(fs.byID[a.ID].roundTrip, fs.byID[b.ID].roundTrip) })
	voters = voters[:min(needed, len(voters))]
	for _, s := range voters {
		fs.byID[s.ID].probe = probe
	}
	return voters
}
