package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/serf/serf"

	"lictor/agent/acl"
	"lictor/agent/acl/needs"
	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/httpapi"
	"lictor/agent/members"
	"lictor/internal/sleep"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file has the agent's side of access control: the tokens that the agent uses itself, and how it authorizes the
// tokens of callers.

// accessPart holds this agent's own tokens, and resolves the tokens of callers.
type accessPart struct {
	slots    *tokens.Slots    // this agent's own tokens; a slot holds the token for one purpose, such as DNS
	resolver *tokens.Resolver // asks the servers what a caller's token permits
	report   acl.Report       // in report mode (acl.mode), records what this agent would refuse
	needs    needs.Teller     // in report mode, tells the servers what this agent and its programs will write later
	changed  chan struct{}    // signaled when the token in a slot changes
	checker  *tokens.Checker  // finds the slots whose tokens the servers do not know
}

// token returns the token that this agent uses for a purpose.
func (p *accessPart) token(slot tokens.Slot) string {
	secret, _ := p.slots.For(slot)
	return secret
}

// checkTokensEvery is the longest time between two checks that the servers know this agent's tokens. See also package checkup.
const checkTokensEvery = 5 * time.Minute

// open creates the slots for this agent's own tokens, the resolver for the tokens of callers, and the checker.
func (p *accessPart) open(cfg *config.Config, servers tokens.RPC, agentLog hclog.Logger) {
	log := agentLog.Named("acl")
	p.changed = make(chan struct{}, 1)
	p.slots = tokens.Open(configuredTokens(cfg.ACL), tokens.Options{Dir: cfg.Node.StateDir(), Persist: cfg.ACL.TokenPersistence, Log: log})
	// The resolver asks this datacenter first, which alone knows its local tokens, and then the primary datacenter.
	datacentersToAsk := []string{cfg.Node.Datacenter}
	if cfg.Node.Server {
		datacentersToAsk = nil // a server finds local tokens in its own state
	}
	if cfg.Node.PrimaryDatacenter != cfg.Node.Datacenter {
		datacentersToAsk = append(datacentersToAsk, cfg.Node.PrimaryDatacenter)
	}
	p.useReportMode(cfg.ACL)
	p.resolver = tokens.NewResolver(tokens.ResolverConfig{
		Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Ask: datacentersToAsk, Server: cfg.Node.Server,
		RPC: servers, Unanswered: lacksVerdict, Slots: p.slots,
		DefaultPolicy: cfg.ACL.DefaultPolicy, DownPolicy: cfg.ACL.DownPolicy,
		TokenTTL: cfg.ACL.TokenTTL, PolicyTTL: cfg.ACL.PolicyTTL, RoleTTL: cfg.ACL.RoleTTL,
		Log: log,
	})
	p.checker = &tokens.Checker{
		Slots: p.slots, RPC: servers,
		Datacenter: cfg.Node.Datacenter, PrimaryDatacenter: cfg.Node.PrimaryDatacenter, Log: agentLog}
}

// tokenRPC asks the servers about tokens.
type tokenRPC struct{ a *Agent }

// Call implements tokens.RPC. A client agent permits everything if its servers have ACLs disabled. One server with ACLs
// disabled must not cause that while other servers have them enabled, so Call treats its answer as no answer.
func (t tokenRPC) Call(ctx context.Context, method string, args, reply any) error {
	err := serverRPC(t).Call(ctx, method, args, reply)
	if errors.Is(err, wire.ErrACLDisabled) && t.a.asksOwnServers(args) && t.a.directory.ServersHaveACLs() {
		return fmt.Errorf("%w: only a server without access control has answered", wire.ErrNoServers)
	}
	return err
}

// asksOwnServers reports whether a request is for this agent's datacenter.
func (a *Agent) asksOwnServers(args any) bool {
	req, ok := args.(interface{ RequestDatacenter() string })
	return ok && wire.SameName(req.RequestDatacenter(), a.cfg.Load().Node.Datacenter)
}

// A client agent performs two actions directly through gossip, where no server sees the request: it fires user events,
// and it forces members to leave. If its access control is weaker than that of its servers, a server must authorize
// these actions.

