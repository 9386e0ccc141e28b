package agent

import (
	"maps"
	"net"
	"strconv"
	"strings"

	"lictor/agent/config"
	"lictor/version"
)

// debugConfig returns the configuration for people to read: every setting by its key, and
// some values, mostly addresses, under the names that existing clients read.
func debugConfig(cfg *config.Config, nodeID string) map[string]any {
	n, p := cfg.Network, cfg.Ports
	out := map[string]any{
		"AdvertiseAddrLAN": n.AdvertiseLAN.String(), "AdvertiseAddrWAN": n.AdvertiseWAN.String(), "BindAddr": n.Bind.String(),
		"SerfAdvertiseAddrLAN": tcpAddr(n.AdvertiseLAN.String(), p.SerfLAN), "SerfAdvertiseAddrWAN": tcpAddr(n.AdvertiseWAN.String(), p.SerfWAN),
		"SerfBindAddrLAN": tcpAddr(n.SerfLAN.String(), p.SerfLAN), "SerfBindAddrWAN": tcpAddr(n.SerfWAN.String(), p.SerfWAN),
		"RPCAdvertiseAddr": tcpAddr(n.AdvertiseLAN.String(), p.Server), "RPCBindAddr": tcpAddr(n.Bind.String(), p.Server),
		"HTTPAddrs": listenURLs("tcp://", cfg.Listeners.HTTP), "HTTPSAddrs": listenURLs("tcp://", cfg.Listeners.HTTPS),
		"DNSAddrs": append(listenURLs("tcp://", cfg.Listeners.DNS), listenURLs("udp://", cfg.Listeners.DNS)...),
		"DNSPort":  p.DNS, "HTTPPort": p.HTTP, "HTTPSPort": p.HTTPS, "SerfPortLAN": p.SerfLAN, "SerfPortWAN": p.SerfWAN, "ServerPort": p.Server,
		"ConnectEnabled": false, "GRPCPort": -1, "GRPCTLSPort": -1, // there is no service mesh
		"ClientAddrs": n.Client, "TaggedAddresses": n.TaggedAddrs, "DNSDomain": cfg.Node.Domain + ".",
		"ACLsEnabled": cfg.ACL.Enabled, "EnableDebug": cfg.HTTP.EnableDebug, "DevMode": cfg.Node.Dev,
		"EnableLocalScriptChecks": cfg.Health.EnableLocalScripts, "EnableRemoteScriptChecks": cfg.Health.EnableScripts,
		"NodeID": nodeID, "Version": version.Level, "Revision": version.Get().Revision,
		"Datacenter": cfg.Node.Datacenter, "PrimaryDatacenter": cfg.Node.PrimaryDatacenter, "NodeName": cfg.Node.Name,
		"NodeMeta": cfg.Node.Meta, "DataDir": cfg.Node.DataDir, "ServerMode": cfg.Node.Server,
		"Bootstrap": cfg.Server.Bootstrap, "BootstrapExpect": cfg.Server.BootstrapExpect,
	}
	maps.Copy(out, cfg.DebugMap())
	return out
}

func tcpAddr(ip string, port int) string { return "tcp://" + net.JoinHostPort(ip, strconv.Itoa(port)) }

// listenURLs adds the scheme to the addresses of listeners. Addresses of unix sockets
// already have one.
func listenURLs(scheme string, addrs []string) []string {
	out := make([]string, len(addrs))
	for i, addr := range addrs {
		if out[i] = addr; !strings.Contains(addr, "://") {
			out[i] = scheme + addr
		}
	}
	return out
}
