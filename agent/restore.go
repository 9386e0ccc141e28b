package agent

import (
	"context"
	"errors"
	"fmt"
	"io"

	"lictor/agent/config"
	"lictor/agent/server"
	"lictor/agent/trust"
	"lictor/agent/trust/datadir"
)

// RestoredCluster is the result of RestoreCluster.
type RestoredCluster struct {
	*server.Restored
	trust.Successor
}

// RestoreCluster builds data_dir for the first server of a cluster that continues the one in a snapshot archive. If it fails, data_dir is as
// it was.
func RestoreCluster(ctx context.Context, cfg *config.Config, archive io.Reader, o trust.RestoreOptions) (r RestoredCluster, err error) {
	settings := enrollSettings(cfg)
	found := func(saved server.SavedTrust) (f server.Founding, err error) {
		r.Successor, err = trust.NewSuccessor(settings, trust.LostCluster(saved), o)
		if f.CA, f.Plan = r.CA, r.Plan; r.Member != nil {
			f.Row = r.Member.Row
		}
		return f, err
	}
	err = datadir.Build(cfg.Node.DataDir, func() error {
		if err := trust.CheckRestore(ctx, settings); err != nil {
			return err
		}
		nodeID, err := datadir.NodeID(cfg.Node.DataDir, datadir.IDSettings{Configured: cfg.Node.ID, FromHost: !cfg.Node.DisableHostNodeID})
		if err != nil {
			return fmt.Errorf("node_id: %w", err)
		}
		if r.Restored, err = server.RestoreOffline(ctx, nodeID, serverSettings(cfg), archive, found); err != nil {
			return err
		}
		if err := checkSameSettings(cfg, r.Restored); err != nil {
			return err
		}
		return r.Save(settings) // last, because an agent that waits for its cluster starts when it is a member
	})
	return r, err
}

// checkSameSettings returns an error if the snapshot shows that the lost servers had a setting which cfg leaves at its default.
func checkSameSettings(cfg *config.Config, r *server.Restored) error {
	switch {
	case r.Datacenter != "" && !cfg.IsWritten("datacenter"):
		return fmt.Errorf("the snapshot is from datacenter %q. Set datacenter in this server's configuration", r.Datacenter)
	case r.Unguarded && !cfg.IsWritten("acl.enabled"):
		return errors.New("the snapshot has ACL tokens, and without access control anybody could read their secrets. " +
			"Give this server the acl block of the lost servers")
	}
	return nil
}
