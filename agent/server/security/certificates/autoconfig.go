package certificates

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lictor/agent/acl/issuer"
	"lictor/agent/server/call"
	"lictor/agent/server/security/authority"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file answers client agents with auto_config. It is like joining with a join token, but a
// third party makes the tokens. This server verifies the token itself and sends it to nobody.

var (
	errNoAutoConfig = errors.New("this server gives no configuration to agents with auto_config: set auto_config.authorization.enabled = true on all servers")
	errNoSegments   = errors.New("this cluster has no segments and partitions: remove them from the agent's configuration")
)

// badTokenPause is how long an agent waits for the answer if its token is not accepted. Strangers
// can therefore not make a server check many signatures.
const badTokenPause = time.Second

// introduced is when agents with auto_config became members: before any revocation. A revocation
// therefore counts for all their certificates, even if the clock of the server that has issued one
// was ahead, or that server did not know the revocation yet.
var introduced = time.Unix(0, 0)

// initialConfiguration answers a client agent that has no certificate yet.
func (iss *Issuer) initialConfiguration(ctx context.Context, peer rpc.Peer, req *wire.AutoConfigRequest) (*wire.AutoConfigReply, error) {
	reply, err := iss.introduce(ctx, peer, req)
	if keys, is := errors.AsType[*issuer.KeysError](err); is {
		if iss.logLimit.Allow("keys of intro tokens", "") {
			iss.log.Error("could not get the keys that verify the tokens of agents (auto_config)", "error", keys.Err)
		}
		return nil, err
	}
	if err != nil {
		iss.refusals.Log("join with auto_config", peer.IP().String(), err, "node", call.Printable(req.Node))
		if errors.Is(err, wire.ErrIntroToken) {
			call.Sleep(ctx, badTokenPause)
		}
		return nil, err
	}
	iss.logNewcomer("an agent joins with a token of a third party (auto_config)", req.Node, peer, &reply.Certificate)
	return reply, nil
}

// introduce verifies the token before everything that costs more or tells more.
func (iss *Issuer) introduce(ctx context.Context, peer rpc.Peer, req *wire.AutoConfigRequest) (*wire.AutoConfigReply, error) {
	switch {
	case iss.cfg.AutoConfig == nil:
		return nil, errNoAutoConfig
	case !peer.TLS:
		return nil, errPlaintext
	case !iss.calls.Here(req.Datacenter):
		return nil, fmt.Errorf("mismatched datacenter: this server is in %s, and the client agent in %.64q", iss.cfg.Datacenter, req.Datacenter)
	case req.Segment != "" || req.Partition != "" && req.Partition != "default":
		return nil, errNoSegments
	}
	if err := iss.cfg.AutoConfig.Verify(ctx, req.JWT, req.Node); err != nil {
		if _, is := errors.AsType[*issuer.KeysError](err); is {
			return nil, err
		}
		return nil, fmt.Errorf("%w, because %w", wire.ErrIntroToken, err)
	}
	r, err := iss.checkNewcomer(peer, &wire.SignRequest{CSR: req.CSR})
	if err != nil {
		return nil, err
	}
	if r.Node != req.Node {
		return nil, errors.New("the certificate request is for another node than the token")
	}
	iss.AwaitCA(ctx)
	root, err := iss.signerFor(tlsutil.RoleClient)
	if err != nil {
		return nil, err
	}
	m, err := iss.Membership(root, r.Key, authority.Member{
		Role: tlsutil.RoleClient, Datacenter: iss.cfg.Datacenter, Domain: iss.cfg.Domain, Node: r.Node,
		Since: introduced, DNSNames: iss.additionalNames(r), IPs: withoutLoopback(r.IPs),
	})
	if err != nil {
		return nil, err
	}
	cert, err := authority.Describe([]byte(m.Certificate), r.Subject)
	if err != nil {
		return nil, err
	}
	reply := &wire.AutoConfigReply{Certificate: *cert, ExtraCACertificates: []string{m.Roots}}
	_, err = caRoots(iss.cfg.State(), nil, nil, &reply.CARoots)
	m.Certificate, m.Roots = "", ""
	reply.Config = *m
	return reply, err
}
