package certificates

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"lictor/agent/trust/authority"
	"lictor/agent/trust/roster"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// This file lets the servers elect a leader although the certificate of one has expired, and that server lacks the key of the CA. A renewal
// reads the Raft state, but after a crash a server has that state only when it has a leader. So the answer here comes from two files: the
// stored trust statement, and the key of the CA.

var (
	errHasLeader   = errors.New("the cluster has a leader, so it renews certificates by its roster")
	errNotStated   = errors.New("the trust statement of this server does not name the caller as a server")
	errCANotStated = errors.New("the trust statement of this server names another CA than the one whose key it has")
)

// renewForElection is the handler of Authority.RenewForElection. It returns a certificate, and no secret.
//
// The statement may be out of date, and the caller may have been evicted since. But one statement must name both the caller's identity key
// and the CA. So the caller gets a certificate only from a CA whose private key it was entitled to fetch, and which its eviction replaces.
// For the same reason, the name and the join time are copied from a certificate that is not verified: a revocation goes by the key.
func (iss *Issuer) renewForElection(_ context.Context, peer rpcserver.Peer, req *wire.RenewRequest) (*wire.Membership, error) {
	if iss.cfg.Authority == nil {
		return nil, ErrNoAuthority
	}
	if iss.checkLeader() == nil {
		return nil, errHasLeader
	}
	if err := tlsutil.CheckKeyProof(peer.Presented, req.Request); err != nil {
		return nil, err
	}
	old, statement := peer.Presented[0], iss.cfg.SeenStatement()
	if !statement.HasServer(tlsutil.KeyIDOf(old)) {
		return nil, errNotStated
	}
	if err := iss.cfg.TLS.CheckRevoked(peer.Presented); err != nil {
		return nil, err
	}
	root, err := iss.cfg.Authority.Current()
	if err != nil {
		return nil, err
	}
	if ca := Fingerprint(root); !slices.Contains(roster.Fingerprints(statement.CAs), ca) || statement.Retires(ca) {
		return nil, errCANotStated
	}
	dc, domain := iss.cfg.Datacenter, iss.cfg.Domain
	server := authority.Member{
		Role: tlsutil.RoleServer, Datacenter: dc, Domain: domain,
		Node: authority.NodeName(old, tlsutil.RoleServer, dc, domain), Since: tlsutil.MemberSince(old),
	}
	server.Addr, _ = netip.ParseAddr(req.Addr) // as in each renewal: see provenAddr
	cert, err := iss.cfg.Authority.Issue(root, old.PublicKey, server, iss.cfg.Lifetimes.Member())
	if err != nil {
		return nil, err
	}
	iss.log.Info("renewed the certificate of a server, so that it can take part in an election", "node", server.Node, "from", peer.String())
	return &wire.Membership{Certificate: string(cert), Time: time.Now()}, nil
}
