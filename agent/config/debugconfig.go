package config

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"maps"
	"net"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"lictor/agent/config/discover"
	"lictor/version"
)

// DebugConfig returns the configuration without secrets. For people, it lists every setting by its key. For monitoring
// programs and schedulers, it lists settings under Consul's field names: such programs read a missing field as a
// different value, and then send wrong requests.
func DebugConfig(cfg *Config, nodeID, defaultPolicy string) map[string]any {
	n, p := cfg.Network, cfg.Ports
	out := map[string]any{
		"AdvertiseAddrLAN": n.AdvertiseLAN.String(), "AdvertiseAddrWAN": n.AdvertiseWAN.String(), "BindAddr": n.Bind.String(),
		"SerfAdvertiseAddrLAN": tcpAddr(n.AdvertiseLAN.String(), p.SerfLAN),
		"SerfAdvertiseAddrWAN": tcpAddr(n.AdvertiseWAN.String(), p.SerfWAN),
		"SerfBindAddrLAN":      tcpAddr(n.SerfLAN.String(), p.SerfLAN), "SerfBindAddrWAN": tcpAddr(n.SerfWAN.String(), p.SerfWAN),
		"RPCAdvertiseAddr": tcpAddr(n.AdvertiseLAN.String(), p.Server), "RPCBindAddr": tcpAddr(n.Bind.String(), p.Server),
		"HTTPAddrs": listenURLs("tcp://", cfg.Listeners.HTTP), "HTTPSAddrs": listenURLs("tcp://", cfg.Listeners.HTTPS),
		"DNSAddrs": append(listenURLs("tcp://", cfg.Listeners.DNS), listenURLs("udp://", cfg.Listeners.DNS)...),
		"DNSPort":  p.DNS, "HTTPPort": p.HTTP, "HTTPSPort": p.HTTPS,
		"SerfPortLAN": p.SerfLAN, "SerfPortWAN": p.SerfWAN, "ServerPort": p.Server,
		"ConnectEnabled": false, "GRPCPort": -1, "GRPCTLSPort": -1, // there is no service mesh
		"ClientAddrs": n.Client, "TaggedAddresses": n.TaggedAddrs, "DNSDomain": cfg.Node.Domain + ".",
		"ACLsEnabled": cfg.ACL.Enabled, "EnableDebug": cfg.HTTP.EnableDebug, "DevMode": cfg.Node.Dev,
		"EnableLocalScriptChecks": cfg.Health.EnableLocalScripts, "EnableRemoteScriptChecks": cfg.Health.EnableScripts,
		"NodeID": nodeID, "Version": version.Level, "Revision": version.Get().Revision,
		"Datacenter": cfg.Node.Datacenter, "PrimaryDatacenter": cfg.Node.PrimaryDatacenter, "NodeName": cfg.Node.Name,
		"NodeMeta": cfg.Node.Meta, "DataDir": cfg.Node.DataDir, "ServerMode": cfg.Node.Server,
		"Bootstrap": cfg.Server.Bootstrap, "BootstrapExpect": cfg.Server.BootstrapExpect,
		"Telemetry": debugTelemetry(cfg.Telemetry),
	}
	for _, part := range []map[string]any{
		debugSecurity(cfg, defaultPolicy), debugCluster(cfg), debugDNS(cfg), debugAPI(cfg), debugLog(cfg.Log), cfg.DebugMap(),
	} {
		maps.Copy(out, part)
	}
	return out
}

func debugTelemetry(t Telemetry) map[string]any {
	retention := t.PrometheusRetention.String()
	return map[string]any{
		"Disable": false, "MetricsPrefix": t.Prefix, "DisableHostname": t.DisableHostname, "FilterDefault": t.FilterDefault,
		"AllowedPrefixes": notNull(t.AllowedPrefixes), "BlockedPrefixes": notNull(t.BlockedPrefixes),
		"StatsdAddr": t.StatsdAddr, "StatsiteAddr": t.StatsiteAddr,
		"DogstatsdAddr": t.DogstatsdAddr, "DogstatsdTags": notNull(t.DogstatsdTags),
		"RetryFailedConfiguration": t.RetryFailedConfiguration,
		"PrometheusOpts":           map[string]any{"Expiration": retention, "Name": t.Prefix},
		"PrometheusRetentionTime":  retention, // the name in early releases of Consul
	}
}

