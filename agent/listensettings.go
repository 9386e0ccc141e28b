package agent

import (
	"net/netip"

	"lictor/agent/config"
	"lictor/agent/httpapi/sockets"
	"lictor/agent/localrpc"
)

// This file selects the settings of package sockets from the configuration.

func listenerSettings(cfg *config.Config) sockets.Config {
	l := cfg.Listeners
	c := sockets.Config{
		HTTP: l.HTTP, HTTPS: l.HTTPS, LocalRPC: l.RPC, DNS: l.DNS, OptionalHTTPS: l.OptionalHTTPS, OptionalLocalRPC: l.OptionalRPC,
		LocalRPCHasKey: !cfg.HTTP.RPCAuthKey.Empty(), Sockets: localrpc.SocketOptions(cfg.Network.UnixSockets),
		ClientAddrs: cfg.Network.Client,
	}
	if cfg.Node.Server {
		c.RPC = netip.AddrPortFrom(cfg.Network.Bind, uint16(cfg.Ports.Server))
	}
	return c
}

// withBoundHTTPS returns cfg with HTTPS as the agent serves it, which differs if the agent goes without its optional port.
func withBoundHTTPS(cfg *config.Config, open *sockets.Set) *config.Config {
	if !cfg.Listeners.OptionalHTTPS || open.Has(sockets.HTTPS) {
		return cfg
	}
	bound := *cfg
	bound.Ports.HTTPS, bound.Listeners.HTTPS = -1, nil
	return &bound
}