// isWeakerThanServers reports whether this is a client agent whose access control is weaker than that of one of its servers. The
// result depends on this agent's settings, and on what a server that has not left announces in gossip:
//
//	this client agent                         true if a server announces
//	ACLs disabled, or report mode             all the given protections
//	enforces, default_policy = "allow"        all the given protections, and DenyByDefault
//	enforces, any other default_policy        (never true)
//
// A protection is a setting of access control that a server announces: see members.Protections.
func (a *Agent) isWeakerThanServers(protections members.Protections) bool {
	cfg := a.cfg.Load()
	enforces := cfg.ACL.Enabled && cfg.ACL.Mode == config.ACLEnforce
	isAtLeastAsStrict := enforces && cfg.ACL.DefaultPolicy != "allow"
	if cfg.Node.Server || isAtLeastAsStrict {
		return false
	}
	if enforces {
		protections |= members.DenyByDefault
	}
	return slices.ContainsFunc(members.Servers(a.lan.ServerMembers()), func(s members.Member) bool {
		return s.Status != serf.StatusLeft && s.Has().Includes(protections)
	})
}

// firesThroughServer reports whether this agent must fire its events through a server, so that the server checks the token. That
// is so for a client agent in two cases:
//   - The agent has ACLs disabled, and a server has them enabled. That server may run Consul, or be in report mode.
//   - The agent has ACLs enabled, but is weaker than a server that announces Enforcing.
func (a *Agent) firesThroughServer() bool {
	if !a.cfg.Load().ACL.Enabled {
		return a.isWeakerThanServers(members.AccessControl) // "ACLs are enabled": the only protection that Consul servers announce
	}
	return a.isWeakerThanServers(members.Enforcing)
}

// authorizeForceLeave asks the servers whether the token may remove members, if their access control is stricter than this agent's. It
// returns nil if the force-leave may proceed.
//
// Only servers that announce Enforcing count as stricter, even if this agent has ACLs disabled. A server in
// report mode would refuse nothing. Consul servers never announce Enforcing, so if all servers run Consul, this agent decides
// alone.
func (a *Agent) authorizeForceLeave(ctx context.Context, token string) error {
	if !a.isWeakerThanServers(members.Enforcing) {
		return nil
	}
	return acl.AskServers(ctx, a.RPC, a.cfg.Load().Node.Datacenter, token, acl.Operator, acl.Write)
}

// lacksVerdict reports whether err leaves it unknown whether the token is valid.
//
// Among the errors that a server returns, only two kinds are a verdict: ACLs refuse the token, or the server has no ACLs. The
// other errors cannot be listed: a server that cannot reach the primary datacenter returns many different ones, and a Consul 1.7
// server gives no verdict until it has seen the other servers.
func lacksVerdict(err error) bool {
	if remote := rpc.RemoteError(""); errors.As(err, &remote) {
		return !wire.RefusedByACLs(err) && !wire.WithoutACLs(err)
	}
	return unanswered(err) || rpc.Lost(err)
}

// rightsTTL returns how long the agent may cache the permissions of a token. On a server the time is short, because a
// lookup in the local state is cheap.
func rightsTTL(cfg *config.Config) time.Duration {
	if cfg.Node.Server && cfg.ACL.Enabled {
		return acl.RecheckEvery
	}
	return max(min(cfg.ACL.TokenTTL, cfg.ACL.PolicyTTL, cfg.ACL.RoleTTL), acl.RecheckEvery)
}

// configuredTokens returns the tokens in the configuration by their slots.
func configuredTokens(c config.ACL) map[tokens.Slot]string {
	out := map[tokens.Slot]string{}
	for slot, secret := range map[tokens.Slot]config.Secret{
		tokens.Default: c.Tokens.Default, tokens.Agent: c.Tokens.Agent, tokens.Recovery: c.Tokens.AgentRecovery,
		tokens.Replication: c.Tokens.Replication, tokens.Registration: c.Tokens.Registration, tokens.DNS: c.Tokens.DNS,
	} {
		if !secret.Empty() {
			out[slot] = string(secret.Bytes())
		}
	}
	return out
}

