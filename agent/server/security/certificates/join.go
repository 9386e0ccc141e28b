package certificates

import (
	"context"
	"errors"
	"net/netip"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/members"
	"lictor/agent/server/call"
	"lictor/agent/server/fsm"
	"lictor/agent/server/security/authority"
	"lictor/agent/server/state"
	"lictor/rpc"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// join answers an agent that wants to join with a join token. Any server takes the request
// and forwards it to the leader. The leader logs who tried, and the agent learns the reason
// if it is refused.
func (iss *Issuer) join(ctx context.Context, peer rpc.Peer, req *wire.JoinRequest) (*wire.Membership, error) {
	forwarded := peer.Local || peer.Identity.Role == tlsutil.RoleServer
	if _, err := netip.ParseAddr(req.From); err != nil || !forwarded {
		req.From = peer.IP().String()
	}
	refuse := func(err error) error {
		iss.refusals.Log("join", req.From, err, "node", call.Printable(req.Node), "token", call.Printable(req.TokenID))
		return err
	}
	if !peer.TLS || !iss.cfg.TLS.RPC().VerifyOutgoing { // another server would forward the secret, or this one
		return nil, errPlaintext
	}
	if !forwarded { // the server that forwards a request has checked it
		if err := tlsutil.CheckKeyProof(peer.Presented, req.Request); err != nil {
			return nil, refuse(err)
		}
	}
	reply := &wire.Membership{}
	err := iss.calls.AtLeader(ctx, call.LeaderCall{Method: wire.MethodAuthorityJoin, Args: req, Reply: reply}, func(ctx context.Context) error {
		m, err := iss.Enroll(ctx, req)
		if err != nil {
			return refuse(err)
		}
		*reply = *m
		return nil
	})
	if remote, is := errors.AsType[rpc.RemoteError](err); is {
		return nil, remote // the agent needs the reason, and not the way that it took
	}
	return reply, err
}

// Enroll lets an agent join. The cheap checks come first. It does not verify the request for
// a certificate before the token is known to be good, and does not count the token as used
// before it is sure that the agent can get a certificate.
func (iss *Issuer) Enroll(ctx context.Context, req *wire.JoinRequest) (*wire.Membership, error) {
	if err := CheckMemberName(req.Node); err != nil {
		return nil, err
	}
	root, err := iss.MemberSigner()
	if err != nil {
		return nil, err
	}
	s, m := iss.cfg.State(), iss.NewMember(req.Node, req.Server)
	attempt := &state.JoinAttempt{
		TokenID: req.TokenID, Hash: authority.HashSecret(req.Secret), Server: req.Server,
		Use: wire.JoinTokenUse{Node: req.Node, Addr: req.From, Time: m.Since},
	}
	if _, err := s.CheckJoin(attempt); err != nil {
		return nil, err
	}
	pub, key, err := KeyAndHash(req.Request)
	if err != nil {
		return nil, err
	}
	attempt.Use.Key = key[:]
	again, err := s.CheckJoin(attempt)
	switch {
	case err != nil:
		return nil, err
	case !again && members.Named(members.Live(iss.cfg.Members()), req.Node) != nil: // not those in the catalog, to which every agent can write
		return nil, wire.ErrNodeTaken
	case !iss.cfg.Authority.Has(root.ID):
		return nil, wire.ErrNoCAKey
	}
	if _, err := iss.calls.Write(ctx, fsm.JoinToken, &fsm.JoinTokenRequest{Use: attempt}); err != nil {
		return nil, err
	}
	out, err := iss.Membership(root, pub, m)
	if err == nil {
		level := hclog.Info
		if again {
			level = hclog.Debug // the holder of a token could fill the log
		}
		iss.log.Log(level, "an agent joins with a join token", "node", req.Node, "role", m.Role, "from", req.From, "token", req.TokenID)
	}
	return out, err
}
