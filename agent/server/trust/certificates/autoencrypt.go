package certificates

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file answers client agents with auto_encrypt.
//
// With access control, the agent's token needs node:write for its node. Without access control, everybody who reaches a server
// with auto_encrypt.allow_tls gets the certificate of a client agent. Join tokens do not have this weakness.

// errNoAutoEncrypt has a fixed text, which client agents match.
var errNoAutoEncrypt = errors.New("AutoEncrypt.AllowTLS must be enabled in order to use this endpoint")

// autoEncrypt answers a client agent that has no certificate yet.
func (iss *Issuer) autoEncrypt(ctx context.Context, peer rpcserver.Peer, req *wire.SignRequest) (*wire.AutoEncryptReply, error) {
	if !iss.cfg.AutoEncrypt {
		return nil, errNoAutoEncrypt
	}
	if !iss.calls.Here(req.Datacenter) {
		return nil, iss.datacenterMismatch(req.Datacenter)
	}
	r, err := iss.checkNewcomer(peer, req)
	if err != nil {
		return nil, iss.refuseCertificate(peer, err)
	}
	reply := wire.AutoEncryptReply{VerifyServerHostname: iss.cfg.TLS.RPC().VerifyServerHostname}
	// A request can claim to be a server's own, which needs no token. ForItself removes that claim from req unless peer is a server.
	signCtx := iss.calls.ForItself(withApplicantAddr(ctx, peer.IP()), peer, req)
	err = iss.calls.Call(signCtx, wire.MethodConnectCASign, req, &reply.IssuedCert)
	if wire.RefusedByACLs(err) {
		err = fmt.Errorf("%w; set acl.tokens.agent on that agent to a token that can write its node", err)
		return nil, iss.refuseCertificate(peer, err)
	}
	if err != nil {
		return nil, err
	}
	roots := wire.DCSpecificRequest{}
	roots.AllowStale = true
	if err := iss.calls.Call(ctx, wire.MethodConnectCARoots, &roots, &reply.ConnectCARoots); err != nil {
		return nil, err
	}
	if cas, err := iss.memberCAs(nil); err == nil {
		reply.ManualCARoots = []string{string(cas)}
	}
	if err := iss.displaceRows(ctx, r.Node, peer); err != nil { // no reason to keep the agent out; its next renewal tries again
		iss.log.Warn("could not record that an agent with auto_encrypt has the name of a member", "node", r.Node, "error", err)
	}
	iss.logNewcomer("issued a certificate to a client agent with auto_encrypt", r.Node, peer, &reply.IssuedCert)
	return &reply, nil
}

// datacenterMismatch returns the error for a client agent of another datacenter.
func (iss *Issuer) datacenterMismatch(dc string) error {
	return fmt.Errorf("mismatched datacenter: this server is in %s, and the client agent in %.64q", iss.cfg.Datacenter, dc)
}

// logNewcomer logs that an agent got a certificate. Repeated requests are logged at debug level, so that an agent cannot fill the log.
func (iss *Issuer) logNewcomer(text, node string, peer rpcserver.Peer, cert *wire.IssuedCert) {
	level := hclog.Info
	if !iss.logLimit.Allow(text, node+" at "+peer.IP().String()) {
		level = hclog.Debug
	}
	iss.log.Log(level, text, "node", node, "from", peer.IP(), "serial", cert.SerialNumber)
}

// checkNewcomer parses the request of a client agent without a certificate. It returns an error if the agent may not have the
// requested certificate.
func (iss *Issuer) checkNewcomer(peer rpcserver.Peer, req *wire.SignRequest) (*tlsutil.NamedRequest, error) {
	r, err := iss.parseRequest(req)
	if err != nil {
		return nil, err
	}
	if err := iss.cfg.TLS.CheckRevoked(peer.Presented); err != nil {
		return nil, err
	}
	if r.Node == "" {
		return nil, errors.New("the certificate request is not for a client agent")
	}
	m := iss.liveMember(r.Node)
	nameBelongsToAnotherAgent := m != nil && !members.CallsFrom(m, peer.IP()) && !iss.presentsName(peer, r.Node)
	if nameBelongsToAnotherAgent {
		return nil, fmt.Errorf("the node name %q belongs to the live member at %s: "+
			"choose another node_name, or wait until that agent has stopped", m.Name, m.Addr)
	}
	return r, iss.refuseRoleNames(r)
}

// presentsName reports whether a joining peer has shown a valid certificate of the client agent named node. Such an agent is
// renewing its certificate. Behind NAT, the call may come from another address than its earlier calls.
func (iss *Issuer) presentsName(peer rpcserver.Peer, node string) bool {
	id := iss.cfg.TLS.IdentifyCaller(peer.Presented)
	return id.Role == tlsutil.RoleClient && iss.HasName(rpcserver.Peer{Identity: id}, node)
}