// debugSecurity shows the default policy that is in force: a client agent may have it from its servers.
func debugSecurity(cfg *Config, defaultPolicy string) map[string]any {
	acl, rpc := cfg.ACL, cfg.TLS.InternalRPC
	return map[string]any{
		"ACLEnableKeyListPolicy": acl.KeyListPolicy, "ACLTokenReplication": acl.TokenReplication,
		"ACLResolverSettings": map[string]any{
			"ACLsEnabled": acl.Enabled, "ACLDefaultPolicy": defaultPolicy, "ACLDownPolicy": acl.DownPolicy,
			"ACLTokenTTL": acl.TokenTTL.String(), "ACLPolicyTTL": acl.PolicyTTL.String(), "ACLRoleTTL": acl.RoleTTL.String(),
		},
		"EncryptVerifyIncoming": cfg.Gossip.VerifyIncoming, "EncryptVerifyOutgoing": cfg.Gossip.VerifyOutgoing,
		"DisableKeyringFile": cfg.Gossip.DisableKeyringFile, "EnableAgentTLSForChecks": cfg.Health.AgentTLS,
		"TLS": map[string]any{
			"InternalRPC": map[string]any{
				"VerifyIncoming": rpc.VerifyIncoming, "VerifyOutgoing": rpc.VerifyOutgoing,
				"VerifyServerHostname": rpc.VerifyServerHostname,
			},
			"HTTPS": map[string]any{"VerifyIncoming": cfg.TLS.HTTPS.VerifyIncoming},
		},
	}
}

func debugCluster(cfg *Config) map[string]any {
	j, s, pilot := cfg.Join, cfg.Server, cfg.Server.Autopilot
	out := map[string]any{
		"RetryJoinIntervalLAN": j.RetryIntervalLAN.String(), "RetryJoinIntervalWAN": j.RetryIntervalWAN.String(),
		"RetryJoinMaxAttemptsLAN": j.RetryMaxLAN, "RetryJoinMaxAttemptsWAN": j.RetryMaxWAN, "RejoinAfterLeave": j.RejoinAfterLeave,
		"LeaveOnTerm": j.LeaveOnTerminate, "SkipLeaveOnInt": j.SkipLeaveOnInterrupt, "LeaveDrainTime": j.LeaveDrainTime.String(),
		"ReconnectTimeoutLAN": j.ReconnectTimeoutLAN.String(), "ReconnectTimeoutWAN": j.ReconnectTimeoutWAN.String(),
		"RPCProtocol": s.Protocol, "RaftProtocol": s.RaftProtocol, "SessionTTLMin": s.SessionTTLMin.String(),
		"RaftSnapshotThreshold": s.Raft.SnapshotThreshold, "RaftSnapshotInterval": s.Raft.SnapshotInterval.String(),
		"RaftTrailingLogs": s.Raft.TrailingLogs, "PidFile": cfg.Node.PidFile, "DisableHostNodeID": cfg.Node.DisableHostNodeID,
		"AutopilotCleanupDeadServers": pilot.CleanupDeadServers, "AutopilotLastContactThreshold": pilot.LastContactThreshold.String(),
		"AutopilotMaxTrailingLogs": pilot.MaxTrailingLogs, "AutopilotMinQuorum": pilot.MinQuorum,
		"AutopilotServerStabilizationTime": pilot.ServerStabilizationTime.String(),
	}
	for pool, timers := range map[string]GossipTimers{"GossipLAN": cfg.Gossip.LAN, "GossipWAN": cfg.Gossip.WAN} {
		out[pool+"GossipNodes"], out[pool+"GossipInterval"] = timers.GossipNodes, timers.GossipInterval.String()
		out[pool+"ProbeInterval"], out[pool+"ProbeTimeout"] = timers.ProbeInterval.String(), timers.ProbeTimeout.String()
		out[pool+"SuspicionMult"], out[pool+"RetransmitMult"] = timers.SuspicionMult, timers.RetransmitMult
	}
	return out
}

