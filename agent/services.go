package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"maps"
	"slices"
	"strings"

	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/services/registry"
	"lictor/agent/telemetry/health"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
	"lictor/version"
)

// newRegistry returns the registry of this agent's own services and checks.
func (a *Agent) newRegistry(cfg *config.Config) (*registry.Registry, error) {
	lc := registry.Config{
		Node: wire.Node{
			ID: a.nodeID, Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter,
			Address:         cfg.Network.AdvertiseLAN.String(),
			TaggedAddresses: cfg.Network.TaggedAddrs,
			Meta:            nodeMeta(cfg),
		},
		RPC:               serverRPC{a},
		Unanswered:        unanswered,
		Reachable:         func() bool { return cfg.Node.Server || a.router.IsReachable(cfg.Node.Datacenter) },
		OnNotSaved:        func(err error) { a.checkup.Note(health.NotSaved, err) },
		Tokens:            registryTokens{a},
		MayRead:           registryTokens{a}.mayRead,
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
	return registry.New(lc)
}

// nodeMeta returns the metadata of this agent's node in the catalog: the configured
// metadata, and two keys that Consul agents also set.
func nodeMeta(cfg *config.Config) map[string]string {
	build, _, _ := strings.Cut(version.Tag(), ":") // the Consul version in the gossip tag "build", where the leader reads it too
	meta := map[string]string{"consul-network-segment": "", "consul-version": build}
	maps.Copy(meta, cfg.Node.Meta)
	return meta
}

// serverRPC lets a part of the agent call the servers.
type serverRPC struct{ a *Agent }

// Call implements checks.RPC. A request without a token gets the default token, as a request to the HTTP API does.
func (s serverRPC) Call(ctx context.Context, method string, args, reply any) error {
	if r, ok := args.(wire.WithToken); ok && r.RequestToken() == "" {
		r.SetToken(s.a.access.token(tokens.Default))
	}
	return s.a.RPC(ctx, method, args, reply)
}

// unanswered reports whether err means that no server handled the call. This includes a forwarded call that did not
// reach a server of the other datacenter.
func unanswered(err error) bool {
	reasons := []error{
		context.DeadlineExceeded, wire.ErrNoServers, wire.ErrNoPath, wire.ErrRemoteDCUnreachable,
		wire.ErrNoLeader, wire.ErrRateLimited, wire.ErrLeaderBusy, rpc.ErrClosed,
	}
	return slices.ContainsFunc(reasons, func(e error) bool { return errors.Is(err, e) }) || rpc.NotSent(err) || rpc.Retryable(err)
}

// Registry returns the services and checks that were registered with this agent.
func (a *Agent) Registry() *registry.Registry { return a.registry }

// registryTokens has the tokens for what this agent registers with the servers.
type registryTokens struct{ a *Agent }

// ForNode implements registry.Tokens.
func (t registryTokens) ForNode() string { return t.a.access.token(tokens.Agent) }

// MemberKey implements registry.Tokens.
func (t registryTokens) MemberKey() string {
	if _, slot := t.a.TokenFor(tokens.Agent); slot == tokens.Agent {
		return ""
	}
	return t.a.identity.MemberKey()
}

// ForService implements registry.Tokens.
func (t registryTokens) ForService(fromFile bool) string {
	if fromFile {
		return t.a.access.token(tokens.Registration)
	}
	return t.a.access.token(tokens.Default)
}

// Accessor implements registry.Tokens. The text "anonymous token" must stay, because operators have alerts that match it.
func (t registryTokens) Accessor(ctx context.Context, secret string) string {
	if secret == "" {
		return "anonymous token"
	}
	c, err := t.a.Authorize(ctx, secret)
	if err != nil {
		return "unknown token"
	}
	return c.Accessor
}

// mayRead returns whether the holder of a token may read a health check.
func (t registryTokens) mayRead(secret string, c *wire.HealthCheck) bool {
	caller, err := t.a.Authorize(t.a.lifecycle.ctx, secret)
	return err == nil && caller.MayReadCheck(c)
}
