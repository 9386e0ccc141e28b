package server

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/consensus"
	"lictor/rpc/wire"
)

// This file tells Raft which peers a server without data must ask for an existing cluster before it bootstraps a new one.

// Limits on how long a server without data waits before it bootstraps a cluster. The first server of a new or restored
// cluster must not wait forever.
const (
	joinWait    = 12 * time.Second // for the first attempt at all addresses of retry_join
	rejoinWait  = 2 * time.Second  // for the members that gossip knew before the start
	serversWait = 10 * time.Second // for the servers, if client agents announce that they belong to a cluster
)

// bootstrap returns the settings with which this server bootstraps a cluster. It must be called before the LAN pool is opened,
// because opening the pool writes the Serf snapshot by which hasGossiped recognizes an earlier run.
func (a AgentParts) bootstrap(s Settings) consensus.Bootstrap {
	b := consensus.Bootstrap{Alone: s.Bootstrap || s.Raft.Dev, Expect: s.BootstrapExpect}
	hasRetryJoin, gossipedBefore := s.HasRetryJoin || a.Rejoins, hasGossiped(s.DataDir)
	if nobodyToAsk := b.Alone && !hasRetryJoin && !gossipedBefore; nobodyToAsk {
		return b
	}
	begun := time.Now()
	b.Servers = a.candidates
	if hasRetryJoin {
		b.ReachedAll = a.JoinedAll
	}
	b.Peers = func(ctx context.Context, addr string) ([]string, error) { return a.peersOf(ctx, s.Datacenter, addr) }
	b.Searching = func() string {
		switch waited := time.Since(begun); {
		case hasRetryJoin && waited < joinWait && !a.TriedJoin():
			return "asking the agents of retry_join whether there is a cluster"
		case gossipedBefore && waited < rejoinWait:
			return "asking the members from before the start whether there is a cluster"
		case waited < serversWait && slices.ContainsFunc(a.Members(), isClientOfACluster):
			return "client agents belong to a cluster, whose servers may still come"
		}
		return ""
	}
	return b
}

// hasGossiped reports whether the agent has a Serf snapshot from an earlier run. Serf rejoins the members in it automatically.
func hasGossiped(dataDir string) bool {
	info, err := os.Stat(filepath.Join(dataDir, "serf", "local.snapshot"))
	return dataDir != "" && err == nil && info.Size() > 0
}

func isClientOfACluster(m serf.Member) bool {
	tags := members.ParseTags(m.Tags)
	return m.Status == serf.StatusAlive && tags.Role == members.RoleClient && tags.Cluster.Named()
}

// peersOf asks the server at addr for the addresses in its Raft configuration.
func (a AgentParts) peersOf(ctx context.Context, dc, addr string) (peers []string, err error) {
	err = a.Router.CallServer(ctx, dc, addr, wire.MethodStatusPeers, &wire.DCSpecificRequest{}, &peers)
	return peers, err
}

// candidates returns the live servers in gossip. If a server lacks a protection (a setting of access control) that another server
// has, package admission is about to stop the less protected server. That server is listed as unfit.
func (a AgentParts) candidates() (list []consensus.Candidate) {
	liveServers := members.Servers(members.Live(a.ServerMembers()))
	var requiredProtections members.Protections
	for _, s := range liveServers {
		requiredProtections |= s.Has()
	}
	for _, s := range liveServers {
		list = append(list, consensus.Candidate{
			ID: s.ID, Name: s.Name, Addr: s.RPCAddr.String(), Expect: s.Expect, Alone: s.Bootstrap,
			Empty: s.Cluster == wire.NoCluster, Unfit: s.Lacks()&requiredProtections != 0, MayBeReplacement: s.MayBeReplacement,
		})
	}
	return list
}
