package guard

import (
	"context"

	"lictor/agent/acl/tokens"
	"lictor/agent/config"
	"lictor/internal/sleep"
	"lictor/rpc/wire"
)

// This file has the tokens that the agent uses itself.

// Token returns the token that this agent uses for a purpose.
func (g *Guard) Token(slot tokens.Slot) string {
	secret, _ := g.Slots.For(slot)
	return secret
}

// Call implements checks.RPC. A request without a token gets the default token, as a request to the HTTP API does.
func (g *Guard) Call(ctx context.Context, method string, args, reply any) error {
	if r, ok := args.(wire.WithToken); ok && r.RequestToken() == "" {
		r.SetToken(g.Token(tokens.Default))
	}
	return g.cfg.Call(ctx, method, args, reply)
}

// ForNode implements registry.Tokens.
func (g *Guard) ForNode() string { return g.Token(tokens.Agent) }

// MemberKey implements registry.Tokens.
func (g *Guard) MemberKey() string {
	if _, slot := g.Slots.For(tokens.Agent); slot == tokens.Agent {
		return ""
	}
	return g.cfg.MemberKey()
}

// ForService implements registry.Tokens.
func (g *Guard) ForService(fromFile bool) string {
	if fromFile {
		return g.Token(tokens.Registration)
	}
	return g.Token(tokens.Default)
}

// Accessor implements registry.Tokens. The text "anonymous token" must stay, because operators have alerts that match it.
func (g *Guard) Accessor(ctx context.Context, secret string) string {
	if secret == "" {
		return "anonymous token"
	}
	c, err := g.Authorize(ctx, secret)
	if err != nil {
		return "unknown token"
	}
	return c.Accessor
}

// SetToken changes the token in a slot.
func (g *Guard) SetToken(slot tokens.Slot, secret string) error {
	if !g.cfg.ACL.Enabled {
		return wire.ErrACLDisabled
	}
	if err := g.Slots.Set(slot, secret); err != nil {
		return err
	}
	g.cfg.Log.Info("a token of this agent was changed with the API", "slot", slot)
	g.tokensChanged()
	return nil
}

func (g *Guard) tokensChanged() {
	g.cfg.OnTokensChanged()
	sleep.Wake(g.Recheck)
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

// Change is the part of a reload that changes this agent's tokens and acl.mode.
type Change struct {
	slots     *tokens.Change
	g         *Guard
	old, next config.ACL
}

// Prepare returns the change from the old settings to the next ones. It changes nothing.
func (g *Guard) Prepare(old, next config.ACL) *Change {
	return &Change{g.Slots.Prepare(configuredTokens(next)), g, old, next}
}

// Apply puts the new settings in force.
func (c *Change) Apply() error {
	err := c.slots.Apply()
	c.g.useReportMode(c.next)
	c.g.tokensChanged()
	return err
}

// Undo brings the old settings back after Apply.
func (c *Change) Undo() error {
	err := c.slots.Undo()
	c.g.useReportMode(c.old)
	c.g.tokensChanged()
	return err
}

// Weakens returns the ways in which the new settings are less secure.
func (c *Change) Weakens() []string {
	if c.next.Enabled && c.old.Mode == config.ACLEnforce && c.next.Mode == config.ACLReport {
		return []string{"access control would refuse nothing any more (acl.mode)"}
	}
	return nil
}

// Describe adds nothing, because the reload report already lists the keys of the changed settings.
func (c *Change) Describe(*wire.ReloadReport) {}
