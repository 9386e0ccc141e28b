package consensus

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// followers is what a leader has learned from the responses of the other servers. Raft tracks most of this too, but
// does not export it. The transport numbers each outgoing message and reports the result here. The lease, VerifyLeader,
// leadership transfers and resignations all rely on these records. The records are reset when a new term begins.
type followers struct {
	changed sleep.Signal // raised after each result, and when a period of leadership ends

	mu         sync.Mutex // guards the fields below
	term       uint64
	began      time.Time // when the first message of the term was sent
	lastNumber uint64    // number of the last message; not reset in a new term
	byID       map[raft.ServerID]*follower
}

// sentMessage identifies a request that was sent to a follower, and says when it was sent.
type sentMessage struct {
	term, number uint64
	at           time.Time
}

// follower is what is known about one server.
type follower struct {
	answered    sentMessage // the newest message that the follower has answered without reporting a later term
	accepted    sentMessage // the newest entries or snapshot that the follower has accepted
	match       uint64      // up to this index, the follower's log equals the leader's
	committed   uint64      // up to this index, the follower knows that its log is committed
	advancedAt  time.Time   // the last progress: match grew, or Raft went back to find where the two logs agree
	installing  bool        // a snapshot is being sent
	unreachable bool        // the last heartbeat has failed
	fresh       freshness   // when the follower last had all committed entries
	err         error       // why the last entries or snapshot were not accepted

	roundTrip     time.Duration              // of the last heartbeat
	readHeartbeat *raft.AppendEntriesRequest // the heartbeat for a consistent read that is in flight, or nil (see verifyleader.go)

	snapshotIndex uint64        // the last index of the last snapshot that the follower has accepted
	snapshotPause time.Duration // the wait before that snapshot is sent again; 0 if the follower has accepted entries since
}

var errRefused = errors.New("it refuses the entries")

// recordSend numbers a message. It is called before the message is sent.
func (fs *followers) recordSend(term uint64) sentMessage {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	now := time.Now()
	if term > fs.term {
		fs.term, fs.began = term, now
		fs.byID = map[raft.ServerID]*follower{}
	}
	fs.lastNumber++
	return sentMessage{term, fs.lastNumber, now}
}

// recordSendSnapshot is recordSend for a snapshot.
func (fs *followers) recordSendSnapshot(id raft.ServerID, term uint64) sentMessage {
	sent := fs.recordSend(term)
	fs.update(id, sent, func(f *follower) { f.installing = true })
	return sent
}

// update changes what is known about a server, unless the message was sent in an earlier term.
func (fs *followers) update(id raft.ServerID, sent sentMessage, change func(*follower)) {
	defer fs.changed.Raise()
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if sent.term != fs.term {
		return
	}
	if fs.byID[id] == nil {
		fs.byID[id] = &follower{fresh: freshness{upToDateAt: sent.at}}
	}
	change(fs.byID[id])
}

// recordAppendResult records the result of an AppendEntries request, which may be a heartbeat.
func (fs *followers) recordAppendResult(
	id raft.ServerID, sent sentMessage, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse, err error,
) {
	fs.update(id, sent, func(f *follower) {
		confirmsLeader := err == nil && resp.Term <= req.Term
		if confirmsLeader && sent.number > f.answered.number {
			f.answered = sent
		}
		switch {
		case isHeartbeat(req):
			if f.unreachable && err == nil {
				// The follower is back. Clear the old error now: the next result may be that of a snapshot, which takes minutes.
				f.err = nil
			}
			f.unreachable = err != nil
			f.roundTrip = time.Since(sent.at)
			if f.readHeartbeat == req {
				f.readHeartbeat = nil
			}
		case err != nil:
			f.err = err
		case resp.Success:
			f.accept(sent, lastIndexOf(req))
			f.committed = min(req.LeaderCommitIndex, f.match)
			f.snapshotPause = 0
			f.fresh.recordCommit(req.LeaderCommitIndex, sent.at, func(index uint64) bool { return f.match >= index })
		case resp.NoRetryBackoff: // the follower's log differs, and Raft tries earlier entries
			f.match = min(f.match, resp.LastLog)
			f.advancedAt = time.Now()
			f.err = nil
		default:
			f.err = errRefused
		}
	})
}

// recordInstallResult records the result of an InstallSnapshot request.
func (fs *followers) recordInstallResult(
	id raft.ServerID, sent sentMessage, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, err error,
) {
	fs.update(id, sent, func(f *follower) {
		f.installing = false
		switch {
		case err != nil:
			f.err = err
		case resp.Success:
			f.accept(sent, req.LastLogIndex)
			// The pause doubles each time that the same snapshot is sent again (see delayRepeatedSnapshot).
			f.snapshotPause = snapshotBackoff.After(f.pauseBeforeSnapshot(req.LastLogIndex))
			f.snapshotIndex = req.LastLogIndex
		default:
			f.err = errRefused
		}
	})
}

