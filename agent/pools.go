package agent

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"

	"lictor/agent/config"
	"lictor/agent/config/discover/clouds"
	"lictor/agent/members"
	"lictor/agent/members/areas"
	"lictor/agent/members/join"
	"lictor/gossip"
	"lictor/internal/memory"
	"lictor/rpc/wire"
)

// openPools opens the LAN pool. On a server it also opens the WAN pool, if that is enabled, and creates the set of
// network areas. The set is empty until the server has read its state.
func (a *Agent) openPools(ctx context.Context, cfg *config.Config) (err error) {
	lan := a.poolConfig(cfg, gossip.LAN)
	lan.Managed = a.isManaged // a join token does not help a server of another datacenter, so the WAN pool has other advice
	if a.adjustLAN != nil {
		a.adjustLAN(&lan)
	}
	if a.lan, err = gossip.Open(ctx, lan); err != nil {
		return fmt.Errorf("LAN pool: %w", err)
	}
	if !cfg.Node.Server {
		return nil
	}
	if cfg.Ports.SerfWAN > 0 {
		if a.wan, err = gossip.Open(ctx, a.poolConfig(cfg, gossip.WAN)); err != nil {
			return fmt.Errorf("WAN pool: %w", err)
		}
	}
	a.areas = areas.New(areas.Config{ // areas gossip with the settings of the WAN pool
		Node: cfg.Node.Name, NodeID: a.nodeID, Datacenter: cfg.Node.Datacenter,
		Addr:    netip.AddrPortFrom(cfg.Network.AdvertiseWAN, uint16(cfg.Ports.Server)),
		Allowed: cfg.Network.SerfWANAllowed, Timers: gossip.Timers(cfg.Gossip.WAN),
		RejoinAfterLeave: cfg.Join.RejoinAfterLeave, ReconnectTimeout: cfg.Join.ReconnectTimeoutWAN,
		RetryInterval: cfg.Join.RetryIntervalWAN,
		DataDir:       cfg.Node.StateDir(), LAN: a.lan, Conns: a.conns, TLS: a.tls,
		Tags:    func() map[string]string { return a.areaTags().Map() },
		Changed: func() { a.directory.Refresh() },
		Log:     a.log.Named("area"),
	})
	return nil
}

