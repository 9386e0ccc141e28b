package certificates

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file answers client agents with auto_encrypt.
//
// Everybody who reaches a server with auto_encrypt.allow_tls gets the certificate of a client
// agent. That is how auto_encrypt works. Join tokens do not have this weakness.

// errNoAutoEncrypt has a fixed text, which client agents match.
var errNoAutoEncrypt = errors.New("AutoEncrypt.AllowTLS must be enabled in order to use this endpoint")

// autoEncrypt answers a client agent that has no certificate yet.
func (iss *Issuer) autoEncrypt(ctx context.Context, peer rpc.Peer, req *wire.SignRequest) (*wire.AutoEncryptReply, error) {
	if !iss.cfg.AutoEncrypt {
		return nil, errNoAutoEncrypt
	}
	if !iss.calls.Here(req.Datacenter) {
		return nil, fmt.Errorf("mismatched datacenter: this server is in %s, and the client agent in %.64q", iss.cfg.Datacenter, req.Datacenter)
	}
	r, err := iss.checkNewcomer(peer, req)
	if err != nil {
		return nil, iss.refuseCertificate(peer, err)
	}
	reply := wire.AutoEncryptReply{VerifyServerHostname: iss.cfg.TLS.RPC().VerifyServerHostname}
	if err := iss.calls.Call(ctx, wire.MethodConnectCASign, req, &reply.IssuedCert); err != nil {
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
	iss.logNewcomer("issued a certificate to a client agent with auto_encrypt", r.Node, peer, &reply.IssuedCert)
	return &reply, nil
}

// logNewcomer logs who got a certificate. An agent can ask for one again and again, and could fill
// the log.
func (iss *Issuer) logNewcomer(text, node string, peer rpc.Peer, cert *wire.IssuedCert) {
	level := hclog.Info
	if !iss.logLimit.Allow(text, node+" at "+peer.IP().String()) {
		level = hclog.Debug
	}
	iss.log.Log(level, text, "node", node, "from", peer.IP(), "serial", cert.SerialNumber)
}

// checkNewcomer returns an error if a client agent without a certificate cannot have the one that
// it asks for.
func (iss *Issuer) checkNewcomer(peer rpc.Peer, req *wire.SignRequest) (*tlsutil.NamedRequest, error) {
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
	live := members.Live(iss.cfg.Members())
	if m := members.Named(live, r.Node); m != nil && !members.CallsFrom(m, peer.IP()) {
		return nil, fmt.Errorf("the node name %q belongs to the live member at %s: choose another node_name, or wait until that agent has stopped", m.Name, m.Addr)
	}
	return r, iss.checkNames(live, peer, r)
}
