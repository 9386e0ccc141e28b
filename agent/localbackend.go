package agent

import (
	"cmp"
	"context"
	"net/netip"
	"os"

	"lictor/agent/acl"
	"lictor/agent/acl/tokens"
	"lictor/agent/encryption/proof"
	"lictor/agent/localrpc"
	"lictor/gossip"
	"lictor/rpc/wire"
)

// localBackend adapts the agent to the local RPC. Most callers are root or the agent's own user. They may operate this
// agent without a token, and need one only for actions that affect the whole cluster. Other users of the machine need a
// token for everything, as with the HTTP API.
type localBackend struct{ *Agent }

// orDefault returns secret, or the agent's default token if secret is empty.
func (b localBackend) orDefault(secret string) string {
	return cmp.Or(secret, b.access.token(tokens.Default))
}

// requireWrite returns an error unless the token may write a resource.
func (b localBackend) requireWrite(ctx context.Context, secret string, res acl.Resource, name string) error {
	c, err := b.Authorize(ctx, secret)
	if err != nil {
		return err
	}
	return c.Require(res, name, acl.Write)
}

// MayRead implements localrpc.Backend. agent:read on this agent replaces operator:read for this agent's own encryption status. For
// the status of other agents, the servers check the token again.
func (b localBackend) MayRead(ctx context.Context, token string, res acl.Resource) error {
	c, err := b.Authorize(ctx, b.orDefault(token))
	if err != nil {
		return err
	}
	node := b.cfg.Load().Node.Name
	if c.Observe != nil { // in report mode, no other request shares c
		c.From = acl.Sender(netip.Addr{}, node)
	}
	switch {
	case res == acl.Node:
		return c.RequireAll(acl.Node, "", acl.Read)
	case res == acl.Agent || c.Rules().Allow(acl.Agent, node, acl.Read):
		return c.Require(acl.Agent, node, acl.Read)
	}
	return c.Require(res, "", acl.Read)
}

// permits is localrpc.Config.Permits. It checks the token of a caller who is neither root nor the agent's own user. Such a
// caller needs a token of its own, so the default token is not used.
func (b localBackend) permits(ctx context.Context, token string, right acl.Permission) error {
	c, err := b.Authorize(ctx, token)
	if err != nil {
		return err
	}
	if right.Resource == acl.Agent {
		right.Name = b.cfg.Load().Node.Name
	}
	return c.RequireWithKnownToken(right)
}

// VerifyDatacenter implements localrpc.Backend.
func (b localBackend) VerifyDatacenter(ctx context.Context, req wire.VerifyEncryptionRequest) (*proof.Report, error) {
	req.Token = b.orDefault(req.Token)
	var reply wire.VerifyEncryptionReply
	if err := b.RPC(ctx, wire.MethodOperatorVerifyEncryption, &req, &reply); err != nil {
		return nil, err
	}
	return proof.ParseReport(req.Datacenter, &reply)
}

// Describe implements localrpc.Backend.
func (b localBackend) Describe() *localrpc.Agent {
	return &localrpc.Agent{
		Name: b.cfg.Load().Node.Name, ID: b.nodeID, PID: os.Getpid(),
		HTTP: b.listeners.addrs(listenHTTP), HTTPS: b.listeners.addrs(listenHTTPS),
	}
}

// ForceLeave implements localrpc.Backend.
func (b localBackend) ForceLeave(ctx context.Context, token, node string, prune bool, kind gossip.Kind) error {
	if err := b.requireWrite(ctx, b.orDefault(token), acl.Operator, ""); err != nil {
		return err
	}
	return b.Agent.ForceLeave(ctx, b.orDefault(token), node, prune, kind)
}

// FireEvent implements localrpc.Backend.
func (b localBackend) FireEvent(ctx context.Context, dc, token string, ev *wire.UserEvent) error {
	token = b.orDefault(token)
	if dc == "" || dc == b.cfg.Load().Node.Datacenter { // another datacenter authorizes the token itself
		if err := b.requireWrite(ctx, token, acl.Event, ev.Name); err != nil {
			return err
		}
	}
	return b.Agent.FireEvent(ctx, dc, token, ev)
}

// Keyring implements localrpc.Backend.
func (b localBackend) Keyring(ctx context.Context, req *wire.KeyringRequest) (*wire.KeyringResponses, error) {
	req.Token = b.orDefault(req.Token)
	return b.Agent.Keyring(ctx, req)
}

// Encryption implements localrpc.Backend.
func (b localBackend) Encryption(ctx context.Context, req wire.EncryptionRequest, selfOnly bool) (*wire.EncryptionStatus, error) {
	req.Token = b.orDefault(req.Token)
	return b.Agent.Encryption(ctx, req, selfOnly)
}
