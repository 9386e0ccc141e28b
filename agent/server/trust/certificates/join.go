package certificates

import (
	"context"
	"encoding/hex"
	"errors"
	"net/netip"

	"github.com/hashicorp/go-hclog"

	"lictor/agent/server/call"
	"lictor/agent/server/state"
	"lictor/agent/trust/authority"
	"lictor/rpc"
	rpcserver "lictor/rpc/server"
	"lictor/rpc/wire"
	"lictor/tlsutil"
)

// join answers an agent that wants to join with a join token. Any server takes the request and forwards it to the leader. The
// leader logs the attempt, and a refused agent learns the reason.
func (iss *Issuer) join(ctx context.Context, peer rpcserver.Peer, req *wire.JoinRequest) (*wire.Membership, error) {
	// req.From is the address of the joining agent. Only a server that forwards the request may state it.
	isFromServer := peer.Local || peer.Identity.Role == tlsutil.RoleServer
	if _, err := netip.ParseAddr(req.From); err != nil || !isFromServer {
		req.From = peer.IP().String()
	}
	refuse := func(err error) error {
		iss.refusals.Log("join", req.From, err, "node", call.Printable(req.Node), "token", call.Printable(req.TokenID))
		return err
	}
	if !peer.TLS || !iss.cfg.TLS.RPC().VerifyOutgoing { // the secret has arrived in plaintext, or would be forwarded in plaintext
		return nil, errPlaintext
	}
	if !isFromServer { // the server that forwards a request has checked it
		if err := tlsutil.CheckKeyProof(peer.Presented, req.Request); err != nil {
			return nil, refuse(err)
		}
	}
	reply := &wire.Membership{}
	leaderCall := call.LeaderCall{Method: wire.MethodAuthorityJoin, Args: req, Reply: reply}
	err := iss.calls.AtLeader(ctx, leaderCall, func(ctx context.Context) error {
		m, err := iss.Enroll(ctx, req)
		if err != nil {
			return refuse(err)
		}
		*reply = *m
		return nil
	})
	if remote, ok := errors.AsType[rpc.RemoteError](err); ok {
		return nil, remote // only the leader's reason, without the prefix about forwarding
	}
	return reply, err
}

// Enroll checks a join token, and issues the agent's certificate. The cheap checks come first: the certificate request is
// verified only after the token. The token counts as used only when it is certain that the agent can get a certificate.
func (iss *Issuer) Enroll(ctx context.Context, req *wire.JoinRequest) (*wire.Membership, error) {
	if err := CheckMemberName(req.Node); err != nil {
		return nil, err
	}
	root, err := iss.MemberSigner()
	if err != nil {
		return nil, err
	}
	s, identity := iss.cfg.State(), iss.NewMember(req.Node, authority.AgentRole(req.Server))
	attempt := &state.JoinAttempt{
		TokenID: req.TokenID, Hash: authority.HashSecret(req.Secret), Server: req.Server,
		Use: wire.JoinTokenUse{Node: req.Node, Addr: req.From, Time: identity.Since},
	}
	if _, err := s.CheckJoin(attempt); err != nil {
		return nil, err
	}
	pub, keyHash, err := KeyAndHash(req.Request)
	if err != nil {
		return nil, err
	}
	attempt.Use.Key = keyHash[:]
	// With the agent's public key, the second check also tells whether this agent repeats a join that is recorded already.
	isRepeat, err := s.CheckJoin(attempt)
	switch {
	case err != nil:
		return nil, err
	case !isRepeat && iss.liveMember(req.Node) != nil: // ask gossip, and not the catalog, to which every agent can write
		return nil, wire.ErrNodeTaken
	case iss.cfg.Authority.MakeCurrent(root.ID) != nil:
		return nil, wire.ErrNoCAKey
	}
	if !isRepeat && !req.Server {
		if err := iss.recordFoundNode(ctx, req.Node); err != nil {
			return nil, err
		}
	}
	if err := iss.recordUse(ctx, attempt); err != nil {
		return nil, err
	}
	if err := iss.deleteFormerNode(ctx, req.Node, hex.EncodeToString(keyHash[:])); err != nil {
		return nil, err
	}
	if err := iss.leaveFormerStatement(ctx, req.Statement); err != nil {
		return nil, err
	}
	if req.KeepsKey {
		if err := iss.Admit(ctx, keyHash, identity, req.TokenID); err != nil {
			return nil, err
		}
	}
	advertised, _ := netip.ParseAddr(req.Addr)
	caller, _ := netip.ParseAddr(req.From)
	identity.Addr = provenAddr(identity.Role, advertised, caller)
	membership, err := iss.Membership(root, pub, identity)
	if err == nil {
		level := hclog.Info
		if isRepeat {
			level = hclog.Debug // the holder of a token could fill the log
		}
		iss.log.Log(level, "an agent joins with a join token", "node", req.Node, "role", identity.Role, "from", req.From, "token", req.TokenID)
	}
	return membership, err
}
