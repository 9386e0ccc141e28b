package consensus

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/hashicorp/raft"
)

// Raft does not store which entries are committed. After a start, a server has the state of
// its last snapshot, and applies none of its log until a leader tells it to. If there is no
// leader, clients would miss writes that this server had already applied. So a node notes how
// far it was when it stops, and applies as much at its next start. After a crash it does not
// know that, and its state is of no use until there is a leader.

const (
	catchUpEvery = 5 * time.Millisecond // between two looks at Raft
	catchUpAgain = time.Second          // before the leader is asked again, because its log may have become shorter
)

// CaughtUp reports whether this server has applied what was committed when it heard from the
// leader for the first time since its start. Once CaughtUp is true, it stays true.
func (n *Node) CaughtUp() bool { return n.caughtUp.Load() }

// Age returns how old the state of this server can be. That is the time since the last contact
// with the leader, which may have been before the last start. It is 0 on the leader, and
// math.MaxInt64 if the state must not be used, because this server has started and does not
// know yet which entries of its log are committed.
func (n *Node) Age() time.Duration {
	was := &n.store.before
	switch {
	case n.CaughtUp():
		return n.LastContact()
	case was.Applied == 0 || n.applied() < was.Applied:
		return math.MaxInt64
	}
	return max(time.Since(was.Contact), 0)
}

// applied returns the index of the last entry that the state machine has, from the log or from the snapshot of the start.
func (n *Node) applied() uint64 { return max(n.machine.applied.Load(), n.restored) }

// progress returns how far this server has applied its log, for its next start.
func (n *Node) progress() (p progress) {
	age := n.Age()
	if age == math.MaxInt64 {
		return p
	}
	p.Applied, p.Contact = max(n.applied(), n.store.before.Applied), time.Now().Add(-age)
	var entry raft.Log
	if err := n.store.logs.GetLog(p.Applied, &entry); err == nil { // otherwise a snapshot has the entry
		p.Term = entry.Term
	}
	return p
}

// resume applies the entries that this server had applied before it stopped. It sends this server
// the message with which a leader says what is committed. Raft compares the entry with its log.
func (n *Node) resume() {
	was := &n.store.before
	if was.Applied <= n.restored || n.alone() { // a server that is alone leads at once
		return
	}
	self := n.self()
	req := &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax},
		Term:      n.raft.CurrentTerm(), PrevLogEntry: was.Applied, PrevLogTerm: was.Term, LeaderCommitIndex: was.Applied,
	}
	n.resumed.Store(math.MaxInt64) // this is no contact with a leader
	defer func() { n.resumed.Store(time.Now().UnixNano()) }()
	var resp raft.AppendEntriesResponse
	if err := n.trans.AppendEntries(self.ID, self.Address, req, &resp); err != nil {
		n.log.Debug("this server takes long to apply its log", "error", err)
	}
}

// catchUp sets caughtUp when this server has caught up. lastAtStart is the last index of its
// log at the start.
func (n *Node) catchUp(lastAtStart uint64) {
	n.resume()
	for !n.reachLeader(n.life, lastAtStart) {
		if n.stopped() {
			return
		}
	}
	// Raft counts an entry as applied when it has handed it over. The state machine may
	// still be working on it.
	last := n.lastCommand(n.raft.AppliedIndex())
	if n.await(n.life, catchUpEvery, func() bool { return n.applied() >= last }) == nil {
		n.caughtUp.Store(true)
	}
}

// reachLeader waits until this server has heard from the leader, and has as much of the log. It
// returns false if the leader has to be asked again.
func (n *Node) reachLeader(ctx context.Context, lastAtStart uint64) bool {
	// A server that votes for a candidate counts that as contact, and there is no leader yet.
	known := func() bool { addr, _ := n.Leader(); return addr != "" && n.LastContact() != math.MaxInt64 }
	if n.await(ctx, catchUpEvery, known) != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpAgain)
	defer cancel()
	target, err := n.leaderIndex(ctx)
	if err != nil {
		n.log.Debug("could not ask the leader how long its log is, will ask again", "error", err)
		<-ctx.Done()
		return false
	}
	return n.await(ctx, catchUpEvery, func() bool {
		// The leader may have removed entries of our log that were not committed, so the
		// log can be shorter than at the start.
		local := max(n.raft.CommitIndex(), min(lastAtStart, n.raft.LastIndex()))
		return n.raft.AppliedIndex() >= max(local, target)
	}) == nil
}

// leaderIndex returns the last index of the leader's log, or 0 if this server is the leader.
func (n *Node) leaderIndex(ctx context.Context) (uint64, error) {
	addr, id := n.Leader()
	switch {
	case id == n.cfg.NodeID || n.cfg.LastIndex == nil:
		return 0, nil
	case addr == "":
		return 0, errors.New("there is no leader")
	}
	return n.cfg.LastIndex(ctx, addr)
}

// lastCommand returns the index of the last command up to and including upTo. It returns 0
// if the log has no such command. The last one may be in a snapshot.
func (n *Node) lastCommand(upTo uint64) uint64 {
	first, err := n.store.logs.FirstIndex()
	if err != nil || first == 0 {
		return 0
	}
	for i := upTo; i >= first; i-- {
		var entry raft.Log
		if err := n.store.logs.GetLog(i, &entry); err != nil {
			return 0 // a snapshot has just replaced it
		}
		if entry.Type == raft.LogCommand {
			return i
		}
	}
	return 0
}
