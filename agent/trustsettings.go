package agent

import (
	"path/filepath"
	"slices"

	"lictor/agent/config"
	"lictor/agent/trust"
	"lictor/agent/trust/authority"
	"lictor/agent/trust/enroll"
	"lictor/agent/trust/lifetimes"
)

// This file selects the settings of package agent/trust from the configuration.

func trustSettings(cfg *config.Config) *trust.Settings {
	rpc := cfg.TLS.InternalRPC
	return &trust.Settings{
		Self: enroll.Agent{
			DataDir: cfg.Node.DataDir, Node: cfg.Node.Name, ChosenNode: cfg.Member.Node, Server: cfg.Node.Server,
			Datacenter: cfg.Node.Datacenter, Domain: cfg.Node.Domain, KeyExchanges: rpc.KeyExchanges(),
			Addr: cfg.Network.AdvertiseLAN, AutoConfig: cfg.AutoConfig.Enabled,
			AcceptsHostNames: cfg.AutoConfig.Enabled && !rpc.VerifyServerHostname,
		},
		Dev:                 cfg.Node.Dev,
		Enrolled:            cfg.Member.File != "",
		Step:                cfg.Member.Step,
		API:                 cfg.Member.API,
		Outdated:            cfg.Outdated,
		CertFile:            rpc.CertFile,
		CAFile:              rpc.CAFile,
		CertificateTTL:      lifetimes.Settings(cfg.Server.Authority.Lifetimes()).Member(),
		Source:              cfg.Network.Source(),
		RPCPort:             cfg.Ports.Server,
		RetryJoin:           trust.Addresses{Fixed: cfg.Join.RetryLAN, Clouds: cfg.Join.CloudLAN},
		RetryInterval:       cfg.Join.RetryIntervalLAN,
		RetryMax:            cfg.Join.RetryMaxLAN,
		AutoConfigServers:   trust.Addresses{Fixed: cfg.AutoConfig.Servers, Clouds: cfg.AutoConfig.CloudServers},
		AutoEncryptNames:    trust.ExtraNames{DNS: cfg.AutoEncrypt.DNSNames, IPs: cfg.AutoEncrypt.IPs},
		AutoEncryptFallback: cfg.AutoEncrypt.Fallback,
	}
}

func enrollSettings(cfg *config.Config) *trust.EnrollSettings {
	member, auto := cfg.Member, cfg.AutoConfig
	tokenFile := member.TokenFile
	if tokenFile == "-" || !member.Token.Empty() || auto.Enabled {
		tokenFile = ""
	}
	return &trust.EnrollSettings{
		JoinTokenFile:    tokenFile,
		Settings:         *trustSettings(cfg),
		HasJoinToken:     member.HasToken(),
		UsesAutoConfig:   member.UsesAutoConfig,
		CreatesCluster:   member.CreatesCluster,
		GossipKey:        cfg.Gossip.Encrypt.Bytes(),
		KeepsKeyring:     !cfg.Gossip.DisableKeyringFile,
		JoinTokenOnStdin: member.TokenFile == "-",
		ChosenDatacenter: member.Datacenter,
		ChosenDomain:     member.Domain,
		HTTPPort:         cfg.Ports.HTTP,
		SetsACLEnabled:   cfg.IsWritten("acl.enabled"),
		HasIntroToken:    auto.HasToken(),
		AutoConfigNames:  trust.ExtraNames{DNS: auto.DNSNames, IPs: auto.IPs},
		TLS:              cfg.TLSUtil(),
		CAIsOff:          cfg.Server.Authority.Off,
		Bootstrap:        cfg.Server.Bootstrap,
		BootstrapExpect:  cfg.Server.BootstrapExpect,
		CA:               authority.Options(cfg.Server.Authority.CAOptions()),
	}
}

// homeFile returns the file that has the agent's members.HomeMemory, or "" if it has no data_dir.
func homeFile(cfg *config.Config) string {
	if cfg.Node.StateDir() == "" {
		return ""
	}
	return filepath.Join(cfg.Node.StateDir(), "serf", trust.HomeFile)
}

// newDevIdentity creates the keys and certificates of a -dev agent.
func newDevIdentity(cfg *config.Config) (*trust.Dev, error) {
	addrs := append(slices.Clone(cfg.Network.Client), cfg.Network.AdvertiseLAN)
	return trust.NewDev(cfg.Node.Datacenter, cfg.Node.Domain, addrs, authority.Options(cfg.Server.Authority.CAOptions()))
}
