package agent

import (
	"context"
	"slices"

	"lictor/agent/config"
	"lictor/agent/config/discover"
	"lictor/agent/config/discover/clouds"
	"lictor/agent/members"
	"lictor/gossip"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// startJoining starts retry_join for both pools, and the flooding of this datacenter's servers into the WAN pool.
func (a *Agent) startJoining(cfg *config.Config) {
	j := cfg.Join
	retry := func(name string, pool *gossip.Pool, lacksServers func() bool, queries []*discover.Query, o gossip.RetryOptions) {
		if len(queries) > 0 {
			o.Find = clouds.Find(queries, a.log.Named("discover"))
		}
		hasTargets := len(o.Addrs) > 0 || o.Find != nil
		if pool != nil && hasTargets {
			a.lifecycle.Go(name, func(ctx context.Context) error { return pool.StayJoined(ctx, o, lacksServers) })
		}
	}
	retry("retry_join", a.lan, a.lacksLocalServers, j.CloudLAN, gossip.RetryOptions{
		Addrs: slices.Concat(a.earlier.servers, j.RetryLAN), Interval: j.RetryIntervalLAN, Max: j.RetryMaxLAN, Check: a.checkJoinRound,
		Again: a.joinAgain,
	})
	retry("retry_join_wan", a.wan, a.lacksRemoteServers, j.CloudWAN, gossip.RetryOptions{
		Addrs: j.RetryWAN, Interval: j.RetryIntervalWAN, Max: j.RetryMaxWAN,
	})
	if a.wan != nil {
		a.lifecycle.Go("WAN flood", func(ctx context.Context) error { return gossip.Flood(ctx, a.lan, a.wan) })
	}
}

// checkJoinRound takes the result of one round of retry_join. It returns an error if more rounds cannot help.
func (a *Agent) checkJoinRound(answered int, failed []gossip.AddrError) error {
	if a.metOtherCluster(failed) {
		return errDevIsolated
	}
	cfg := a.cfg.Load()
	awaitedBefore := a.awaitsJoinAddress(cfg)
	a.joinedAll.Store(len(failed) == 0)
	if a.awaitsJoinAddress(cfg) != awaitedBefore {
		a.announcer.Soon()
	}
	// Each -dev server would found a cluster, so one that is started a moment too early waits for the agent that it is to join.
	if waitsForAnswer := cfg.Node.Dev && !cfg.IsolatedDev(); answered > 0 || !waitsForAnswer {
		a.triedJoin.Store(true)
	}
	return nil
}

// awaitsJoinAddress reports whether this is a server without bootstrap_expect, and an address of its retry_join has not answered.
func (a *Agent) awaitsJoinAddress(cfg *config.Config) bool {
	onlyJoins := cfg.Node.Server && !cfg.Server.Bootstrap && cfg.Server.BootstrapExpect == 0
	hasRetryJoin := len(cfg.Join.RetryLAN)+len(cfg.Join.CloudLAN) > 0
	return onlyJoins && hasRetryJoin && !a.joinedAll.Load()
}

// retryMissingAddresses is called when a server has joined. That server may be at an address of retry_join that has not answered, and the
// creation of the cluster may wait for that answer.
func (a *Agent) retryMissingAddresses() {
	isNewServer := a.cfg.Load().Node.Server && a.cluster() == wire.NoCluster
	if isNewServer && !a.joinedAll.Load() && a.lan.NumAlive() > 1 {
		sleep.Wake(a.joinAgain)
	}
}

// lacksLocalServers reports whether a client agent has no server to call, or a server has no leader.
func (a *Agent) lacksLocalServers() bool {
	if !a.cfg.Load().Node.Server {
		return a.servers.noneKnown()
	}
	var leader string
	err := a.servers.Call(a.lifecycle.ctx, wire.MethodStatusLeader, &wire.DCSpecificRequest{}, &leader)
	return err == nil && leader == ""
}

// lacksRemoteServers reports whether the WAN pool has no other datacenter, or one without a live server.
func (a *Agent) lacksRemoteServers() bool {
	isUp := map[string]bool{} // by datacenter
	for _, s := range members.Servers(a.wan.ServerMembers()) {
		isUp[s.Datacenter] = isUp[s.Datacenter] || s.Alive()
	}
	delete(isUp, a.cfg.Load().Node.Datacenter)
	for _, up := range isUp {
		if !up {
			return true
		}
	}
	return len(isUp) == 0
}
