package members

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/hashicorp/go-hclog"

	"lictor/internal/atomicfile"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// If two clusters share a gossip pool by mistake, a client agent sees the servers of both. It uses the servers of only one
// cluster, its home cluster, which Home chooses. This file stores that choice, so that it outlasts a restart.

// LoadHome returns a Home that continues from the HomeMemory in file. file is "" if the agent has no data_dir.
func LoadHome(file string, log hclog.Logger) *Home {
	var memory HomeMemory
	b, err := os.ReadFile(file)
	if err == nil {
		err = json.Unmarshal(b, &memory)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		log.Warn("could not read which cluster this agent belongs to, choosing the largest one", "file", file, "error", err)
		memory = HomeMemory{}
	}
	return NewHome(memory)
}

// HomeRecorder returns a function that a client agent calls after each Refresh. If the home cluster has changed, the function calls
// changed, and stores the cluster in file, unless file is "". It logs a warning if gossip has servers of another cluster.
func (d *Directory) HomeRecorder(ctx context.Context, file string, changed func(), log hclog.Logger) func() {
	stored := d.cfg.Home.Memory() // what the file has
	announcedCluster := stored.Cluster
	warnOfForeignServers := d.foreignServersWarner(log)
	return func() {
		if d.knowsOnlyForeignServers() && sleep.For(ctx, SettleTime) {
			d.Refresh() // the agent may have been moved to their cluster
		}
		current := d.cfg.Home.Memory()
		if current.Cluster != announcedCluster {
			if announcedCluster != "" {
				log.Info("the cluster of this agent was replaced, and it uses the new servers")
			}
			announcedCluster = current.Cluster
			changed()
		}
		warnOfForeignServers()
		if file == "" || current.Equal(stored) {
			return
		}
		b, _ := json.Marshal(current) // cannot fail: it has only strings
		if err := atomicfile.Write(file, b, 0o600); err != nil {
			log.Warn("could not record which cluster this agent belongs to, will try again", "error", err)
			return
		}
		stored = current
	}
}

// foreignServersWarner returns a function that logs a warning if gossip has servers of another cluster. The function repeats the
// warning only if the servers or the text have changed.
func (d *Directory) foreignServersWarner(log hclog.Logger) func() {
	const unused = "gossip has servers of another cluster, which this agent does not use. "
	var lastServers, lastWarning string
	return func() {
		foreign, warning := d.foreignServers(), unused+wire.TwoClustersAdvice
		switch {
		case d.knowsOnlyForeignServers():
			warning = unused + wire.OtherClusterAdvice
		case foreign.areRestored: // after the loss of all servers, gossip takes a while to notice that they are gone
			warning = "gossip has new servers that were restored from a snapshot. This agent will use them once all its present servers are down"
		}
		changed := foreign.names != lastServers || warning != lastWarning
		if foreign.names != "" && changed {
			log.Warn(warning, "servers", foreign.names)
		}
		lastServers, lastWarning = foreign.names, warning
	}
}

// knowsOnlyForeignServers reports whether all known servers belong to another cluster.
func (d *Directory) knowsOnlyForeignServers() bool {
	return len(d.cfg.Router.Servers(d.cfg.Datacenter)) == 0 && d.OtherServers() != ""
}

// CheckCluster returns an error if this agent uses no server, because those in gossip belong to another cluster.
func (d *Directory) CheckCluster() error {
	if d.knowsOnlyForeignServers() {
		return wire.ErrOtherCluster
	}
	return nil
}

// ExplainNoServers adds to the error of a call why the servers in gossip were not asked.
func (d *Directory) ExplainNoServers(err error) error {
	if errors.Is(err, wire.ErrNoServers) && d.knowsOnlyForeignServers() {
		return fmt.Errorf("%w: %w", err, wire.ErrOtherCluster)
	}
	return err
}
