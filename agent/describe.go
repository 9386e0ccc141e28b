package agent

import (
	"encoding/json"
	"math"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"weak"

	"lictor/agent/config"
	"lictor/agent/httpapi/local"
	"lictor/agent/httpapi/sockets"
	"lictor/internal/apijson"
	"lictor/rpc/wire"
	"lictor/version"
)

// Stats returns the values that "lictor info" shows, by group and name. They include
// fingerprints of gossip keys, but never the keys themselves.
func (a *Agent) Stats() map[string]map[string]string {
	stats := map[string]map[string]string{
		"agent": a.registry.Stats(),
		"build": {
			"lictor":           version.String(),
			"prerelease":       "",
			"revision":         version.Get().Revision,
			"version":          version.Level,
			"version_metadata": "",
		},
		"runtime": {
			"arch":       runtime.GOARCH,
			"cpu_count":  strconv.Itoa(runtime.NumCPU()),
			"goroutines": strconv.Itoa(runtime.NumGoroutine()),
			"max_procs":  strconv.Itoa(runtime.GOMAXPROCS(0)),
			"os":         runtime.GOOS,
			"version":    runtime.Version(),
		},
		"serf_lan":   a.lan.Stats(),
		"encryption": a.encryptionParts().Stats(),
		"acl":        a.aclStats(),
	}
	if limit := debug.SetMemoryLimit(-1); limit < math.MaxInt64 { // -1 only reads the limit
		stats["runtime"]["memory_limit"] = strconv.FormatInt(limit, 10)
	}
	a.reports.AddStats(stats)
	stats["consul"]["acl"] = "disabled"
	if a.cfg.Load().ACL.Enabled {
		stats["consul"]["acl"] = "enabled"
	}
	if a.wan != nil {
		stats["serf_wan"] = a.wan.Stats()
	}
	return stats
}

// aclStats returns the section "acl" of the info command.
func (a *Agent) aclStats() map[string]string {
	c := a.cfg.Load().ACL
	if !c.Enabled {
		return map[string]string{"enabled": "false"}
	}
	stats := map[string]string{"enabled": "true", "mode": c.Mode,
		"default_policy": a.AccessControl().DefaultPolicy, "down_policy": c.DownPolicy}
	a.access.Checker.AddStats(stats)
	if items := a.registry.DeadTokens(); len(items) > 0 {
		stats["registrations_with_unknown_tokens"] = strings.Join(items, ", ")
	}
	return stats
}

// Banner is the information in the start banner. It comes from the running listeners and
// pools, not from the configuration. A port is -1 if nothing listens on it.
type Banner struct {
	NodeName, Datacenter  string
	Server, Bootstrap     bool
	ClientAddr            string
	HTTP, HTTPS, DNS, RPC int
	ClusterAddr           string
	LAN, WAN              int
	GossipEncrypt         bool
	RPCTLS, TLSIncoming   bool
	Pages                 string // the URL of the web pages, with a final slash; only for a -dev agent
}

// Banner returns the information for the start banner. Start must have returned.
func (a *Agent) Banner() Banner {
	cfg := a.cfg.Load()
	settings := a.tls.RPC()
	b := Banner{
		NodeName:      cfg.Node.Name,
		Datacenter:    cfg.Node.Datacenter,
		Server:        cfg.Node.Server,
		Bootstrap:     cfg.Server.Bootstrap,
		HTTP:          a.listeners.Port(sockets.HTTP),
		HTTPS:         a.listeners.Port(sockets.HTTPS),
		DNS:           a.listeners.DNSPort(),
		RPC:           a.listeners.Port(sockets.LocalRPC),
		LAN:           -1,
		WAN:           -1,
		RPCTLS:        settings.VerifyOutgoing,
		TLSIncoming:   settings.VerifyIncoming,
		GossipEncrypt: a.lan.Encrypted(),
	}
	if len(cfg.Network.Client) > 0 {
		b.ClientAddr = cfg.Network.Client[0].String()
	}
	if cfg.Node.Dev && cfg.HTTP.UIPath != "" {
		b.Pages = a.listeners.PagesURL(cfg.HTTP.UIPath)
	}
	m := a.lan.LocalMember()
	b.ClusterAddr, b.LAN = m.Addr.String(), int(m.Port)
	if a.wan != nil {
		b.WAN = int(a.wan.LocalMember().Port)
		b.GossipEncrypt = b.GossipEncrypt && a.wan.Encrypted()
	}
	return b
}

// Self returns this agent's configuration, without secrets, and its network coordinate.
func (a *Agent) Self() local.Self {
	cfg := a.cfg.Load()
	coord, _ := a.lan.Coordinate(cfg.Node.Name)
	return local.Self{
		Config: local.SelfConfig{
			Datacenter:        cfg.Node.Datacenter,
			PrimaryDatacenter: cfg.Node.PrimaryDatacenter,
			NodeName:          cfg.Node.Name,
			NodeID:            a.nodeID,
			Revision:          version.Get().Revision,
			Server:            cfg.Node.Server,
			Version:           version.Level,
			Lictor:            version.String(),
			BuildDate:         version.Get().BuildDate,
		},
		DebugConfig: a.debugConfig(cfg),
		Coord:       coord,
		Meta:        nodeMeta(cfg),
	}
}

// encodedConfig is the DebugConfig of /v1/agent/self, with all that it depends on.
type encodedConfig struct {
	source configSource
	json   json.RawMessage
}

type configSource struct {
	cfg           weak.Pointer[config.Config] // weak, so that a reload frees the old configuration
	httpsIsOpen   bool
	defaultPolicy string
}

// debugConfig returns the settings without secrets. Encoding them would be most of the work for /v1/agent/self, which many programs and
// commands call first, so the result is kept until a setting changes.
func (a *Agent) debugConfig(cfg *config.Config) json.RawMessage {
	source := configSource{weak.Make(cfg), a.listeners.Has(sockets.HTTPS), a.AccessControl().DefaultPolicy}
	last := a.shownConfig.Load()
	if last == nil || last.source != source {
		settings := config.DebugConfig(withBoundHTTPS(cfg, a.listeners), a.nodeID, source.defaultPolicy)
		last = &encodedConfig{source, apijson.AppendJSON(nil, settings)}
		a.shownConfig.Store(last)
	}
	return last.json
}

// info returns what this agent tells other agents about itself.
func (a *Agent) info() wire.NodeStatus {
	cfg, settings := a.cfg.Load(), a.tls.RPC()
	s := wire.NodeStatus{
		Node:       cfg.Node.Name,
		Datacenter: cfg.Node.Datacenter,
		ID:         a.nodeID,
		Address:    a.lan.LocalMember().Addr.String(),
		Build:      version.Tag(),
		Server:     cfg.Node.Server,
		Place:      wire.PlaceStays, // the agent is not leaving the cluster
		GossipLAN:  a.lan.Posture().String(),
		RPC:        settings.Posture().String(),
	}
	if a.lan.Leaving() {
		s.Place = wire.PlaceLeaves
	}
	if cfg.Node.Server {
		s.Gossip = &wire.ServerGossip{Port: a.lan.LocalMember().Port, Cluster: a.cluster().String(), Withdrawn: a.lan.Withdrawn()}
	}
	if a.wan != nil {
		s.GossipWAN = a.wan.Posture().String()
	}
	if settings.HasCert {
		s.Certificate, s.CertNotAfter = settings.CertRole.String(), settings.CertNotAfter
	}
	return s
}
