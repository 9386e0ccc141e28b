package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// Servers returns the servers in the Raft configuration that this server knows. There are
// none if it was never in a cluster.
func (n *Node) Servers() []raft.Server { return n.raft.GetConfiguration().Configuration().Servers }

// Server returns the one of Servers that has this id, or false if there is none.
func (n *Node) Server(id string) (raft.Server, bool) { return serverWithID(n.raft, id) }

func serverWithID(r *raft.Raft, id string) (raft.Server, bool) {
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if string(s.ID) == id {
			return s, true
		}
	}
	return raft.Server{}, false
}

// Peers returns the addresses of Servers.
func (n *Node) Peers() []string {
	peers := []string{}
	for _, s := range n.Servers() {
		peers = append(peers, string(s.Address))
	}
	return peers
}

// LastIndex returns the index of the last entry of this server's log.
func (n *Node) LastIndex() uint64 { return n.raft.LastIndex() }

// AppliedIndex returns the index of the last entry that was applied to the state.
func (n *Node) AppliedIndex() uint64 { return n.raft.AppliedIndex() }

// OldestEntryAge returns how long ago the oldest entry of this server's log was added to it, or 0 if
// that is not known.
func (n *Node) OldestEntryAge() time.Duration {
	var oldest raft.Log
	first, err := n.store.logs.FirstIndex()
	if err != nil || first == 0 || n.store.logs.GetLog(first, &oldest) != nil || oldest.AppendedAt.IsZero() {
		return 0
	}
	return time.Since(oldest.AppendedAt)
}

// LastTerm returns the term of the last entry of this server's log.
func (n *Node) LastTerm() uint64 {
	term, _ := strconv.ParseUint(n.raft.Stats()["last_log_term"], 10, 64) // the library has no other way
	return term
}

// RemoveServer removes a server from the cluster. It works only on the leader.
func (n *Node) RemoveServer(ctx context.Context, id string) error {
	if s, ok := n.Server(id); ok {
		return leaderError(n.waitFuture(ctx, n.raft.RemoveServer(s.ID, 0, enqueueTimeout)))
	}
	return ErrUnknownServer
}

// TransferLeadership makes the server with this id the leader. If id is "", Raft chooses the
// server that is most up to date. It returns when the other server was told to stand for
// election and this one is no longer the leader.
func (n *Node) TransferLeadership(ctx context.Context, id string) error {
	switch s, known := n.Server(id); {
	case id == "" && n.alone():
		return errors.New("cannot find peer: this is the only server with a vote")
	case id == "":
		return leaderError(n.waitFuture(ctx, n.raft.LeadershipTransfer()))
	case !known:
		return fmt.Errorf("Could not find address for server id %.64s", id)
	case s.Suffrage != raft.Voter:
		return fmt.Errorf("the server %.64s has no vote, so it cannot be the leader", id)
	default:
		return leaderError(n.waitFuture(ctx, n.raft.LeadershipTransferToServer(s.ID, s.Address)))
	}
}

// Stand makes this server stand for election at once, as if the leader had given it the leadership. The others vote although
// their heartbeat timeout has not passed. An election is safe at any time, but disturbs a leader. Call Stand only if no other
// server can be the leader.
func (n *Node) Stand(ctx context.Context) {
	select {
	case n.received <- raft.RPC{RespChan: make(chan raft.RPCResponse, 1), Command: &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}}:
	case <-ctx.Done():
	case <-n.life.Done():
	}
}

// Leave prepares this server to leave the cluster. Call it before the server leaves gossip:
// the leader removes servers that have left gossip. If this server is the leader, Leave
// transfers the leadership to another one. If that fails, it removes this server from the
// cluster, while its own vote still counts. Leave does nothing if this server is the only
// voter.
func (n *Node) Leave(ctx context.Context) error {
	if !n.IsLeader() || n.alone() {
		return nil
	}
	err := n.TransferLeadership(ctx, "")
	if err == nil || !n.IsLeader() {
		return nil
	}
	n.log.Warn("could not hand the leadership over, leaving the cluster as its leader", "error", err)
	return n.RemoveServer(ctx, n.cfg.NodeID)
}

// AwaitRemoval waits until this server is no longer in the cluster, or ctx ends. It returns
// at once if this server is the only voter, or was never in a cluster.
func (n *Node) AwaitRemoval(ctx context.Context) error {
	return n.await(ctx, 50*time.Millisecond, func() bool {
		_, member := n.Server(n.cfg.NodeID)
		return n.alone() || !member
	})
}

// snapshotPatience limits how long a snapshot waits while a server is added or removed. After a restart, this server
// may be unable to apply that change until there is a leader.
const snapshotPatience = 5 * time.Second

// serversChange reports whether Raft has refused a snapshot because the state machine lacks the last change of the servers.
// Raft has only a text for that.
func serversChange(err error) bool {
	return err != nil && strings.HasPrefix(err.Error(), "cannot take snapshot now")
}

// Snapshot takes a snapshot of the state that this server has applied, and opens it. The
// caller closes the reader.
func (n *Node) Snapshot(ctx context.Context) (*raft.SnapshotMeta, io.ReadCloser, error) {
	var f raft.SnapshotFuture
	var err error
	end := time.Now().Add(snapshotPatience)
	if ended := n.await(ctx, 50*time.Millisecond, func() bool {
		f = n.raft.Snapshot()
		err = n.waitFuture(ctx, f)
		return !serversChange(err) || time.Now().After(end)
	}); ended != nil {
		return nil, nil, ended
	}
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		list, err := n.store.snaps.List()
		if err != nil {
			return nil, nil, err
		}
		if len(list) == 0 {
			return nil, nil, raft.ErrNothingNewToSnapshot
		}
		return n.store.snaps.Open(list[0].ID)
	}
	if err != nil {
		return nil, nil, err
	}
	return f.Open()
}