// snapshotBackoff delays a repeated snapshot. Its limit is about that of Raft's backoff for refused entries.
var snapshotBackoff = sleep.Backoff{First: 100 * time.Millisecond, Limit: 10 * time.Second}

// pauseBeforeSnapshot returns how long to wait before the follower gets the snapshot that ends at index.
func (f *follower) pauseBeforeSnapshot(index uint64) time.Duration {
	if index != f.snapshotIndex {
		return 0
	}
	return f.snapshotPause
}

func (f *follower) accept(sent sentMessage, index uint64) {
	if index > f.match {
		f.advancedAt = time.Now()
	}
	f.accepted, f.match = sent, index
	f.err = nil
}

// lastSentNumber returns the number of the last message. A message with a higher number is sent, and answered, after this
// call.
func (fs *followers) lastSentNumber() uint64 {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.lastNumber
}

// get returns what is known about a server in a term. A server of which nothing is known counts as up to date as of the beginning
// of the term, so that its lag is measured from then.
func (fs *followers) get(id raft.ServerID, term uint64) follower {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	switch f := fs.byID[id]; {
	case term != fs.term:
		return follower{fresh: freshness{upToDateAt: time.Now()}}
	case f == nil:
		return follower{fresh: freshness{upToDateAt: fs.began}}
	default:
		return *f
	}
}

// otherVoters returns the voters except this server, and how many of them this server needs for a quorum.
func (n *Node) otherVoters() (others []raft.Server, needed int) {
	voters := 0
	for _, s := range n.Servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if string(s.ID) != n.cfg.NodeID {
			others = append(others, s)
		}
	}
	ownVote := voters - len(others) // 1 if this server is a voter, and otherwise 0
	return others, voters/2 + 1 - ownVote
}

// quorumConfirmed returns the newest message of this term such that a quorum has answered that message or a later one.
// When that message was sent, no other leader had been elected. For example, four other voters have last answered the
// messages 9, 7, 4 and 2. This server needs two of them for a quorum, so the result is message 7.
//
// If no quorum has answered, the result is the zero value. If this server is a quorum by itself, the result stands for a
// message that is sent right now.
func (n *Node) quorumConfirmed(term uint64) sentMessage {
	others, needed := n.otherVoters()
	if needed == 0 {
		return sentMessage{term, n.followers.lastSentNumber() + 1, time.Now()}
	}
	// Sort the newest message first. A voter that has not answered has the zero value, and comes last.
	answered := make([]sentMessage, max(len(others), needed))
	for i, s := range others {
		answered[i] = n.followers.get(s.ID, term).answered
	}
	slices.SortFunc(answered, func(a, b sentMessage) int { return cmp.Compare(b.number, a.number) })
	return answered[needed-1]
}

// quorumStored returns the index of the last entry that a quorum is known to have stored.
func (n *Node) quorumStored(term uint64) uint64 {
	others, needed := n.otherVoters()
	if needed == 0 {
		return n.raft.LastIndex()
	}
	stored := make([]uint64, max(len(others), needed))
	for i, s := range others {
		stored[i] = n.followers.get(s.ID, term).match
	}
	slices.Sort(stored)
	return stored[len(stored)-needed]
}

// awaitFollowers waits until done returns true. It calls done at once, and after each result of a message to a
// follower. It returns wire.ErrNoLeader if this server stops leading in this term.
func (n *Node) awaitFollowers(ctx context.Context, term uint64, done func() bool) error {
	for {
		changed := n.followers.changed.Next()
		switch {
		case !n.leadsIn(term):
			return wire.ErrNoLeader
		case done():
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		case <-n.runCtx.Done():
			return ErrShutdown
		}
	}
}

// Follower is another server as its leader sees it.
type Follower struct {
	ID     string
	Voter  bool
	Heard  bool          // the follower has answered in this term
	Behind time.Duration // time since the follower last had all committed entries
	Silent time.Duration // time since the follower last answered any message
	Err    error         // why the follower has not accepted the last entries, or nil
}

// Followers returns the other servers, or nil if this server does not lead. Behind and Silent are never longer than the
// time since the election.
func (n *Node) Followers() (list []Follower) {
	term := n.raft.CurrentTerm()
	if !n.leadsIn(term) {
		return nil
	}
	for _, s := range n.Servers() {
		if string(s.ID) == n.cfg.NodeID {
			continue
		}
		f := n.followers.get(s.ID, term)
		behind := time.Since(f.fresh.upToDateAt)
		silent := min(time.Since(f.answered.at), behind)
		list = append(list, Follower{
			ID: string(s.ID), Voter: s.Suffrage == raft.Voter, Heard: !f.answered.at.IsZero(), Behind: behind, Silent: silent, Err: f.err,
		})
	}
	return list
}
