package trust

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"lictor/agent/members"
	"lictor/agent/trust/enroll"
	"lictor/gossip"
	rpcclient "lictor/rpc/client"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file gets the first certificate and the gossip key of an agent whose running cluster begins to encrypt. That is called
// adoption. The cluster follows a plan (wire.SecurePlan): the servers are adopted in its step "servers", and the clients after that.

// adoptee returns the enroll.Agent that asks for a first certificate. It records the agent's own settings, which the adoption must
// not weaken.
func (rec *Reconciler) adoptee(cfg *Settings) enroll.Agent {
	self := cfg.Self
	self.GossipVerifyIncoming, self.GossipVerifyOutgoing = rec.cfg.LAN.Verifies()
	self.ReplacesCert = hasCertWithoutRole(rec.cfg.TLS.RPC())
	if i := rec.cfg.AutoEncrypt.issued.Load(); i != nil {
		self.AutoEncryptCert = i.cert
	}
	return self
}

// hasCertWithoutRole reports whether the agent has a certificate whose names give it no role, such as server or client.
func hasCertWithoutRole(own tlsutil.Settings) bool {
	return own.HasCert && own.CertRole == tlsutil.RoleNone
}

// adopt gets this agent's first certificate from the cluster, and the gossip key. There are three ways. The issuing server issues its
// own certificate. An agent asks over its ordinary RPC connection if the server is strict, or if the agent already verifies the servers
// and its certificate names no role. Every other agent opens a new connection, and trusts the CA that the servers have named in planReply.
func (rec *Reconciler) adopt(ctx context.Context, planReply *wire.SecurePlanReply) error {
	cfg, plan := rec.cfg.Settings(), planReply.Plan
	self, ownTLS := rec.adoptee(cfg), rec.cfg.TLS.RPC()
	// Agents that ask a server for a certificate verify the server with the cluster's CA alone. So a server replaces a certificate of
	// its own that would fail this check. The leader takes the step "servers" only when the other agents would accept the new
	// certificate.
	if plan.Step == wire.SecureServers && ownTLS.HasCert && !rec.cfg.TLS.IsJoinTarget(planReply.CA) {
		self.ReplacesCert = true
	}
	if rec.cfg.Server != nil && rec.cfg.Server.GivesCertificates(plan) {
		return self.AdoptSelf(
			func(request []byte) (*wire.Membership, error) {
				return rec.cfg.Server.AdoptSelf(self.Node, request)
			},
			func(certAndKey []byte) ([][]byte, error) { return rec.firstGossipKeys(ctx, plan, certAndKey) },
			rec.joinAddrs(),
		)
	}
	addr, err := rec.issuingServer(ctx, plan)
	if err != nil {
		return err
	}
	storeCA := func([]byte) error { return nil } // a client agent does not get the CA's key
	if rec.cfg.Server != nil {
		storeCA = rec.cfg.Server.AdoptCA
	}
	// The servers may refuse all callers without a certificate, so this agent calls with the certificate that it has.
	verifiesWithoutRole := hasCertWithoutRole(ownTLS) && ownTLS.VerifyOutgoing
	if rec.isStrictServer(addr) || verifiesWithoutRole {
		ask := func(req *wire.AdoptRequest, reply *wire.AdoptReply) error {
			req.Proof = rec.cfg.LAN.Prove(req.Claim())
			return rec.cfg.Router.CallServer(ctx, cfg.Self.Datacenter, addr, wire.MethodSecureAdopt, req, reply)
		}
		if err := self.AdoptVerified(ask, rec.joinAddrs(), storeCA); err != nil {
			return fmt.Errorf("get a certificate with a role from the server at %s: %w", addr, err)
		}
		return nil
	}
	if err := self.Adopt(ctx, cfg.Source, addr, planReply.CA, rec.joinAddrs(), storeCA); err != nil {
		return fmt.Errorf("get a certificate from the server at %s: %w", addr, err)
	}
	return nil
}

// isStrictServer reports whether the server at an RPC address refuses both plaintext gossip and callers without a certificate.
func (rec *Reconciler) isStrictServer(addr string) bool {
	return slices.ContainsFunc(rec.servers(), func(s members.Member) bool {
		return s.Alive() && s.RPCAddr.String() == addr && s.Encryption.RefusesGossip && s.Encryption.RefusesRPC
	})
}

// issuingServer returns the RPC address of the server that issues first certificates: the plan's issuer during the step "servers",
// and the leader afterwards.
func (rec *Reconciler) issuingServer(ctx context.Context, plan *wire.SecurePlan) (string, error) {
	if plan.Step > wire.SecureServers {
		var leader string
		err := rec.cfg.Call(ctx, wire.MethodStatusLeader, &wire.DCSpecificRequest{}, &leader)
		if err == nil && leader == "" {
			err = wire.ErrNoLeader
		}
		return leader, err
	}
	for _, s := range rec.servers() {
		if s.ID == plan.Issuer {
			return s.RPCAddr.String(), nil
		}
	}
	return "", errors.New("this agent does not know the server that is issuing certificates")
}

// sharesGossip reports whether dc is another datacenter in the same WAN pool, so that both need the same gossip keys. A datacenter
// that is connected only by a network area has its own keys.
func (rec *Reconciler) sharesGossip(dc string) bool {
	if rec.cfg.WAN == nil || dc == rec.cfg.Settings().Self.Datacenter {
		return false
	}
	return slices.ContainsFunc(members.Servers(rec.cfg.WAN.Members()), func(s members.Member) bool { return s.Datacenter == dc })
}

// firstGossipKeys returns the gossip keys for a datacenter that has none. All datacenters of a WAN pool need the same keys, so it
// fetches them from the datacenter where the change began. Without such a datacenter, it generates a key. certAndKey is this server's
// new certificate with its private key, in PEM.
func (rec *Reconciler) firstGossipKeys(ctx context.Context, plan *wire.SecurePlan, certAndKey []byte) ([][]byte, error) {
	cfg := rec.cfg.Settings()
	if !rec.sharesGossip(plan.Origin) {
		return [][]byte{gossip.NewKey()}, nil
	}
	i := slices.IndexFunc(plan.Datacenters, func(dc wire.SecureDatacenter) bool { return dc.Name == plan.Origin })
	if i < 0 {
		return nil, fmt.Errorf("this agent does not know datacenter %s, which has the gossip key", plan.Origin)
	}
	cas, err := tlsutil.ParseCertificates([]byte(plan.Datacenters[i].CAs))
	if err != nil {
		return nil, fmt.Errorf("the CA of datacenter %s: %w", plan.Origin, err)
	}
	// Try each CA of that datacenter with each of its servers. The error below remains if no server is known.
	err = error(wire.ErrRemoteDCUnreachable)
	for _, ca := range cas {
		hash, hashErr := tlsutil.PublicKeyHash(ca.PublicKey)
		if hashErr != nil {
			return nil, hashErr
		}
		origin := tlsutil.JoinTarget{
			CAHash: hash, Datacenter: plan.Origin, Domain: cfg.Self.Domain, KeyExchanges: cfg.Self.KeyExchanges,
		}
		conf, confErr := origin.Config(certAndKey)
		if confErr != nil {
			return nil, confErr
		}
		for _, addr := range rec.serverAddrs(plan.Origin) {
			var reply wire.WANKeysReply
			err = rpcclient.CallJoining(ctx, cfg.Source, addr, conf, wire.MethodSecureWANKeys, &wire.Empty{}, &reply)
			if err == nil {
				return reply.Keys, nil
			}
		}
	}
	return nil, fmt.Errorf("get the gossip key from datacenter %s: %w", plan.Origin, err)
}
