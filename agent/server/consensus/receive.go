package consensus

import (
	"errors"
	"time"

	"github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft"
)

// This file is the path of incoming Raft messages: from the transport through receive, which inspects and corrects
// them, into Raft's main loop.
//
// Heartbeats take this path too. By itself, the library would handle a heartbeat on the goroutine of its connection,
// and change the term there while the main loop still acts on the old term. Servers can then apply different entries:
// github.com/hashicorp/raft/issues/695.

// answerHeartbeat is called on the goroutine of a connection. It normally answers without Raft's main loop, so that a
// follower whose main loop waits for a slow disk still counts toward its leader's quorum. The response says only which
// term this server has. The main loop must answer if the term has to change, or if Raft may be storing a vote.
func (n *Node) answerHeartbeat(rpc raft.RPC) {
	m := rpc.Command.(*raft.AppendEntriesRequest)
	startedRaft := n.startedRaft.Load() // nil while Raft starts
	if n.isForeign(m) {                 // the sender belongs to another cluster
		rpc.Respond(nil, errForeign)
		return
	}
	hasLaterTerm := startedRaft != nil && m.Term > startedRaft.CurrentTerm()
	if hasLaterTerm && n.diskWatch.hangs() && !n.cfg.Passive {
		// This server cannot store the term, but its clients need the new leader. receive may be waiting with entries of the old one.
		n.recordLeaderContact(m, m.Term)
		rpc.Respond(nil, errDiskHangs)
		return
	}
	needsMainLoop := startedRaft == nil || hasLaterTerm || mayBeVoting(startedRaft, m.Term)
	if needsMainLoop {
		select {
		case n.heartbeats <- rpc:
		case <-n.runCtx.Done():
		}
		return
	}
	term := startedRaft.CurrentTerm()
	rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: n.header(), Term: term, LastLog: startedRaft.LastIndex(), Success: m.Term == term}, nil)
	if m.Term < term {
		return
	}
	n.recordLeaderContact(m, m.Term)
	select { // Raft needs the heartbeat too, or it would start an election
	case n.answered <- m:
	default: // another heartbeat is queued already
	}
}

// mayBeVoting reports whether Raft may be storing a vote that replaces the leader of this term. A response to that leader's
// heartbeat would wrongly renew its lease (see lease.go).
//
// When a candidate asks for a vote in a later term, Raft first forgets its leader, then writes the new term to disk, then changes
// CurrentTerm, and then writes the vote. So during the first write, the only sign of the vote is that Raft has no leader but
// still has the old term.
func mayBeVoting(r *raft.Raft, term uint64) bool {
	leader, _ := r.LeaderWithID()
	return leader == "" && term == r.CurrentTerm()
}

// oneWayRPC wraps a message for Raft. Nobody reads Raft's response.
func oneWayRPC(message any) raft.RPC {
	return raft.RPC{Command: message, RespChan: make(chan raft.RPCResponse, 1)}
}

// receive passes the messages of other servers on to Raft, until the node stops.
func (n *Node) receive() {
	for {
		var rpc raft.RPC
		select {
		case <-n.runCtx.Done():
			return
		case rpc = <-n.trans.Consumer():
		case rpc = <-n.heartbeats:
		case m := <-n.answered:
			// The heartbeat may have waited for a slow disk. It is no news, and must not bring back a leader that has died meanwhile.
			if n.recentLeaderContact() != nil {
				_ = n.deliver(oneWayRPC(m))
			}
			continue
		}
		if m, ok := rpc.Command.(*raft.RequestPreVoteRequest); ok {
			rpc.RespChan = n.interceptPreVoteResponse(raft.ServerAddress(m.Addr), rpc.RespChan)
		}
		if err := n.dispatch(rpc); err != nil {
			rpc.Respond(nil, err)
		}
	}
}

// dispatch inspects one message, and passes it to Raft or answers it. If dispatch returns an error, the caller must
// respond with that error.
func (n *Node) dispatch(rpc raft.RPC) error {
	if err := n.inspect(rpc.Command); err != nil {
		return err
	}
	switch m := rpc.Command.(type) {
	case *raft.InstallSnapshotRequest:
		return n.deliverSnapshot(rpc, m)
	case *raft.RequestPreVoteRequest:
		if err := n.forgetSilentLeader(); err != nil {
			return err
		}
	}
	return n.deliver(rpc)
}

// interceptPreVoteResponse returns a channel that receives Raft's response to a pre-vote request, and forwards the response to
// respChan. It also measures the duration, because Raft 1.7.3 reports pre-votes only under the metric for votes.
//
// Raft stores nothing about a pre-vote, so its grant can be turned into a refusal here. This is decided last, because the request may
// have waited for the main loop.
func (n *Node) interceptPreVoteResponse(candidate raft.ServerAddress, respChan chan<- raft.RPCResponse) chan<- raft.RPCResponse {
	answer, begun := make(chan raft.RPCResponse, 1), time.Now()
	n.tasks.Go(func() {
		select {
		case response := <-answer:
			metrics.MeasureSince([]string{"raft", "rpc", "requestPreVote"}, begun)
			if preVote, ok := response.Response.(*raft.RequestPreVoteResponse); ok && preVote.Granted {
				preVote.Granted = !n.mayOweLease() && n.supports(candidate)
			}
			respChan <- response // does not block: the channel has a buffer of one
		case <-n.runCtx.Done():
		}
	})
	return answer
}