// AccessControl returns the settings for access control that the API shows.
func (a *Agent) AccessControl() httpapi.AccessControl {
	c := a.cfg.Load().ACL
	policy := cmp.Or(c.DefaultPolicy, "allow")
	if c.Enabled {
		policy = a.access.resolver.DefaultPolicy()
	}
	return httpapi.AccessControl{Enabled: c.Enabled, DefaultPolicy: policy, Report: c.Enabled && c.Mode == config.ACLReport}
}

// Authorize returns what the holder of a token may do on this agent. An empty secret means the
// anonymous token.
func (a *Agent) Authorize(ctx context.Context, secret string) (*acl.Caller, error) {
	if !a.cfg.Load().ACL.Enabled {
		return acl.Unrestricted(), nil
	}
	caller, err := a.servers.Authorize(ctx, secret)
	if errors.Is(err, wire.ErrACLNotFound) {
		a.checkup.NoteUnknownToken()
	}
	return caller, err
}

// useReportMode starts or stops report mode.
func (p *accessPart) useReportMode(c config.ACL) {
	if c.Enabled && c.Mode == config.ACLReport {
		p.report.Start()
	} else {
		p.report.Stop()
		p.needs.Forget()
	}
}

// answerNeedsQuery tells the servers, for a report, what this agent will write later. It does not block. The agent answers whatever its
// own acl.mode is, because the servers decide about these writes.
func (a *Agent) answerNeedsQuery(payload []byte) {
	answer := a.access.needs.Accept(payload)
	if answer == nil {
		return
	}
	a.lifecycle.tasks.Go(func() {
		err := answer(a.lifecycle.ctx, func(ctx context.Context, req *wire.ACLNeedsRequest) error {
			cfg := a.cfg.Load()
			if !cfg.Node.Server {
				clientRole{a}.sendUses()
			}
			req.Node, req.MemberKey = cfg.Node.Name, registryTokens{a}.MemberKey()
			req.Needs = append(req.Needs, a.registry.Needs()...)
			for i, need := range req.Needs {
				req.Needs[i].Token = cmp.Or(need.Token, a.access.token(tokens.Default)) // as for the real write
			}
			return a.servers.Call(ctx, wire.MethodACLNeeds, req, &wire.Empty{})
		})
		if err != nil {
			a.log.Debug("could not tell the servers which permissions this agent needs", "error", err)
		}
	})
}

// TokenFor returns the token that this agent uses for a purpose, and the slot that it comes from: most empty slots fall back to
// the default token.
func (a *Agent) TokenFor(slot tokens.Slot) (secret string, source tokens.Slot) {
	return a.access.slots.For(slot)
}

// SetToken changes the token in a slot.
func (a *Agent) SetToken(slot tokens.Slot, secret string) error {
	if !a.cfg.Load().ACL.Enabled {
		return wire.ErrACLDisabled
	}
	if err := a.access.slots.Set(slot, secret); err != nil {
		return err
	}
	a.log.Info("a token of this agent was changed with the API", "slot", slot)
	a.tokensChanged()
	return nil
}

// tokensChanged makes the parts of the agent use the new tokens at once.
func (a *Agent) tokensChanged() {
	if a.dns != nil {
		a.dns.Forget()
	}
	a.api.TokensChanged()
	a.registry.SyncNow()
	sleep.Wake(a.access.changed)
}

// aclChange is the part of a reload that changes this agent's tokens and acl.mode.
type aclChange struct {
	*tokens.Change
	a         *Agent
	old, next config.ACL
}

// Apply implements change.
func (c *aclChange) Apply() error {
	err := c.Change.Apply()
	c.a.access.useReportMode(c.next)
	c.a.tokensChanged()
	return err
}

// Undo implements change.
func (c *aclChange) Undo() error {
	err := c.Change.Undo()
	c.a.access.useReportMode(c.old)
	c.a.tokensChanged()
	return err
}

// Weakens implements change.
func (c *aclChange) Weakens() []string {
	if c.next.Enabled && c.old.Mode == config.ACLEnforce && c.next.Mode == config.ACLReport {
		return []string{"access control would refuse nothing any more (acl.mode)"}
	}
	return nil
}

// Describe implements change. It adds nothing, because the reload report already lists the keys of the changed settings.
func (c *aclChange) Describe(*wire.ReloadReport) {}
