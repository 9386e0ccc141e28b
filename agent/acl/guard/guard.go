// Package guard is the agent's side of access control: the tokens that the agent uses itself, how it authorizes the tokens of
// callers, and its part in report mode (acl.mode). Package tokens stores and resolves tokens, and package acl decides what their rules
// permit.
package guard

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/acl/guard/needs"
	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/members"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// Config configures a Guard. New calls none of its functions. Later, they may be called from any goroutine.
type Config struct {
	Node, Datacenter, PrimaryDatacenter string
	DataDir                             string
	Server                              bool
	ACL                                 config.ACL // at the start; a Change replaces the mode and the tokens
	LAN                                 members.Lookup
	Call                                Call
	ServersHaveACLs                     func() bool   // see members.Directory.ServersHaveACLs
	MemberKey                           func() string // see Guard.MemberKey
	OnUnknownToken                      func()        // is called when the servers do not know a token
	OnTokensChanged                     func()        // is called when this agent's own tokens or acl.mode may have changed
	Log                                 hclog.Logger
}

// Call calls an RPC method of a server.
type Call func(ctx context.Context, method string, args, reply any) error

// Server is the server of a server agent, which finds tokens in its own state.
type Server interface {
	Authorize(ctx context.Context, secret string) (*acl.Caller, error)
	Known(secret string) *acl.Caller // like Authorize, but never blocks; nil if it would have to wait
	HasToken(secret string) bool
}

// Guard holds this agent's own tokens, and resolves the tokens of callers. It is safe for concurrent use.
type Guard struct {
	Slots    *tokens.Slots    // this agent's own tokens; a slot holds the token for one purpose, such as DNS
	Resolver *tokens.Resolver // asks the servers what a caller's token permits
	Report   acl.Report       // in report mode (acl.mode), records what this agent would refuse
	Checker  *tokens.Checker  // finds the slots whose tokens the servers do not know
	Recheck  chan struct{}    // signaled when Checker should run at once

	cfg    Config
	server Server       // nil on a client agent
	needs  needs.Teller // in report mode, tells the servers what this agent and its programs will write later
}

// New creates the slots for this agent's own tokens, the resolver for the tokens of callers, and the checker. It starts nothing.
func New(cfg Config) *Guard {
	g := &Guard{cfg: cfg, Recheck: make(chan struct{}, 1)}
	log := cfg.Log.Named("acl")
	g.Slots = tokens.Open(configuredTokens(cfg.ACL), tokens.Options{Dir: cfg.DataDir, Persist: cfg.ACL.TokenPersistence, Log: log})
	// The resolver asks this datacenter first, which alone knows its local tokens, and then the primary datacenter.
	datacentersToAsk := []string{cfg.Datacenter}
	if cfg.Server {
		datacentersToAsk = nil // a server finds local tokens in its own state
	}
	if cfg.PrimaryDatacenter != cfg.Datacenter {
		datacentersToAsk = append(datacentersToAsk, cfg.PrimaryDatacenter)
	}
	g.useReportMode(cfg.ACL)
	g.Resolver = tokens.NewResolver(tokens.ResolverConfig{
		Node: cfg.Node, Datacenter: cfg.Datacenter, Ask: datacentersToAsk, Server: cfg.Server,
		RPC: tokenRPC{g}, Unanswered: lacksVerdict, Slots: g.Slots,
		DefaultPolicy: cfg.ACL.DefaultPolicy, DownPolicy: cfg.ACL.DownPolicy,
		TokenTTL: cfg.ACL.TokenTTL, PolicyTTL: cfg.ACL.PolicyTTL, RoleTTL: cfg.ACL.RoleTTL,
		Log: log,
	})
	g.Checker = &tokens.Checker{
		Slots: g.Slots, RPC: tokenRPC{g},
		Datacenter: cfg.Datacenter, PrimaryDatacenter: cfg.PrimaryDatacenter, Log: cfg.Log}
	return g
}

// UseServer makes g ask the agent's own server about tokens. A server agent must call it before it serves requests.
func (g *Guard) UseServer(s Server) { g.server = s }

// tokenRPC asks the servers about tokens.
type tokenRPC struct{ g *Guard }

// Call implements tokens.RPC. A client agent permits everything if its servers have ACLs disabled. One server with ACLs
// disabled must not cause that while other servers have them enabled, so Call treats its answer as no answer.
func (t tokenRPC) Call(ctx context.Context, method string, args, reply any) error {
	err := t.g.Call(ctx, method, args, reply)
	if errors.Is(err, wire.ErrACLDisabled) && t.g.asksOwnServers(args) && t.g.cfg.ServersHaveACLs() {
		return fmt.Errorf("%w: only a server without access control has answered", wire.ErrNoServers)
	}
	return err
}

// asksOwnServers reports whether a request is for this agent's datacenter.
func (g *Guard) asksOwnServers(args any) bool {
	req, ok := args.(interface{ RequestDatacenter() string })
	return ok && wire.SameName(req.RequestDatacenter(), g.cfg.Datacenter)
}

// lacksVerdict reports whether err leaves it unknown whether the token is valid.
//
// Among the errors that a server returns, only two kinds are a verdict: ACLs refuse the token, or the server has no ACLs. The
// other errors cannot be listed: a server that cannot reach the primary datacenter returns many different ones, and a Consul 1.7
// server gives no verdict until it has seen the other servers.
func lacksVerdict(err error) bool {
	if _, ok := errors.AsType[rpc.RemoteError](err); ok {
		return !wire.RefusedByACLs(err) && !wire.WithoutACLs(err)
	}
	return members.Unanswered(err) || rpc.Lost(err)
}

// Authorize returns what the holder of a token may do on this agent. An empty secret means the
// anonymous token.
func (g *Guard) Authorize(ctx context.Context, secret string) (*acl.Caller, error) {
	if !g.cfg.ACL.Enabled {
		return acl.Unrestricted(), nil
	}
	authorize := g.authorizeOnClient
	if g.server != nil {
		authorize = g.server.Authorize
	}
	caller, err := authorize(ctx, secret)
	if errors.Is(err, wire.ErrACLNotFound) {
		g.cfg.OnUnknownToken()
	}
	return caller, err
}

// authorizeOnClient asks the servers, or the cache, what a token permits. In report mode, a token that the servers do not know is not
// refused: it gets the rights of the anonymous token.
func (g *Guard) authorizeOnClient(ctx context.Context, secret string) (*acl.Caller, error) {
	caller, err := g.Resolver.Resolve(ctx, secret)
	if errors.Is(err, wire.ErrACLNotFound) && g.InReportMode() {
		if caller, err = g.Resolver.Resolve(ctx, ""); err == nil {
			caller = caller.AsUnknown()
		}
	}
	if err != nil {
		return nil, err
	}
	return g.Report.Watch(caller), nil
}

// known is like Authorize, but never blocks. It returns nil if it would have to wait.
func (g *Guard) known(secret string) *acl.Caller {
	if g.server != nil {
		return g.server.Known(secret)
	}
	return g.Resolver.Known(secret)
}

// DefaultPolicy returns the default policy that is in force: a client agent may have it from its servers.
func (g *Guard) DefaultPolicy() string {
	if g.cfg.ACL.Enabled {
		return g.Resolver.DefaultPolicy()
	}
	return cmp.Or(g.cfg.ACL.DefaultPolicy, "allow")
}