func debugDNS(cfg *Config) map[string]any {
	d, serviceTTL := cfg.DNS, map[string]string{}
	for name, ttl := range d.ServiceTTL {
		serviceTTL[name] = ttl.String()
	}
	return map[string]any{
		"DNSAllowStale": d.AllowStale, "DNSMaxStale": d.MaxStale.String(), "DNSNodeTTL": d.NodeTTL.String(), "DNSServiceTTL": serviceTTL,
		"DNSEnableTruncate": d.EnableTruncate, "DNSOnlyPassing": d.OnlyPassing, "DNSDisableCompression": d.DisableCompression,
		"DNSUDPAnswerLimit": d.UDPAnswerLimit, "DNSARecordLimit": d.ARecordLimit, "DNSNodeMetaTXT": d.NodeMetaTXT,
		"DNSUseCache": d.UseCache, "DNSCacheMaxAge": d.CacheMaxAge.String(),
		"DNSRecursors": notNull(d.Recursors), "DNSRecursorTimeout": d.RecursorTimeout.String(),
	}
}

func debugAPI(cfg *Config) map[string]any {
	h, l := cfg.HTTP, cfg.Limits
	return map[string]any{
		"HTTPBlockEndpoints": notNull(h.BlockEndpoints), "HTTPUseCache": h.UseCache, "HTTPMaxConnsPerClient": l.HTTPMaxConnsPerClient,
		"RPCMaxConnsPerClient": l.RPCMaxConnsPerClient, "RPCHoldTimeout": l.RPCHoldTimeout.String(),
		"KVMaxValueSize": l.KVMaxValueSize, "TxnMaxReqLen": l.TxnMaxReqLen,
		"DefaultQueryTime": l.DefaultQueryTime.String(), "MaxQueryTime": l.MaxQueryTime.String(),
		"DiscoveryMaxStale": h.DiscoveryMaxStale.String(), "DisableCoordinates": h.DisableCoordinates, "TranslateWANAddrs": h.TranslateWAN,
		"CheckUpdateInterval": cfg.Health.UpdateInterval.String(), "CheckOutputMaxSize": cfg.Health.OutputMaxSize,
		"DiscardCheckOutput": cfg.Health.DiscardOutput, "UIConfig": map[string]any{"Enabled": h.UIPath != "", "ContentPath": h.UIPath},
	}
}

func debugLog(l Log) map[string]any {
	return map[string]any{"Logging": map[string]any{
		"LogLevel": l.Level, "LogJSON": l.JSON, "LogFilePath": l.File, "EnableSyslog": l.Syslog, "SyslogFacility": l.SyslogFacility,
		"LogRotateBytes": l.RotateBytes, "LogRotateDuration": l.RotateDuration.String(), "LogRotateMaxFiles": l.RotateMaxFiles,
	}}
}

// notNull returns a list that JSON shows as [] if it is empty.
func notNull[T any](list []T) []T { return append([]T{}, list...) }

func tcpAddr(ip string, port int) string { return "tcp://" + net.JoinHostPort(ip, strconv.Itoa(port)) }

// listenURLs adds the scheme to the addresses of listeners. Addresses of unix sockets
// already have one.
func listenURLs(scheme string, addrs []string) []string {
	out := make([]string, len(addrs))
	for i, addr := range addrs {
		out[i] = addr
		if !strings.Contains(addr, "://") {
			out[i] = scheme + addr
		}
	}
	return out
}

// value is the value of one key, in a form that can be shown to people and compared. Secrets are only in the digest.
type value struct {
	display any               // for people: string, bool, int64, float64, []string or map[string]string
	digest  [sha256.Size]byte // of the whole value, if display has only a part of it
}

// isOff reports whether a value is missing or empty. The two are equivalent.
func (v value) isOff() bool {
	switch display := v.display.(type) {
	case []string:
		return len(display) == 0
	case map[string]string:
		return len(display) == 0
	}
	return v.display == nil || v.display == ""
}

