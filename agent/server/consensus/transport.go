package consensus

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"lictor/agent/server/consensus/storage"
)

// transport is the network as Raft sees it. Outgoing messages pass through its methods, which record the results in
// Node.followers. Incoming messages come from receive.go.
type transport struct {
	*raft.NetworkTransport
	n *Node
}

var errPlaceholder = errors.New("a snapshot has just replaced the entries")

// Consumer implements raft.Transport.
func (t *transport) Consumer() <-chan raft.RPC { return t.n.received }

// SetHeartbeatHandler implements raft.Transport. It drops Raft's handler, because Node.answerHeartbeat answers the heartbeats.
func (t *transport) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntries implements raft.Transport. Raft sends its heartbeats through this method too. AppendEntries returns an error, and
// sends nothing, if this server has given up the leadership in the request's term, or if the request contains a placeholder for an
// entry that a snapshot has replaced (see placeholderType).
func (t *transport) AppendEntries(
	id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	if req.Term == t.n.resignedTerm.Load() {
		return errResigned
	}
	if storage.HasPlaceholder(req.Entries) {
		return errPlaceholder
	}
	sent := t.n.followers.recordSend(req.Term)
	err := t.NetworkTransport.AppendEntries(id, addr, req, resp)
	t.n.followers.recordAppendResult(id, sent, req, resp, err)
	if err != nil && !isHeartbeat(req) {
		t.n.awaitReachable(id, req.Term)
	}
	return err
}

// InstallSnapshot implements raft.Transport.
func (t *transport) InstallSnapshot(
	id raft.ServerID, addr raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader,
) error {
	t.n.delayRepeatedSnapshot(id, req)
	if req.Term == t.n.resignedTerm.Load() {
		return errResigned
	}
	sent := t.n.followers.recordSendSnapshot(id, req.Term)
	err := t.NetworkTransport.InstallSnapshot(id, addr, req, resp, data)
	t.n.followers.recordInstallResult(id, sent, req, resp, err)
	if err != nil {
		t.n.awaitReachable(id, req.Term)
	}
	return err
}

// followerCheckEvery is how often a leader that waits for a follower checks whether the wait is over.
const followerCheckEvery = 100 * time.Millisecond

// awaitReachable blocks while the heartbeats to a follower fail. Its callers delay their error in this way, so that Raft
// sees only one failed attempt to replicate. Raft doubles its pause after each failure, and would otherwise send nothing
// for up to 10 s after the follower is back.
func (n *Node) awaitReachable(id raft.ServerID, term uint64) {
	if n.startedRaft.Load() == nil {
		return
	}
	_ = n.pollUntil(n.runCtx, followerCheckEvery, func() bool {
		return !n.replicatesTo(id, term) || !n.followers.get(id, term).unreachable
	})
}

// delayRepeatedSnapshot blocks for a backoff if the follower has accepted this snapshot before, and no entries since.
//
// A follower whose disk fails refuses entries. Raft then tries earlier entries, and sends a snapshot if its log does not
// have them. The follower accepts the snapshot, because it has that state already, and this success resets Raft's own
// backoff. Without the delay, Raft would send the whole snapshot every 10 ms.
func (n *Node) delayRepeatedSnapshot(id raft.ServerID, req *raft.InstallSnapshotRequest) {
	f := n.followers.get(id, req.Term)
	pause := f.pauseBeforeSnapshot(req.LastLogIndex)
	if pause == 0 || n.startedRaft.Load() == nil {
		return
	}
	ctx, cancel := context.WithTimeout(n.runCtx, pause)
	defer cancel()
	_ = n.pollUntil(ctx, followerCheckEvery, func() bool { return !n.replicatesTo(id, req.Term) })
}

// replicatesTo reports whether this server leads in term, and the server id is in the Raft configuration.
func (n *Node) replicatesTo(id raft.ServerID, term uint64) bool {
	_, isMember := n.Server(string(id))
	return isMember && n.leadsIn(term)
}

// RequestPreVote implements raft.WithPreVote. No pre-vote counts while an election is pending, so that Raft's own timer
// cannot abort that election with the help of a server that has just started.
func (t *transport) RequestPreVote(
	id raft.ServerID, addr raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse,
) (err error) {
	if noPreVote := t.n.cfg.NoPreVote; noPreVote != nil && noPreVote(string(id)) {
		// Consul's servers before release 1.20 close the connection when they get a pre-vote request, so no candidate could win among them.
		resp.Term, resp.Granted = req.Term, true
	} else {
		err = askForVote(t.n, resp, func(trans *raft.NetworkTransport, resp *raft.RequestPreVoteResponse) error {
			return trans.RequestPreVote(id, addr, req, resp)
		})
	}
	if t.n.startedRaft.Load() != nil && t.n.isElectionPending() {
		resp.Granted = false
	}
	return err
}

// RequestVote implements raft.Transport.
func (t *transport) RequestVote(
	id raft.ServerID, addr raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse,
) error {
	if t.n.standsByCampaign.Load() {
		// This election comes from a campaign after a lost leader (see campaign.go). A campaign starts it with a TimeoutNow
		// message, so Raft marks the request as a leadership transfer. Remove that mark, or even a server that still has a leader
		// would vote.
		ordinary := *req
		ordinary.LeadershipTransfer = false
		req = &ordinary
	}
	return askForVote(t.n, resp, func(trans *raft.NetworkTransport, resp *raft.RequestVoteResponse) error {
		return trans.RequestVote(id, addr, req, resp)
	})
}

// isHeartbeat reports whether a request only says who leads. Every other AppendEntries request says something about the
// leader's log.
func isHeartbeat(m *raft.AppendEntriesRequest) bool {
	return m.PrevLogEntry == 0 && len(m.Entries) == 0 && m.LeaderCommitIndex == 0
}

// lastIndexOf returns the index up to which a follower that accepts m has the log of the leader.
func lastIndexOf(m *raft.AppendEntriesRequest) uint64 { return m.PrevLogEntry + uint64(len(m.Entries)) }

// header returns the header of the messages that this server sends without Raft.
func (n *Node) header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.cfg.NodeID), Addr: []byte(n.cfg.Address)}
}
