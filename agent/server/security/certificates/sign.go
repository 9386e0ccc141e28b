package certificates

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lictor/agent/acl"
	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/security/authority"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// errNodeRevoked means that a client agent with auto_encrypt or auto_config has the name of a node whose
// certificates were revoked. Nothing tells the new agent from the old one.
var errNodeRevoked = errors.New("the certificates of this node were revoked (lictor authority revoke): if the machine is yours, let its agent join with a join token, or give it another node_name")

// Errors for requests of Consul's servers. During a takeover, each of them asks for a certificate from the cluster's CA
// when it starts, and goes on asking until it gets one.
var (
	errNotServer   = errors.New("only a server of this datacenter can have the certificate of one")
	errNotConsulCA = errors.New("only servers of Consul need this certificate, and the cluster's CA is not that of Consul")
)

// signMethod returns the method with which services and existing programs get certificates. A service needs
// service:write. The certificate of an agent permits to renew it.
func (iss *Issuer) signMethod() call.Method {
	m := call.Routed(iss.calls, wire.MethodConnectCASign, call.InHandler, nil, iss.signAnywhere)
	m.Handle = iss.calls.AfterLog(call.WithPeer(func(ctx context.Context, peer rpc.Peer, req *wire.SignRequest) (*wire.IssuedCert, error) {
		if err := iss.maySign(peer, req); err != nil {
			return nil, iss.refuseCertificate(peer, err)
		}
		reply := &wire.IssuedCert{}
		if peer.Classes()&wire.AllowServer != 0 { // it has no key, and asks all others itself
			return reply, iss.sign(req, reply)
		}
		return reply, iss.signAnywhere(ctx, req, reply)
	}))
	return m
}

// refuseCertificate logs why a peer gets no certificate, and returns the reason.
func (iss *Issuer) refuseCertificate(peer rpc.Peer, err error) error {
	if iss.logLimit.Allow("certificate", peer.IP().String()) {
		iss.log.Warn("refused to issue a certificate", "from", peer.String(), "reason", err)
	}
	return err
}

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

// maySign returns an error if the peer may not have the certificate. Every agent may get
// certificates for services, if the token permits it (see mayCertify). A client agent may renew its own certificate. A server has
// checked what it forwards. Only a server may get the certificate of one.
func (iss *Issuer) maySign(peer rpc.Peer, req *wire.SignRequest) error {
	r, err := iss.parseRequest(req)
	if err != nil || r.Service != "" || peer.Classes()&wire.AllowServer != 0 {
		return err
	}
	if r.Server {
		return errNotServer
	}
	live := members.Live(iss.cfg.Members())
	m := members.Named(live, r.Node)
	suffix := "." + iss.clientName()
	// The address counts only for an agent whose certificate has no node name. Another one could put a member
	// with any name at its address, and keep that certificate when its own one is revoked.
	otherName := slices.ContainsFunc(peer.Identity.Names, func(name string) bool { return strings.HasSuffix(strings.ToLower(name), suffix) })
	if !iss.HasName(peer, r.Node) && (otherName || m == nil || !members.CallsFrom(m, peer.IP())) {
		return fmt.Errorf("a client agent can renew only its own certificate, and this one is for the node %q", r.Node)
	}
	return iss.checkNames(live, peer, r)
}

// mayCertify returns an error if the token of a request does not permit the certificate. Whoever has the
// certificate of a service can pass for it, so that needs service:write. Client agents check this for their
// users, too, but a stolen one does not.
func (iss *Issuer) mayCertify(ctx context.Context, req *wire.SignRequest) error {
	r, err := iss.parseRequest(req)
	if err != nil || r.Service == "" {
		return err
	}
	a, err := iss.calls.Asker(ctx, req)
	if err != nil {
		return err
	}
	return a.Require(acl.Service, r.Service, acl.Write)
}

// signAnywhere issues a certificate, or asks the other servers if this one does not have the
// private key of the CA. Servers that call each other in plaintext do not hand it out.
func (iss *Issuer) signAnywhere(ctx context.Context, req *wire.SignRequest, reply *wire.IssuedCert) error {
	if err := iss.calls.AwaitLog(ctx); err != nil {
		return err
	}
	if err := iss.mayCertify(ctx, req); err != nil {
		return err
	}
	err := iss.sign(req, reply)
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

// sign issues a certificate with the key of this server.
func (iss *Issuer) sign(req *wire.SignRequest, reply *wire.IssuedCert) error {
	root, err := iss.Signer()
	if err != nil {
		return err
	}
	r, err := iss.parseRequest(req)
	if err != nil {
		return err
	}
	if r.Server && SharedCA(iss.cfg.State(), root.ID) == "" {
		return errNotConsulCA
	}
	var cert []byte
	if r.Node == "" {
		cert, err = iss.cfg.Authority.IssueForSubject(root, r.Key, r.Subject, iss.cfg.Domain, iss.cfg.CertificateTTL)
	} else {
		cert, err = iss.cfg.Authority.Issue(root, r.Key, authority.Member{
			Role: tlsutil.RoleClient, Datacenter: iss.cfg.Datacenter, Domain: iss.cfg.Domain, Node: r.Node,
			Open: true, DNSNames: iss.additionalNames(r), IPs: withoutLoopback(r.IPs),
		}, iss.cfg.CertificateTTL)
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
	// Agents that wait for a new certificate compare this index. It grows with the time, so
	// that no write to Raft is needed.
	reply.ModifyIndex = uint64(time.Now().UnixMilli())
	reply.CreateIndex = reply.ModifyIndex
	return nil
}
