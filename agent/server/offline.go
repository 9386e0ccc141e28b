package server

import (
	"context"
	"errors"
	"io"
	"net"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/access/admission"
	"lictor/agent/server/consensus"
	"lictor/agent/server/fsm"
	"lictor/agent/server/snapshots"
	"lictor/agent/server/state"
	"lictor/rpc/wire"
)

// This file restores a snapshot into an empty data directory, without an agent. Only Raft runs, with this server as its one voter. It opens
// no port and calls nobody, so no program can see the empty store, and no duty of a leader acts on the restored one.

// SavedTrust is what a snapshot says about the CAs and the members of its cluster.
type SavedTrust = fsm.SavedTrust

// Founding is what a new cluster has before its first restore, which keeps it: see fsm.Merge.
type Founding struct {
	CA   *wire.CARoot     // may be nil
	Row  *wire.RosterRow  // of this server; may be nil
	Plan *wire.SecurePlan // may be nil
}

// Restored describes the state after RestoreOffline.
type Restored struct {
	*wire.RestoreReport
	Nodes, Services, Keys, Tokens int
}

// RestoreOffline creates the Raft data of a cluster with one server, from an archive. found learns of the archive's cluster, and returns the
// beginnings of the new one. After an error, the caller must remove the data.
func RestoreOffline(
	ctx context.Context, nodeID string, s Settings, archive io.Reader, found func(SavedTrust) (Founding, error),
) (*Restored, error) {
	rc, log := s.Raft, hclog.NewNullLogger()
	rc.NodeID, rc.DataDir, rc.Settings, rc.Bootstrap = nodeID, s.DataDir, s.Reloadable.Raft, consensus.Bootstrap{Alone: true}
	rc.Dial = func(context.Context, string) (net.Conn, error) { return nil, errors.ErrUnsupported }
	l, err := NewLog(rc, LogSettings{Access: admission.Settings{Has: s.Reloadable.Protections, Written: s.WrittenProtections}}, log)
	if err != nil {
		return nil, err
	}
	defer l.Close()
	if err := l.node.Start(); err != nil {
		return nil, err
	}
	leading, stopWaiting := context.WithCancel(ctx)
	l.node.Lead(leading, func(context.Context) { stopWaiting() })
	stopWaiting()

	restorer := snapshots.New(snapshots.Config{
		Datacenter: s.Datacenter, Node: s.Node, NodeID: nodeID, Raft: l.node, FSM: l.FSM, DataDir: s.DataDir,
		NoAccessControl: !s.ACL.Enabled, Restored: func() {}, Log: log,
	})
	defer restorer.Close()
	report, err := restorer.RestoreFirst(ctx, archive, func(saved io.Reader) error {
		trust, err := fsm.ReadTrust(saved)
		if err != nil {
			return err
		}
		founding, err := found(trust)
		if err != nil {
			return err
		}
		return l.writeFounding(ctx, founding)
	})
	if err != nil {
		return nil, err
	}
	store := l.FSM.State()
	return describeRestored(store, report), l.identity.save(store.Identity(nil))
}

// writeFounding writes what the first leader of a cluster would: its identity, its own row, its plan and its CA.
func (l *RaftLog) writeFounding(ctx context.Context, f Founding) error {
	notes := []state.MetadataChange{state.IdentityChange(wire.ClusterIdentity{ID: wire.NewClusterID()})}
	if f.Row != nil {
		notes = append(notes, state.RowChange(f.Row))
	}
	for _, note := range notes {
		if _, err := l.node.ApplyEntry(ctx, fsm.MetadataEntry(note)); err != nil {
			return err
		}
	}
	if f.Plan != nil {
		if _, err := l.node.Apply(ctx, fsm.SecurePlan, f.Plan); err != nil {
			return err
		}
	}
	if f.CA == nil {
		return nil
	}
	_, err := l.node.Apply(ctx, fsm.CARoots, &wire.CARootsRequest{Roots: []*wire.CARoot{f.CA}})
	return err
}

func describeRestored(store *state.Store, report *wire.RestoreReport) *Restored {
	_, usage := store.Usage(nil)
	_, tokens := store.ACLTokens(nil, &wire.ACLListRequest{})
	return &Restored{
		RestoreReport: report, Nodes: usage.Nodes, Services: usage.Services, Keys: store.KVSCount(""), Tokens: len(tokens),
	}
}
