package agent

import (
	"cmp"
	"net/netip"
	"time"

	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/server"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/lifetimes"
	"lictor/internal/memory"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file selects the settings of package server from the configuration.

func serverSettings(cfg *config.Config) server.Settings {
	raft, pilot, ca := cfg.Server.Raft, cfg.Server.Autopilot, cfg.Server.Authority
	s := server.Settings{
		Node:            cfg.Node.Name,
		Datacenter:      cfg.Node.Datacenter,
		DataDir:         cfg.Node.StateDir(),
		Source:          cfg.Network.Source(),
		Bootstrap:       cfg.Server.Bootstrap,
		BootstrapExpect: cfg.Server.BootstrapExpect,
		HasRetryJoin:    len(cfg.Join.RetryLAN)+len(cfg.Join.CloudLAN) > 0,
		PlaintextDev:    cfg.Node.Dev && !cfg.Node.DevKeys,
		Raft:            raftConfig(cfg),
		Autopilot: wire.AutopilotConfig{
			CleanupDeadServers: pilot.CleanupDeadServers, LastContactThreshold: pilot.LastContactThreshold,
			MaxTrailingLogs: uint64(pilot.MaxTrailingLogs), MinQuorum: uint(pilot.MinQuorum),
			ServerStabilizationTime: pilot.ServerStabilizationTime,
		},
		Verification: server.VerificationSettings{Enabled: raft.Verify, Interval: raft.VerifyInterval},
		ACL:          serverACLSettings(cfg),
		Certificates: server.CertificateSettings{
			Domain: cfg.Node.Domain, AltDomain: cfg.Node.AltDomain,
			Lifetimes: lifetimes.Settings(ca.Lifetimes()), AutoEncrypt: cfg.AutoEncrypt.AllowTLS,
		},
		IntroTokens:         cfg.AutoConfig.Authorization,
		ReconnectTimeoutLAN: cfg.Join.ReconnectTimeoutLAN,
		ReconnectTimeoutWAN: cfg.Join.ReconnectTimeoutWAN,
		RPCHoldTimeout:      cfg.Limits.RPCHoldTimeout,
		LeaveDrainTime:      cfg.Join.LeaveDrainTime,
		DefaultQueryTime:    cfg.Limits.DefaultQueryTime,
		MaxQueryTime:        cfg.Limits.MaxQueryTime,
		SessionTTLMin:       cfg.Server.SessionTTLMin,
		IntentionPolicy:     cfg.Server.IntentionPolicy,
		Streaming:           cfg.Server.Streaming,
		WrittenProtections:  members.ProtectionsSetBy(cfg.IsWritten),
		TakeoverBlockers:    cfg.StartBlockers,
		Reloadable:          reloadableServerSettings(cfg),
	}
	if !ca.Off {
		s.CA = new(authority.Options(ca.CAOptions()))
	}
	return s
}

func reloadableServerSettings(cfg *config.Config) server.Reloadable {
	l := cfg.Limits
	return server.Reloadable{
		Raft:        raftSettings(cfg.Server.Raft),
		Protections: protections(cfg),
		Backup:      server.BackupSettings(cfg.Server.Backup),
		Port: server.PortLimits{
			LargestValue:      largestValue(l),
			MaxConnsPerClient: l.RPCMaxConnsPerClient, HandshakeTimeout: l.RPCHandshakeTimeout,
			MaxHeaderBytes: l.RPCMaxHeaderBytes, MaxResponse: maxResponse(l),
		},
		Requests: requestLimits(l.Requests),
	}
}

func raftConfig(cfg *config.Config) server.RaftConfig {
	raft := cfg.Server.Raft
	return server.RaftConfig{
		Address:         netip.AddrPortFrom(cfg.Network.AdvertiseLAN, uint16(cfg.Ports.Server)).String(),
		Dev:             cfg.IsolatedDev(),
		PreVoteDisabled: raft.PrevoteDisabled,
		SegmentSize:     raft.SegmentSizeMB << 20,
		NoLogCache:      raft.DisableLogCache,
		Bolt:            server.BoltSettings{NoFreelistSync: raft.NoFreelistSync, Keep: raft.KeepBoltDB},
		RejoinAgeMax:    cfg.Join.ServerRejoinAgeMax,
	}
}

func raftSettings(c config.Raft) server.RaftSettings {
	minFree := int64(c.MinFreeDiskMB) << 20
	if minFree < 0 {
		minFree = server.DiskAsNeeded
	}
	return server.RaftSettings{
		Multiplier: c.Multiplier, SnapshotThreshold: uint64(c.SnapshotThreshold),
		SnapshotInterval: c.SnapshotInterval, TrailingLogs: uint64(c.TrailingLogs),
		MinFreeDisk: minFree,
	}
}

// electionTimeout returns the election timeout that a server with this configuration announces to the other servers. It is 0 if the
// server leaves it to Raft's own timers to detect a lost leader.
func electionTimeout(cfg *config.Config) time.Duration {
	raft := raftConfig(cfg)
	raft.Settings = raftSettings(cfg.Server.Raft)
	return raft.ElectionTimeout()
}

func serverACLSettings(cfg *config.Config) server.ACLSettings {
	c := cfg.ACL
	return server.ACLSettings{
		Enabled: c.Enabled, Default: server.DefaultLevel(c.DefaultPolicy), Down: c.DownPolicy, ListKeys: c.KeyListPolicy,
		InitialManagement: string(c.Tokens.InitialManagement.Bytes()), NoBootstrap: c.DisableBootstrap,
		PrimaryDatacenter: cfg.Node.PrimaryDatacenter, ReplicateTokens: c.TokenReplication,
		TokenTTL: c.TokenTTL, PolicyTTL: c.PolicyTTL, RoleTTL: c.RoleTTL,
	}
}

// protections returns the settings of a configuration that guard a server's data.
func protections(cfg *config.Config) (p members.Protections) {
	c := cfg.ACL
	if !c.Enabled {
		return 0
	}
	secondary := cfg.Node.PrimaryDatacenter != cfg.Node.Datacenter
	for protection, isOn := range map[members.Protections]bool{
		members.AccessControl:   true,
		members.Enforcing:       c.Mode != config.ACLReport,
		members.DenyByDefault:   c.DefaultPolicy != "allow",
		members.KeyListPolicy:   c.KeyListPolicy,
		members.NoBootstrap:     c.DisableBootstrap,
		members.Secondary:       secondary,
		members.ClosedWhileDown: secondary && c.DownPolicy != "allow",
	} {
		if isOn {
			p |= protection
		}
	}
	return p
}

func requestLimits(c config.RequestLimits) server.RequestLimits {
	if c.Mode == config.RequestsDisabled {
		return server.RequestLimits{}
	}
	return server.RequestLimits{ReadRate: c.ReadRate, WriteRate: c.WriteRate, Enforce: c.Mode == config.RequestsEnforcing}
}

func largestValue(l config.Limits) int {
	return max(l.KVMaxValueSize, l.TxnMaxReqLen, l.HTTPMaxBodySize)
}

// newMemoryBudget returns the budget for the requests of all callers. It has room for a few of the largest requests that the settings
// permit, also on a machine with little memory.
func newMemoryBudget(l config.Limits) *rpc.Budget {
	const largestRequests = 8
	total := max(memory.ForRequests(), largestRequests*int64(largestValue(l)))
	return rpc.NewBudget(total, total).Within(memory.Fits)
}

// maxResponse returns limits.max_response_size, or its default for this machine. An agent that receives a response has it in memory
// twice, as bytes and decoded. Both together are to fit into one budget for requests.
func maxResponse(l config.Limits) int {
	return cmp.Or(l.MaxResponseSize, max(int(memory.ForRequests()/4), wire.DefaultResponseLimit))
}
