package server

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/members"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/state"
	rpcroute "lictor/rpc/client/route"
	"lictor/rpc/wire"
	"lictor/test/harness/expect"
)

var loneCluster = wire.ClusterIdentity{ID: "lone"}

// startLone starts a server with bootstrap set, without its tasks.
func startLone(t *testing.T, dir string, gossip ...serf.Member) *Server {
	t.Helper()
	log := hclog.NewNullLogger()
	l, err := NewLog(consensus.Config{
		NodeID: "a", Address: "127.0.0.1:1", DataDir: dir, Bootstrap: consensus.Bootstrap{Alone: true},
		Dial: func(context.Context, string) (net.Conn, error) { return nil, errors.New("nobody is there") },
	}, LogSettings{}, log)
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{Datacenter: "dc1", RaftLog: l, AgentParts: AgentParts{
		NodeID: "a", Log: log, Router: rpcroute.New("dc1", nil, rpcroute.Options{}),
		Lookup: members.List(func() []serf.Member { return gossip }),
	}}
	cfg.Leader.Log, cfg.Leader.Bootstrap = log, true
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Stop)
	return s
}

// foundLone is startLone for a new cluster. It returns when that has its identity.
func foundLone(t *testing.T, dir string, gossip ...serf.Member) *Server {
	t.Helper()
	s := startLone(t, dir, gossip...)
	expect.Eventually(t, "it leads", s.Raft.ReadyForConsistentReads)
	_, err := s.Raft.ApplyEntry(t.Context(), fsm.MetadataEntry(state.IdentityChange(loneCluster)))
	if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "raft", "cluster"), []byte(loneCluster.String()), 0o600)); err != nil {
		t.Fatal(err)
	}
	s.log.identity.current.Store(&loneCluster)
	return s
}

func TestSendersOutsideTheRaftConfiguration(t *testing.T) {
	t.Parallel()
	const addr, another = "192.0.2.1:8300", "192.0.2.2:8300"
	for name, row := range map[string]struct {
		own, announces, leader   string
		bootstrap, left, foreign bool
	}{
		"the same cluster":               {own: "a", announces: "a", leader: another, bootstrap: true},
		"another cluster":                {own: "a", announces: "b", foreign: true},
		"the address of a former server": {own: "a", announces: "a", leader: another, left: true, foreign: true},
		"unnamed, added meanwhile":       {own: "a"},
		"unnamed, beside the leader":     {own: "a", leader: another, foreign: true},
		"unnamed, with bootstrap":        {own: "a", bootstrap: true, foreign: true},
		"unnamed, and fills this server": {own: "a", leader: addr, bootstrap: true},
		"takeover, added meanwhile":      {bootstrap: true},
		"takeover, beside the leader":    {leader: another, foreign: true},
	} {
		var s members.Member
		s.RPCAddr, s.Cluster.ID, s.Bootstrap, s.Status = netip.MustParseAddrPort(addr), row.announces, row.bootstrap, serf.StatusAlive
		if row.left {
			s.Status = serf.StatusLeft
		}
		if got := mayBeForeign(addr, row.leader, wire.ClusterIdentity{ID: row.own}, []members.Member{s}); got != row.foreign {
			t.Errorf("%s: foreign is %t", name, got)
		}
	}
}

// The state is empty after a start, until the server has applied its log.
func TestAServerKeepsALogThatItHasNotApplied(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := foundLone(t, dir)
	if _, err := s.Raft.Apply(t.Context(), fsm.KVS, &wire.KVSRequest{Op: wire.KVSet, DirEnt: wire.DirEntry{Key: "a"}}); err != nil {
		t.Fatal(err)
	}
	s.Raft.Shutdown()
	s = startLone(t, dir)
	for applied := false; !applied; {
		applied = s.Raft.ReadyForConsistentReads()
		if s.mayYield() {
			t.Fatal("it would give up a cluster that has a key")
		}
	}
}

// A cluster with client agents is in use, even if it has only their services. They must not end up in the catalog of another one.
func TestAServerKeepsAClusterThatHasClients(t *testing.T) {
	t.Parallel()
	for clientOf, want := range map[string]bool{loneCluster.ID: false, "other": true, "": true} {
		tags := members.Tags{Role: members.RoleClient, Cluster: wire.ClusterIdentity{ID: clientOf}}
		s := foundLone(t, t.TempDir(), serf.Member{Name: "client", Status: serf.StatusAlive, Tags: tags.Map()})
		if got := s.mayYield(); got != want {
			t.Errorf("beside a client of %q, mayYield is %t", clientOf, got)
		}
	}
}
