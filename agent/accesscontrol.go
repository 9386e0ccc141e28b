package agent

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/agent/httpapi"
	"lictor/rpc"
	"lictor/rpc/wire"
)

// This file has what the agent decides itself about tokens, and the tokens that it uses.

// accessPart has the tokens that this agent uses itself, and what others permit.
type accessPart struct {
	slots    *tokens.Slots
	resolver *tokens.Resolver // asks the servers what the tokens of others permit
	report   acl.Report       // what this agent would refuse; on in report mode
	changed  chan struct{}    // has a value if a token in a slot has changed
	checker  *tokens.Checker  // finds the slots whose tokens the servers do not know
}

// token returns the token that this agent uses for a purpose.
func (p *accessPart) token(slot tokens.Slot) string {
	secret, _ := p.slots.For(slot)
	return secret
}

// tokensEvery is how often the agent checks that the servers know its tokens. It also does so when
// one of them changes.
const tokensEvery = 5 * time.Minute

// open makes the slots for the tokens that this agent uses, and, on client agents, what
// finds out the rights of others.
func (p *accessPart) open(cfg *config.Config, servers tokens.RPC, agentLog hclog.Logger) {
	log := agentLog.Named("acl")
	p.changed = make(chan struct{}, 1)
	p.slots = tokens.Open(configuredTokens(cfg.ACL), tokens.Options{Dir: cfg.Node.StateDir(), Persist: cfg.ACL.TokenPersistence, Log: log})
	ask := []string{cfg.Node.Datacenter} // local tokens are known only here
	if cfg.Node.Server {
		ask = nil // it looks for them in its own state
	}
	if cfg.Node.PrimaryDatacenter != cfg.Node.Datacenter {
		ask = append(ask, cfg.Node.PrimaryDatacenter)
	}
	p.useReportMode(cfg.ACL)
	p.resolver = tokens.NewResolver(tokens.ResolverConfig{
		Node: cfg.Node.Name, Datacenter: cfg.Node.Datacenter, Ask: ask, Server: cfg.Node.Server,
		RPC: servers, Unanswered: undecided, Slots: p.slots,
		DefaultPolicy: cfg.ACL.DefaultPolicy, DownPolicy: cfg.ACL.DownPolicy,
		TokenTTL: cfg.ACL.TokenTTL, PolicyTTL: cfg.ACL.PolicyTTL, RoleTTL: cfg.ACL.RoleTTL,
		Log: log,
	})
	p.checker = &tokens.Checker{Slots: p.slots, RPC: servers, Datacenter: cfg.Node.Datacenter, PrimaryDatacenter: cfg.Node.PrimaryDatacenter, Log: agentLog}
}

// undecided reports whether an error leaves open if the token is valid. A server that cannot reach the primary
// datacenter reports that with many different errors, and one of Consul 1.7 does not answer until it has seen the other servers.
func undecided(err error) bool {
	if remote := rpc.RemoteError(""); errors.As(err, &remote) {
		return !wire.RefusedByACLs(err) && !wire.WithoutACLs(err)
	}
	return unanswered(err) || rpc.Lost(err)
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
	return a.servers.Authorize(ctx, secret)
}

// useReportMode starts or stops report mode.
func (p *accessPart) useReportMode(c config.ACL) {
	if c.Enabled && c.Mode == config.ACLReport {
		p.report.Start()
	} else {
		p.report.Stop()
	}
}

// TokenFor returns the token that this agent uses for a purpose, and the slot that has it.
func (a *Agent) TokenFor(slot tokens.Slot) (secret string, from tokens.Slot) {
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
	if a.dns.server != nil {
		a.dns.server.Forget()
	}
	a.registry.SyncNow()
	signal(a.access.changed)
}

// aclChange is the change of tokens and of the mode by a reload.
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

// Describe implements change. The report names the settings, which says enough.
func (c *aclChange) Describe(*wire.ReloadReport) {}
