package agent

import (
	"crypto/tls"
	"maps"
	"strings"

	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/agent/services/registry"
	"lictor/agent/telemetry/health"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// newRegistry returns the registry of this agent's own services and checks.
func (a *Agent) newRegistry(cfg *config.Config) (*registry.Registry, error) {
	mayRead := func(secret string, c *wire.HealthCheck) bool {
		caller, err := a.Authorize(a.lifecycle.ctx, secret)
		return err == nil && caller.MayReadCheck(c)
	}
	lc := registry.Config{
		Node: wire.Node{
			ID: a.nodeID, Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter,
			Address:         cfg.Network.AdvertiseLAN.String(),
			TaggedAddresses: cfg.Network.TaggedAddrs,
			Meta:            nodeMeta(cfg),
		},
		RPC:               a.access,
		Unanswered:        members.Unanswered,
		Reachable:         func() bool { return cfg.Node.Server || a.router.IsReachable(cfg.Node.Datacenter) },
		OnNotSaved:        func(err error) { a.checkup.Note(health.NotSaved, err) },
		Tokens:            a.access,
		APIIsGuarded:      cfg.ACL.Enabled && cfg.ACL.DownPolicy != "allow",
		MayRead:           mayRead,
		Log:               a.log.Named("registry"),
		Nodes:             a.lan.NumAlive,
		AllowScripts:      cfg.Health.EnableScripts,
		AllowLocalScripts: cfg.Health.EnableLocalScripts,
		MaxOutput:         cfg.Health.OutputMaxSize,
		DiscardOutput:     cfg.Health.DiscardOutput,
		UpdateDelay:       cfg.Health.UpdateInterval,
		Services:          cfg.Services,
		Checks:            cfg.Checks,
		DataDir:           cfg.Node.StateDir(),
	}
	if cfg.Health.AgentTLS {
		lc.TLS = func(serverName string, skipVerify bool) *tls.Config {
			return tlsutil.CheckConfig(a.tls, serverName, skipVerify)
		}
	}
	// As in Consul, a check needs its service. But a fault may have left out a service that Consul would accept.
	lc.RequireServices = len(cfg.Faults) == 0
	return registry.New(lc)
}

// nodeMeta returns the metadata of this agent's node in the catalog: the configured
// metadata, and two keys that Consul agents also set.
func nodeMeta(cfg *config.Config) map[string]string {
	build, _, _ := strings.Cut(version.Tag(), ":") // the Consul version in the gossip tag "build", where the leader reads it too
	meta := map[string]string{wire.SegmentMeta: "", "consul-version": build}
	maps.Copy(meta, cfg.Node.Meta)
	return meta
}

// Registry returns the services and checks that were registered with this agent.
func (a *Agent) Registry() *registry.Registry { return a.registry }
