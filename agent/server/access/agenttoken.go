package access

import (
	"context"
	"crypto/sha256"
	"errors"
	"time"
	"uuid"

	"lictor/agent/server/call"
	"lictor/rpc/wire"
)

// This file provides the settings and the token that a client agent gets when it joins with a join token or with auto_config.

// ForClients returns the settings for a new client agent, or nil if this server does not enforce access control. That includes
// report mode (acl.mode = "report"): a client that got the settings would either refuse requests too early, or stay in report mode
// when the servers begin to enforce.
func (e *ACLSystem) ForClients() *wire.MemberACL {
	s := e.cfg.Settings
	if !s.Enabled || e.InReportMode() {
		return nil
	}
	return &wire.MemberACL{
		PrimaryDatacenter: s.PrimaryDatacenter, DownPolicy: s.Down, TokenTTL: s.TokenTTL, PolicyTTL: s.PolicyTTL, RoleTTL: s.RoleTTL,
	}
}

// AgentToken returns the secret of a token with the identity of a node, for an agent that has proved to be that node. It returns
// "" if this datacenter cannot have such a token: without access control, in a secondary datacenter without token replication (which
// cannot create local tokens), or while the leader runs Consul.
func (e *ACLSystem) AgentToken(ctx context.Context, node string) (string, error) {
	if !e.Enabled() || e.lacksGlobalTokens() {
		return "", nil
	}
	var token wire.ACLToken
	err := e.calls.Call(ctx, wire.MethodACLAgentToken, &wire.ACLAgentTokenRequest{Node: node, Datacenter: e.cfg.Datacenter}, &token)
	if errors.Is(err, wire.ErrMayRollBack) || errors.Is(err, wire.ErrNoMethod) {
		return "", nil
	}
	return token.SecretID, err
}

// agentTokenMethod returns the RPC method with which a server gets the result of AgentToken from the leader. The method needs no
// token, because a caller with the certificate of a server has all tokens anyway.
func (e *ACLSystem) agentTokenMethod() call.Method {
	check := func(*wire.ACLAgentTokenRequest) error { return e.checkLogins() }
	return call.WithCertificate(call.Routed(e.calls, wire.MethodACLAgentToken, call.Free, check, serialized(e, e.agentToken)))
}

// agentToken makes the token of a node. A node that is set up again gets the same token, so that tokens do not pile up. For
// that, the accessor ID is derived from the node's name. If an operator has changed the token with that ID, the next ID is derived
// from the previous one, until an ID is free or belongs to an unchanged token.
func (e *ACLSystem) agentToken(ctx context.Context, req *wire.ACLAgentTokenRequest, reply *wire.ACLToken) error {
	s, node := e.cfg.State(), wire.Fold(req.Node)
	accessor := deriveAccessor(e.cfg.Datacenter + " " + node)
	for {
		_, old := s.ACLToken(nil, accessor)
		if old == nil {
			break
		}
		if hasOnlyIdentity(old, node) {
			*reply = *old
			return nil
		}
		accessor = deriveAccessor(accessor) // the old token may have more rights than the node's name justifies
	}
	token := wire.ACLToken{
		AccessorID: accessor, Description: "agent of " + node + " (auto_config)", Local: true,
		ACLIdentities: wire.ACLIdentities{NodeIdentities: []*wire.ACLNodeIdentity{{NodeName: node, Datacenter: e.cfg.Datacenter}}},
	}
	if err := completeToken(s, &token, time.Now()); err != nil {
		return err
	}
	return e.writeToken(ctx, &token, reply)
}

// deriveAccessor returns an accessor ID that is always the same for a text. Accessor IDs are public.
func deriveAccessor(text string) string {
	sum := sha256.Sum256([]byte("agent token " + text))
	return uuid.UUID(sum[:16]).String()
}

// hasOnlyIdentity reports whether a token is local, never expires, and has the identity of the node as its only right.
func hasOnlyIdentity(t *wire.ACLToken, node string) bool {
	otherRights := len(t.Policies) + len(t.Roles) + len(t.ServiceIdentities) + len(t.TemplatedPolicies)
	return t.Local && t.ExpirationTime == nil && otherRights == 0 && len(t.NodeIdentities) == 1 && t.NodeIdentities[0].NodeName == node
}
