package consensus

import (
	"errors"
	"slices"

	"github.com/hashicorp/raft"
)

// This file refuses the messages of another cluster.
//
// Raft's messages do not name their cluster, and Raft assumes that two entries with the same index and term are equal.
// A server that was wiped and has bootstrapped a new cluster still gets messages from the leader of its old cluster. If
// it accepted them, its log would become a mixture of two logs.

// errForeign is the response to a server of another cluster. That server logs it.
var errForeign = errors.New("the server at this address belongs to another cluster")

// isForeign reports whether a message comes from a server of another cluster. A sender in the Raft configuration is never foreign,
// and a server without a configuration accepts any sender. An unknown sender may also be a server that was added while this server
// was away, so Config.Foreign decides in the end.
func (n *Node) isForeign(message any) bool {
	startedRaft := n.startedRaft.Load()
	id, addr := sender(message)
	fromSelf := id == "" && addr == "" // the messages that this package makes up for its own Raft have no sender
	if fromSelf || startedRaft == nil {
		return false
	}
	servers := startedRaft.GetConfiguration().Configuration().Servers
	isSender := func(s raft.Server) bool {
		if id == "" {
			return string(s.Address) == addr
		}
		return string(s.ID) == id
	}
	switch {
	case len(servers) == 0, slices.ContainsFunc(servers, isSender):
		return false
	case startedRaft.State() == raft.Leader: // a leader knows all servers of its cluster
		return true
	case n.cfg.Bootstrap.isImmediate() && n.isOnlyVoter(): // this server is about to lead its own cluster
		return true
	}
	return n.cfg.Foreign != nil && n.cfg.Foreign(addr)
}

// sender returns the id and the address of the server that has sent a message. Old releases of Consul send no id.
func sender(message any) (id, addr string) {
	withHeader, ok := message.(raft.WithRPCHeader)
	if !ok {
		return "", ""
	}
	header := withHeader.GetRPCHeader()
	if len(header.Addr) > 0 {
		return string(header.ID), string(header.Addr)
	}
	switch m := message.(type) {
	case *raft.AppendEntriesRequest:
		//lint:ignore SA1019 old releases of Consul use this field
		return "", string(m.Leader)
	case *raft.InstallSnapshotRequest:
		return "", string(m.Leader)
	case *raft.RequestVoteRequest:
		//lint:ignore SA1019 old releases of Consul use this field
		return "", string(m.Candidate)
	}
	return "", ""
}