// poolConfig returns the settings of the LAN pool or of the WAN pool.
func (a *Agent) poolConfig(cfg *config.Config, kind gossip.Kind) gossip.Config {
	pc := gossip.Config{
		Kind:             kind,
		Node:             cfg.Node.Name,
		NodeID:           a.nodeID,
		Datacenter:       cfg.Node.Datacenter,
		Server:           cfg.Node.Server,
		Tags:             a.tags(cfg, kind).Map(),
		Bind:             netip.AddrPortFrom(cfg.Network.SerfLAN, uint16(cfg.Ports.SerfLAN)),
		Advertise:        netip.AddrPortFrom(cfg.Network.AdvertiseLAN, uint16(cfg.Ports.SerfLAN)),
		Allowed:          cfg.Network.SerfLANAllowed,
		Timers:           gossip.Timers(cfg.Gossip.LAN),
		RejoinAfterLeave: cfg.Join.RejoinAfterLeave,
		ReconnectTimeout: cfg.Join.ReconnectTimeoutLAN,
		KeyOf:            a.announcer.KeyOf,
		CallsFrom:        func(m gossip.Member) []netip.Addr { return members.CallerAddrs(m.Tags) },
		Flagged:          members.AnnouncesFault,
		BufferBytes:      memory.ForGossip(),
		Conns:            a.openConns,
		OnLimit:          a.checkup.NoteLimit,
		Log:              a.log.Named("lan"),
	}
	fileName := "local" // begins the names of the pool's files
	if kind == gossip.WAN {
		fileName = "remote"
		pc.Bind = netip.AddrPortFrom(cfg.Network.SerfWAN, uint16(cfg.Ports.SerfWAN))
		pc.Advertise = netip.AddrPortFrom(cfg.Network.AdvertiseWAN, uint16(cfg.Ports.SerfWAN))
		pc.Allowed = cfg.Network.SerfWANAllowed
		pc.Timers = gossip.Timers(cfg.Gossip.WAN)
		pc.ReconnectTimeout = cfg.Join.ReconnectTimeoutWAN
		pc.Log = a.log.Named("wan")
	}
	pc.Keyring = gossip.KeyringConfig{
		Key:            cfg.Gossip.Encrypt.Bytes(),
		VerifyIncoming: cfg.Gossip.VerifyIncoming,
		VerifyOutgoing: cfg.Gossip.VerifyOutgoing,
		AllowPlaintext: cfg.Gossip.AllowPlaintext,
	}
	if cfg.Member.File != "" { // the agent has enrolled, and got its gossip key from the cluster
		self := trustSettings(cfg).Self
		pc.Keyring.Since = self.KeySince()
		if statement := self.Statement(); statement != nil {
			pc.Keyring.Replaced = statement.OldGossipKeys
		}
		pc.Keyring.KeyIsRecorded = config.ClusterKeepsGossipKey(cfg, cfg)
	}
	if cfg.Node.DevKeys && cfg.Gossip.Encrypt.Empty() {
		pc.Keyring.Key = a.dev.GossipKey
	}
	if dir := cfg.Node.StateDir(); dir != "" {
		pc.SnapshotPath = filepath.Join(dir, "serf", fileName+".snapshot")
		keyring := filepath.Join(dir, "serf", fileName+".keyring")
		// The pool reads and writes Keyring.Path. It never writes the files in Keyring.Others, and reads them only if it has no
		// other key.
		if cfg.Gossip.DisableKeyringFile {
			pc.Keyring.Others = append(pc.Keyring.Others, keyring)
		} else {
			pc.Keyring.Path = keyring
		}
		if kind == gossip.WAN { // a client that becomes a server has only the keys of the LAN pool
			pc.Keyring.Others = append(pc.Keyring.Others, filepath.Join(dir, "serf", "local.keyring"))
		} else { // one file is enough, because an agent does not start without its LAN pool
			pc.HadKeyPath = filepath.Join(dir, "gossip-encrypted")
		}
	}
	return pc
}

// newJoiner returns the part that joins the pools.
func (a *Agent) newJoiner(cfg *config.Config) *join.Joiner {
	j := cfg.Join
	lanAddrs, lanClouds := cfg.LANSeeds()
	onlyJoins := cfg.Node.Server && !cfg.Server.Bootstrap && cfg.Server.BootstrapExpect == 0
	jc := join.Config{
		Datacenter: cfg.Node.Datacenter,
		LAN:        gossip.RetryOptions{Addrs: slices.Concat(a.earlier.servers, lanAddrs), Interval: j.RetryIntervalLAN, Max: j.RetryMaxLAN},
		WAN:        gossip.RetryOptions{Addrs: j.RetryWAN, Interval: j.RetryIntervalWAN, Max: j.RetryMaxWAN},
		AwaitsAll:  onlyJoins && len(lanAddrs)+len(lanClouds) > 0,
		// Each -dev server would found a cluster, so one that is started a moment too early waits for the agent that it is to join.
		NeedsAnswer: cfg.Node.Dev && !cfg.IsolatedDev(),
		Check:       a.checkDevJoin, Changed: a.announcer.Soon,
	}
	if len(lanClouds) > 0 {
		jc.LAN.Find = clouds.Find(lanClouds, a.log.Named("discover"))
	}
	if len(j.CloudWAN) > 0 {
		jc.WAN.Find = clouds.Find(j.CloudWAN, a.log.Named("discover"))
	}
	return join.New(jc)
}

// startJoining starts retry_join for both pools, and the flooding of this datacenter's servers into the WAN pool.
func (a *Agent) startJoining() {
	a.lifecycle.Go("retry_join", func(ctx context.Context) error { return a.joiner.StayInLAN(ctx, a.lan, a.lacksLocalServers) })
	if a.wan != nil {
		a.lifecycle.Go("retry_join_wan", func(ctx context.Context) error { return a.joiner.StayInWAN(ctx, a.wan) })
		a.lifecycle.Go("WAN flood", func(ctx context.Context) error { return gossip.Flood(ctx, a.lan, a.wan) })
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