// flatten returns the values of all keys that are set, for DebugMap and Diff. It leaves out
// keys that have no effect.
func (b *builder) flatten() map[string]value {
	out := map[string]value{}
	var walk func(f *field, n *treeNode)
	walk = func(f *field, n *treeNode) {
		for key, item := range n.parts().obj {
			switch child := f.children[key]; {
			case child == nil || child.later || child.quiet: // unknown, not implemented, or without effect
			case child.kind == kindObject:
				walk(child, item)
			default:
				out[child.path] = b.valueOf(child, item)
			}
		}
	}
	walk(schema(), b.tree)
	for key, words := range b.resolved { // addresses, with their templates and defaults applied
		out[key] = value{display: strings.Join(words, ", ")}
	}
	return out
}

// valueOf returns the value n of the key f. It shows nothing that may be secret.
func (b *builder) valueOf(f *field, n *treeNode) value {
	if f.isCAConfig() {
		return value{slices.Sorted(slices.Values(n.keys())), digest(nil, n)}
	}
	switch f.kind {
	case kindObjects:
		return value{names(n), digest(f, n)}
	case kindObjectMap:
		return value{slices.Sorted(slices.Values(n.keys())), digest(nil, n)}
	case kindSecret:
		return value{"hidden", sha256.Sum256([]byte(n.str))}
	case kindBool, kindInt:
		return value{display: n.raw(nil)}
	case kindFloat:
		return value{display: n.number()}
	case kindList:
		if slices.Contains(joinLists, f.path) {
			return value{hideQueries(b.list(f.path)), digest(nil, n)}
		}
		return value{display: b.list(f.path)}
	case kindOneOrList:
		if n.kind == listNode {
			return value{display: b.list(f.path)}
		}
	case kindMap:
		return value{display: b.dict(f.path)}
	}
	return value{display: n.str}
}

// joinLists are the keys that may have cloud queries: see builder.joinAddrs.
var joinLists = []string{"retry_join", "retry_join_wan", "auto_config.server_addresses"}

// hideQueries replaces each cloud query in a list of addresses with a text that names only
// its provider, because a query may contain credentials.
func hideQueries(list []string) []string {
	for i, text := range list {
		if discover.IsQuery(text) {
			list[i] = "provider=..."
			if q, err := discover.Parse(text); err == nil {
				list[i] = q.String()
			}
		}
	}
	return list
}

// names returns the name, id or type of each object in a list. Other keys may contain secrets.
func names(list *treeNode) []string {
	out := []string{}
	for _, item := range list.list() {
		out = append(out, cmp.Or(item.stringAt("name"), item.stringAt("id"), item.stringAt("type")))
	}
	return out
}

// digest returns a hash of everything in n that has an effect.
func digest(f *field, n *treeNode) [sha256.Size]byte {
	b, err := json.Marshal(n.raw(f))
	if err != nil {
		panic(err) // raw returns only strings, numbers, booleans, maps and lists
	}
	return sha256.Sum256(b)
}

// DebugMap returns every setting by its key, for people to read. The value of a secret is
// "hidden". The caller may change the map, but not the lists and maps in it.
func (c *Config) DebugMap() map[string]any {
	out := make(map[string]any, len(c.settings))
	for key, v := range c.settings {
		out[key] = v.display
	}
	return out
}

// Diff returns the keys whose values differ between two configurations: those that a reload
// applies, and those that need a restart. It compares the settings, not the contents of
// files that they name. A certificate file with new contents is therefore no difference,
// and a reload must always read certificates again.
func Diff(old, new *Config) (reloadable, restart []string) {
	both := maps.Clone(old.settings)
	maps.Copy(both, new.settings)
	for _, key := range slices.Sorted(maps.Keys(both)) {
		switch oldValue, newValue := old.settings[key], new.settings[key]; {
		case reflect.DeepEqual(oldValue, newValue), oldValue.isOff() && newValue.isOff():
		case schema().lookup(key).reload:
			reloadable = append(reloadable, key)
		default:
			restart = append(restart, key)
		}
	}
	return reloadable, restart
}
