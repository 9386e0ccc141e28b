package certificates

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/trust/authority"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file answers ConnectCA.Sign, which issues certificates to services, to clients with auto_encrypt, and to servers of
// Consul. authorizePeer checks the peer, and authorizeToken checks the token.

// errNodeRevoked means that a client agent with auto_encrypt or auto_config has the name of a revoked node. The servers cannot
// tell a new agent with that name from the revoked agent.
var errNodeRevoked = errors.New("this node's certificates were revoked (lictor authority revoke): " +
	"if the machine is yours, start its agent with a join token, or give it another node_name")

// Errors for requests of Consul's servers. While Lictor's servers replace those of a Consul cluster, each Consul server requests a
// certificate from the cluster's CA when it starts, and retries until it succeeds.
var (
	errNotServer   = errors.New("only a server in this datacenter can have a server certificate")
	errNotConsulCA = errors.New("only Consul servers need this certificate, and the cluster does not use Consul's CA")
)

// signMethod returns the method with which services and existing programs get certificates. A service needs
// service:write, and an agent node:write.
func (iss *Issuer) signMethod() call.Method {
	// Calls from within this process go straight to signAnywhere. Calls over the network go to m.Handle, which first checks the peer.
	m := call.Routed(iss.calls, wire.MethodConnectCASign, call.InHandler, nil, iss.signAnywhere)
	m.Handle = iss.calls.AfterLog(call.WithPeer(func(ctx context.Context, peer rpcserver.Peer, req *wire.SignRequest) (*wire.IssuedCert, error) {
		if err := iss.authorizePeer(peer, req); err != nil {
			return nil, iss.refuseCertificate(peer, err)
		}
		reply := &wire.IssuedCert{}
		if peer.Classes()&wire.AllowServer != 0 {
			// A server forwards a request because it lacks the CA's key. That server tries the remaining servers itself (see signAnywhere).
			return reply, iss.signHere(ctx, req, reply)
		}
		return reply, iss.signAnywhere(withApplicantAddr(ctx, peer.IP()), req, reply)
	}))
	return m
}

// refuseCertificate logs why a peer gets no certificate, and returns the reason.
func (iss *Issuer) refuseCertificate(peer rpcserver.Peer, err error) error {
	if iss.logLimit.Allow("certificate", peer.IP().String()) {
		iss.log.Warn("refused to issue a certificate", "from", peer.String(), "reason", err)
	}
	return err
}

// parseRequest parses a certificate request. It refuses a request for another datacenter, or for a revoked node.
func (iss *Issuer) parseRequest(req *wire.SignRequest) (*tlsutil.NamedRequest, error) {
	r, err := tlsutil.ParseNamedRequest(req.CSR)
	if err != nil {
		return nil, err
	}
	if !wire.SameName(r.Datacenter, iss.cfg.Datacenter) {
		return nil, fmt.Errorf("the certificate request is for datacenter %s, and this is %s", r.Datacenter, iss.cfg.Datacenter)
	}
	r.Datacenter = iss.cfg.Datacenter
	if r.Node != "" && iss.cfg.State().Revocation(r.Node) != nil {
		return nil, errNodeRevoked
	}
	return r, nil
}

// authorizePeer returns an error if the peer may not ask for the certificate. The rule depends on whom the certificate is for:
//
//   - For a service, every agent may ask. The token decides: see authorizeToken.
//   - For a server, only a server may ask.
//   - For a client agent, that agent may ask, and so may a server, which has checked the request that it forwards.
func (iss *Issuer) authorizePeer(peer rpcserver.Peer, req *wire.SignRequest) error {
	r, err := iss.parseRequest(req)
	if err != nil {
		return err
	}
	isForService := r.Service != ""
	peerIsServer := peer.Classes()&wire.AllowServer != 0
	if isForService || peerIsServer {
		return nil
	}
	if r.Server {
		return errNotServer
	}
	m := iss.liveMember(r.Node)
	suffix := "." + iss.clientName()
	// The address identifies only an agent whose certificate has no node name. An agent with a named certificate could invent a
	// member at its own address, and keep that member's certificate after its own is revoked.
	hasNodeName := slices.ContainsFunc(peer.Identity.Names, func(name string) bool {
		return strings.HasSuffix(strings.ToLower(name), suffix)
	})
	identifiedByAddress := !hasNodeName && m != nil && members.CallsFrom(m, peer.IP())
	if !iss.HasName(peer, r.Node) && !identifiedByAddress {
		return fmt.Errorf("a client agent can renew only its own certificate, and this one is for the node %q", r.Node)
	}
	return iss.refuseRoleNames(r)
}

