package server

import (
	"context"
	"slices"
	"strings"

	"lictor/agent/members"
	"lictor/agent/server/takeover"
	"lictor/rpc/wire"
)

// This file connects package takeover to the other parts of a server.

// newMeshCopier builds the part that copies Consul's mesh data from other servers. It needs s.Raft and s.snapshots.
func (s *Server) newMeshCopier(cfg *Config) *takeover.MeshCopier {
	return takeover.NewMeshCopier(takeover.MeshConfig{
		FSM: s.log.FSM, CaughtUp: s.Raft.CaughtUp, Others: s.otherServers, Download: s.snapshots.Download,
		Announce: cfg.Announce, Log: cfg.Log.Named("server"),
		ReplicationToken: func() string {
			if cfg.ACL.ReplicationToken == nil {
				return ""
			}
			return cfg.ACL.ReplicationToken()
		},
		Persist: func(ctx context.Context) error {
			_, state, err := s.Raft.Snapshot(ctx)
			if err != nil {
				return err
			}
			return state.Close()
		},
	})
}

// otherServers returns the other servers of the Raft configuration.
func (s *Server) otherServers() (peers []takeover.Peer) {
	gossipServers := members.Servers(s.cfg.ServerMembers())
	for _, r := range s.Raft.Servers() {
		if string(r.ID) == s.cfg.NodeID {
			continue
		}
		peer := takeover.Peer{Addr: string(r.Address)}
		if i := slices.IndexFunc(gossipServers, func(m members.Member) bool { return m.ID == string(r.ID) }); i >= 0 {
			peer.Member = gossipServers[i]
		}
		peers = append(peers, peer)
	}
	return peers
}

// comparedTag returns how this server's state compares with that of the others. While the server lacks Consul's mesh data, the answer
// is open, so that the command takeover does not stop the last server that has this data.
func (s *Server) comparedTag() string {
	result, _ := s.stateComparison.Load().(string)
	if result != "" && !strings.HasPrefix(result, wire.StateDiffers) && s.log.FSM.MaySnapshot() != nil {
		return wire.StateUnknown
	}
	return result
}