// deliver gives a message to Raft's main loop.
func (n *Node) deliver(rpc raft.RPC) error {
	for {
		hangChanged := n.diskWatch.hangChanged.Next()
		if n.diskWatch.hangs() && !n.cfg.Passive {
			return n.deliverDespiteDisk(rpc)
		}
		select {
		case n.received <- rpc:
			return nil
		case <-hangChanged:
		case <-n.runCtx.Done():
			return ErrShutdown
		}
	}
}

// senderWaits is a little less than the time for which a leader waits for a response.
const senderWaits = transportTimeout - time.Second

// deliverDespiteDisk is deliver while the disk hangs. The main loop may be free, because the hanging write may be that of runDiskChecks.
//
//   - Entries of the current leader wait, so that they are stored as soon as the disk is back. They wait no longer than their sender
//     does, or each of its retries would keep a connection and its entries until then.
//   - Its heartbeats pass if the main loop is free, or Raft would start an election. They have been answered already.
//   - All other messages are refused. This server can store no term and no vote, and an election must not start when the disk is back.
func (n *Node) deliverDespiteDisk(rpc raft.RPC) error {
	m, ok := rpc.Command.(*raft.AppendEntriesRequest)
	if !ok || m.Term != n.raft.CurrentTerm() {
		return errDiskHangs
	}
	select {
	case n.received <- rpc:
		return nil
	default:
	}
	if isHeartbeat(m) {
		return errDiskHangs
	}
	select {
	case n.received <- rpc:
		return nil
	case <-time.After(senderWaits):
		return errDiskHangs
	case <-n.runCtx.Done():
		return ErrShutdown
	}
}

var errLateTransfer = errors.New("the leadership was offered by a server that no longer leads")

// inspect records what a message says about the cluster, and corrects the message where Raft would mishandle it. It
// returns an error if Raft must not get the message.
func (n *Node) inspect(message any) error {
	if n.isForeign(message) {
		return errForeign
	}
	if n.contradicts(message) { // the message proves that this server's newest snapshot was never committed
		n.machine.haltWith(errors.Join(errContradicted, n.store.MarkContradicted()))
		return errContradicted
	}
	switch m := message.(type) {
	case *raft.AppendEntriesRequest:
		n.inspectEntries(m)
	case *raft.InstallSnapshotRequest:
		if m.Term >= n.raft.CurrentTerm() {
			n.recordLeaderContact(m, m.Term)
		}
	case *raft.RequestPreVoteRequest:
		n.admitCandidate(&m.RPCHeader, m.LastLogTerm, m.LastLogIndex)
	case *raft.RequestVoteRequest:
		n.admitCandidate(&m.RPCHeader, m.LastLogTerm, m.LastLogIndex)
	case *raft.TimeoutNowRequest:
		// This message has no term. If it was delayed, it would depose the next leader, so only the current leader may send
		// it.
		_, leader := n.Leader()
		fromFormerLeader := leader != "" && len(m.ID) > 0 && leader != string(m.ID)
		if fromFormerLeader {
			return errLateTransfer
		}
		n.standsByCampaign.Store(false)
		// With a bad disk, this server could not store the new term. The leader can then ask another server.
		return n.DiskFault()
	}
	return nil
}

// inspectEntries is inspect for an AppendEntries request. It records the contact with the leader and its commit index, and then
// corrects m (see also followerahead.go).
func (n *Node) inspectEntries(m *raft.AppendEntriesRequest) {
	_, senderAddr := sender(m)
	fromLeader := senderAddr != "" && m.Term >= n.raft.CurrentTerm() // the message of replayAppliedEntries has no sender
	if fromLeader {
		n.recordLeaderContact(m, m.Term)
	}
	// A heartbeat carries no commit index. While the disk hangs, recordLeaderCommit could block on a read of the log.
	if fromLeader && !isHeartbeat(m) && !n.diskWatch.hangs() {
		n.recordLeaderCommit(m.LeaderCommitIndex)
	}
	// Raft would apply its own log up to LeaderCommitIndex. But its log is known to match the leader's only up to the last
	// entry of this message.
	m.LeaderCommitIndex = min(m.LeaderCommitIndex, lastIndexOf(m))
	n.skipCovered(m)
	n.matchSnapshot(m)
}

// contact records the arrival of a message from a leader. Raft itself learns of the message only when its main loop is
// free.
type contact struct {
	addr raft.ServerAddress
	id   raft.ServerID
	term uint64
	at   time.Time
}

// recordLeaderContact records that a message from the leader of term has arrived.
func (n *Node) recordLeaderContact(message any, term uint64) {
	last := n.leaderContact.Load()
	if last != nil && term < last.term {
		return
	}
	id, addr := sender(message)
	n.leaderContact.Store(&contact{raft.ServerAddress(addr), raft.ServerID(id), term, time.Now()})
	// The result of Leader may change with the first message, with a new term, or when a leader that this server had given up on is back.
	if last == nil || term > last.term || last == n.leaderWatch.lostLeader.Load() {
		n.leaderChanges.Raise()
	}
}

// recentLeaderContact returns the last message from another server that leads. It returns nil if this server has given
// up on that leader, if a later term has begun, or if the message is older than Raft's heartbeat timeout.
func (n *Node) recentLeaderContact() *contact {
	last := n.leaderContact.Load()
	if last == nil || last == n.leaderWatch.lostLeader.Load() || last.term < n.raft.CurrentTerm() {
		return nil
	}
	if time.Since(last.at) > n.raft.ReloadableConfig().HeartbeatTimeout {
		return nil
	}
	return last
}