// authorizeToken returns the rights of the request's token, or an error if they do not permit the certificate. The holder of a
// certificate can impersonate its service or node, so the token needs service:write or node:write. Client agents also check
// this for their users, but a stolen client does not.
func (iss *Issuer) authorizeToken(ctx context.Context, req *wire.SignRequest) (*acl.Caller, error) {
	r, err := iss.parseRequest(req)
	if err != nil {
		return nil, err
	}
	if r.Server {
		return nil, nil // a server's certificate needs no token: authorizePeer has checked that the peer is a server
	}
	a, err := iss.calls.Asker(ctx, req)
	if err != nil {
		return nil, err
	}
	if r.Service != "" {
		return a.Caller, a.Require(acl.Service, r.Service, acl.Write)
	}
	return a.Caller, a.Require(acl.Node, r.Node, acl.Write)
}

// signHere issues a certificate with this server's copy of the CA's private key, if the token of the request permits it.
func (iss *Issuer) signHere(ctx context.Context, req *wire.SignRequest, reply *wire.IssuedCert) error {
	rights, err := iss.authorizeToken(ctx, req)
	if err != nil {
		return err
	}
	return iss.sign(ctx, rights, req, reply)
}

// signAnywhere issues a certificate, or asks the other servers if this server lacks the private key of the CA. Servers that
// call each other in plaintext do not exchange the key.
func (iss *Issuer) signAnywhere(ctx context.Context, req *wire.SignRequest, reply *wire.IssuedCert) error {
	if err := iss.calls.AwaitLog(ctx); err != nil {
		return err
	}
	err := iss.signHere(ctx, req, reply)
	if !errors.Is(err, wire.ErrNoCAKey) {
		return err
	}
	for _, s := range iss.cfg.Router.Servers(iss.cfg.Datacenter) {
		if iss.cfg.Router.CallServer(ctx, iss.cfg.Datacenter, s.Addr, wire.MethodConnectCASign, req, reply) == nil {
			return nil
		}
	}
	return err
}

// sign issues a certificate with this server's copy of the CA's private key. Without that key, it returns wire.ErrNoCAKey.
func (iss *Issuer) sign(ctx context.Context, rights *acl.Caller, req *wire.SignRequest, reply *wire.IssuedCert) error {
	index := iss.certificateIndex()
	root, err := iss.Signer()
	if err != nil {
		return err
	}
	index = max(index, root.ModifyIndex) // above the index of each certificate from an earlier CA
	r, err := iss.parseRequest(req)
	if err != nil {
		return err
	}
	if r.Server && !IsFromConsul(iss.cfg.State(), root) {
		return errNotConsulCA
	}
	var cert []byte
	if r.Node == "" { // the certificate is for a service, or for a server of Consul
		cert, err = iss.cfg.Authority.IssueForSubject(root, r.Key, r.Subject, iss.cfg.Domain, iss.lifetimes().Leaf())
	} else { // it is for a client agent with auto_encrypt
		// Open marks the certificate as one that does not prove membership.
		m := authority.Member{Role: tlsutil.RoleClient, Datacenter: iss.cfg.Datacenter, Domain: iss.cfg.Domain, Node: r.Node, Open: true}
		iss.addNames(&m, applicant{r.Node, applicantAddr(ctx), rights}, r.DNSNames, r.IPs)
		cert, err = iss.cfg.Authority.Issue(root, r.Key, m, iss.lifetimes().Leaf())
	}
	if errors.Is(err, authority.ErrNoKey) {
		return wire.ErrNoCAKey
	}
	if err != nil {
		return err
	}
	issued, err := authority.Describe(cert, r.Subject)
	if err != nil {
		return err
	}
	*reply = *issued
	reply.CreateIndex, reply.ModifyIndex = index, index
	return nil
}
