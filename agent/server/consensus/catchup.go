package consensus

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus/storage"
)

// This file brings the state up to date after a restart.
//
// Raft does not store its commit index. After a start, a server has the state of its last snapshot, and applies none of
// its log until a leader says what is committed. Without a leader, clients would miss writes that this server had
// already applied. So a node records its applied index when it stops (see storage/endfile.go), and applies the log up to that
// index at its next start. After a crash there is no such record, and the state must not be used until there is a
// leader.

const (
	catchUpEvery = 5 * time.Millisecond // the interval at which Raft is polled
	catchUpRetry = time.Second          // how long to wait for the leader's last index before asking again; its log may have become shorter
)

// CaughtUp reports whether this server has applied what was committed when it heard from the
// leader for the first time since its start. Once CaughtUp is true, it stays true.
func (n *Node) CaughtUp() bool { return n.caughtUp.Load() }

// applied returns the index of the last entry that the state machine has applied, from the log or from the snapshot
// that was restored at the start.
func (n *Node) applied() uint64 { return max(n.machine.applied.Load(), n.restoredIndex) }

// progress returns how far this server has applied its log, to be recorded for its next start.
func (n *Node) progress() (p storage.Progress) {
	age := n.Age()
	if age == math.MaxInt64 { // the state is not usable, so there is nothing to record
		return p
	}
	p.Applied = max(n.applied(), n.store.PreviousRun.Applied)
	p.Contact = time.Now().Add(-age)
	var entry raft.Log
	if err := n.store.Logs.GetLog(p.Applied, &entry); err == nil { // Term stays 0 if a snapshot has replaced the entry
		p.Term = entry.Term
	}
	return p
}

// replayAppliedEntries applies the entries that this server had applied before it stopped. To do so, it sends itself an
// AppendEntries request without a sender, whose commit index is the recorded applied index. Raft checks the index and
// the term in the request against its log, as it does for a leader's request.
func (n *Node) replayAppliedEntries() {
	previous := &n.store.PreviousRun
	if previous.Applied <= n.restoredIndex || n.isOnlyVoter() { // the only voter becomes the leader at once
		return
	}
	self := n.self()
	req := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax},
		Term:      n.raft.CurrentTerm(), PrevLogEntry: previous.Applied, PrevLogTerm: previous.Term, LeaderCommitIndex: previous.Applied,
	}
	// The request must not count as contact with a leader. LastContact ignores all contact up to replayEndedAt.
	n.replayEndedAt.Store(math.MaxInt64)
	defer func() { n.replayEndedAt.Store(time.Now().UnixNano()) }()
	var resp raft.AppendEntriesResponse
	if err := n.trans.AppendEntries(self.ID, self.Address, req, &resp); err != nil {
		n.log.Debug("this server takes long to apply its log", "error", err)
	}
}

// catchUp sets caughtUp when this server has caught up. lastAtStart is the last index of its
// log at the start.
func (n *Node) catchUp(lastAtStart uint64) {
	n.replayAppliedEntries()
	for !n.awaitLeaderIndex(n.runCtx, lastAtStart) {
		if n.stopped() {
			return
		}
	}
	// Raft has handed the entries to the state machine, which may still be applying them.
	reachedAt := time.Now()
	index := n.raft.AppliedIndex()
	if n.pollUntil(n.runCtx, catchUpEvery, func() bool { return n.hasApplied(index) }) == nil {
		n.age.recordUpToDate(reachedAt)
		n.caughtUp.Store(true)
		n.store.WarnIfFreelistIsNeeded()
	}
}

// awaitLeaderIndex waits until this server has heard from the leader, asks the leader for its last index, and waits
// until Raft has applied that index. It returns false if the leader has to be asked again.
func (n *Node) awaitLeaderIndex(ctx context.Context, lastAtStart uint64) bool {
	// LastContact alone is not enough: Raft also counts a granted vote as contact, when there is no leader yet.
	heardFromLeader := func() bool {
		addr, _ := n.Leader()
		return addr != "" && n.LastContact() != math.MaxInt64
	}
	if n.pollUntil(ctx, catchUpEvery, heardFromLeader) != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpRetry)
	defer cancel()
	leaderLastIndex, err := n.fetchLeaderIndex(ctx)
	if err != nil {
		n.log.Debug("could not ask the leader how long its log is, will ask again", "error", err)
		return n.pollUntil(ctx, catchUpEvery, n.reachedKnownCommitIndex) == nil
	}
	return n.pollUntil(ctx, catchUpEvery, func() bool {
		// Besides the leader's last index, Raft must reach its own commit index, and the end of the log that this server had at its
		// start. That log can have become shorter, because the leader removes entries that were not committed.
		localIndex := max(n.raft.CommitIndex(), min(lastAtStart, n.raft.LastIndex()))
		return n.raft.AppliedIndex() >= max(localIndex, leaderLastIndex)
	}) == nil
}

// reachedKnownCommitIndex is the fallback for a server that receives the leader's Raft messages, but cannot make an RPC
// to the leader. It reports whether the state has reached the commit index of the last message. The committed entry
// must be of the current term, because a new leader's commit index is too low until it has committed an entry of its
// own term.
func (n *Node) reachedKnownCommitIndex() bool {
	fresh := n.age.get()
	isUpToDate := fresh.missingIndex == 0 && time.Since(fresh.upToDateAt) <= catchUpRetry
	if !isUpToDate {
		return false
	}
	var committed raft.Log
	return n.store.Logs.GetLog(n.raft.CommitIndex(), &committed) == nil && committed.Term == n.raft.CurrentTerm()
}

// fetchLeaderIndex returns the last index of the leader's log, or 0 if this server is the leader.
func (n *Node) fetchLeaderIndex(ctx context.Context) (uint64, error) {
	addr, id := n.Leader()
	switch {
	case id == n.cfg.NodeID || n.cfg.LastIndex == nil:
		return 0, nil
	case addr == "":
		return 0, errors.New("there is no leader")
	}
	return n.cfg.LastIndex(ctx, addr)
}
