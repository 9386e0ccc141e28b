package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"lictor/agent/config"
	"lictor/agent/identity"
	"lictor/agent/members"
	"lictor/internal/atomicfile"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// If two clusters share a gossip pool by mistake, a client agent sees the servers of both. It uses the servers of only one
// cluster, its home cluster, which members.Home chooses. This file stores that choice, so that it outlasts a restart.

// homeFile returns the file that has the agent's members.HomeMemory, or "" if it has no data_dir.
func homeFile(cfg *config.Config) string {
	if cfg.Node.StateDir() == "" {
		return ""
	}
	return filepath.Join(cfg.Node.StateDir(), "serf", identity.HomeFile)
}

// loadHomeCluster reads which cluster this agent used before.
func (a *Agent) loadHomeCluster(cfg *config.Config) {
	var memory members.HomeMemory
	b, err := os.ReadFile(homeFile(cfg))
	if err == nil {
		err = json.Unmarshal(b, &memory)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		a.log.Warn("could not read which cluster this agent belongs to, and takes the largest one", "file", homeFile(cfg), "error", err)
		memory = members.HomeMemory{}
	}
	a.home = members.NewHome(memory)
	a.cluster = func() wire.ClusterIdentity { return wire.ClusterIdentity{ID: a.home.Memory().Cluster} }
}

// followHomeCluster stores and announces the agent's home cluster whenever it changes. It logs a warning if gossip has servers
// of another cluster.
func (a *Agent) followHomeCluster() {
	file := homeFile(a.cfg.Load())
	stored := a.home.Memory() // what the file has
	announcedCluster := stored.Cluster
	warnOfForeignServers := a.foreignServersWarner()
	a.lifecycle.Every(time.Minute, a.directory.Changed(), func() {
		if a.knowsOnlyForeignServers() && sleep.For(a.lifecycle.ctx, members.SettleTime) {
			a.directory.Refresh() // the agent may have been moved to their cluster
		}
		current := a.home.Memory()
		if current.Cluster != announcedCluster {
			if announcedCluster != "" {
				a.log.Info("the cluster of this agent was replaced, and it uses the new servers")
			}
			announcedCluster = current.Cluster
			a.announcer.retagSoon()
			a.registry.SyncSoon()
		}
		warnOfForeignServers()
		if file == "" || current.Equal(stored) {
			return
		}
		b, _ := json.Marshal(current) // cannot fail: it has only strings
		if err := atomicfile.Write(file, b, 0o600); err != nil {
			a.log.Warn("could not note which cluster this agent belongs to, will try again", "error", err)
			return
		}
		stored = current
	})
}

// foreignServersWarner returns a function that logs a warning if gossip has servers of another cluster. The function repeats the
// warning only if the servers or the advice have changed.
func (a *Agent) foreignServersWarner() func() {
	var lastServers, lastAdvice string
	return func() {
		foreignServers := a.directory.OtherServers()
		advice := wire.TwoClustersAdvice
		if a.knowsOnlyForeignServers() {
			advice = wire.OtherClusterAdvice
		}
		changed := foreignServers != lastServers || advice != lastAdvice
		if foreignServers != "" && changed {
			a.log.Warn("gossip has servers of another cluster, which this agent does not use. "+advice, "servers", foreignServers)
		}
		lastServers, lastAdvice = foreignServers, advice
	}
}

// knowsOnlyForeignServers reports whether all known servers belong to another cluster.
func (a *Agent) knowsOnlyForeignServers() bool {
	return a.servers.noneKnown() && a.directory.OtherServers() != ""
}

// explainNoServers adds to the error of a call why the servers in gossip were not asked.
func (a *Agent) explainNoServers(err error) error {
	if errors.Is(err, wire.ErrNoServers) && a.knowsOnlyForeignServers() {
		return fmt.Errorf("%w: %w", err, wire.ErrOtherCluster)
	}
	return err
}
