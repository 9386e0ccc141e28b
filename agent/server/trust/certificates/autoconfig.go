package certificates

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lictor/agent/acl"
	"lictor/agent/acl/issuer"
	"lictor/agent/server/call"
	"lictor/agent/trust/authority"
	"lictor/internal/sleep"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file answers client agents with auto_config. It is like joining with a join token, but a third party makes the token, a JWT
// that is called the intro token. This server verifies the token itself and sends it to nobody.

var (
	errNoAutoConfig = errors.New("this server does not serve configuration to auto_config agents: " +
		"set auto_config.authorization.enabled = true on all servers")
	errNoSegments = errors.New("this cluster has no segments or partitions: remove them from the agent's configuration")
)

// badTokenPause delays the reply to an invalid token, so that unauthenticated peers cannot make a server verify many signatures.
const badTokenPause = time.Second

// autoConfigJoinTime is the join time in the certificates of agents with auto_config. It is before any revocation. So a
// revocation applies to all their certificates, even if the issuing server's clock was ahead, or that server did not know the
// revocation yet.
var autoConfigJoinTime = time.Unix(0, 0)

// joinedWithAutoConfig reports whether a join time is that of an agent with auto_config.
func joinedWithAutoConfig(since time.Time) bool { return since.Equal(autoConfigJoinTime) }

// initialConfiguration answers a client agent that has no certificate yet.
func (iss *Issuer) initialConfiguration(ctx context.Context, peer rpcserver.Peer, req *wire.AutoConfigRequest) (*wire.AutoConfigReply, error) {
	reply, err := iss.introduce(ctx, peer, req)
	if keysErr, ok := errors.AsType[*issuer.KeysError](err); ok { // the fault is not the agent's, so it is not logged as a refusal
		if iss.logLimit.Allow("keys of intro tokens", "") {
			iss.log.Error("could not get the keys that verify the tokens of agents (auto_config)", "error", keysErr.Err)
		}
		return nil, err
	}
	if err != nil {
		iss.refusals.Log("join with auto_config", peer.IP().String(), err, "node", call.Printable(req.Node))
		if errors.Is(err, wire.ErrIntroToken) {
			sleep.For(ctx, badTokenPause)
		}
		return nil, err
	}
	iss.logNewcomer("an agent joins with a token of a third party (auto_config)", req.Node, peer, &reply.Certificate)
	return reply, nil
}

// introduce verifies an agent's intro token, and returns its certificate and configuration. It verifies the token before any
// step that is expensive or reveals information.
func (iss *Issuer) introduce(ctx context.Context, peer rpcserver.Peer, req *wire.AutoConfigRequest) (*wire.AutoConfigReply, error) {
	isDefaultPartition := req.Partition == "" || req.Partition == "default"
	switch {
	case iss.cfg.AutoConfig == nil:
		return nil, errNoAutoConfig
	case !peer.TLS:
		return nil, errPlaintext
	case !iss.calls.Here(req.Datacenter):
		return nil, iss.datacenterMismatch(req.Datacenter)
	case req.Segment != "" || !isDefaultPartition:
		return nil, errNoSegments
	}
	if err := iss.cfg.AutoConfig.Verify(ctx, req.JWT, req.Node); err != nil {
		if _, ok := errors.AsType[*issuer.KeysError](err); ok {
			return nil, err
		}
		return nil, fmt.Errorf("%w, because %w", wire.ErrIntroToken, err)
	}
	r, err := iss.checkNewcomer(peer, &wire.SignRequest{CSR: req.CSR})
	if err != nil {
		return nil, err
	}
	if r.Node != req.Node {
		return nil, errors.New("the certificate request is for a different node than the token")
	}
	iss.AwaitCA(ctx)
	root, err := iss.signerFor(tlsutil.RoleClient)
	if err != nil {
		return nil, err
	}
	// The agent has no ACL token yet, so the anonymous token decides about its additional names. If that token cannot be resolved,
	// rights stays nil, which permits nothing.
	var rights *acl.Caller
	if anonymous, err := iss.calls.Asker(ctx, &wire.WriteRequest{}); err == nil {
		rights = anonymous.Caller
	}
	identity := authority.Member{
		Role: tlsutil.RoleClient, Datacenter: iss.cfg.Datacenter, Domain: iss.cfg.Domain, Node: r.Node, Since: autoConfigJoinTime,
	}
	iss.addNames(&identity, applicant{r.Node, peer.IP(), rights}, r.DNSNames, r.IPs)
	membership, err := iss.Membership(root, r.Key, identity)
	if err != nil {
		return nil, err
	}
	membership.AgentToken, err = iss.cfg.Access.AgentToken(ctx, r.Node)
	if err != nil {
		return nil, fmt.Errorf("create a token for the node: %w", err)
	}
	cert, err := authority.Describe([]byte(membership.Certificate), r.Subject)
	if err != nil {
		return nil, err
	}
	reply := &wire.AutoConfigReply{Certificate: *cert, ExtraCACertificates: []string{membership.Roots}}
	_, err = iss.caRoots(iss.cfg.State(), nil, nil, &reply.CARoots)
	membership.Certificate, membership.Roots = "", "" // the reply has both in fields of their own
	reply.Config = *membership
	return reply, err
}
